//! The in-memory account: the replicated state, the views for readers, and the write-back queue.
//!
//! All three change together, one record at a time, in [`AccountImage::apply`]. New records and replayed records
//! take the same path (R-OP2).

pub(crate) mod error;
pub(crate) mod kept_notes;
pub mod paging;
pub(crate) mod pending;
pub(crate) mod pending_uid;
mod private_seen;
pub(crate) mod removal_notes;
pub(crate) mod view_builder;
pub(crate) mod writeback_queue;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bincode::Options;
use model::op::{EntryHeader, digest};
use model::state::{Applied, Effects, Mailbox, PartialState, StateMergeError};
use model::{
    AccountId, AccountState, EntryId, MailboxId, ModSeq, Op, Record, SiteId, Stamp, Uid, VersionVector,
};

use crate::owner::ops::mass_removal::{MASS_REMOVAL, is_massive};
use crate::owner::ops::retained_messages::ExpungedEntry;
use crate::owner::persist::checkpoint::CheckpointLink;
use crate::owner::replica::modseq_map::{self, ModSeqMap};
use crate::owner::state::error::ImageError;
use crate::owner::state::kept_notes::KeptNotes;
use crate::owner::state::paging::PagingState;
use crate::owner::state::removal_notes::RemovalNotes;
use crate::owner::state::view_builder::ViewBuilder;
use crate::owner::state::writeback_queue::WritebackQueue;

/// The encoding of an append fits into this.
const OP_BYTES_USUAL: usize = 320;

pub(crate) struct AccountImage {
    pub(crate) state: AccountState,
    pub(crate) view_builder: ViewBuilder,
    pub(crate) writeback: WritebackQueue,
    pub(crate) modseq_map: ModSeqMap,
    /// Deletion times of retained mailboxes, in UNIX milliseconds ([`crate::owner::ops::deleted_mailboxes`]).
    pub(crate) deleted: BTreeMap<MailboxId, u64>,
    /// Retained expunged messages ([`crate::owner::ops::retained_messages`]).
    pub(crate) expunged: BTreeMap<EntryId, ExpungedEntry>,
    pub(crate) kept: KeptNotes,
    pub(crate) removals: RemovalNotes,
    /// The checkpoint chain that the image was read from or written to, oldest first. If it is empty, the
    /// next checkpoint is a full one ([`crate::owner::persist::checkpoint`]).
    pub(crate) links: Vec<CheckpointLink>,
    pub(crate) paging: Option<PagingState>,
}

/// A message that is expunged while it is not visible here, for example because it still waits for a UID.
struct UnseenTarget {
    entry: EntryId,
    mailbox: MailboxId,
    uid: Option<Uid>,
    /// False if the deletion of its mailbox has already removed it from sight.
    is_placed: bool,
}

impl AccountImage {
    pub(crate) fn new(account: AccountId, site: SiteId) -> Self {
        let state = AccountState::new(account, site);
        Self {
            state,
            view_builder: ViewBuilder::new(account),
            writeback: WritebackQueue::default(),
            modseq_map: ModSeqMap::default(),
            deleted: BTreeMap::new(),
            expunged: BTreeMap::new(),
            kept: KeptNotes::default(),
            removals: RemovalNotes::default(),
            links: Vec::new(),
            paging: None,
        }
    }

