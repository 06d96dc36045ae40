//! The account in memory: the state, what readers are shown of it, and what the disk owes to it.
//!
//! The three change together, one record at a time, in [`Image::apply`]: the owner goes through it with a record it
//! makes, and a start with one that it reads (R-OP2).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bincode::Options;
use model::op::{Header, digest};
use model::state::{Applied, Effects, Mailbox, Parts, Unmerged};
use model::{AccountId, AccountState, EntryId, MailboxId, ModSeq, Op, Record, SiteId, Stamp, VersionVector};

use crate::building::Building;
use crate::dues::Dues;
use crate::expunged::Expunged;
use crate::kept::Link;
use crate::roaming::{self, Roaming};
use crate::spilled::Spilled;

pub(crate) struct Image {
    pub(crate) state: AccountState,
    pub(crate) building: Building,
    pub(crate) dues: Dues,
    pub(crate) roaming: Roaming,
    /// When mailboxes were deleted, in UNIX milliseconds, as long as that may matter ([`crate::held`]).
    pub(crate) deleted: BTreeMap<MailboxId, u64>,
    /// Messages that were expunged, likewise ([`crate::expunged`]).
    pub(crate) expunged: BTreeMap<EntryId, Expunged>,
    /// The checkpoints that it was read from or written to, the oldest first; none: the next one is whole ([`crate::kept`]).
    pub(crate) links: Vec<Link>,
    pub(crate) spilled: Option<Spilled>,
}

impl Image {
    pub(crate) fn new(account: AccountId, site: SiteId) -> Self {
        let state = AccountState::new(account, site);
        Self {
            state,
            building: Building::new(account),
            dues: Dues::default(),
            roaming: Roaming::default(),
            deleted: BTreeMap::new(),
            expunged: BTreeMap::new(),
            links: Vec::new(),
            spilled: None,
        }
    }

    /// Takes a record in. False if its operation is in here already, or one before it is missing.
    pub(crate) fn apply(&mut self, record: &Record) -> Result<bool, String> {
        let encoded = options().serialize(&record.op).map_err(|error| error.to_string())?;
        let taken = roaming::taken(self, &record.op);
        match self.state.apply(record, digest(record.dot, record.stamp, &encoded)) {
            Applied::Known => Ok(false),
            Applied::Gap => Err(format!("operation {} does not follow what came before it", record.dot)),
            Applied::Done(effects) => {
                // What configuration creates has stamp 0 and a modseq of its own (R-ID2): the next change comes after
                // both (I6).
                self.state.clock_mut().observe(Stamp::from_u64(record.modseq.0));
                let foreign = record.dot.rid().site() != self.state.clock().site();
                let shows = self.note_bytes(record, foreign);
                if let Op::MailboxDelete { mailbox, .. } = &record.op {
                    self.deleted.insert(*mailbox, record.stamp.unix_ms());
                }
                self.note_expunged(&effects.entries, record.stamp);
                if let Op::Copy { source, .. } = &record.op {
                    self.expunged.entry(*source).and_modify(|gone| gone.is_back = true);
                }
                self.dues.subscriptions |= matches!(record.op, Op::Subscribe { .. });
                self.building.join_op(&self.state, &record.op);
                self.building.awaited.arriving = with_bytes(record, foreign);
                // Messages come late by what others did, and by waiting for their bytes.
                let is_filled = matches!(record.op, Op::Filled { .. });
                let can_be_late = foreign || is_filled;
                // Which bytes another site has changes nothing here, nor does it that shown messages lose or regain theirs.
                self.building.awaited.overtakes = !foreign && is_overtaking(record);
                self.building.awaited.tells = !is_filled || shows;
                self.building.join(&self.state, &effects, record.modseq, can_be_late, &mut self.dues);
                self.building.awaited.tells = false;
                self.building.awaited.overtakes = false;
                self.building.awaited.arriving.clear();
                let numbers = taken.into_iter().chain(roaming::given(&self.state, &record.op));
                numbers.for_each(|numbered| self.building.miss(numbered, record.modseq));
                // What a mailbox's clients were told may have no other change behind it ([`Roaming`]).
                if let Op::UidLate { mailbox, .. } = &record.op
                    && !foreign
                {
                    self.building.touch(*mailbox, record.modseq);
                }
                if let Some(mailbox) = crate::adopt::taken_over(&record.op).filter(|_| !foreign) {
                    self.building.forget_vanished_of(mailbox, record.modseq);
                }
                Ok(true)
            }
        }
    }

