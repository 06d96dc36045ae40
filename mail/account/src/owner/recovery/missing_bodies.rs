//! Handles messages whose bodies are missing or unreadable at this site.
//!
//! Other programs remove a message by deleting its file. A file system fault or an accidental deletion looks
//! the same, but must not be replicated as an expunge.
//!
//! Invariants:
//! - Files are treated as lost rather than removed if their mailbox directory vanished or was restored, at a
//!   standby, or if they amount to a mass removal (R-L3G). External removals within one minute are added up.
//! - A message with a missing body stays visible with its UID and flags, so no client drops what may be the
//!   last copy. The body is requested from peer sites like a pending one ([`crate::owner::state::pending`]).
//! - This status is journaled for each message, and lasts until its body is back or it is removed.
//! - If the account's journal directory is missing too, the volume is assumed to be unavailable and nothing
//!   is decided.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use model::removals::{is_emptying, is_mass_removal};
use model::state::Mailbox;
use model::{BodyLocation, EntryId, MailboxId, MailboxName, Op, SpecialUse, Uid};
use store::format::dbox::is_unmounted;
use store::heal::{DamageKind, Healed};
use store::spool::Spooled;

use crate::api::Refused;
use crate::api::now::Now;
use crate::owner::ops::append::refused_by_disk;
use crate::owner::recovery::read_failures::SALVAGED;
use crate::owner::{OP_ENTRIES_MAX, Owner};
use crate::snapshot::MessageView;

/// The window over which external removals are added up. Deleting thousands of files takes time and spans
/// mailboxes.
const REMOVAL_WINDOW_US: u64 = 60_000_000;

/// Tracks files and directories that disappeared recently.
#[derive(Default)]
pub(crate) struct VanishedFiles {
    /// The start of the window in which `removed` counts external removals.
    since_us: u64,
    removed: u64,
    /// Non-empty mailboxes whose directories have been recreated or restored, so that a missing file is no removal.
    emptied: BTreeSet<MailboxId>,
}

impl VanishedFiles {
    fn recent_removals(&mut self, now: Now) -> u64 {
        if now.unix_us.saturating_sub(self.since_us) >= REMOVAL_WINDOW_US {
            self.since_us = now.unix_us;
            self.removed = 0;
        }
        self.removed
    }

    /// Records that all missing bodies of this mailbox have been identified.
    pub(crate) fn mark_checked(&mut self, mailbox: MailboxId) {
        self.emptied.remove(&mailbox);
    }

    /// Extends the check to the destination of a file that is missing from a recreated directory.
    pub(crate) fn follow_move(&mut self, from: &[MailboxId], to: MailboxId) {
        if from.iter().any(|mailbox| self.emptied.contains(mailbox)) {
            self.emptied.insert(to);
        }
    }

    pub(crate) fn has_recreated(&self) -> bool {
        !self.emptied.is_empty()
    }
}

impl Owner {
    /// Returns the messages whose files were removed deliberately, and journals the others as having missing
    /// bodies.
    pub(crate) fn classify_missing(
        &mut self,
        now: Now,
        id: MailboxId,
        missing: Vec<MessageView>,
    ) -> Result<Vec<MessageView>, Refused> {
        if !self.has_journal() {
            return Err(Refused::NotStored("the account is missing from the mail volume".to_owned()));
        }

        let lately = self.scan.vanished.recent_removals(now);
        let messages = self.image.view_builder.used().messages;
        let in_mailbox = self.image.view_builder.view(&self.image.state, id).map_or(0, |view| view.len());
        let special_use = self.image.state.mailbox(id).and_then(Mailbox::special_use);
        let is_bin = matches!(special_use, Some(SpecialUse::Trash | SpecialUse::Junk));
        let is_mass = |missing: usize| {
            is_mass_removal(lately + missing as u64, lately + messages)
                || (!is_bin && is_emptying(missing as u64, in_mailbox.into()))
        };
        let is_emptied = self.scan.vanished.emptied.contains(&id) || self.setup.sites.is_standby();
        if !is_emptied && !is_mass(missing.len()) {
            self.scan.vanished.removed += missing.len() as u64;
            return Ok(missing);
        }

        let elsewhere = self.found_elsewhere(id, &missing)?;
        let (moved, lost): (Vec<_>, Vec<_>) =
            missing.into_iter().partition(|message| elsewhere.contains(&*message.base));
        self.finish_recreated(id);
        if !is_emptied && !is_mass(lost.len()) {
            self.scan.vanished.removed += lost.len() as u64;
            return Ok([moved, lost].concat());
        }

        self.record_missing_bodies(
            now,
            lost.iter().map(|message| (message.entry, message.base.shared())).collect(),
        );
        self.report_lost_files(id, lost.len());
        Ok(moved)
    }

