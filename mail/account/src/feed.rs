//! What another site lacks of an account: operations, as far back as the journal has them, or the whole state.
//!
//! Invariants
//! - Only what counts is handed out (R-JR2), in the order in which it was applied here: whoever applies it in that order has
//!   seen all that an operation had seen (R-JR3).
//! - Whoever has seen everything is handed nothing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bincode::Options;
use model::{AccountState, Dot, EntryId, MailboxId, ModSeq, Op, Record, ReplicaId, SiteId, VersionVector};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::door::Refused;
use crate::owner::Owner;
use crate::setup::Now;

/// Records kept in memory for sites that keep up.
const LATELY_MAX: usize = 1000;
/// Records handed out at a time, and octets of their messages.
const RECORDS_MAX: usize = 500;
/// The first time: whoever looks is to see something soon.
const FIRST_RECORDS: usize = 50;
const OCTETS_MAX: u64 = 8 << 20;

/// What somebody lacks.
#[derive(Debug, PartialEq, Eq)]
pub enum Missing {
    /// The next of them; none: nothing is missing.
    Records(Vec<Outgoing>),
    /// Everything, for who is too far behind: to be merged, as a whole or where the two differ.
    State(Box<AccountState>),
    /// It seems to have lost what it did itself, or another site was quicker to tell us of it: it is to be asked anew.
    Unsure,
}

/// An operation, and where its message lies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outgoing {
    pub record: Record,
    pub bytes: Option<Held>,
}

/// A message's bytes, as the store finds them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    pub entry: EntryId,
    pub mailbox: MailboxId,
    pub base: Arc<str>,
    pub size: u64,
}

/// How far somebody was sent the operations of each replica. He need not have taken them in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sent(BTreeMap<ReplicaId, u64>);

impl Sent {
    /// With these, too.
    pub fn and(&self, records: &[Outgoing]) -> Self {
        let mut sent = self.clone();
        sent.0.extend(records.iter().map(|Outgoing { record, .. }| (record.dot.rid(), record.dot.seq())));
        sent
    }

    /// Whether who has seen this has taken in everything.
    pub fn is_in(&self, seen: &VersionVector) -> bool {
        self.0.iter().all(|(replica, seq)| seen.seq(*replica) >= *seq)
    }

    fn covers(&self, dot: Dot) -> bool {
        self.0.get(&dot.rid()).is_some_and(|seq| *seq >= dot.seq())
    }
}

/// The newest records.
#[derive(Default)]
pub(crate) struct Feed {
    /// Of each replica, the last operation before them.
    begins: BTreeMap<ReplicaId, u64>,
    records: VecDeque<Record>,
    /// More than usual are kept as long as somebody is being handed them.
    most: usize,
}

impl Feed {
    /// Nothing, after all that this version has seen.
    pub(crate) fn after(version: &VersionVector) -> Self {
        let begins = version.iter().map(|(replica, head)| (replica, head.seq)).collect();
        Self { begins, most: LATELY_MAX, ..Self::default() }
    }

    pub(crate) fn push(&mut self, record: &Record) {
        self.records.push_back(record.clone());
        self.trim();
    }

    fn trim(&mut self) {
        while self.records.len() > self.most
            && let Some(old) = self.records.pop_front()
        {
            self.begins.insert(old.dot.rid(), old.dot.seq());
        }
    }

    fn reaches(&self, seen: &VersionVector) -> bool {
        self.begins.iter().all(|(replica, seq)| seen.seq(*replica) >= *seq)
    }

    /// Up to which mod-sequence who has seen this knows all that became visible here, the last of which was `last`. `None`: that
    /// cannot be told.
    pub(crate) fn known_to(&self, seen: &VersionVector, last: ModSeq) -> Option<ModSeq> {
        let unknown = self.records.iter().filter(|record| !seen.covers(record.dot));
        let before = unknown.map(|record| ModSeq(record.modseq.0.saturating_sub(1)));
        self.reaches(seen).then(|| before.fold(last, ModSeq::min))
    }

    /// Of the records of a journal those that lead to this version. What came with another site's whole state is not among
    /// them: of such a replica only what followed counts.
    fn of(version: &VersionVector, mut records: VecDeque<Record>) -> Self {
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
        let most = records.len() + LATELY_MAX;
        Self { begins, records, most }
    }
}

impl Owner {
    /// What a site lacks that has seen this.
    pub(crate) fn missing(
        &mut self,
        now: Now,
        site: SiteId,
        mut seen: VersionVector,
        had: Option<&VersionVector>,
        under_way: &Sent,
    ) -> Result<Missing, Refused> {
        let version = self.image.state.version().clone();
        if let Some(known) = self.heard.get(&site).filter(|_| had.is_none()) {
            seen.join(known);
        }
        // Who has lost its own past gets all of it at once: with a part it would give numbers again that it gave before.
        let has_lost = had.is_some_and(|had| seen.lacks_some_of(site, had));
        if had.is_some() && !has_lost {
            // What it has done since it was asked came here first.
            version.of(site).for_each(|(replica, head)| seen.raise(replica, head));
        }
        self.heard.insert(site, seen.clone());
        let seen = &seen;
        if !seen.forked_from(&version).is_empty() {
            // Its operations have names that others have there.
            self.leave_fork(now, seen);
            return Ok(Missing::State(Box::new(self.image.state.clone())));
        }
        if seen.covers_all(&version) {
            self.feed.most = LATELY_MAX;
            self.feed.trim();
            return Ok(Missing::Records(Vec::new()));
        }
        if !has_lost && seen.lacks_some_of(site, &version) {
            return Ok(Missing::Unsure);
        }
        if !has_lost
            && !self.feed.reaches(seen)
            && let Some(feed) = self.journaled()
        {
            self.feed = feed;
        }
        if has_lost || !self.feed.reaches(seen) {
            return Ok(Missing::State(Box::new(self.image.state.clone())));
        }
        let most = if had.is_some() { FIRST_RECORDS } else { RECORDS_MAX };
        let mut outgoing = Vec::<Outgoing>::new();
        let mut octets = 0;
        let lacks = |record: &&Record| !seen.covers(record.dot) && !under_way.covers(record.dot);
        for record in self.feed.records.iter().filter(lacks) {
            let is_full = outgoing.len() >= most || octets >= OCTETS_MAX;
            if is_full && outgoing.last().is_some_and(|last| may_part(&last.record, record)) {
                break;
            }
            let bytes = self.bytes_of(&record.op);
            octets += bytes.as_ref().map_or(0, |held| held.size);
            outgoing.push(Outgoing { record: record.clone(), bytes });
        }
        Ok(Missing::Records(outgoing))
    }

