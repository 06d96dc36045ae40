//! Applies changes from peer sites, either as single operations or as a full state.
//!
//! Invariants:
//! - An operation is applied after everything that its issuer had seen (R-JR3). One that arrives too early
//!   ends the batch, and the peer resends it.
//! - Received changes are committed before they are acknowledged or shown, like local ones.
//! - If there is no space for a body, its operation is applied without it, because later operations may free
//!   space.
//! - Quotas and limits never reject a peer's change, which that peer has already acknowledged (conflict table
//!   row 35).

use std::sync::Arc;

use model::op::{Append, EntryHeader};
use model::state::{ConflictFinder, PartialState};
use model::{BodyLocation, EntryId, MailboxId, ModSeq, Op, Record, ReplicaId, SiteId, VersionVector};
use store::format::{NewBody, Source};
use store::heal::{DamageKind, Healed};
use store::spool::Spooled;

use crate::api::Refused;
use crate::api::high_water::HighWaterMarks;
use crate::api::now::Now;
use crate::api::replication::{ReceivedRecord, SyncReply, SyncStatus};
use crate::owner::Owner;
use crate::owner::ops::append::refused_by_disk;
use crate::owner::persist::commit::{CheckpointFailure, CommitFailure};
use crate::owner::replica::duplicates::DuplicateCandidate;
use crate::owner::replica::late_adoption::LateAdoptions;
use crate::owner::replica::outbound::OutboundBuffer;
use crate::owner::replica::removal_guard::RemovalGuard;
use crate::owner::state::writeback_queue::FileInMailbox;

/// Maximum bodies requested at once. Peers rely on a shorter list being complete.
pub const PENDING_BODIES_MAX: usize = 2000;

/// The mailbox in which a body is staged, and its base name.
type Staged = (MailboxId, Arc<str>);

/// A merge that was refused because it would have removed too much.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockedMerge {
    /// The site that sent the state.
    pub site: SiteId,
    pub removals: usize,
}

impl Owner {
    /// Applies a peer's operations up to the first gap.
    pub(crate) fn apply_received(
        &mut self,
        now: Now,
        from: SiteId,
        received: Vec<ReceivedRecord>,
    ) -> Result<SyncReply, Refused> {
        // Advance the clock first, so that these changes get a higher mod-sequence here than a client saw at
        // the peer. Stamps that are too far ahead are refused below.
        for ReceivedRecord { record, .. } in &received {
            let _ = self.receive_stamp(now, from, record.stamp);
        }

        let mut modseq: ModSeq = self.stamp(now).into();
        let mut can_stage = self.has_inbox();
        let mut refused = None;
        let mut taken = false;
        let mut came = Vec::new();
        for ReceivedRecord { record, body } in received {
            let version = self.image.state.version();
            let dot = record.dot;
            if version.covers(record.dot) {
                continue;
            }
            if version.next_dot(record.dot.rid()) != Some(record.dot) {
                break;
            }

            if !can_stage && record.op.added().is_some() {
                self.commit_inbox(now)?;
                can_stage = true;
                modseq = self.stamp(now).into();
            }

            let deed = DuplicateCandidate::of(&record.op);
            match self.apply_peer_record(now, from, Record { modseq, kept: None, ..record }, body) {
                Ok(()) => {
                    came.extend(deed);
                    taken = true;
                    // The sender has this operation and all earlier ones of its replica.
                    let head = self.image.state.version().head(dot.rid());
                    self.replication.peer_versions.entry(from).or_default().raise(dot.rid(), head);
                }
                Err(error) => {
                    refused = Some(error);
                    break;
                }
            }
        }

        self.repair_late_adoptions(now);
        self.restore_revived(now);
        // Operations applied before the error are kept. The peer resends the rest.
        if !taken && let Some(refused) = refused {
            return Err(refused);
        }

        self.reconcile_duplicates(now, &came);
        self.record_conflicts(now);
        self.skip_unreturned_uids(now);
        self.resolve_uids(now)?;
        self.follow_activity(now, from);
        Ok(self.sync_status(now))
    }