    /// Of messages that may look different, those that were shown until now and are in no mailbox any more. A whole state does not say when
    /// that was: they are kept from now on.
    fn note_expunged(&mut self, entries: &[EntryId], stamp: Stamp) {
        for entry in entries {
            if !self.state.is_removed(*entry) {
                self.expunged.remove(entry);
            } else if let Some((mailbox, message)) = self.building.shown(*entry) {
                let gone = Expunged { mailbox, uid: message.uid, stamp, is_kept_back: false, is_back: false };
                self.expunged.insert(*entry, gone);
            }
        }
    }

    /// Which messages have come without their bytes, whose bytes have followed, and whose are gone. Whether messages are shown for it
    /// that were not.
    fn note_bytes(&mut self, record: &Record, foreign: bool) -> bool {
        let awaited = &mut self.building.awaited;
        let is_whole = record.kept.as_ref().is_none_or(|kept| kept.whole);
        if !is_whole {
            awaited.hollow.extend(record.op.added().map(|append| append.entry));
        }
        let Op::Filled { entries } = &record.op else { return false };
        if foreign {
            return false;
        }
        if !is_whole {
            awaited.lost.extend(entries.iter().filter(|entry| !awaited.hollow.contains(entry)));
            return false;
        }
        if record.kept.is_none() {
            // Nothing came with it: what has waited is shown (`is_overtaking`), and what is lost stays so.
            entries.iter().for_each(|entry| awaited.fill(*entry));
            return !entries.is_empty();
        }
        let mut shows = false;
        for entry in entries {
            awaited.fill(*entry);
            // The others may have been hidden until now: a journal that is read again does not say which.
            if !awaited.lost.remove(entry) {
                shows = true;
            } else if let (Some(place), Some(known)) = (self.state.place_of(*entry), self.state.entry(*entry))
            {
                self.dues.place_again(*entry, place.mailbox, &known.header().base);
            }
        }
        shows
    }

    /// Takes in all that another site's state has seen. Messages that are new here come without their bytes.
    pub(crate) fn merge(
        &mut self,
        theirs: &Parts,
        before: &VersionVector,
        modseq: ModSeq,
        base: &dyn Fn(EntryId, &Header) -> Arc<str>,
    ) -> Result<(), Unmerged> {
        let live: Vec<_> =
            self.state.mailboxes().filter(|(_, mailbox)| mailbox.is_live()).map(|(id, _)| id).collect();
        let hollow = &mut self.building.awaited.hollow;
        let mut new = |entry: EntryId, header: &Header| {
            hollow.insert(entry);
            base(entry, header)
        };
        let effects = self.state.merge(theirs, before, &mut new)?;
        // When it was deleted there nobody can say either: it is kept as long from now on.
        let is_live = |id: &MailboxId| self.state.mailbox(*id).is_some_and(Mailbox::is_live);
        let deleted_ms = Stamp::from_u64(modseq.0).unix_ms();
        self.deleted.extend(live.into_iter().filter(|id| !is_live(id)).map(|id| (id, deleted_ms)));
        self.note_expunged(&effects.entries, Stamp::from_u64(modseq.0));
        // What was there and gone before it came here, nobody can name. Clients can know it: those of other sites, and our own, if this
        // site was put back to a backup.
        self.roaming = Roaming::from(modseq);
        self.building.forget_vanished(modseq);
        self.state.clock_mut().observe(Stamp::from_u64(modseq.0));
        self.building.join(&self.state, &effects, modseq, true, &mut self.dues);
        self.building.join_merged();
        self.dues.subscriptions |= effects.account;
        Ok(())
    }

    /// Bytes that were believed to be here are not: the messages are not shown until they have come.
    pub(crate) fn hide(&mut self, entries: Vec<EntryId>, modseq: ModSeq) {
        self.building.awaited.hollow.extend(&entries);
        let effects = Effects { entries, ..Effects::default() };
        self.building.join(&self.state, &effects, modseq, false, &mut self.dues);
    }

    /// The message as it is shown, with the mailbox that it is in.
    pub(crate) fn shown(&self, entry: EntryId) -> Option<(MailboxId, crate::snapshot::MessageView)> {
        self.building.shown(entry)
    }
}

/// Messages whose bytes come with a record: others that are shown again may have lost theirs.
fn with_bytes(record: &Record, foreign: bool) -> BTreeSet<EntryId> {
    if let Op::Filled { entries } = &record.op
        && !foreign
        && record.kept.as_ref().is_some_and(|kept| kept.whole)
    {
        return entries.iter().copied().collect();
    }
    record.op.added().map(|append| append.entry).into_iter().collect()
}

/// Whether messages that waited for the bytes of others are shown from now on ([`Owner::overtake`](crate::Owner::overtake)): nothing
/// came with it.
fn is_overtaking(record: &Record) -> bool {
    matches!(&record.op, Op::Filled { entries } if !entries.is_empty()) && record.kept.is_none()
}

pub(crate) fn options() -> impl Options {
    bincode::DefaultOptions::new()
}