    /// All records that the journal still has and that lead here.
    fn journaled(&self) -> Option<Feed> {
        let (journal, last) = (self.setup.home.journal(), self.log.lsn());
        let mut records = VecDeque::new();
        for line in journal::Show::new(&*self.setup.fs, &journal, self.setup.account).ok()? {
            match line.ok()? {
                journal::Shown::Record(entry) if entry.lsn <= last => records.push_back(entry.record),
                journal::Shown::Record(_) | journal::Shown::Torn(_) | journal::Shown::Orphan(_) => {}
                journal::Shown::Garbled { .. } => records.clear(),
            }
        }
        Some(Feed::of(self.image.state.version(), records))
    }

    /// A copy's bytes are those of a message that others have, or get.
    fn bytes_of(&self, op: &Op) -> Option<Held> {
        if let Op::Append(append) = op { self.held(append.entry) } else { None }
    }

    /// Where the bytes of a message are, if they are here.
    pub(crate) fn held(&self, entry: EntryId) -> Option<Held> {
        if !self.image.building.awaited.has_bytes(entry) {
            return None;
        }
        let known = self.image.state.entry(entry)?;
        let header = known.header();
        // One that was removed is read from the hold as long as it is there.
        let mailbox =
            self.image.state.place_of(entry).map_or(self.image.state.inbox(), |place| place.mailbox);
        Some(Held { entry, mailbox, base: Arc::clone(&header.base), size: header.size })
    }

    pub(crate) fn locate(&self, entries: &[EntryId]) -> Vec<Held> {
        entries.iter().filter_map(|entry| self.held(*entry)).collect()
    }

    /// These count now, and other sites lack them.
    pub(crate) fn note_counted(&mut self, records: &[Record]) {
        if self.is_alone() {
            self.feed = Feed::after(self.image.state.version());
        } else {
            records.iter().for_each(|record| self.feed.push(record));
        }
    }

    /// Whether some site has not seen everything, as far as we know.
    pub(crate) fn is_behind_somewhere(&self) -> bool {
        let version = self.image.state.version();
        self.heard_there().filter(|(_, seen)| seen.covers_all(version)).count() < self.setup.sites.count()
    }

    /// Operations that no site can do anything concurrent to any more: each has applied them, and we have applied what each had
    /// done before (R-GC1).
    pub(crate) fn stable(&self) -> VersionVector {
        let version = self.image.state.version();
        if self.is_alone() {
            return version.clone();
        }
        // Of what is not taken from a site nothing is concurrent to anything here.
        let has_all = |(site, seen): (&SiteId, &VersionVector)| {
            version.covers_all(seen) || !self.setup.sites.takes_from(*site)
        };
        if self.heard_there().count() < self.setup.sites.count() || !self.heard_there().all(has_all) {
            return VersionVector::default();
        }
        self.heard_there().fold(version.clone(), |stable, (_, seen)| stable.meet(seen))
    }

    /// What sites have seen to which changes are sent.
    fn heard_there(&self) -> impl Iterator<Item = (&SiteId, &VersionVector)> {
        self.heard.iter().filter(|(site, _)| self.setup.sites.gives_to(**site))
    }
}

/// Whether a batch may end between two consecutive records.
///
/// A nested mailbox is created together with its missing parents, under one stamp. A site that had only the parents would derive
/// another id for the same name, and creating it there would give the account two mailboxes.
pub(crate) fn may_part(last: &Record, next: &Record) -> bool {
    let is_step =
        |op: &Op| matches!(op, Op::MailboxCreate(_) | Op::Horizon { .. } | Op::MailboxDelete { .. });
    !(last.stamp == next.stamp && is_step(&last.op) && is_step(&next.op))
}

/// A state as it travels, whole or in parts.
pub fn encode_state(state: &impl Serialize) -> Result<Vec<u8>, Refused> {
    let encoded = bincode::DefaultOptions::new().serialize(state);
    encoded.map_err(|error| Refused::Unavailable(format!("the state cannot be encoded: {error}")))
}

/// What [`encode_state`] wrote.
pub fn decode_state<State: DeserializeOwned>(bytes: &[u8]) -> Result<State, Refused> {
    let decoded = bincode::DefaultOptions::new().deserialize(bytes);
    decoded.map_err(|error| Refused::Unavailable(format!("another site's state cannot be read: {error}")))
}