    /// Whether more files are missing than a moment ago. A deletion is then in progress, and the next scan
    /// will show its extent.
    pub(crate) fn is_deletion_ongoing(
        &mut self,
        now: Now,
        id: MailboxId,
        missing: &[MessageView],
        seen: &HashSet<&str>,
    ) -> bool {
        let Some(view) = self.image.view_builder.view(&self.image.state, id) else { return false };
        let more = view
            .iter()
            .filter(|message| !seen.contains(&*message.base) && self.expects_file(message))
            .count()
            > missing.len();
        if more {
            // Recheck these files even if the directory does not change again.
            for message in missing {
                self.note_missed(now, id, message.entry);
            }
        }
        more
    }

    fn report_lost_files(&mut self, id: MailboxId, count: usize) {
        if count == 0 {
            return;
        }
        let wrong = format!(
            "ALARM: message files are gone, and this is not taken for a removal: mailbox {} lacks the bytes of {}",
            self.display_name(id),
            model::count::counted(count, "message")
        );
        let directory = self.maildir_of(id);
        self.report_missing_bodies(DamageKind::BodyGone, &directory, wrong);
    }

    pub(crate) fn has_journal(&self) -> bool {
        matches!(self.setup.fs.exists(&self.setup.home.journal()), Ok(true))
    }

    /// The base names of missing messages that are in other mailboxes, for example because a script moved
    /// them.
    pub(super) fn found_elsewhere(
        &mut self,
        id: MailboxId,
        missing: &[MessageView],
    ) -> Result<HashSet<Arc<str>>, Refused> {
        let bases: HashSet<&str> = missing.iter().map(|message| &*message.base).collect();
        let mut elsewhere = HashSet::new();
        for (other, _) in self.existing_mailboxes().into_iter().filter(|(other, _)| *other != id) {
            match self.setup.format.list(other) {
                // That directory is lost too.
                Err(error) if error.is_not_found() => {}
                Err(error) => return Err(refused_by_disk(&error)),
                Ok(there) => elsewhere.extend(there.into_iter().filter(|base| bases.contains(&**base))),
            }
        }
        Ok(elsewhere)
    }

    pub(crate) fn record_missing_bodies(&mut self, now: Now, lost: Vec<(EntryId, Arc<str>)>) {
        let stamp = self.stamp(now);
        for some in lost.chunks(OP_ENTRIES_MAX) {
            let bases: Vec<&str> = some.iter().map(|(_, base)| &**base).collect();
            let entries = some.iter().map(|(entry, _)| *entry).collect();
            self.issue_with_bodies(stamp, Op::Filled { entries }, BodyLocation::of_missing(&bases));
        }
    }

    /// Discards damaged files for which intact replacements have arrived.
    pub(crate) fn discard_damaged(&mut self, bodies: &[(EntryId, Arc<Spooled>)]) -> Result<(), Refused> {
        let mut lost: BTreeMap<MailboxId, Vec<Arc<str>>> = BTreeMap::new();
        for (entry, body) in
            bodies.iter().filter(|(entry, _)| self.image.view_builder.pending.lost.contains(entry))
        {
            if let Some((mailbox, message)) = self.image.visible(*entry)
                && (body.content, body.size) == (message.content.id(), message.size)
            {
                lost.entry(mailbox).or_default().push(message.base.shared());
            }
        }

        for (mailbox, bases) in lost {
            let there = match self.setup.format.list(mailbox) {
                Err(error) if error.is_not_found() => Vec::new(),
                there => there.map_err(|error| refused_by_disk(&error))?,
            };
            let there: HashSet<_> = there.into_iter().collect();
            for base in bases.iter().filter(|base| there.contains(*base)) {
                self.setup.format.discard(mailbox, base).map_err(|error| refused_by_disk(&error))?;
            }
        }
        Ok(())
    }