    /// Applies a record. Returns false if its operation was already applied, and an error if an earlier one
    /// is missing.
    pub(crate) fn apply(&mut self, record: &Record) -> Result<bool, ImageError> {
        let taken = modseq_map::withdrawn_uids(self, &record.op);
        let unseen = self.unseen_targets(&record.op);
        let seen_before = self.seen_value_before(&record.op);
        let renumbered = self.renumberings(&record.op);
        match self.apply_to_state(record)? {
            None => Ok(false),
            Some(mut effects) => {
                self.view_builder.pending.renumbered.extend(renumbered);
                if let Some((mailbox, key, before)) = seen_before {
                    self.mark_seen_changes(mailbox, &key, &before, record.modseq);
                    // The mailbox itself is unchanged, so its directory needs no attention.
                    effects.mailboxes.clear();
                }

                let foreign = record.dot.rid().site() != self.state.clock().site();
                let shows = self.track_bodies(record, foreign);

                if let Op::MailboxDelete { mailbox, .. } = &record.op {
                    self.deleted.insert(*mailbox, record.stamp.unix_ms());
                }
                self.note_expunged(&effects.entries, record.stamp);
                for UnseenTarget { entry, mailbox, uid, is_placed } in unseen {
                    self.note_unseen_expunge(entry, mailbox, uid);
                    if is_placed {
                        self.expunged.entry(entry).and_modify(|gone| gone.stamp = record.stamp);
                    }
                }
                if foreign && matches!(record.op, Op::Expunge { .. }) {
                    self.removals.arrivals.insert(record.stamp, Stamp::from_u64(record.modseq.0).unix_ms());
                }
                if matches!(&record.op, Op::Metadata { mailbox: None, key, .. } if key == MASS_REMOVAL) {
                    self.mark_mass_removal(record.stamp.unix_ms());
                }
                if let Op::Copy { source, .. } = &record.op {
                    self.expunged.entry(*source).and_modify(|gone| gone.is_back = true);
                }
                self.writeback.subscriptions |= matches!(record.op, Op::Subscribe { .. });

                self.view_builder.invalidate_op(&self.state, &record.op);
                self.view_builder.pending.arriving = arriving_bodies(record, foreign);
                // Messages can appear out of UID order if they come from a peer or waited for their body. So can
                // one that two sites moved to different mailboxes, when the mailbox that won is deleted (V1).
                let is_filled = matches!(record.op, Op::Filled { .. });
                let can_be_late = foreign || is_filled || matches!(record.op, Op::MailboxDelete { .. });
                // A peer's `Filled` changes nothing that clients see here. Neither does a visible message
                // losing or regaining its body.
                self.view_builder.pending.overtakes = !foreign && releases_waiting(record);
                self.view_builder.pending.force_modseq = !is_filled || shows;
                self.view_builder.apply(
                    &self.state,
                    &effects,
                    record.modseq,
                    can_be_late,
                    &mut self.writeback,
                );
                // A move within a mailbox changes the UID too, but expunges the old one.
                if let Op::Move { entry, .. } = &record.op
                    && !foreign
                {
                    self.view_builder.forget_former_uids(*entry);
                }
                self.view_builder.pending.force_modseq = false;
                self.view_builder.pending.overtakes = false;
                self.view_builder.pending.arriving.clear();
                self.view_builder.log_mailboxes(&self.state, &record.op, &effects, record.modseq);
                self.view_builder.mark_log(&self.state);

                let numbers = taken.into_iter().chain(modseq_map::superseded_uids(&self.state, &record.op));
                for numbered in numbers {
                    self.view_builder.mark_vanished(numbered, record.modseq);
                }
                // The record may exist only to raise the mailbox's HIGHESTMODSEQ ([`ModSeqMap`]).
                if let Op::UidLate { mailbox, .. } = &record.op
                    && !foreign
                {
                    self.view_builder.touch(*mailbox, record.modseq);
                }
                if !foreign
                    && let Some(mailbox) =
                        crate::owner::migrate::adopt_maildir::completed_adoption(&record.op)
                {
                    self.view_builder.forget_vanished_of(mailbox, record.modseq);
                }
                self.state.end_change();
                Ok(true)
            }
        }
    }

    /// Leaves the views and the write-back to the caller. Returns `None` if the operation was already applied.
    pub(crate) fn apply_to_state(&mut self, record: &Record) -> Result<Option<Effects>, ImageError> {
        let mut encoded = Vec::with_capacity(OP_BYTES_USUAL);
        options().serialize_into(&mut encoded, &record.op)?;

        match self.state.apply(record, digest(record.dot, record.stamp, &encoded)) {
            Applied::Known => Ok(None),
            Applied::Gap => Err(ImageError::Gap { dot: record.dot }),
            Applied::Done(effects) => {
                // Operations from configuration have stamp 0 and a separate modseq (R-ID2). The next change
                // must follow both (I6).
                self.state.clock_mut().observe(Stamp::from_u64(record.modseq.0));
                Ok(Some(effects))
            }
        }
    }

