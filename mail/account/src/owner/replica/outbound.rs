//! Selects what to send to a peer site: the operations that it lacks, or the full state if the journal no
//! longer has them.
//!
//! Invariants:
//! - Only committed operations are sent (R-JR2), in the order in which this site applied them. That order
//!   respects causality (R-JR3).
//! - Nothing is sent to a peer that is up to date.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bincode::Options;
use model::{EntryId, ModSeq, Op, Record, ReplicaId, SiteId, VersionVector};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::api::Refused;
use crate::api::now::Now;
use crate::api::replication::{BodyRef, OutgoingRecord, PeerBacklog, SentPositions};
use crate::owner::Owner;

/// Records kept in memory for peers that keep up.
const RECENT_RECORDS_MAX: usize = 1000;
/// Maximum records in one outgoing batch. `OCTETS_MAX` limits the size of their bodies.
const RECORDS_MAX: usize = 500;
/// The first batch is small, so that progress is visible quickly.
const FIRST_RECORDS: usize = 50;
const OCTETS_MAX: u64 = 8 << 20;

/// In-memory buffer of the most recent records.
#[derive(Default)]
pub(crate) struct OutboundBuffer {
    /// For each replica, the last operation before the buffered records.
    begins: BTreeMap<ReplicaId, u64>,
    records: VecDeque<Record>,
    /// The capacity, which is raised while a peer catches up.
    capacity: usize,
}

impl OutboundBuffer {
    /// An empty buffer that starts after `version`.
    pub(crate) fn after(version: &VersionVector) -> Self {
        let begins = version.iter().map(|(replica, head)| (replica, head.seq)).collect();
        Self { begins, capacity: RECENT_RECORDS_MAX, ..Self::default() }
    }

    pub(crate) fn push(&mut self, record: &Record) {
        self.records.push_back(record.clone());
        self.trim();
    }

    fn trim(&mut self) {
        while self.records.len() > self.capacity
            && let Some(old) = self.records.pop_front()
        {
            self.begins.insert(old.dot.rid(), old.dot.seq());
        }
    }

    fn reaches(&self, seen: &VersionVector) -> bool {
        self.begins.iter().all(|(replica, seq)| seen.seq(*replica) >= *seq)
    }

    /// The mod-sequence up to which `seen` covers every change visible here, at most `last`. Returns `None`
    /// if the buffer does not reach back far enough.
    pub(crate) fn known_to(&self, seen: &VersionVector, last: ModSeq) -> Option<ModSeq> {
        let unknown = self.records.iter().filter(|record| !seen.covers(record.dot));
        let before = unknown.map(|record| ModSeq(record.modseq.0.saturating_sub(1)));
        self.reaches(seen).then(|| before.fold(last, ModSeq::min))
    }

    /// Builds a buffer from the journal records that lead to `version`. Operations merged from a full state
    /// are not in the journal, so only each replica's records after its last gap are used.
    fn from_journal(version: &VersionVector, mut records: VecDeque<Record>) -> Self {
        let mut begins: BTreeMap<_, _> = version.iter().map(|(replica, head)| (replica, head.seq)).collect();
        let mut whole: BTreeSet<_> = begins.keys().copied().collect();
        for Record { dot, .. } in records.iter().rev() {
            let replica = dot.rid();
            let follows = whole.contains(&replica) && begins.get(&replica) == Some(&dot.seq());
            if follows {
                begins.insert(replica, dot.seq() - 1);
            } else {
                whole.remove(&replica);
            }
        }

        records.retain(|Record { dot, .. }| begins.get(&dot.rid()).is_some_and(|begin| dot.seq() > *begin));
        let capacity = records.len() + RECENT_RECORDS_MAX;
        Self { begins, records, capacity }
    }
}

impl Owner {
    /// Returns what a peer with the version vector `seen` lacks.
    pub(crate) fn backlog_for(
        &mut self,
        now: Now,
        site: SiteId,
        mut seen: VersionVector,
        had: Option<&VersionVector>,
        in_flight: &SentPositions,
    ) -> Result<PeerBacklog, Refused> {
        let version = self.image.state.version().clone();
        if had.is_none()
            && let Some(known) = self.replication.peer_versions.get(&site)
        {
            seen.join(known);
        }
        // A peer that lost its own operations gets the full state at once. With only a part, it would reuse
        // numbers that it has already assigned.
        let has_lost = had.is_some_and(|had| seen.lacks_some_of(site, had));
        if had.is_some() && !has_lost {
            // Operations that the peer issued after it was asked have overtaken its report.
            for (replica, head) in version.of(site) {
                seen.raise(replica, head);
            }
        }
        self.replication.peer_versions.insert(site, seen.clone());

        let seen = &seen;
        if !seen.forked_from(&version).is_empty() {
            // The histories have forked: the same dots name different operations at the peer.
            self.leave_fork(now, seen);
            return Ok(PeerBacklog::State(Box::new(self.image.state.clone())));
        }
        if seen.covers_all(&version) {
            self.replication.outbound.capacity = RECENT_RECORDS_MAX;
            self.replication.outbound.trim();
            return Ok(PeerBacklog::Records(Vec::new()));
        }
        if !has_lost && seen.lacks_some_of(site, &version) {
            return Ok(PeerBacklog::Unsure);
        }

        if !has_lost
            && !self.replication.outbound.reaches(seen)
            && let Some(feed) = self.buffer_from_journal()
        {
            self.replication.outbound = feed;
        }
        if has_lost || !self.replication.outbound.reaches(seen) {
            return Ok(PeerBacklog::State(Box::new(self.image.state.clone())));
        }

        let limit = if had.is_some() { FIRST_RECORDS } else { RECORDS_MAX };
        let mut outgoing = Vec::<OutgoingRecord>::new();
        let mut octets = 0;
        let lacks = |record: &&Record| !seen.covers(record.dot) && !in_flight.covers(record.dot);
        for record in self.replication.outbound.records.iter().filter(lacks) {
            let is_full = outgoing.len() >= limit || octets >= OCTETS_MAX;
            if is_full && outgoing.last().is_some_and(|last| may_split_between(&last.record, record)) {
                break;
            }
            let bytes = self.body_to_send(&record.op);
            octets += bytes.as_ref().map_or(0, |held| held.size);
            outgoing.push(OutgoingRecord { record: record.clone(), bytes });
        }

        // The sender looks for the body of a removed message in the hold.
        let mut bodies = outgoing.iter().filter_map(|record| record.bytes.as_ref());
        if self.is_retiring_in_slices() && bodies.any(|body| self.image.state.is_removed(body.entry)) {
            self.apply_writeback(now);
        }
        Ok(PeerBacklog::Records(outgoing))
    }