    /// Recovers missing bodies whose files are listed again, after a restore or a remount.
    pub(crate) fn recover_listed_bodies(
        &mut self,
        now: Now,
        id: MailboxId,
        there: impl Iterator<Item = MessageView>,
    ) {
        let lost = &self.image.view_builder.pending.lost;
        if lost.is_empty() {
            return;
        }
        let there = there.filter(|message| lost.contains(&message.entry));
        self.record_recovered_bodies(now, id, there.collect());
    }

    /// Rechecks all missing bodies, including those whose return no listing shows: shared files and files
    /// overwritten in place.
    pub(crate) fn recheck_missing_bodies(&mut self, now: Now) {
        let mut lost: BTreeMap<MailboxId, Vec<MessageView>> = BTreeMap::new();
        for (id, message) in
            self.image.view_builder.pending.lost.iter().filter_map(|entry| self.image.visible(*entry))
        {
            lost.entry(id).or_default().push(message.clone());
        }

        for (id, mut messages) in lost {
            // List first, because searching a Maildir for an absent file is slow.
            let listed: HashSet<_> = self.setup.format.list(id).unwrap_or_default().into_iter().collect();
            messages.retain(|message| {
                listed.contains(&*message.base) || !self.setup.format.is_listed(&message.base)
            });
            self.record_recovered_bodies(now, id, messages);
        }
        self.recheck_kept(now);
    }

    /// Journals that the bodies are back, for those of the messages that are intact.
    fn record_recovered_bodies(&mut self, now: Now, id: MailboxId, mut back: Vec<MessageView>) {
        back.retain(|message| {
            let examined = self.setup.format.examine(id, &message.base);
            examined.is_ok_and(|found| (found.content, found.size) == (message.content.id(), message.size))
        });
        if back.is_empty() {
            return;
        }

        tracing::info!(account = %self.setup.account, mailbox = %id, messages = back.len(), "the missing message files are present again");
        let stamp = self.stamp(now);
        for some in back.chunks(OP_ENTRIES_MAX) {
            let bases: Vec<&str> = some.iter().map(|message| &*message.base).collect();
            let entries = some.iter().map(|message| message.entry).collect();
            self.issue_with_bodies(stamp, Op::Filled { entries }, BodyLocation::of_filled(&bases));
        }
    }
}

/// Directories.
impl Owner {
    /// Records that these directories had to be created. Their messages' bodies are missing, except for those
    /// still to be placed. After opening, that can be all of them, whether or not their files exist.
    pub(crate) fn note_recreated(&mut self, made: &[MailboxId]) {
        for id in made {
            let view = self.image.view_builder.view(&self.image.state, *id);
            if view.is_some_and(|view| view.iter().any(|message| self.has_file(&message))) {
                self.scan.vanished.emptied.insert(*id);
            }
        }
    }

    /// Marks a recreated directory as checked, unless files are still to be placed in it.
    pub(crate) fn finish_recreated(&mut self, id: MailboxId) {
        if !self.image.writeback.place.values().any(|placing| placing.mailbox == id) {
            self.scan.vanished.mark_checked(id);
        }
    }

    /// Recreates a missing or incomplete mailbox directory. Returns whether it exists now.
    pub(crate) fn recreate_directory(&mut self, now: Now, id: MailboxId) -> Result<bool, Refused> {
        // On a shared volume this host may only have a stale view ([`crate::owner::persist::stale_renames`]).
        if self.is_shared() || !self.has_journal() {
            return Ok(false);
        }

        self.finish_batch(now, Vec::new());
        self.check_healthy()?;
        self.image.writeback.reconcile_all = true;
        self.apply_writeback(now);
        if self.setup.format.list(id).is_ok() {
            return Ok(true);
        }

        let Some(name) = self.image.view_builder.name_of(&self.image.state, id) else { return Ok(false) };
        self.setup.format.adopt(&name, id).map_err(|error| refused_by_disk(&error))?;
        self.note_recreated(&[id]);
        Ok(true)
    }