    /// Commits the operations so far, so that INBOX has a directory in which the first messages can be staged.
    fn commit_inbox(&mut self, now: Now) -> Result<(), Refused> {
        // The peer adopted other mailboxes first. Its INBOX follows, with a greater UIDVALIDITY.
        if !self.has_inbox() {
            self.create_inbox(now)?;
        }
        // What the peer shows its clients applies to the end of its batch.
        let shown = self.replication.peer_visible.take();
        self.finish_batch(now, Vec::new());
        self.replication.peer_visible = shown;
        self.check_healthy()
    }

    /// Restores the bodies of removed messages that a concurrent move at a peer has revived. A message whose
    /// body is already gone is hidden until the peer sends it.
    pub(crate) fn restore_revived(&mut self, now: Now) {
        let returned = std::mem::take(&mut self.image.view_builder.pending.returned);
        let mut gone = Vec::new();
        for entry in returned {
            let Some(held) = self.body_ref(entry) else { continue };
            match self.setup.format.restore_body(held.mailbox, &held.base) {
                Ok(true) => {}
                Ok(false) => gone.push(entry),
                Err(error) => {
                    tracing::warn!(account = %self.setup.account, %error, "cannot restore the body of a message that a peer site revived");
                }
            }
        }

        if !gone.is_empty() {
            let modseq = self.stamp(now).into();
            self.image.hide(gone, modseq);
        }
    }

    /// This site's version vector, and the bodies that it lacks.
    pub(crate) fn sync_status(&self, now: Now) -> SyncReply {
        let pending_bodies = &self.image.view_builder.pending;
        let without_body = pending_bodies.without_body.iter().chain(&pending_bodies.lost).copied();
        let inbox = self.image.state.inbox();
        let place = |entry| {
            let place = self.image.state.place_of(entry)?;
            Some((place.mailbox != inbox, place.mailbox, place.uid, entry))
        };
        let mut placed: Vec<_> = without_body.filter_map(place).collect();

        // Request INBOX first, and ascending UIDs within a mailbox. Newest first would not help: once a
        // client has seen a UID, no lower one may appear (R-U4).
        if placed.len() > PENDING_BODIES_MAX {
            placed.select_nth_unstable(PENDING_BODIES_MAX);
            placed.truncate(PENDING_BODIES_MAX);
        }
        placed.sort_unstable();

        let kept = self.absent_kept(now).map(|(entry, _)| entry);
        let pending_bodies =
            placed.into_iter().map(|(.., entry)| entry).chain(kept).take(PENDING_BODIES_MAX).collect();
        SyncReply::Status(SyncStatus { version: self.image.state.version().clone(), pending_bodies })
    }

    fn apply_peer_record(
        &mut self,
        now: Now,
        from: SiteId,
        record: Record,
        body: Option<Arc<Spooled>>,
    ) -> Result<(), Refused> {
        if record.dot.rid().site() == self.setup.site {
            self.handle_rollback(now, record.dot.rid());
        }
        self.receive_stamp(now, from, record.stamp)?;
        self.note_change_received(&record);

        let mut staged_in = None;
        let mut location = None;
        let entry = record.op.added().map(|append| append.entry);
        if let Some(append) = record.op.added() {
            let has_body = body.is_some();
            let (stage, bytes) = match self.stage_added(now, &record.op, append, body) {
                Err(Refused::NoSpace(_)) if has_body => self.stage_added(now, &record.op, append, None)?,
                staged => staged?,
            };
            staged_in = stage;
            location = Some(bytes);
        }

        if let Some(claim) = record.op.claim() {
            self.note_created(claim.mailbox);
        }
        self.detect_conflicts(&record);
        self.watch_adoptions(&record);
        self.apply_record(Record { kept: location, ..record });
        if let (Some(entry), Some(stage)) = (entry, staged_in) {
            self.note_staged_in(entry, stage);
        }
        Ok(())
    }

