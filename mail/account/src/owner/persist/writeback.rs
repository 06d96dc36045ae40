//! The owner's background work: write-back to the store, and checkpoints.
//!
//! Invariants:
//! - Only witnessed changes are written back (L-OB1), so this work runs between batches.
//! - A failure here loses no data and refuses no client request. It is logged and retried.
//! - A checkpoint is written only when all bodies are placed, so an owner that starts from it need not look
//!   for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use model::{EntryId, MailboxId, MailboxName, Op, Record, Uid};
use store::dovecot::Guids;
use store::format::Flags;

use crate::api::now::Now;
use crate::api::{Refused, Reply};
use crate::owner::Owner;
use crate::owner::persist::commit::{CheckpointFailure, CommitFailure};
use crate::owner::persist::reserve::is_deletion;
use crate::owner::persist::retire::Retiring;
use crate::owner::persist::stale_renames::STALE_WRITE_US;
use crate::owner::persist::sweep::SweepSchedule;
use crate::owner::state::error::ImageError;
use crate::owner::state::paging::CheckpointAuthor;
use crate::owner::state::writeback_queue::{FlagState, ListEnd, PendingPlacement};
use crate::snapshot::MailboxView;

/// A record count that no account reaches. It forces an immediate checkpoint.
pub(crate) const CHECKPOINT_AT_ONCE: u64 = 1 << 40;
/// How long flags must be unchanged before the file is renamed. Clients change flags in bursts.
const RENAME_DELAY_US: u64 = 2_000_000;
const RENAMES_PER_TICK: usize = 500;
pub(crate) const RETRY_US: u64 = 1_000_000;
/// After a checkpoint has failed, the next attempt is scheduled this much later.
const CHECKPOINT_RETRY_US: u64 = 60_000_000;
/// Maximum attempts to place a body that cannot be found.
const PLACE_ATTEMPTS_MAX: u8 = 5;

/// Schedule and progress of the background work.
#[derive(Default)]
pub(crate) struct Timers {
    pub(crate) sweep: SweepSchedule,
    /// Unfinished write-back is due at this time, or else at once.
    pub(super) retry_unix_us: Option<u64>,
    /// No tick is scheduled for a checkpoint before this time.
    checkpoint_unix_us: u64,
    pub(crate) let_go_unix_us: u64,
    /// `autoexpunge` waits for another site until this time.
    pub(crate) autoexpunge_unix_us: u64,
    /// When to start fetching pages from other nodes' packs.
    pub(crate) fetch_unix_us: Option<u64>,
    pub(crate) pack_requested: bool,
    /// Background UID assignment is deferred until this time.
    pub(crate) number_unix_us: Option<u64>,
    /// When to look again for the files that a scan missed.
    pub(crate) missed_unix_us: Option<u64>,
    /// For each mailbox, the UID up to which messages were moved out of `new` because a client saw them.
    pub(crate) shown_to: BTreeMap<MailboxId, u32>,
}

impl Owner {
    /// Runs the background work that is due.
    pub fn tick(&mut self, now: Now) {
        self.wake(now);
        self.resume_postponed(now);
        if !self.is_healthy() || self.has_pending() {
            return;
        }
        if self.is_shared()
            && let Err(failure) = self.log.check_after_stall(None)
        {
            return self.stop(&failure);
        }

        self.release_waiting(now);
        if (self.timers.number_unix_us.is_some() || self.has_assignable_uids())
            && let Err(refused) = self.assign_uids_in_background(now)
        {
            self.log_failure("cannot assign UIDs to messages from another site", &refused);
        }
        self.check_read_failures(now);
        if !self.has_pending() {
            self.adopt_in_background(now);
            self.discard_prepared();
        }
        self.rescan_missed_if_due(now);
        self.autoexpunge(now);
        if self.has_pending() {
            self.finish_batch(now, Vec::new());
        }
        if !self.is_healthy() {
            return;
        }

        self.apply_some_writeback(now, Retiring::Slice);
        if self.is_retiring_in_slices() {
            return;
        }
        if self.scan.vanished.has_recreated() {
            self.timers.retry_unix_us = Some(now.unix_us.saturating_add(RETRY_US));
            self.scan_recreated(now);
            if !self.is_healthy() {
                return;
            }
        }

        self.queue_moves_from_new();
        self.rename_files(now, RENAMES_PER_TICK, now.unix_us.saturating_sub(RENAME_DELAY_US));
        if !self.is_healthy() {
            return;
        }

        if self.wants_checkpoint()
            && self.is_worth_a_checkpoint()
            && let Err(what) = self.checkpoint(now)
        {
            self.timers.checkpoint_unix_us = now.unix_us.saturating_add(CHECKPOINT_RETRY_US);
            self.log_failure("cannot write a checkpoint; changes are safe in the journal", &what);
        }

        if self.is_healthy() {
            self.sweep_if_due(now);
        }
        if self.is_healthy() {
            self.fetch_pages(now);
            self.evict_unused(now);
        }
    }