    /// Retains those of the entries that were visible and are now removed. A merged state does not say when
    /// that happened, so their retention starts at the merge.
    fn note_expunged(&mut self, entries: &[EntryId], stamp: Stamp) {
        for entry in entries {
            if !self.state.is_removed(*entry) {
                self.expunged.remove(entry);
                self.kept.without_uid.remove(entry);
            } else if let Some((mailbox, message)) = self.view_builder.visible(*entry) {
                let gone =
                    ExpungedEntry { mailbox, uid: message.uid, stamp, is_kept_back: false, is_back: false };
                self.expunged.insert(*entry, gone);
            }
        }
    }

    fn mark_mass_removal(&mut self, time_ms: u64) {
        self.removals.marks.insert(time_ms);
        // The store cannot reclaim the bodies that it was already told of, so it must be told again in the end.
        for gone in self.expunged.values_mut() {
            gone.is_kept_back |= self.removals.is_marked(gone.stamp);
        }
    }

    /// The number of messages that all sites have ever removed.
    fn removed_total(&self) -> u64 {
        self.state.removed_total().values().fold(0, |all, count| all.saturating_add(*count))
    }

    fn unseen_targets(&self, op: &Op) -> Vec<UnseenTarget> {
        let Op::Expunge { entries } = op else { return Vec::new() };
        let unseen = entries.iter().filter(|(entry, _)| self.visible(*entry).is_none());
        let targets = unseen.filter_map(|(entry, observed)| {
            let mailbox = self.state.mailbox_of_tag(*entry, *observed.last()?)?;
            let uid = self.state.uids_of(*entry).find(|(id, _)| *id == mailbox).map(|(_, (_, uid))| uid);
            let is_message = !self.state.is_removed(*entry) && self.state.shown_duplicate(*entry).is_none();
            let is_placed = self.state.place_of(*entry).is_some();
            is_message.then_some(UnseenTarget { entry: *entry, mailbox, uid, is_placed })
        });
        targets.collect()
    }

    /// Retains a removed entry that this site did not see leave its mailbox.
    pub(crate) fn note_unseen_expunge(&mut self, entry: EntryId, mailbox: MailboxId, uid: Option<Uid>) {
        if !self.state.is_removed(entry) || self.expunged.contains_key(&entry) {
            return;
        }
        self.expunged.insert(entry, ExpungedEntry::unseen(mailbox, uid.unwrap_or(Uid::FIRST)));
        if uid.is_none() {
            self.kept.without_uid.insert(entry);
        }
    }

