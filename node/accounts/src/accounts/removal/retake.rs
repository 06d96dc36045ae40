//! Hands an account back after the fact, so that its store can be adopted as Dovecot has left it.
//!
//! The mail that only Roost has is queued for the next generation. The journal and Roost's own stores then move into
//! a directory in the home, where they stay until the operator removes them. All functions block.
//!
//! Invariants:
//! - No owner is opened, because it would make the store follow the old journal.
//! - Nothing is destroyed, and Dovecot's store loses only the files with Roost's mailbox ids.
//! - The journal moves last, so that the account is deferred after a crash, and the work can be repeated.

use std::path::PathBuf;

use account::api::import::SourceUids;
use account::inspect::offline::OfflineAccount;
use account::inspect::other_server::{Comparison, OwnMessage};
use catalog::{AccountRef, Entry, with_suffix};
use model::{ContentId, Dot, EntryId, Flag, MailboxName};
use nfs_compat::{Error, IfPresent as _, Result};
use replication::AUDIT;
use store::format::maildir::ID_FILE;
use store::paths::Home;
use store::spool::{Spool, Spooled};

use super::queue::{QueuedMessage, Transfer, TransferTarget};
use crate::accounts::Account;
use crate::accounts::error::AccountError;
use crate::accounts::homes::files::{FORMER_DIR, ROOST_DIRS, names};
use crate::accounts::homes::other_server::evidence::{DovecotsUse, Evidence};
use crate::accounts::homes::other_server::place::{DovecotStore, holds};
use crate::time;

#[derive(Default)]
pub struct Retaken {
    /// Where the old journal is now.
    pub aside: PathBuf,
    /// The messages that only Roost had.
    pub rescued: usize,
    /// Those of them whose files were in a store that has been replaced.
    pub missing: usize,
    pub spent_uids: Vec<(MailboxName, SourceUids)>,
}

impl Account {
    /// Hands back a user whose account no site has opened, so that none does. The account must be retired.
    pub fn hand_back_unopened(&self) -> std::result::Result<(), AccountError> {
        let directory = &self.shared.directory;
        self.granted_epoch()?;
        directory.refresh()?;

        let mut entry = directory.complete(directory.catalog.read().entry(&self.key))?;
        if entry.record.exists()
            || entry.is_deletion_pending()
            || self.shared.witness.read(self.id)?.is_some()
        {
            return Err(AccountError::Busy);
        }
        entry.record.hand_back(time::unix_us(), self.shared.site, Vec::new());
        self.commit_as_applied(entry)
    }

    /// Returns `None` unless Dovecot has taken the store over. The account must be retired.
    pub fn retake(&self, spool: &Spool) -> std::result::Result<Option<Retaken>, AccountError> {
        let directory = &self.shared.directory;
        let epoch = self.granted_epoch()?;
        directory.refresh()?;
        self.revalidate_home()?;

        let home = Home::recognise(&*self.fs, self.home())?;
        let DovecotsUse::TakenOver(why) = self.files().dovecots_use(&home)? else { return Ok(None) };
        self.check_home_unheld()?;
        let store = self.files().dovecot_store(&home)?.ok_or(AccountError::NotAdopted)?;
        let theirs = self.files().read_as_dovecot(&store)?;
        let theirs = theirs.ok_or_else(|| AccountError::StoreMissing { store: store.at.root.clone() })?;
        let ours = self.files().read_journal()?.ok_or(AccountError::NotOpen)?;
        let comparison = Comparison::new(&ours, &theirs, &*self.fs, &home)?;

        // It would otherwise pass for the export of this hand-back.
        self.files().discard_handover()?;
        let workspace = store::paths::removals(directory.root()).join(format!("{}-retaken", self.id));
        let transfer = Transfer::begin(&*self.shared.fs, &workspace, self.id)?;
        let own = comparison.own_messages();
        let queued = self.copy_own(&comparison, &own, &store, spool, &transfer)?;
        // In a Maildir that both servers have used, a missing file is one that the user has expunged.
        let missing = if why == Evidence::Replaced { own.len() - queued.len() } else { 0 };

        let mut entry = directory.complete(directory.catalog.read().entry(&self.key))?;
        // Another site, or an attempt that was interrupted, may have done this.
        if why != Evidence::FormerJournal
            && !(entry.is_deletion_pending() && entry.record.follows_hand_back())
        {
            if entry.is_deletion_pending() {
                return Err(AccountError::Deleted);
            }
            // The other sites keep whatever is not covered.
            let has_all = missing == 0 && ours.snapshot.pending_uids == 0;
            let covered = if has_all { ours.facts.last_operations.clone() } else { Vec::new() };
            entry.record.hand_back(time::unix_us(), self.shared.site, covered);
        }

        self.queue_own(transfer, &queued, &ours, entry.record.current())?;
        nfs_compat::remove_auxiliary_tree(&*self.shared.fs, &workspace).if_present()?;
        self.commit_as_applied(entry)?;
        self.forget_witness(epoch)?;

        let aside = self.set_own_files_aside(&store)?;
        tracing::info!(target: AUDIT, user = self.user, %why, aside = %aside.display(), "journal set aside");
        Ok(Some(Retaken { aside, rescued: queued.len(), missing, spent_uids: comparison.spent_uids() }))
    }