    /// Reads the records that lead to the current state from the journal.
    fn buffer_from_journal(&self) -> Option<OutboundBuffer> {
        let journal = self.setup.home.journal();
        let last = self.log.lsn();
        let mut records = VecDeque::new();
        for line in journal::JournalListing::new(&*self.setup.fs, &journal, self.setup.account).ok()? {
            match line.ok()? {
                journal::JournalItem::Record(entry) if entry.lsn <= last => records.push_back(entry.record),
                journal::JournalItem::Record(_)
                | journal::JournalItem::Torn(_)
                | journal::JournalItem::Orphan(_) => {}
                journal::JournalItem::Corrupt { .. } => records.clear(),
            }
        }
        Some(OutboundBuffer::from_journal(self.image.state.version(), records))
    }

    /// The body to send with an operation. A copy needs none, because the peer has or will get its source.
    fn body_to_send(&self, op: &Op) -> Option<BodyRef> {
        if let Op::Append(append) = op { self.body_ref(append.entry) } else { None }
    }

    /// The location of a message's body, if this site has it.
    pub(crate) fn body_ref(&self, entry: EntryId) -> Option<BodyRef> {
        if !self.image.view_builder.pending.has_body(entry) {
            return None;
        }
        let known = self.image.state.entry(entry)?;
        let header = known.header();
        // A removed message is read from the hold for as long as it is there.
        let mailbox =
            self.image.state.place_of(entry).map_or(self.image.state.inbox(), |placement| placement.mailbox);
        Some(BodyRef { entry, mailbox, base: Arc::clone(&header.base), size: header.size })
    }

    pub(crate) fn locate(&self, entries: &[EntryId]) -> Vec<BodyRef> {
        entries.iter().filter_map(|entry| self.body_ref(*entry)).collect()
    }

    /// Makes newly committed records available to peer sites.
    pub(crate) fn offer_committed(&mut self, records: &[Record]) {
        if self.has_no_peers() {
            self.replication.outbound = OutboundBuffer::after(self.image.state.version());
        } else {
            for record in records {
                self.replication.outbound.push(record);
            }
        }
    }

    /// Whether any peer is not known to have every operation.
    pub(crate) fn has_lagging_peer(&self) -> bool {
        let version = self.image.state.version();
        self.peer_versions().filter(|(_, seen)| seen.covers_all(version)).count() < self.setup.sites.count()
    }

    /// The causally stable operations: every site has applied them, and this site has applied everything that
    /// those sites did before (R-GC1).
    pub(crate) fn stable(&self) -> VersionVector {
        let version = self.image.state.version();
        if self.has_no_peers() {
            return version.clone();
        }

        // Operations of a site that this one does not receive from cannot be concurrent with anything here.
        let has_all = |(site, seen): (&SiteId, &VersionVector)| {
            version.covers_all(seen) || !self.setup.sites.receives_from(*site)
        };
        if self.peer_versions().count() < self.setup.sites.count() || !self.peer_versions().all(has_all) {
            return VersionVector::default();
        }
        self.peer_versions().fold(version.clone(), |stable, (_, seen)| stable.meet(seen))
    }

    /// The version vectors of the peers that this site sends to.
    fn peer_versions(&self) -> impl Iterator<Item = (&SiteId, &VersionVector)> {
        self.replication.peer_versions.iter().filter(|(site, _)| self.setup.sites.sends_to(**site))
    }
}

/// Whether a batch may end between two consecutive records.
///
/// A nested mailbox is created together with its missing parents, under one stamp. A site that had only the parents would derive
/// another id for the same name, and creating it there would give the account two mailboxes.
pub(crate) fn may_split_between(last: &Record, next: &Record) -> bool {
    let is_step =
        |op: &Op| matches!(op, Op::MailboxCreate(_) | Op::Horizon { .. } | Op::MailboxDelete { .. });
    !(last.stamp == next.stamp && is_step(&last.op) && is_step(&next.op))
}

/// Encodes a full or partial state for transfer.
pub fn encode_state(state: &impl Serialize) -> Result<Vec<u8>, Refused> {
    let encoded = bincode::DefaultOptions::new().serialize(state);
    encoded.map_err(|error| Refused::Unavailable(format!("the state cannot be encoded: {error}")))
}

/// Decodes the output of [`encode_state`].
pub fn decode_state<State: DeserializeOwned>(bytes: &[u8]) -> Result<State, Refused> {
    let decoded = bincode::DefaultOptions::new().deserialize(bytes);
    decoded.map_err(|error| Refused::Unavailable(format!("another site's state cannot be read: {error}")))
}
