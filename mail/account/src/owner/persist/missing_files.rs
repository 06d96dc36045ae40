//! Decides whether another program has removed the messages whose files a scan did not find.
//!
//! Invariants:
//! - A missing file causes an expunge only after a second listing. It never does while the body is still to
//!   be placed or is in the hold, which only Roost writes to.
//! - It also causes no expunge if the volume was rolled back and lacks committed records, or if so many files
//!   are missing that a file system fault is likelier ([`crate::owner::recovery::missing_bodies`]).
//! - On a shared volume, a file that a stale owner may have moved is first searched for everywhere
//!   ([`crate::owner::persist::stale_renames`]).

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use model::{EntryId, MailboxId, Stamp};

use crate::api::Refused;
use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::ops::append::refused_by_disk;
use crate::owner::persist::commit::CommitFailure;
use crate::owner::persist::rescan::entry_in;
use crate::owner::persist::stale_renames::STALE_VIEW_US;
use crate::owner::state::writeback_queue::PendingPlacement;
use crate::snapshot::MessageView;

impl Owner {
    pub(crate) fn handle_missing_files(
        &mut self,
        now: Now,
        id: MailboxId,
        missing: Vec<MessageView>,
    ) -> Result<(), Refused> {
        let format = Arc::clone(&self.setup.format);
        let again = format.list(id).map_err(|error| refused_by_disk(&error))?;
        let seen: HashSet<&str> = again.iter().map(|base| &**base).collect();
        if self.is_deletion_ongoing(now, id, &missing, &seen) {
            return Ok(());
        }

        let missing = self.confirm_missing(now, id, missing, &seen)?;
        if missing.is_empty() {
            return Ok(());
        }

        self.check_volume()?;
        let missing = self.classify_missing(now, id, missing)?;
        if missing.is_empty() {
            return Ok(());
        }

        self.protect_vanished(now, id, &missing)?;
        self.report_removed_files(id, &missing);
        // A power failure can also undo another program's removal.
        self.image.writeback.unsynced.insert(id);
        let stamp: Stamp = self.stamp(now);
        let entries: Vec<_> = missing.iter().map(|message| message.entry).collect();
        self.issue_expunge(stamp, &entries);
        self.scan.removed_externally = true;

        // The files are gone, so there is nothing to retire.
        self.image
            .writeback
            .retire
            .retain(|departed| departed.mailbox != id || seen.contains(&*departed.base));
        Ok(())
    }

    /// Schedules a second look for a message's file. Returns when the file was first missed.
    pub(crate) fn note_missed(&mut self, now: Now, id: MailboxId, entry: EntryId) -> u64 {
        let (_, first_us) = self.scan.missed.entry(entry).or_insert_with(|| {
            self.timers.missed_unix_us = Some(now.unix_us.saturating_add(STALE_VIEW_US));
            (id, now.unix_us)
        });
        *first_us
    }

    /// Takes the second look, because no client may ask for another scan.
    pub(crate) fn rescan_missed_if_due(&mut self, now: Now) {
        if self.timers.missed_unix_us.take_if(|due| *due <= now.unix_us).is_none() {
            return;
        }

        let mailboxes: BTreeSet<_> = self.scan.missed.values().map(|(id, _)| *id).collect();
        for id in mailboxes {
            if self.mailbox_exists(id)
                && let Err(refused) = self.rescan(now, Some(id))
            {
                self.log_failure("cannot look again for missing message files", &refused);
            }
        }
    }

    /// Stops the owner if a shared volume lacks committed records. The volume was then rolled back, so
    /// missing files are not removals. The next owner reports the loss.
    pub(crate) fn check_volume(&mut self) -> Result<(), Refused> {
        if self.is_shared()
            && let Some(what) = self.log.reread_error()
        {
            self.stop(&CommitFailure::NotStored { full: false, what });
        }
        self.check_healthy()
    }

    /// Returns the messages that are still missing after a second listing and a search of all other
    /// locations.
    fn confirm_missing(
        &mut self,
        now: Now,
        id: MailboxId,
        mut missing: Vec<MessageView>,
        seen: &HashSet<&str>,
    ) -> Result<Vec<MessageView>, Refused> {
        #[cfg(feature = "seeded-bugs")]
        if store::seeded::trusts_listings() {
            return Ok(missing);
        }

        missing.retain(|message| !seen.contains(&*message.base) && self.expects_file(message));
        let held = self.restore_from_hold(id, &missing).map_err(|error| refused_by_disk(&error))?;
        missing.retain(|message| !held.contains(&*message.base));
        self.recover_misplaced(id, &mut missing).map_err(|error| refused_by_disk(&error))?;
        self.retain_long_missing(now, id, &mut missing);

        if !missing.is_empty() && self.is_shared() {
            let there = self.setup.format.list_uncached(id).map_err(|error| refused_by_disk(&error))?;
            let there: HashSet<_> = there.into_iter().collect();
            missing.retain(|message| !there.contains(&*message.base));
        }
        Ok(missing)
    }

    /// Queues the placement of live messages whose bodies are in the hold, and returns their base names. Only
    /// Roost writes there, so a power failure must have undone the rename out of it.
    fn restore_from_hold(
        &mut self,
        id: MailboxId,
        missing: &[MessageView],
    ) -> nfs_compat::Result<HashSet<Arc<str>>> {
        // A file restored by hand can be a new message under a removed message's name.
        let is_its_name =
            |message: &&MessageView| entry_in(&message.base).is_none_or(|entry| entry == message.entry);
        let own: Vec<_> = missing.iter().filter(is_its_name).collect();
        let bases = own.iter().map(|message| message.base.shared()).collect();
        let held = self.setup.format.in_hold(&bases)?;

        for message in own.into_iter().filter(|message| held.contains(&*message.base)) {
            let base = message.base.shared();
            let placing = PendingPlacement { mailbox: id, base, from: Vec::new(), attempts: 0 };
            self.image.writeback.place.insert(message.entry, placing);
        }
        Ok(held)
    }
}
