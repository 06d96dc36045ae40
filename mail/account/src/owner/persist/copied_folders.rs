//! Recognizes Maildir folders that were copied in, for example from a backup.
//!
//! Such a directory has the id of a deleted mailbox, or of one that has another directory. So does a directory
//! that a crash or a stale owner left behind, which write-back retires or merges.
//!
//! Invariants:
//! - A copy becomes a new mailbox, and its original does not change.
//! - A directory whose deletion may be unfinished is a copy only if the original is in the hold.
//! - A directory that a stale owner may have renamed is a copy only if no live message needs its files.

use std::collections::HashSet;
use std::sync::Arc;

use model::{MailboxId, MailboxName};
use nfs_compat::Result;
use store::format::FoundMailbox;
use store::format::maildir::{Maildir, base_epoch, directories_of, directory_of};

use crate::api::Refused;
use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::ops::append::refused_by_disk;

impl Owner {
    /// Lists the mailboxes on disk, after preparing the copies among them for adoption.
    pub(crate) fn list_directories(&mut self, now: Now) -> Result<Arc<[FoundMailbox]>, Refused> {
        let format = Arc::clone(&self.setup.format);
        let list = || format.mailboxes(now.unix_us).map_err(|error| refused_by_disk(&error));
        let listing = list()?;
        let Some(maildir) = format.maildir() else { return Ok(listing) };
        if self.recovery.lost_state {
            return Ok(listing);
        }

        let mut is_outdated = false;
        for found in listing.iter().filter(|found| !found.name.is_inbox()) {
            match self.detach_if_copy(now, maildir, found, &listing) {
                Ok(is_copy) => is_outdated |= is_copy,
                Err(error) => self.log_failure("cannot take in a copied mailbox directory", &error),
            }
        }
        if is_outdated { list() } else { Ok(listing) }
    }

    fn detach_if_copy(
        &mut self,
        now: Now,
        maildir: &Maildir,
        found: &FoundMailbox,
        listing: &[FoundMailbox],
    ) -> Result<bool> {
        let Some(id) = found.id else { return Ok(false) };
        let is_copy = match self.image.view_builder.name_of(&self.image.state, id) {
            Some(name) if name == found.name => false,
            Some(name) => {
                let tree = self.setup.home.tree();
                let is_in_place = |other: &FoundMailbox| {
                    other.id == Some(id)
                        && other.name != found.name
                        && directories_of(tree, &name).contains(&directory_of(tree, &other.name))
                };
                listing.iter().any(is_in_place) && self.is_copy_of_live(maildir, &found.name, id, &name)?
            }
            None => self.is_mailbox_deleted(id) && self.is_copy_of_deleted(maildir, &found.name)?,
        };
        if !is_copy {
            return Ok(false);
        }

        match self.named_exactly(&found.name).filter(|named| named.exists) {
            None => maildir.detach_copy(&found.name, id, now.unix_us)?,
            // The copy went into the directory of another mailbox, and overwrote its id.
            Some(named)
                if self.has_settled_directories()
                    && listing.iter().all(|other| other.id != Some(named.id)) =>
            {
                self.setup.format.adopt(&found.name, named.id)?;
            }
            Some(_) => return Ok(false),
        }
        tracing::info!(account = %self.setup.account, mailbox = %found.name, "taking in a copied mailbox directory");
        Ok(true)
    }

    /// Whether write-back has applied all changes to mailboxes.
    fn has_settled_directories(&self) -> bool {
        !self.image.writeback.rearrange && !self.image.writeback.reconcile_all
    }

    fn is_copy_of_live(
        &mut self,
        maildir: &Maildir,
        copy: &MailboxName,
        id: MailboxId,
        original: &MailboxName,
    ) -> Result<bool> {
        if maildir.is_alias(copy, original)? {
            return Ok(false);
        }
        if !self.is_shared() && self.has_settled_directories() {
            return Ok(true);
        }

        let copied = maildir.bases_in(copy)?;
        let kept = maildir.bases_in(original)?;
        let is_needed = |base: &str| copied.contains(base) && !kept.contains(base);
        let view = self.image.view_builder.view(&self.image.state, id);
        let is_spare = view.is_some_and(|view| !view.iter().any(|message| is_needed(&message.base)));
        if !is_spare || !copied.iter().any(|base| self.may_know(base)) {
            return Ok(false);
        }
        Ok(!copied.is_disjoint(&kept) || self.rules_out_stale_owner(maildir, copy, &copied)?)
    }

    fn is_copy_of_deleted(&self, maildir: &Maildir, copy: &MailboxName) -> Result<bool> {
        let copied = maildir.bases_in(copy)?;
        if !self.has_settled_directories() {
            return maildir.has_original_in_hold(&copied);
        }
        self.rules_out_stale_owner(maildir, copy, &copied)
    }

    /// A stale owner can create a directory again, and move removed mail into it from the hold. It neither duplicates
    /// a file nor writes one with an old date.
    fn rules_out_stale_owner(
        &self,
        maildir: &Maildir,
        copy: &MailboxName,
        copied: &HashSet<Arc<str>>,
    ) -> Result<bool> {
        if !self.is_shared() {
            return Ok(true);
        }
        if !copied.iter().any(|base| self.may_know(base)) {
            return Ok(false);
        }
        Ok(maildir.has_preserved_times(copy)? || maildir.has_original_in_hold(copied)?)
    }

    /// False if a later owner wrote the file, so that this owner must be the stale one.
    fn may_know(&self, base: &str) -> bool {
        !self.is_shared() || base_epoch(base).is_none_or(|epoch| epoch <= self.setup.fencing.epoch)
    }
}