    fn commit_as_applied(&self, mut entry: Entry) -> std::result::Result<(), AccountError> {
        entry.applied = entry.record.generation();
        Ok(self.shared.directory.commit(vec![entry])?)
    }

    /// Gives the transfer the bodies that can be read.
    fn copy_own(
        &self,
        comparison: &Comparison<'_>,
        own: &[OwnMessage<'_>],
        store: &DovecotStore,
        spool: &Spool,
        transfer: &Transfer,
    ) -> Result<Vec<QueuedMessage>> {
        let mut queued = Vec::new();
        for own in own {
            let Some(body) = comparison.read(own.view, &own.message)? else { continue };
            let body = spool.begin().finish_with(&body)?;
            let mut message = self.to_queue(own, &body);
            if store.is_maildir_plus_plus() {
                message.mailbox = self.shared.storage.name_escape.shown(message.mailbox);
            }

            nfs_compat::link_or_copy(&*self.shared.fs, body.durable_path()?, &transfer.body_path(&message))?;
            queued.push(message);
        }
        Ok(queued)
    }

    fn to_queue(
        &self,
        OwnMessage { mailbox, message, .. }: &OwnMessage<'_>,
        body: &Spooled,
    ) -> QueuedMessage {
        let origin = [&self.id.as_bytes()[..], message.entry.as_bytes()].concat();
        let hash = ContentId::of(&origin).as_bytes().first_chunk().copied().unwrap_or_default();
        let keywords = message.keywords.as_deref().unwrap_or_default().iter().cloned().map(Flag::Keyword);

        QueuedMessage {
            // The form of an imported entry, which several sites may append (R-ID5).
            entry: EntryId::new(Dot::unpack(1), u64::from_le_bytes(hash)),
            mailbox: (*mailbox).clone(),
            flags: message.flags.iter().map(Flag::System).chain(keywords).collect(),
            internal_date: message.internal_date,
            save_date: message.save_date,
            size: body.size,
            wire_size: body.wire_size,
            content: body.content,
            created_at: self.shared.site,
        }
    }

    fn queue_own(
        &self,
        transfer: Transfer,
        queued: &[QueuedMessage],
        ours: &OfflineAccount,
        into: AccountRef,
    ) -> Result<()> {
        let hold = ours.facts.legal_hold.clone();
        if queued.is_empty() && hold.is_none() {
            return Ok(());
        }

        let otherwise = with_suffix(&self.key, &format!("kept-{}", into.generation))
            .map_err(|error| Error::new("name an account for", self.home(), std::io::Error::other(error)))?;
        let target = TransferTarget { into: Some(into), otherwise, hold };
        transfer.submit(&*self.shared.fs, self.shared.directory.root(), &target, queued)
    }

    fn set_own_files_aside(&self, store: &DovecotStore) -> Result<PathBuf> {
        let fs = &*self.fs;
        let root = &store.at.root;
        let aside = self.home().join(FORMER_DIR).join(time::unix_us().to_string());
        fs.create_dir_all(&aside)?;

        // With these files, the adoption would take the store for one whose journal was lost.
        let folders = names(fs, root)?.into_iter().filter(|name| name.starts_with('.'));
        for folder in folders.map(|name| root.join(name)).chain([root.clone()]) {
            if !fs.exists(&folder.join(ID_FILE)).unwrap_or(false) {
                continue;
            }
            if store.is_maildir_plus_plus() || folder == *root {
                fs.unlink_auxiliary(&folder.join(ID_FILE))?;
                fs.sync_dir(&folder)?;
            } else {
                // With `LAYOUT=fs`, such a folder has only the mail that Roost has stored.
                fs.rename(&folder, &aside.join(folder.file_name().unwrap_or_default()))?;
            }
        }

        for name in ROOST_DIRS.iter().rev() {
            let path = self.home().join(name);
            let is_users = *name == "objects" && self.shared.storage.bucket.is_none();
            if !is_users
                && !holds(fs, &path, root)
                && fs.rename(&path, &aside.join(name)).if_present()?.is_some()
            {
                fs.sync_dir(&aside)?;
                fs.sync_dir(self.home())?;
            }
        }
        Ok(aside)
    }
}
