//! The in-memory account: the replicated state, the views for readers, and the write-back queue.
//!
//! All three change together, one record at a time, in [`AccountImage::apply`]. New records and replayed records
//! take the same path (R-OP2).

pub mod paging;
pub(crate) mod pending;
pub(crate) mod pending_uid;
pub(crate) mod view_builder;
pub(crate) mod writeback_queue;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bincode::Options;
use model::op::{EntryHeader, digest};
use model::state::{Applied, Effects, Mailbox, PartialState, StateMergeError};
use model::{AccountId, AccountState, EntryId, MailboxId, ModSeq, Op, Record, SiteId, Stamp, VersionVector};

use crate::owner::ops::retained_messages::ExpungedEntry;
use crate::owner::persist::checkpoint::CheckpointLink;
use crate::owner::replica::modseq_map::{self, ModSeqMap};
use crate::owner::state::paging::PagingState;
use crate::owner::state::view_builder::ViewBuilder;
use crate::owner::state::writeback_queue::WritebackQueue;

pub(crate) struct AccountImage {
    pub(crate) state: AccountState,
    pub(crate) building: ViewBuilder,
    pub(crate) dues: WritebackQueue,
    pub(crate) roaming: ModSeqMap,
    /// Deletion times of retained mailboxes, in UNIX milliseconds ([`crate::owner::ops::deleted_mailboxes`]).
    pub(crate) deleted: BTreeMap<MailboxId, u64>,
    /// Retained expunged messages ([`crate::owner::ops::retained_messages`]).
    pub(crate) expunged: BTreeMap<EntryId, ExpungedEntry>,
    /// The checkpoint chain that the image was read from or written to, oldest first. If it is empty, the
    /// next checkpoint is a full one ([`crate::owner::persist::checkpoint`]).
    pub(crate) links: Vec<CheckpointLink>,
    pub(crate) spilled: Option<PagingState>,
}

impl AccountImage {
    pub(crate) fn new(account: AccountId, site: SiteId) -> Self {
        let state = AccountState::new(account, site);
        Self {
            state,
            building: ViewBuilder::new(account),
            dues: WritebackQueue::default(),
            roaming: ModSeqMap::default(),
            deleted: BTreeMap::new(),
            expunged: BTreeMap::new(),
            links: Vec::new(),
            spilled: None,
        }
    }

    /// Applies a record. Returns false if its operation was already applied, and an error if an earlier one
    /// is missing.
    pub(crate) fn apply(&mut self, record: &Record) -> Result<bool, String> {
        let encoded = options().serialize(&record.op).map_err(|error| error.to_string())?;
        let taken = modseq_map::withdrawn_uids(self, &record.op);
        match self.state.apply(record, digest(record.dot, record.stamp, &encoded)) {
            Applied::Known => Ok(false),
            Applied::Gap => Err(format!(
                "operation {} does not follow the last applied operation of its replica",
                record.dot
            )),
            Applied::Done(effects) => {
                // Operations from configuration have stamp 0 and a separate modseq (R-ID2). The next change
                // must follow both (I6).
                self.state.clock_mut().observe(Stamp::from_u64(record.modseq.0));
                let foreign = record.dot.rid().site() != self.state.clock().site();
                let shows = self.track_bodies(record, foreign);
                if let Op::MailboxDelete { mailbox, .. } = &record.op {
                    self.deleted.insert(*mailbox, record.stamp.unix_ms());
                }
                self.note_expunged(&effects.entries, record.stamp);
                if let Op::Copy { source, .. } = &record.op {
                    self.expunged.entry(*source).and_modify(|gone| gone.is_back = true);
                }
                self.dues.subscriptions |= matches!(record.op, Op::Subscribe { .. });
                self.building.invalidate_op(&self.state, &record.op);
                self.building.awaited.arriving = arriving_bodies(record, foreign);
                // Messages can appear out of UID order if they come from a peer or waited for their body.
                let is_filled = matches!(record.op, Op::Filled { .. });
                let can_be_late = foreign || is_filled;
                // A peer's `FilledState` changes nothing that clients see here. Neither does a visible message
                // losing or regaining its body.
                self.building.awaited.overtakes = !foreign && releases_waiting(record);
                self.building.awaited.tells = !is_filled || shows;
                self.building.apply(&self.state, &effects, record.modseq, can_be_late, &mut self.dues);
                self.building.awaited.tells = false;
                self.building.awaited.overtakes = false;
                self.building.awaited.arriving.clear();
                let numbers = taken.into_iter().chain(modseq_map::superseded_uids(&self.state, &record.op));
                numbers.for_each(|numbered| self.building.mark_vanished(numbered, record.modseq));
                // The record may exist only to raise the mailbox's HIGHESTMODSEQ ([`ModSeqMap`]).
                if let Op::UidLate { mailbox, .. } = &record.op
                    && !foreign
                {
                    self.building.touch(*mailbox, record.modseq);
                }
                if let Some(mailbox) =
                    crate::owner::migrate::adopt_maildir::completed_adoption(&record.op).filter(|_| !foreign)
                {
                    self.building.forget_vanished_of(mailbox, record.modseq);
                }
                Ok(true)
            }
        }
    }

