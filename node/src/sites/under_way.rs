//! What was sent to another site and is not confirmed.

use std::collections::{HashMap, HashSet, VecDeque};

use account::feed::{Outgoing, Sent};
use model::{EntryId, ModSeq, Stamp};

use super::confirm::Has;
use super::flow::Turn;

/// Messages that the other site waits for, sent at a time.
const BODIES_MAX: usize = 500;

/// Octets of messages that are there, of which the others are not.
pub(super) type Begun = HashMap<EntryId, u64>;

/// Operations, or messages that were waited for, sent together.
pub(super) struct Batch {
    /// What the other site has been sent with it.
    pub(super) sent: Sent,
    /// The oldest change that came with it.
    oldest: Option<ModSeq>,
    /// Others wait for it to end.
    _turn: Turn,
}

/// Batches that were sent and are not confirmed.
#[derive(Default)]
pub(super) struct UnderWay {
    /// The first of them first.
    pub(super) batches: VecDeque<Batch>,
    /// Messages whose bytes were sent, or cannot be. One that is still awaited when all is confirmed was not taken there.
    pub(super) bodies: HashSet<EntryId>,
    /// Those were sent a second time, so that they wait for news now.
    sent_twice: bool,
    /// What came before the last line broke off.
    pub(super) begun: Begun,
}

impl UnderWay {
    /// Nothing is, and of some messages that much has come before.
    pub(super) fn after(begun: Begun) -> Self {
        Self { begun, ..Self::default() }
    }

    pub(super) fn add(&mut self, records: &[Outgoing], turn: Turn) {
        // What was taken over can have a former server's mod-sequence, which is no time.
        let mut all = records.iter().map(|outgoing| &outgoing.record);
        let first = all.clone().find(|record| record.stamp != Stamp::ZERO).or_else(|| all.next());
        let oldest = first.map(|record| record.modseq.max(record.stamp.into()));
        self.batches.push_back(Batch { sent: self.sent().and(records), oldest, _turn: turn });
    }

    /// What the other site has been sent with all of them.
    pub(super) fn sent(&self) -> Sent {
        self.batches.back().map(|batch| batch.sent.clone()).unwrap_or_default()
    }

    /// The oldest change among them.
    pub(super) fn oldest(&self) -> Option<ModSeq> {
        self.batches.iter().find_map(|batch| batch.oldest)
    }

    /// All is confirmed. Whether something was not taken that is worth sending once more.
    pub(super) fn ends(&mut self, there: &Has, waited: &[EntryId]) -> bool {
        let lacks = |entry: &&EntryId| there.may_lack(entry);
        let mut missing = there.awaited.iter().chain(waited.iter().filter(lacks));
        let untaken = missing.any(|entry| self.bodies.contains(entry));
        self.bodies.clear();
        self.sent_twice = untaken && !self.sent_twice;
        self.sent_twice
    }

    /// Messages whose bytes are to be sent next: those that somebody waits for, or else what is missing there.
    pub(super) fn unsent(&self, there: &Has, waited: &[EntryId]) -> Vec<EntryId> {
        let unsent = |entry: &&EntryId| !self.bodies.contains(entry);
        let first = waited.iter().filter(|entry| there.may_lack(entry)).filter(unsent);
        let first: Vec<_> = first.take(BODIES_MAX).copied().collect();
        if !first.is_empty() {
            return first;
        }
        there.awaited.iter().filter(unsent).take(BODIES_MAX).copied().collect()
    }
}