    /// Scans recreated directories for missing bodies, before those can be mistaken for removals.
    pub(crate) fn scan_recreated(&mut self, now: Now) {
        for id in self.scan.vanished.emptied.clone() {
            // Only a listing ends the check, unless files are already waiting for a second look.
            if !self.scan.missed.values().any(|(mailbox, _)| *mailbox == id) {
                self.setup.format.observe_again(id);
            }
            if self.image.view_builder.name_of(&self.image.state, id).is_none() {
                self.scan.vanished.mark_checked(id);
            } else if let Err(refused) = self.rescan_mailbox(now, id, true) {
                tracing::warn!(account = %self.setup.account, mailbox = %id, %refused, "cannot scan a recreated mailbox directory for missing files; will retry");
            }
        }
        self.finish_batch(now, Vec::new());
    }
}

/// Operator requests.
impl Owner {
    /// The number of messages with missing bodies in each mailbox. Kept mail counts for its last mailbox.
    pub(crate) fn count_missing_bodies(&mut self, now: Now) -> BTreeMap<MailboxName, u64> {
        let mut by_mailbox: BTreeMap<MailboxId, u64> = BTreeMap::new();
        for entry in &self.image.view_builder.pending.lost {
            if let Some((mailbox, _)) = self.image.visible(*entry) {
                *by_mailbox.entry(mailbox).or_default() += 1;
            }
        }
        let image = &mut self.image;
        let named = by_mailbox.into_iter().filter_map(|(id, count)| {
            let name = image.view_builder.name_of(&image.state, id)?;
            Some((name, count))
        });
        let mut counts: BTreeMap<_, _> = named.collect();

        for (_, mailbox) in self.absent_kept(now) {
            *counts.entry(self.last_name(mailbox).unwrap_or_else(MailboxName::inbox)).or_default() += 1;
        }
        counts
    }

    pub(crate) fn expunge_missing_bodies(&mut self, now: Now) -> BTreeMap<MailboxName, u64> {
        let lost = self.count_missing_bodies(now);
        let shown = |entry: &&EntryId| self.image.visible(**entry).is_some();
        let entries: Vec<_> = self.image.view_builder.pending.lost.iter().filter(shown).copied().collect();
        if !entries.is_empty() {
            self.mark_vanished(now, &entries);
            let stamp = self.stamp(now);
            self.issue_expunge(stamp, &entries);
        }

        let kept = self.absent_kept(now).map(|(entry, _)| entry).collect();
        self.write_off_kept(now, kept);
        lost
    }

    /// Salvages these messages from their files where possible, and requests the rest from peer sites.
    /// Without peers, damaged bodies stay in use.
    pub(crate) fn repair_bodies(&mut self, now: Now, messages: &[(MailboxName, Uid)]) {
        let mut damaged: BTreeMap<MailboxId, Vec<MessageView>> = BTreeMap::new();
        for (name, uid) in messages {
            let Some(named) = self.image.view_builder.named(&self.image.state, name) else { continue };
            let Some(message) = self.image.view_builder.message(named.id, *uid) else { continue };
            // An unreachable volume does not mean that the body is lost.
            if !self.setup.format.has(named.id, &message.base).is_err_and(|error| is_unmounted(&error)) {
                damaged.entry(named.id).or_default().push(message.clone());
            }
        }

        let home = self.setup.home.home().to_owned();
        for (id, messages) in damaged {
            let (found, lost): (Vec<_>, Vec<_>) =
                messages.into_iter().partition(|message| self.salvage(id, message));
            let wrong = |owner: &mut Self, messages: &[MessageView]| {
                let which = owner.describe_uids(id, messages.iter().map(|message| message.uid));
                format!("`roost verify` found damaged or missing messages, and lists their files: {which}")
            };

            if !found.is_empty() {
                let wrong = wrong(self, &found);
                self.report_damage(Healed::new(DamageKind::BodyFound, home.display(), wrong, SALVAGED));
            }
            if !lost.is_empty() && !self.has_no_peers() {
                let wrong = wrong(self, &lost);
                self.record_missing_bodies(
                    now,
                    lost.into_iter().map(|message| (message.entry, message.base.shared())).collect(),
                );
                self.report_missing_bodies(DamageKind::BodyDamaged, &home, wrong);
            }
        }
    }
}