    /// Stages the body of an added message, from the peer or from a local source. Returns the staging mailbox
    /// and the body's local location. A body that does not match the operation is corrupt and will be
    /// requested again.
    fn stage_added(
        &mut self,
        now: Now,
        op: &Op,
        append: &Append,
        body: Option<Arc<Spooled>>,
    ) -> Result<(Option<MailboxId>, BodyLocation), Refused> {
        let Append { entry, header, .. } = append;
        let body = body.filter(|body| (body.content, body.size) == (header.content, header.size));
        if let Some(known) = self.image.state.entry(*entry) {
            // Both sites imported the message from one server. It already has a base name here, and needs the
            // body only if it was removed.
            let base = Arc::clone(&known.header().base);
            let is_hollow = self.image.view_builder.pending.without_body.contains(entry);
            let is_there = self.image.state.place_of(*entry).is_some();
            let stage = match body {
                Some(body) if !is_hollow && !is_there => {
                    Some(self.stage_body(append.mailbox, &base, header, &body)?)
                }
                _ => None,
            };
            return Ok((stage, BodyLocation { base, whole: !is_hollow && (is_there || stage.is_some()) }));
        }

        let new = self.new_body(now, *entry, header.size, header.wire_size);
        let staged = match (op, body) {
            (Op::Copy { source, .. }, _) => self.stage_copy(*source, append, new)?,
            (_, Some(body)) => Some(self.stage_new_body(append.mailbox, header, new, &body)?),
            (_, None) => None,
        };
        let whole = staged.is_some();
        let (stage, base) = staged.unzip();
        Ok((stage, BodyLocation { base: base.unwrap_or_else(|| self.setup.format.base(new)), whole }))
    }

    /// Starts a new incarnation because a peer has operations of this site, up to the given incarnation, that
    /// a volume rollback lost. Their dots must not be reused (R-JR6).
    pub(crate) fn handle_rollback(&mut self, now: Now, lost: ReplicaId) {
        self.note_own_change_returned();
        if self.replication.recovers_own_operations && lost < self.replica {
            return;
        }

        self.replica = self.replica.max(lost);
        self.begin_incarnation(now);
        // Journal the new incarnation, in case another owner starts before all operations are back.
        let stamp = self.stamp(now);
        self.issue(stamp, Op::Filled { entries: Vec::new() });

        if !std::mem::replace(&mut self.replication.recovers_own_operations, true) {
            self.note_restored();
            let file = self.setup.home.journal();
            let wrong = "this site had lost changes of its own";
            self.report_damage(Healed::new(
                DamageKind::Backup,
                file.display(),
                wrong,
                "they are restored from another site",
            ));
        }
    }

    /// The mailbox in which to stage a body: its own, or INBOX if its own has no directory yet.
    fn staging_mailbox(&mut self, mailbox: MailboxId) -> MailboxId {
        let has_name = self.image.view_builder.name_of(&self.image.state, mailbox).is_some();
        let has_directory = has_name && !self.is_created(mailbox) && !self.lacks_directory(mailbox);
        if has_directory { mailbox } else { self.image.state.inbox() }
    }

    fn stage_new_body(
        &mut self,
        mailbox: MailboxId,
        header: &EntryHeader,
        new: NewBody,
        body: &Spooled,
    ) -> Result<Staged, Refused> {
        let stage = self.staging_mailbox(mailbox);
        let bytes = Source::Spooled { message: body, date: Some(header.internal_date) };
        let base = self.setup.format.stage_new(stage, new, bytes).map_err(|error| refused_by_disk(&error))?;
        self.note_staged(stage, Arc::clone(&base));
        Ok((stage, base))
    }

    fn stage_body(
        &mut self,
        mailbox: MailboxId,
        base: &Arc<str>,
        header: &EntryHeader,
        body: &Spooled,
    ) -> Result<MailboxId, Refused> {
        let stage = self.staging_mailbox(mailbox);
        let bytes = Source::Spooled { message: body, date: Some(header.internal_date) };
        let format = &self.setup.format;
        let staged = match format.stage(stage, base, bytes) {
            // An interrupted attempt left the file behind.
            Err(error) if error.is_exists() => {
                format.unstage(stage, base);
                let bytes = Source::Spooled { message: body, date: Some(header.internal_date) };
                format.stage(stage, base, bytes)
            }
            staged => staged,
        };
        staged.map_err(|error| refused_by_disk(&error))?;

        self.note_staged(stage, Arc::clone(base));
        Ok(stage)
    }

    /// Stages a pending or missing body. It keeps its base name if that names a file of its own, and is
    /// otherwise stored like a new body.
    fn stage_pending(
        &mut self,
        now: Now,
        (entry, mailbox): (EntryId, MailboxId),
        header: &EntryHeader,
        body: &Spooled,
    ) -> Result<Staged, Refused> {
        if self.setup.format.is_listed(&header.base) {
            return Ok((self.stage_body(mailbox, &header.base, header, body)?, Arc::clone(&header.base)));
        }
        let new = self.new_body(now, entry, header.size, header.wire_size);
        self.stage_new_body(mailbox, header, new, body)
    }

