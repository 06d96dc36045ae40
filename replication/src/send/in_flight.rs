//! Tracks the batches that a stream has sent and the peer has not yet acknowledged.

use std::collections::{HashMap, HashSet, VecDeque};

use account::api::replication::{OutgoingRecord, SentPositions};
use model::{EntryId, ModSeq, Stamp};

use super::scheduler::SendPermit;
use super::semi_sync::AckedState;

/// Maximum number of pending bodies in one batch.
const BODIES_MAX: usize = 500;

/// For each partially transferred body, the number of bytes that the peer has.
pub(crate) type ResumeOffsets = HashMap<EntryId, u64>;

/// A batch of operations or pending bodies.
pub(crate) struct SentBatch {
    /// The operations sent up to and including this batch.
    pub(crate) sent: SentPositions,
    /// The oldest change in this batch.
    oldest: Option<ModSeq>,
    /// Held until the batch is acknowledged. Other streams may be waiting for it.
    _permit: SendPermit,
}

/// The unacknowledged batches of one stream.
#[derive(Default)]
pub(crate) struct InFlightBatches {
    /// Oldest first.
    pub(crate) batches: VecDeque<SentBatch>,
    /// Messages whose bodies were sent or are unavailable. If one is still pending after all receipts, the
    /// peer did not store it.
    pub(crate) bodies: HashSet<EntryId>,
    /// True if such bodies have been retried once. The next attempt waits for a change to the account.
    sent_twice: bool,
    /// Partial bodies that the peer kept from a broken stream.
    pub(crate) resume_offsets: ResumeOffsets,
    /// The number of adopted bodies that the peer has lacked since it last had one.
    pub(crate) adopted_misses: usize,
}

impl InFlightBatches {
    /// Starts with no batches in flight and the peer's partial bodies.
    pub(crate) fn new(resume_offsets: ResumeOffsets) -> Self {
        Self { resume_offsets, ..Self::default() }
    }

    pub(crate) fn add(&mut self, records: &[OutgoingRecord], permit: SendPermit) {
        // An adopted record can have a legacy server's mod-sequence, which is not a timestamp.
        let mut all = records.iter().map(|outgoing| &outgoing.record);
        let first = all.clone().find(|record| record.stamp != Stamp::ZERO).or_else(|| all.next());
        let oldest = first.map(|record| record.modseq.max(record.stamp.into()));
        self.batches.push_back(SentBatch { sent: self.sent().including(records), oldest, _permit: permit });
    }

    /// The operations sent in all batches in flight.
    pub(crate) fn sent(&self) -> SentPositions {
        self.batches.back().map(|batch| batch.sent.clone()).unwrap_or_default()
    }

    /// The oldest change in flight.
    pub(crate) fn oldest(&self) -> Option<ModSeq> {
        self.batches.iter().find_map(|batch| batch.oldest)
    }

    /// Called once all batches are acknowledged. Returns `true` if the peer still lacks bodies that should be
    /// retried once.
    pub(crate) fn finish_round(&mut self, there: &AckedState, waited: &[EntryId]) -> bool {
        let lacks = |entry: &&EntryId| there.may_lack(entry);
        let mut missing = there.pending_bodies.iter().chain(waited.iter().filter(lacks));
        let untaken = missing.any(|entry| self.bodies.contains(entry));
        self.bodies.clear();
        self.sent_twice = untaken && !self.sent_twice;
        self.sent_twice
    }

    /// The bodies to send next: those with a semi-sync waiter if there are any, otherwise those that the peer
    /// lacks.
    pub(crate) fn unsent(&self, there: &AckedState, waited: &[EntryId]) -> Vec<EntryId> {
        let unsent = |entry: &&EntryId| !self.bodies.contains(entry);
        let first = waited.iter().filter(|entry| there.may_lack(entry)).filter(unsent);
        let first: Vec<_> = first.take(BODIES_MAX).copied().collect();
        if !first.is_empty() {
            return first;
        }
        there.pending_bodies.iter().filter(unsent).take(BODIES_MAX).copied().collect()
    }
}
