//! Repairs renames made by a stale owner on a shared volume.
//!
//! A node can pause just before a rename, lose its lease, and complete the call after another node has taken
//! over. Epochs fence journal writes, but they cannot fence renames. A file name therefore proves only that
//! the body exists. The current owner trusts the journal for a message's existence, mailbox and flags, and
//! moves misplaced files back.
//!
//! Invariants:
//! - Before a message is considered removed, its base name is searched for in the hold and in every mailbox.
//!   The directory that lacks it must have the mailbox's id.
//! - It must also stay missing for longer than an NFS client caches a listing. A node that listed the mailbox
//!   before it owned the account may still see that listing (J5).
//! - It must also be missing from a forced fresh listing, because an NFSv3 client can keep a stale one
//!   indefinitely.
//! - A file named by Roost whose entry was removed never becomes a message again, wherever it reappears.
//!   Restoring the message requires a new name (L-UN: names are never reused).
//! - Flags in a file name that the journal held within [`STALE_WRITE_US`] are not treated as an external change
//!   (L-OB1).
//! - An owner unlinks or retires only files that it knows to be removed. Even a stale owner knows a prefix of
//!   the committed journal, and removal is final.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use model::state::Mailbox;
use model::{EntryId, MailboxId};
use store::format::maildir::{base_epoch, directories_of, directory_of};
use store::format::{FoundMailbox, ObservedFile};

use crate::api::Refused;
use crate::api::fencing::Volume;
use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::ops::append::refused_by_disk;
use crate::owner::persist::rescan::entry_in;
use crate::owner::state::writeback_queue::{FileInMailbox, PendingPlacement};
use crate::snapshot::MessageView;

/// How late a stale owner's write can arrive without being mistaken for an external change. An owner starts
/// no call after its lease ends, so this bounds the duration of one call, including a suspended machine.
pub(crate) const STALE_WRITE_US: u64 = 24 * 60 * 60 * 1_000_000;

/// Longer than the 60 seconds for which an NFS client caches a directory.
pub(crate) const STALE_VIEW_US: u64 = 65_000_000;

/// Maps base names to their entries and mailboxes.
pub(crate) type EntriesByBase = HashMap<Arc<str>, (EntryId, MailboxId)>;

/// Missing files.
impl Owner {
    /// On a shared volume, keeps only the messages that have been missing for longer than a listing can be
    /// stale.
    pub(crate) fn retain_long_missing(&mut self, now: Now, id: MailboxId, missing: &mut Vec<MessageView>) {
        if !self.is_shared() {
            return;
        }
        let entries: HashSet<_> = missing.iter().map(|message| message.entry).collect();
        self.scan.missed.retain(|entry, (mailbox, _)| *mailbox != id || entries.contains(entry));
        missing.retain(|message| {
            let first_us = self.note_missed(now, id, message.entry);
            now.unix_us.saturating_sub(first_us) >= STALE_VIEW_US
        });
    }

    /// Rechecks the files that the last scan missed, when the directory has not changed since.
    pub(crate) fn recheck_missing(&mut self, now: Now, id: MailboxId) -> Result<(), Refused> {
        let is_here = |(_, (mailbox, _)): &(&EntryId, &(MailboxId, u64))| *mailbox == id;
        let here: HashSet<_> = self.scan.missed.iter().filter(is_here).map(|(entry, _)| *entry).collect();
        let Some(view) = self.image.view_builder.view(&self.image.state, id) else { return Ok(()) };
        if here.is_empty() {
            return Ok(());
        }

        let missing = view.iter().filter(|message| here.contains(&message.entry)).collect();
        self.handle_missing_files(now, id, missing)
    }
}

impl Owner {
    pub(crate) fn is_shared(&self) -> bool {
        self.setup.fencing.volume == Volume::Shared
    }

    /// Schedules a directory repair after a not-found error, because a stale owner may have moved the
    /// directory.
    pub(crate) fn note_io_error(&mut self, error: &nfs_compat::Error) {
        if self.is_shared() && error.is_not_found() {
            self.image.writeback.reconcile_all = true;
        }
    }

    /// Passes the account's keywords to the store, so that all owners assign them the same Maildir letters.
    pub(crate) fn sync_keywords(&mut self) {
        let known = self.image.state.known_keywords().count();
        if self.is_shared() && known != self.keywords_stored {
            self.keywords_stored = known;
            self.setup.format.set_keyword_order(self.image.state.known_keywords().cloned().collect());
        }
    }

    /// Moves mailbox directories back to the names that they have in the journal.
    pub(crate) fn repair_directories(&mut self, now: Now) -> Result<(), Refused> {
        if !self.is_shared() || self.has_pending() {
            return Ok(());
        }

        let found = self.list_directories(now)?;
        let state = &self.image.state;
        let tree = self.setup.home.tree();
        let names = self.image.view_builder.names(state);
        let mut in_place = HashSet::new();
        let is_right = |found: &FoundMailbox| match found.id.map(|id| (id, names.name_of(id))) {
            // A name that Maildir++ or the filesystem cannot have is stored under a different directory name.
            Some((id, Some(name))) => {
                (*name == found.name || directories_of(tree, name).contains(&directory_of(tree, &found.name)))
                    && in_place.insert(id)
            }
            Some((id, None)) => state.mailbox(id).is_none_or(Mailbox::is_live),
            None => true,
        };

        if !found.iter().all(is_right) || in_place.len() < names.existing() {
            self.image.writeback.reconcile_all = true;
            self.apply_writeback(now);
        }
        Ok(())
    }