    /// Stages a copy from its local source. Returns `None` if the source is gone, so that the body is
    /// requested from a peer.
    fn stage_copy(
        &mut self,
        source: EntryId,
        append: &Append,
        new: NewBody,
    ) -> Result<Option<Staged>, Refused> {
        let Some(known) = self.image.state.entry(source) else { return Ok(None) };
        if !self.image.view_builder.pending.has_body(source) {
            return Ok(None);
        }

        let from = Arc::clone(&known.header().base);
        let mailbox = self.image.state.place_of(source).map_or(append.mailbox, |placement| placement.mailbox);
        let stage = self.staging_mailbox(append.mailbox);
        let bytes = Source::Message { mailbox, base: &from };
        match self.setup.format.stage_new(stage, new, bytes) {
            Ok(base) => {
                self.note_staged(stage, Arc::clone(&base));
                Ok(Some((stage, base)))
            }
            // If the volume is full, fetch the body later. The following operations may be removals that free
            // space.
            Err(error) if error.is_not_found() || error.is_full() => Ok(None),
            Err(error) => Err(refused_by_disk(&error)),
        }
    }

    /// Stores pending or missing bodies that a peer has sent.
    pub(crate) fn receive_bodies(
        &mut self,
        now: Now,
        from: SiteId,
        bodies: Vec<(EntryId, Arc<Spooled>)>,
    ) -> Result<SyncReply, Refused> {
        let mut declined = Vec::new();
        let mut filled = Vec::new();
        self.discard_damaged(&bodies)?;
        for (entry, body) in bodies {
            let Some(header) = self.image.state.entry(entry).map(|known| known.header().clone()) else {
                continue;
            };
            if self.image.view_builder.pending.has_body(entry) {
                continue;
            }

            if (body.content, body.size) != (header.content, header.size) {
                if body.size == 0 {
                    declined.push(entry);
                }
            } else if let Some(placement) = self.image.state.place_of(entry) {
                filled.push((entry, self.stage_pending(now, (entry, placement.mailbox), &header, &body)?));
            } else if let Some(mailbox) = self.kept_or_written_off_in(entry, now) {
                // A damaged file may still have the old base name.
                let new = self.new_body(now, entry, header.size, header.wire_size);
                filled.push((entry, self.stage_new_body(mailbox, &header, new, &body)?));
            }
        }

        if !filled.is_empty() {
            self.extend_body_wait(now);
            let stamp = self.stamp(now);
            let entries = filled.iter().map(|(entry, _)| *entry).collect();
            let bases: Vec<&str> = filled.iter().map(|(_, (_, base))| &**base).collect();
            self.issue_with_bodies(stamp, Op::Filled { entries }, BodyLocation::of_filled(&bases));
            for (entry, (stage, base)) in filled {
                if self.image.state.place_of(entry).is_some() {
                    self.note_staged_in(entry, stage);
                } else {
                    self.image.writeback.queue_retire(entry, FileInMailbox { mailbox: stage, base });
                }
            }
            self.resolve_uids(now)?;
        }
        self.note_declined(now, from, declined);
        Ok(self.sync_status(now))
    }