    /// Retains those of the entries that were visible and are now removed. A merged state does not say when
    /// that happened, so their retention starts at the merge.
    fn note_expunged(&mut self, entries: &[EntryId], stamp: Stamp) {
        for entry in entries {
            if !self.state.is_removed(*entry) {
                self.expunged.remove(entry);
            } else if let Some((mailbox, message)) = self.building.visible(*entry) {
                let gone =
                    ExpungedEntry { mailbox, uid: message.uid, stamp, is_kept_back: false, is_back: false };
                self.expunged.insert(*entry, gone);
            }
        }
    }

    /// Updates the sets of pending and missing bodies. Returns whether hidden messages become visible as a
    /// result.
    fn track_bodies(&mut self, record: &Record, foreign: bool) -> bool {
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
            // The record brings no bodies. Waiting messages become visible (`releases_waiting`), and missing
            // bodies stay missing.
            entries.iter().for_each(|entry| awaited.body_arrived(*entry));
            return !entries.is_empty();
        }
        let mut shows = false;
        for entry in entries {
            awaited.body_arrived(*entry);
            // Any entry that was not lost may have been hidden until now. Replay cannot tell which.
            if !awaited.lost.remove(entry) {
                shows = true;
            } else if let (Some(place), Some(known)) = (self.state.place_of(*entry), self.state.entry(*entry))
            {
                self.dues.place_again(*entry, place.mailbox, &known.header().base);
            }
        }
        shows
    }

    /// Merges a peer's state. The bodies of new messages are pending.
    pub(crate) fn merge(
        &mut self,
        theirs: &PartialState,
        before: &VersionVector,
        modseq: ModSeq,
        base: &dyn Fn(EntryId, &EntryHeader) -> Arc<str>,
    ) -> Result<(), StateMergeError> {
        let live: Vec<_> =
            self.state.mailboxes().filter(|(_, mailbox)| mailbox.is_live()).map(|(id, _)| id).collect();
        let hollow = &mut self.building.awaited.hollow;
        let mut new = |entry: EntryId, header: &EntryHeader| {
            hollow.insert(entry);
            base(entry, header)
        };
        let effects = self.state.merge(theirs, before, &mut new)?;
        // The state has no deletion times, so retention starts now.
        let is_live = |id: &MailboxId| self.state.mailbox(*id).is_some_and(Mailbox::is_live);
        let deleted_ms = Stamp::from_u64(modseq.0).unix_ms();
        self.deleted.extend(live.into_iter().filter(|id| !is_live(id)).map(|id| (id, deleted_ms)));
        self.note_expunged(&effects.entries, Stamp::from_u64(modseq.0));
        // The state omits messages that were added and removed before the merge. Clients of peer sites may
        // know them, and so may local clients if this site was restored from a backup.
        self.roaming = ModSeqMap::starting_at(modseq);
        self.building.forget_vanished(modseq);
        self.state.clock_mut().observe(Stamp::from_u64(modseq.0));
        self.building.apply(&self.state, &effects, modseq, true, &mut self.dues);
        self.building.invalidate_all();
        self.dues.subscriptions |= effects.account;
        Ok(())
    }

    /// Hides messages whose bodies turned out to be absent, until the bodies arrive.
    pub(crate) fn hide(&mut self, entries: Vec<EntryId>, modseq: ModSeq) {
        self.building.awaited.hollow.extend(&entries);
        let effects = Effects { entries, ..Effects::default() };
        self.building.apply(&self.state, &effects, modseq, false, &mut self.dues);
    }

    /// The mailbox and view of an entry, if it is visible.
    pub(crate) fn visible(&self, entry: EntryId) -> Option<(MailboxId, crate::snapshot::MessageView)> {
        self.building.visible(entry)
    }
}

/// The entries whose bodies arrive with this record. Other entries that reappear may have lost theirs.
fn arriving_bodies(record: &Record, foreign: bool) -> BTreeSet<EntryId> {
    if let Op::Filled { entries } = &record.op
        && !foreign
        && record.kept.as_ref().is_some_and(|kept| kept.whole)
    {
        return entries.iter().copied().collect();
    }
    record.op.added().map(|append| append.entry).into_iter().collect()
}

/// Whether this is a `FilledState` record without bodies, which releases messages that waited for lower UIDs
/// ([`Owner::release_waiting`](crate::Owner::release_waiting)).
fn releases_waiting(record: &Record) -> bool {
    matches!(&record.op, Op::Filled { entries } if !entries.is_empty()) && record.kept.is_none()
}

pub(crate) fn options() -> impl Options {
    bincode::DefaultOptions::new()
}