    /// Whether the journal says that this mailbox was deleted.
    pub(crate) fn is_mailbox_deleted(&self, id: MailboxId) -> bool {
        self.image.state.mailbox(id).is_some_and(|mailbox| !mailbox.is_live())
    }

    /// Moves back or retires a file that belongs to another mailbox or to a removed message. Returns false if
    /// the file is neither, and so may be a new message.
    pub(crate) fn repair_if_misplaced(
        &mut self,
        now: Now,
        id: MailboxId,
        base: &Arc<str>,
        own: Option<EntryId>,
        homes: &EntriesByBase,
    ) -> Result<bool, Refused> {
        if !self.is_shared() {
            return Ok(false);
        }

        if let Some((entry, home)) = self.find_elsewhere(id, base, own, homes) {
            let has = !self.lacks_directory(home)
                && self.setup.format.has(home, base).map_err(|error| refused_by_disk(&error))?;
            if !has {
                self.queue_move_back(entry, home, base, vec![id]);
            }
            return Ok(!has);
        }

        // A file from a later epoch is unknown to this owner, which must then be the stale one.
        let is_known = base_epoch(base).is_none_or(|epoch| epoch <= self.setup.fencing.epoch);
        let is_removed = |entry: EntryId| {
            let state = &self.image.state;
            is_known && state.place_of(entry).is_none() && state.version().covers(entry.creation())
        };
        if own.is_some_and(is_removed) {
            self.retire_again(now, FileInMailbox { mailbox: id, base: Arc::clone(base) });
            return Ok(true);
        }
        Ok(false)
    }

    /// Finds the message with this base name in a mailbox other than `not`.
    fn find_elsewhere(
        &self,
        not: MailboxId,
        base: &Arc<str>,
        own: Option<EntryId>,
        homes: &EntriesByBase,
    ) -> Option<(EntryId, MailboxId)> {
        let Some(entry) = own else { return homes.get(base).copied() };
        let (home, message) = self.image.visible(entry)?;
        (home != not && *message.base == **base).then_some((entry, home))
    }

    /// For the files in mailbox `not` that other programs named, finds messages with the same base name in
    /// other mailboxes.
    pub(crate) fn find_foreign_bases(&self, not: MailboxId, files: &[ObservedFile]) -> EntriesByBase {
        let foreign: HashSet<&str> =
            files.iter().map(|file| &*file.base).filter(|base| entry_in(base).is_none()).collect();
        // No owner moves a message into a mailbox that is still being adopted.
        let is_new = self.is_adopting(not) && !self.recovery.lost_state;
        if !self.is_shared() || foreign.is_empty() || is_new {
            return EntriesByBase::new();
        }
        let others = self.image.view_builder.views().filter(|(id, _)| *id != not);
        let messages = others.flat_map(|(id, view)| view.iter().map(move |message| (id, message)));
        let known = messages.filter(|(_, message)| foreign.contains(&*message.base));
        known.map(|(id, message)| (message.base.shared(), (message.entry, id))).collect()
    }

    fn queue_move_back(&mut self, entry: EntryId, mailbox: MailboxId, base: &Arc<str>, from: Vec<MailboxId>) {
        tracing::info!(account = %self.setup.account, %base, "message file is in the wrong mailbox; moving it back");
        let base = Arc::clone(base);
        self.image.writeback.place.insert(entry, PendingPlacement { mailbox, base, from, attempts: 0 });
    }

    /// Retires the file of a removed message that has reappeared.
    pub(crate) fn retire_again(&mut self, now: Now, departed: FileInMailbox) {
        self.image.writeback.unsynced.insert(departed.mailbox);
        if let Err(error) = self.setup.format.retire(departed.mailbox, &departed.base, now.unix_s()) {
            tracing::warn!(account = %self.setup.account, %error, "cannot retire the reappeared file of a removed message; will retry");
            self.image.writeback.retire.push(departed);
        }
    }

    /// Searches the other mailboxes for missing messages. Those found are queued to move back and dropped
    /// from `missing`.
    pub(crate) fn recover_misplaced(
        &mut self,
        id: MailboxId,
        missing: &mut Vec<MessageView>,
    ) -> nfs_compat::Result<()> {
        if !self.is_shared() || missing.is_empty() {
            return Ok(());
        }

        let format = Arc::clone(&self.setup.format);
        // A stale owner has put another directory under this name, so the listing proves nothing.
        if let Some(maildir) = format.maildir()
            && maildir.is_displaced(id)?
        {
            self.image.writeback.reconcile_all = true;
            format.observe_again(id);
            missing.clear();
            return Ok(());
        }

        for (other, _) in self.existing_mailboxes() {
            if missing.is_empty() {
                break;
            }
            if other == id || self.lacks_directory(other) {
                continue;
            }

            let there: HashSet<_> = format.list(other)?.into_iter().collect();
            let found: Vec<_> =
                missing.iter().filter(|message| there.contains(&*message.base)).cloned().collect();
            for message in found {
                // The file may belong to a message of that mailbox with the same base name.
                let theirs = self.image.view_builder.view(&self.image.state, other);
                if theirs.is_some_and(|view| view.iter().any(|their| their.base == message.base)) {
                    continue;
                }
                self.queue_move_back(message.entry, id, &message.base.shared(), vec![other]);
                missing.retain(|other| other.entry != message.entry);
            }
        }
        Ok(())
    }
}