    /// Merges a peer's state. The merge is committed by a checkpoint, which replaces all earlier operations.
    pub(crate) fn merge(&mut self, now: Now, theirs: &PartialState) -> Result<SyncReply, Refused> {
        if theirs.account() != self.setup.account {
            return Err(Refused::Unavailable("the peer site sent the state of another account".to_owned()));
        }
        self.receive_stamp(now, theirs.site(), theirs.newest_stamp())?;
        self.check_removals(theirs)?;

        if let Some(lost) = lost_incarnation(self.setup.site, theirs.version(), self.image.state.version()) {
            // Mod-sequences that this site announced before its loss can be above every operation's stamp,
            // and must not be reused. The peer's clock has passed them. A clock that is too far ahead is
            // ignored, and does not delay the recovery.
            let _ = self.receive_stamp(now, theirs.site(), theirs.clock());
            self.handle_rollback(now, lost);
        }
        self.leave_fork(now, theirs.version());
        self.report_fork(theirs.version());
        let before = self.image.state.version().clone();

        // A checkpoint is named after the last record, so write a new record to get an unused name.
        let stamp = self.stamp(now);
        self.issue(stamp, Op::Filled { entries: Vec::new() });
        self.finish_batch(now, Vec::new());
        self.check_healthy()?;

        let format = Arc::clone(&self.setup.format);
        let epoch = self.setup.fencing.epoch;
        let base = |entry: EntryId, header: &EntryHeader| {
            let size = header.size;
            let wire_size = header.wire_size;
            format.base(NewBody { entry, epoch, unix_us: now.unix_us, size, wire_size })
        };
        let conflicts = ConflictFinder::find_between(&self.image.state, theirs);
        let adoptions = self.image.state.adoptions_in_state(theirs);
        let modseq = self.stamp(now).into();
        let merged = self.image.merge(theirs, &before, modseq, &base);
        merged.map_err(|unmerged| Refused::Unavailable(unmerged.to_string()))?;

        let is_first_copy = before.iter().all(|(replica, _)| replica.site() == self.setup.site);
        self.replication.returning_uids.is_due |= is_first_copy && self.setup.rollback.reset_unix_ms() > 0;
        self.replication.late_adoptions = LateAdoptions { entries: adoptions, may_have_mailboxes: true };
        self.keep_merged(now, &before);
        self.add_conflicts(theirs.site(), conflicts);
        self.replication.removal_guard = RemovalGuard::default();
        self.extend_body_wait(now);

        let counts = self.commit_merge(now);
        if let Err(refused) = counts {
            // The merged state is uncommitted, and no client has seen it.
            self.stop(&CommitFailure::NotStored { full: false, what: refused.to_string() });
            return Err(refused);
        }
        self.replication.outbound = OutboundBuffer::after(self.image.state.version());
        Ok(self.sync_status(now))
    }

    pub(crate) fn commit_merge(&mut self, now: Now) -> Result<(), Refused> {
        self.restore_revived(now);
        // The merge may revive such a mailbox, whose directory must be back before it can be synced.
        let is_deleted = |id: &MailboxId| self.snapshot.mailboxes.by_id(*id).is_none();
        let has_deleted_unsynced = self.image.writeback.unsynced.iter().any(is_deleted);
        self.publish();

        // A checkpoint stores no pending file moves. New directories wait for the commit if they can, because after a
        // crash they would be adopted as new mailboxes, with new UIDVALIDITY values.
        if has_deleted_unsynced || self.image.writeback.has_file_moves() {
            self.apply_writeback(now);
        }

        let failed = |what: String| Refused::NotStored(what);
        self.sync_placed(now).map_err(|error| failed(error.to_string()))?;
        let encoded = self.encode_checkpoint()?;
        self.log.raise_high_water(&HighWaterMarks::from_state(&self.image.state));

        self.repair_late_adoptions(now);
        let received: Vec<_> =
            self.image.state.duplicate_candidates().map(|entry| self.merged_candidate(entry)).collect();
        self.reconcile_duplicates(now, &received);
        self.record_conflicts(now);
        self.skip_unreturned_uids(now);
        self.resolve_uids(now)?;

        let records = self.take_records()?;
        match self.write_checkpoint(encoded, &records) {
            Ok(()) => {}
            Err(CheckpointFailure::PreviousKept(what)) => return Err(failed(what)),
            Err(CheckpointFailure::Broken(failure)) => return Err(failure.refused()),
        }
        self.publish();
        self.apply_writeback(now);
        Ok(())
    }

    /// Returns the merge that was blocked since the last call, if any.
    pub fn take_blocked_merge(&mut self) -> Option<BlockedMerge> {
        self.replication.blocked_merge.take()
    }
}

/// If the peer has operations of `site` that `ours` lacks, returns the latest incarnation of `site` that the
/// peer knows.
pub(crate) fn lost_incarnation(
    site: SiteId,
    theirs: &VersionVector,
    ours: &VersionVector,
) -> Option<ReplicaId> {
    if !ours.lacks_some_of(site, theirs) {
        return None;
    }
    theirs.of(site).map(|(replica, _)| replica).max()
}