    /// Updates the sets of pending and missing bodies. Returns whether hidden messages become visible as a
    /// result.
    fn track_bodies(&mut self, record: &Record, foreign: bool) -> bool {
        let pending = &mut self.view_builder.pending;
        let is_whole = record.kept.as_ref().is_none_or(|location| location.whole);
        if !is_whole {
            pending.without_body.extend(record.op.added().map(|append| append.entry));
        }

        let Op::Filled { entries } = &record.op else { return false };
        if foreign {
            return false;
        }
        if !is_whole {
            pending.lost.extend(entries.iter().filter(|entry| !pending.without_body.contains(entry)));
            return false;
        }
        if record.kept.is_none() {
            // The record brings no bodies. Waiting messages become visible (`releases_waiting`), and missing
            // bodies stay missing.
            for entry in entries {
                pending.body_arrived(*entry);
            }
            return !entries.is_empty();
        }

        let mut shows = false;
        for entry in entries {
            // A conversion gives a visible message a new base.
            let is_converted = self
                .view_builder
                .visible(*entry)
                .zip(self.state.entry(*entry))
                .is_some_and(|((_, shown), known)| *shown.base != *known.header().base);
            let pending = &mut self.view_builder.pending;
            pending.body_arrived(*entry);
            self.kept.written_off.remove(entry);
            // Any entry that was not lost may have been hidden until now. Replay cannot tell which.
            if !pending.lost.remove(entry) && !is_converted {
                shows = true;
            } else if let (Some(placement), Some(known)) =
                (self.state.place_of(*entry), self.state.entry(*entry))
            {
                self.writeback.place_again(*entry, placement.mailbox, &known.header().base);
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
        let removed_before = self.removed_total();
        let seen_before = self.seen_values();
        let without_body = &mut self.view_builder.pending.without_body;
        let mut new = |entry: EntryId, header: &EntryHeader| {
            without_body.insert(entry);
            base(entry, header)
        };
        let effects = self.state.merge(theirs, before, &mut new)?;

        // The state has no deletion times, so retention starts now.
        let is_live = |id: &MailboxId| self.state.mailbox(*id).is_some_and(Mailbox::is_live);
        let deleted_ms = Stamp::from_u64(modseq.0).unix_ms();
        self.deleted.extend(live.into_iter().filter(|id| !is_live(id)).map(|id| (id, deleted_ms)));
        self.note_expunged(&effects.entries, Stamp::from_u64(modseq.0));

        // Nor does it say who removed mail, or have the bodies of removed mail that this site never showed.
        let has_left =
            |entry: &&EntryId| self.state.place_of(**entry).is_none() && self.visible(**entry).is_some();
        let left = effects.entries.iter().filter(has_left).collect::<BTreeSet<_>>().len();
        let shown: usize = self.view_builder.views().map(|(_, view)| view.len() as usize).sum();
        if is_massive(left, shown.saturating_sub(left)) {
            self.mark_mass_removal(deleted_ms);
        }
        if self.removed_total().saturating_sub(removed_before) > left as u64 {
            self.removals.note_released(deleted_ms);
        }

        // The state omits messages that were added and removed before the merge. Clients of peer sites may
        // know them, and so may local clients if this site was restored from a backup.
        self.modseq_map = ModSeqMap::starting_at(modseq);
        self.view_builder.forget_vanished(modseq);
        self.state.clock_mut().observe(Stamp::from_u64(modseq.0));
        self.view_builder.apply(&self.state, &effects, modseq, true, &mut self.writeback);
        self.mark_merged_seen(&seen_before, modseq);
        self.view_builder.invalidate_all();
        self.view_builder.restart_log(&self.state, modseq);
        self.writeback.subscriptions |= effects.account;
        self.state.end_change();
        Ok(())
    }

    /// Hides messages whose bodies turned out to be absent, until the bodies arrive.
    pub(crate) fn hide(&mut self, entries: Vec<EntryId>, modseq: ModSeq) {
        self.view_builder.pending.without_body.extend(&entries);
        let effects = Effects { entries, ..Effects::default() };
        self.view_builder.apply(&self.state, &effects, modseq, false, &mut self.writeback);
    }

    /// The mailbox and view of an entry, if it is visible.
    pub(crate) fn visible(&self, entry: EntryId) -> Option<(MailboxId, crate::snapshot::MessageView)> {
        self.view_builder.visible(entry)
    }
}

/// The entries whose bodies arrive with this record. Other entries that reappear may have lost theirs.
fn arriving_bodies(record: &Record, foreign: bool) -> BTreeSet<EntryId> {
    if let Op::Filled { entries } = &record.op
        && !foreign
        && record.kept.as_ref().is_some_and(|location| location.whole)
    {
        return entries.iter().copied().collect();
    }
    record.op.added().map(|append| append.entry).into_iter().collect()
}

/// Whether this is a `Filled` record without bodies, which releases messages that waited for lower UIDs
/// ([`Owner::release_waiting`](crate::Owner::release_waiting)).
fn releases_waiting(record: &Record) -> bool {
    matches!(&record.op, Op::Filled { entries } if !entries.is_empty()) && record.kept.is_none()
}

pub(crate) fn options() -> impl Options {
    bincode::DefaultOptions::new()
}