    /// When [`tick`](Self::tick) is next due, in UNIX microseconds.
    pub fn wants_tick(&self) -> Option<u64> {
        if !self.is_healthy() {
            return None;
        }

        let writeback = &self.image.writeback;
        let name = writeback.oldest_rename().map(|changed| changed.saturating_add(RENAME_DELAY_US));
        let is_done = writeback.is_placed() && !self.scan.vanished.has_recreated();
        let retry = if is_done { None } else { Some(self.timers.retry_unix_us.unwrap_or(0)) };
        // Keep ticking until the bodies that these messages wait for arrive or time out.
        let early = (!self.image.view_builder.pending.early.is_empty()).then_some(0);
        let wants_checkpoint = self.wants_checkpoint() && self.is_worth_a_checkpoint();

        [
            wants_checkpoint.then_some(self.timers.checkpoint_unix_us),
            name,
            retry,
            Some(self.next_sweep()),
            self.next_daily_checkpoint(),
            self.timers.number_unix_us,
            self.timers.missed_unix_us,
            early,
            self.recovery.suspects.next_unix_us(),
            self.next_eviction(),
            self.next_autoexpunge(),
            self.next_page_fetch(),
            self.next_adoption_step(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// The volume's stall count when this owner last confirmed that its journal is intact.
    pub fn stalls(&self) -> u64 {
        self.log.stalls()
    }

    /// Does the renames and the checkpoint that closing would do. If they followed a backup, the next one would take
    /// them for a change.
    pub(crate) fn settle_files(&mut self, now: Now) {
        self.queue_moves_from_new();
        self.rename_files(now, RENAMES_PER_TICK, u64::MAX);

        let is_due = self.log.records_since_checkpoint() > 0 && self.is_worth_a_checkpoint();
        if is_due
            && self.is_healthy()
            && self.has_free_space()
            && let Err(what) = self.checkpoint(now)
        {
            self.log_failure("cannot write a checkpoint; changes are safe in the journal", &what);
        }
    }

    pub(crate) fn flush(&mut self, now: Now) -> Result<Reply, Refused> {
        self.write_back(now, true)
    }

    pub(crate) fn write_back(&mut self, now: Now, with_checkpoint: bool) -> Result<Reply, Refused> {
        // Earlier requests of this batch must be committed first.
        self.finish_batch(now, Vec::new());
        self.check_healthy()?;

        self.apply_writeback(now);
        self.queue_moves_from_new();
        // Use no time limit, because a stamp can be ahead of this clock.
        self.rename_files(now, usize::MAX, u64::MAX);
        // Renaming commits the flags that other programs have set, and that commit can fail.
        self.check_healthy()?;

        let failed = |what: String| Refused::NotStored(what);
        self.write_lists().map_err(|error| failed(error.to_string()))?;
        let has_records = self.log.records_since_checkpoint() > 0;
        if has_records && with_checkpoint {
            self.checkpoint(now)?;
        } else if has_records || self.image.writeback.has_saved_renames {
            self.write_clean_close(now);
        }
        Ok(Reply::Done)
    }

    pub(crate) fn rebuild_index(&mut self, now: Now) -> Result<Reply, Refused> {
        self.repair_journal_and_checkpoint(now);
        self.rescan_all(now, true)?;
        let shown: Vec<_> = self.image.view_builder.views().map(|(id, _)| id).collect();
        for id in shown {
            self.image.writeback.rewrite_list(id);
        }
        self.image.writeback.subscriptions = true;
        self.image.links.clear();
        self.flush(now)
    }
}

/// Write-back.
impl Owner {
    /// Moves directories and bodies to where the journal says they are.
    pub(crate) fn apply_writeback(&mut self, now: Now) {
        self.apply_some_writeback(now, Retiring::All);
    }

    fn apply_some_writeback(&mut self, now: Now, retiring: Retiring) {
        if self.image.writeback.is_placed() {
            return;
        }
        self.timers.retry_unix_us = Some(now.unix_us.saturating_add(RETRY_US));
        if let Err(error) = self.update_directories(now) {
            return self.log_failure("cannot update the mailbox directories; will retry", &error);
        }
        self.place_bodies(now);
        self.retire_bodies(now, retiring);
        self.setup.format.end_changes();
    }

    /// The write-back of a deletion may need the home's reserve too, for the directories of the hold.
    pub(crate) fn apply_writeback_of(&mut self, now: Now, records: &[Record], retiring: Retiring) {
        if !(self.log.reserve.is_short() && is_deletion(records)) {
            return self.apply_some_writeback(now, retiring);
        }
        self.log.reserve.release();
        self.apply_writeback(now);
        self.log.reserve.fill();
    }

    /// Updates the directories of the mailboxes that records have changed, or of all if the store may have changed otherwise.
    fn update_directories(&mut self, now: Now) -> nfs_compat::Result<()> {
        let rearrange = std::mem::take(&mut self.image.writeback.rearrange);
        if !rearrange && !self.image.writeback.reconcile_all {
            return Ok(());
        }

        let moved = self.image.view_builder.take_moved(&self.image.state);
        let mut made = Vec::new();
        // After a failure, all directories are checked.
        let is_done = !std::mem::replace(&mut self.image.writeback.reconcile_all, true)
            && self.setup.format.reconcile_changed(
                &moved,
                &|id| self.is_mailbox_deleted(id),
                now.unix_s(),
                &mut made,
            )?;
        if !is_done {
            let wanted = self.existing_mailboxes();
            made.extend(self.setup.format.reconcile_mailboxes(
                &wanted,
                &|id| self.is_mailbox_deleted(id),
                now.unix_s(),
            )?);
        }

        self.note_recreated(&made);
        self.image.writeback.reconcile_all = made.iter().any(|id| self.lacks_directory(*id));
        Ok(())
    }

    /// Whether the mailbox's directory could not be created. Its messages' files stay where they are until it can.
    pub(crate) fn lacks_directory(&self, id: MailboxId) -> bool {
        self.setup.format.maildir().is_some_and(|maildir| maildir.lacks_directory(id))
    }

    /// Whether the mailbox exists, and so needs a directory.
    pub(crate) fn mailbox_exists(&mut self, id: MailboxId) -> bool {
        self.image.view_builder.names(&self.image.state).name_of(id).is_some()
    }

    /// The mailboxes that exist, and so need a directory.
    pub(crate) fn existing_mailboxes(&mut self) -> Vec<(MailboxId, MailboxName)> {
        let names = self.image.view_builder.names(&self.image.state);
        names.iter().filter(|(_, named)| named.exists).map(|(name, named)| (named.id, name.clone())).collect()
    }

    fn place_bodies(&mut self, now: Now) {
        for (entry, mut placing) in std::mem::take(&mut self.image.writeback.place) {
            // A deleted mailbox's directory moves to the hold. Files that had not reached it yet are retired
            // too.
            if !self.mailbox_exists(placing.mailbox) {
                self.image.writeback.retire.extend(placing.source_files());
                continue;
            }
            if self.lacks_directory(placing.mailbox) {
                self.image.writeback.place.insert(entry, placing);
                continue;
            }

            let Err(error) = self.place_one(now, entry, &placing) else {
                self.note_body_moved(&placing.base, Some(placing.mailbox));
                self.image.writeback.unsynced.extend(placing.from.iter().chain([&placing.mailbox]));
                continue;
            };

            self.scan.vanished.follow_move(&placing.from, placing.mailbox);
            placing.attempts = placing.attempts.saturating_add(error.is_not_found().into());
            self.note_io_error(&error);
            // The body will be placed when it arrives.
            if error.is_not_found() && !self.image.view_builder.pending.has_body(entry) {
                continue;
            }

            if error.is_not_found() && placing.attempts >= PLACE_ATTEMPTS_MAX {
                self.log_failure(
                    "cannot find a message body to move into its mailbox; giving up",
                    &format!("{}: {error}", placing.base),
                );
                self.note_missed(now, placing.mailbox, entry);
                continue;
            }
            tracing::warn!(account = %self.setup.account, %error, "cannot move a message file into its mailbox; will retry");
            self.image.writeback.place.insert(entry, placing);
        }
    }

    fn place_one(&mut self, now: Now, entry: EntryId, placing: &PendingPlacement) -> nfs_compat::Result<()> {
        let PendingPlacement { mailbox, base, from, .. } = placing;
        self.with_flags(entry, |owner, flags| {
            owner.setup.format.place(*mailbox, base, from, flags, now.unix_s())
        })
    }

    /// Calls `act` with the flags that the message's file name should show.
    pub(crate) fn with_flags<T>(&self, entry: EntryId, act: impl FnOnce(&Self, Flags<'_>) -> T) -> T {
        match self.image.visible(entry) {
            Some((mailbox, message)) => {
                let keywords = message.keywords.as_deref().unwrap_or_default();
                let fresh = message.uid.get() > self.recent(mailbox);
                act(self, Flags { system: message.flags, keywords, fresh })
            }
            // The message waits for a UID or for earlier messages.
            None => {
                let system = self.image.state.system_flags(entry);
                let keywords = self.image.state.keywords(entry);
                act(self, Flags { system, keywords: &keywords, fresh: false })
            }
        }
    }

    fn recent(&self, mailbox: MailboxId) -> u32 {
        self.image.view_builder.recent(mailbox)
    }

    /// Queues renames that move messages out of `new` once a client has seen them.
    fn queue_moves_from_new(&mut self) {
        if self.setup.format.maildir().is_none() {
            return;
        }

        let mut seen = Vec::new();
        for (id, view) in self.image.view_builder.views() {
            let recent = view.recent.load(Ordering::Acquire);
            let before = self.timers.shown_to.get(&id).copied().unwrap_or(0);
            if recent <= before {
                continue;
            }

            let first = Uid::new(before.saturating_add(1)).unwrap_or(Uid::FIRST);
            let (Ok(rank) | Err(rank)) = view.rank_of(first);
            let shown = view.iter_from(rank).take_while(|message| message.uid.get() <= recent);
            seen.push((id, recent, shown.map(|message| message.entry).collect::<Vec<_>>()));
        }

        for (id, recent, entries) in seen {
            self.timers.shown_to.insert(id, recent);
            for entry in entries {
                self.image.writeback.queue_rename(entry);
            }
        }
    }

    /// Records that messages which clients saw before this owner started have already left `new`.
    pub(crate) fn skip_earlier_recent(&mut self) {
        let shown = |(id, view): (MailboxId, &Arc<MailboxView>)| (id, view.recent.load(Ordering::Acquire));
        self.timers.shown_to = self.image.view_builder.views().map(shown).collect();
    }

    /// Renames the files of messages that changed up to `until_unix_us`. External flag changes since the last
    /// scan are committed first, so that the names show both.
    fn rename_files(&mut self, now: Now, limit: usize, until_unix_us: u64) {
        let changed = self.rename_due_files(now, limit, until_unix_us);
        if !changed.is_empty() && self.commit_external_flags(now, changed) {
            // A file that has changed yet again is renamed next time.
            self.rename_due_files(now, limit, until_unix_us);
        }
    }

    /// Runs the renames that are due. Returns the mailboxes where other programs have changed flags.
    fn rename_due_files(&mut self, now: Now, limit: usize, until_unix_us: u64) -> BTreeSet<MailboxId> {
        // Placing a file also sets its flags.
        let is_placed = |entry: &EntryId| !self.image.writeback.place.contains_key(entry);
        let due = self.image.writeback.renames_due(until_unix_us).filter(is_placed);
        let due: Vec<EntryId> = due.take(limit).collect();

        let mut changed = BTreeSet::new();
        for entry in due {
            match self.rename_file(now, entry, &mut changed) {
                Err(error) if !error.is_not_found() => {
                    tracing::warn!(account = %self.setup.account, %error, "cannot rename a Maildir file to show its new flags; they are safe in the journal");
                    break;
                }
                Ok(false) => {}
                // A missing file cannot be renamed. The next scan handles it.
                Ok(true) | Err(_) => self.note_renamed(entry),
            }
        }

        self.setup.format.end_changes();
        changed
    }

    /// Renames one file. If another program has changed its flags since the last scan, adds the mailbox to
    /// `changed` and returns false.
    fn rename_file(
        &mut self,
        now: Now,
        entry: EntryId,
        changed: &mut BTreeSet<MailboxId>,
    ) -> nfs_compat::Result<bool> {
        let Some((mailbox, message)) = self.image.visible(entry) else { return Ok(true) };
        let base = message.base.shared();
        let have = FlagState::of(&message);
        let is_ours = |system, keywords| {
            let seen = FlagState { system, keywords };
            seen.may_show(&have) || self.image.writeback.had_flags(entry, &seen)
        };

        let is_written = self.with_flags(entry, |owner, flags| {
            owner.setup.format.write_flags(mailbox, &base, flags, &is_ours, now.unix_s())
        })?;
        if !is_written {
            changed.insert(mailbox);
        }
        Ok(is_written)
    }

    /// Rescans these mailboxes and commits the external changes. Returns whether that succeeded.
    fn commit_external_flags(&mut self, now: Now, changed: BTreeSet<MailboxId>) -> bool {
        let mut has_scanned = true;
        for mailbox in changed {
            if let Err(refused) = self.rescan_mailbox(now, mailbox, false) {
                tracing::warn!(account = %self.setup.account, %refused, "cannot rescan a mailbox before renaming its files; the flags are safe in the journal");
                has_scanned = false;
                break;
            }
        }

        // Commit even after an error, because a checkpoint may follow.
        self.finish_batch(now, Vec::new());
        has_scanned && self.is_healthy()
    }

    /// Records a completed rename. The earlier flags are remembered until it is durable, because a power
    /// failure can undo it.
    fn note_renamed(&mut self, entry: EntryId) {
        if let Some((mailbox, _)) = self.image.visible(entry) {
            self.image.writeback.unsynced.insert(mailbox);
        }
        self.image.writeback.rename_done(entry);
    }

    /// Makes all renames durable. An owner that starts from a checkpoint does not look for renames that a
    /// crash undid.
    pub(crate) fn sync_placed(&mut self, now: Now) -> nfs_compat::Result<()> {
        let mut unsynced: Vec<_> = self.image.writeback.unsynced.iter().copied().collect();
        unsynced.retain(|id| self.mailbox_exists(*id));
        self.setup.format.sync_placed(&unsynced).inspect_err(|error| self.note_io_error(error))?;
        self.image.writeback.unsynced.clear();
        let late = now.unix_us.saturating_sub(STALE_WRITE_US);
        self.image.writeback.names_are_durable(self.is_shared().then_some(late));
        Ok(())
    }

    pub(crate) fn write_lists(&mut self) -> nfs_compat::Result<()> {
        let stale: Vec<_> = self.image.writeback.lists.iter().copied().collect();
        let mut guids = None;
        for id in stale {
            // The previous server's list still has UIDs that the journal lacks.
            if self.is_adopting(id) {
                continue;
            }
            if self.lacks_directory(id) {
                continue;
            }
            if self.mailbox_exists(id)
                && let Some(view) = self.image.view_builder.view(&self.image.state, id)
            {
                self.write_uidlist(&view, &mut guids)?;
            }
            self.image.writeback.lists.remove(&id);
        }

        if self.image.writeback.subscriptions {
            let names: Vec<_> = self.snapshot.subscriptions.iter().cloned().collect();
            self.setup.format.write_subscriptions(&names)?;
            self.image.writeback.subscriptions = false;
        }
        Ok(())
    }

    /// Appends to a Maildir's UID list if it has only gained mail, and otherwise replaces it.
    fn write_uidlist(&mut self, view: &MailboxView, guids: &mut Option<Guids>) -> nfs_compat::Result<()> {
        let format = Arc::clone(&self.setup.format);
        let Some(maildir) = format.maildir() else { return Ok(()) };

        let mut appended = None;
        if let Some(end) = self.image.writeback.list_ends.remove(&view.id) {
            let lines = self.build_uidlist(view, end.uid_next, guids)?.lines;
            // The header keeps its old UIDNEXT, so readers must be able to infer the new one.
            if lines.last().is_some_and(|line| line.uid == view.uid_next.get() - 1) {
                appended = maildir.append_uidlist(view.id, end.length, &lines)?;
            }
        }

        let length = match appended {
            Some(length) => length,
            None => maildir.write_uidlist(view.id, self.build_uidlist(view, Uid::FIRST, guids)?)?,
        };
        self.image.writeback.list_ends.insert(view.id, ListEnd { length, uid_next: view.uid_next });
        Ok(())
    }
}

/// Checkpoints.
impl Owner {
    /// Whether an automatic checkpoint is due. It is skipped if it would need a record: on a full volume that
    /// would stop the owner, and mail must stay readable.
    pub(crate) fn wants_checkpoint(&self) -> bool {
        (self.log.is_checkpoint_due() || self.image.kept.needs_checkpoint)
            && !self.recovery.uncommitted.is_pending()
    }

    /// Commits a record that changes nothing.
    pub(crate) fn renew_checkpoint_name(&mut self, now: Now) -> Result<(), Refused> {
        let stamp = self.stamp(now);
        self.issue(stamp, Op::Filled { entries: Vec::new() });
        self.commit_now(now)
    }

    pub(crate) fn checkpoint(&mut self, now: Now) -> Result<(), ImageError> {
        if !self.image.writeback.is_placed() || self.has_pending() {
            return Err(ImageError::WorkPending);
        }

        // A checkpoint is named after its epoch and last record, so replacing a damaged or uncommitted one
        // needs a new record. A checkpoint also hides earlier uncommitted records, so their numbers must be
        // skipped first.
        if self.log.is_checkpoint_name_taken() || self.recovery.uncommitted.is_pending() {
            self.renew_checkpoint_name(now)?;
        }

        self.sync_placed(now)?;
        let stable = self.stable();
        self.expire_retained(now);
        let held = self.retained_mailboxes(now);
        let expunged = &self.image.expunged;
        self.image.state.forget_removed_except(&stable, &held, &|entry| expunged.contains_key(&entry));

        let state = &self.image.state;
        let pending = &mut self.image.view_builder.pending;
        pending.without_body.retain(|entry| state.has_entry(*entry));
        pending.lost.retain(|entry| state.has_entry(*entry));
        self.image.kept.prune(state);

        let encoded = self.encode_checkpoint()?;
        match self.write_checkpoint(encoded, &[]) {
            Ok(()) => {
                self.log.reserve.fill();
                let has_space = self.has_free_space();
                if let Some(pin) = self.log.pinned() {
                    self.image.spill(&self.setup, pin, CheckpointAuthor::Ours { has_space });
                }
                let now = SystemTime::UNIX_EPOCH + Duration::from_micros(self.expiry_time(now).0.unix_us);
                self.log.trim(now, self.has_lagging_peer() && has_space);
                Ok(())
            }
            Err(error) => {
                if let CheckpointFailure::Broken(failure) = &error {
                    self.mark_failed(failure);
                }
                Err(error.into())
            }
        }
    }

    /// Logs a failed task. Damage is reported through [`report_damage`](Self::report_damage) instead.
    pub(crate) fn log_failure(&self, what: &str, detail: &(impl ToString + ?Sized)) {
        tracing::warn!(account = %self.setup.account, user = self.setup.user, detail = detail.to_string(), "{what}");
    }

    /// Logs a fatal failure outside a request, and stops the owner.
    pub(crate) fn stop(&mut self, failure: &CommitFailure) {
        tracing::error!(account = %self.setup.account, user = self.setup.user, %failure, "owner stopped; the account will be reopened from its journal");
        self.mark_failed(failure);
    }
}
