//! Runs one batch of an account's work on a worker thread: opens the account if needed, commits queued
//! requests, does background work, and lets it rest when it is unused.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use account::api::fencing::{Volume, WatchedVolume};
use account::owner::admin::verify::BodyVerifier;
use account::{Owner, Refused, Request, Snapshot};
use model::Epoch;
use store::paths::Home;
use tokio::sync::oneshot;

use super::queue::Phase;
use super::{Account, BATCH_MAX, ReplySender, accept_loss, now};
use crate::accounts::error::AccountError;
use crate::accounts::registry::backup_only::is_capture;
use crate::pool::{Job, Urgency};
use crate::time;

/// The work taken from the queue for one run of an account's job.
struct AccountBatch {
    waiting: Vec<(Request, ReplySender)>,
    opening: Vec<oneshot::Sender<Result<Arc<Snapshot>, AccountError>>>,
    verifying: Vec<oneshot::Sender<BodyVerifier>>,
    loss_requests: Vec<accept_loss::LossRequest>,
    tick: bool,
    reopen: bool,
    close: Option<oneshot::Sender<()>>,
    hold: Option<oneshot::Sender<()>>,
}

impl AccountBatch {
    fn has_use_besides_backup(&self) -> bool {
        self.reopen
            || !self.opening.is_empty()
            || !self.verifying.is_empty()
            || !self.loss_requests.is_empty()
            || !self.waiting.iter().all(|(request, _)| is_capture(request))
    }
}

impl Job for Account {
    fn run(self: Arc<Self>) {
        let running = self.load.enter();
        self.volumes.note_use();
        let batch = self.take_batch();
        // Take the owner out while it works. A panic then drops it, and the account is reopened from disk.
        let owner = self.opened.owner.lock().take();
        let worked = catch_unwind(AssertUnwindSafe(|| self.run_batch(owner, batch)));
        match worked {
            Ok(owner) => *self.opened.owner.lock() = self.within_budget(owner),
            Err(why) => self.reset_after_panic(&*why),
        }

        drop(running);
        self.reschedule();
    }
}

impl Account {
    fn take_batch(&self) -> AccountBatch {
        let mut queue = self.queue.lock();
        // A scan or an opening serves only its caller.
        queue.waiting.retain(|(request, sender)| request.scan().is_none() || !sender.is_closed());
        queue.opening.retain(|sender| !sender.is_closed());

        let count = queue.waiting.len().min(BATCH_MAX);
        queue.queued_as = None;
        if count == queue.waiting.len() {
            queue.urgency = Urgency::Upkeep;
        }

        AccountBatch {
            waiting: queue.waiting.drain(..count).collect(),
            opening: std::mem::take(&mut queue.opening),
            verifying: std::mem::take(&mut queue.verifying),
            loss_requests: std::mem::take(&mut queue.loss_requests),
            tick: std::mem::take(&mut queue.tick),
            reopen: std::mem::take(&mut queue.reopen),
            close: queue.close.take(),
            hold: queue.hold.take(),
        }
    }

    /// Executes a batch. Returns the owner to keep.
    fn run_batch(&self, owner: Option<Box<Owner>>, batch: AccountBatch) -> Option<Box<Owner>> {
        let asked = !batch.waiting.is_empty() || !batch.opening.is_empty() || !batch.verifying.is_empty();
        let needed = asked || batch.reopen;
        if batch.has_use_besides_backup() {
            self.end_backup_only();
        } else if needed && owner.is_none() {
            self.begin_backup_only();
        }

        let mut owner = self.drop_if_home_changed(owner);
        if batch.close.is_some() || (needed && self.residence.is_resting()) {
            owner = self.drop_if_taken_over(owner);
        }
        let mut owner = if batch.opening.is_empty() { owner } else { self.drop_if_fenced(owner) };
        if (needed || self.activity.sessions() > 0)
            && let Some(open) = &mut owner
        {
            self.wake(open);
            owner = self.drop_if_broken(owner);
        }
        for request in batch.loss_requests {
            owner = self.handle_loss_request(owner, request);
        }

        let mut owner = match owner {
            None if needed => self.open_owner().map_err(Arc::new),
            owner => Ok(owner),
        };
        if let Ok(Some(open)) = &mut owner
            && self.has_stale_users()
        {
            self.follow_users(open);
        }
        self.notify_openers(batch.opening, owner.as_ref().err());
        let (mut owner, waiting) = match owner {
            Ok(owner) => (owner, batch.waiting),
            Err(closed) => {
                refuse(batch.waiting, &closed.to_string());
                (None, Vec::new())
            }
        };

        if let Some(open) = &mut owner {
            if !waiting.is_empty() {
                self.commit(open, waiting);
            }
            for sender in batch.verifying {
                // The caller may have stopped waiting.
                let _ = sender.send(open.verify(now()));
            }
            if batch.tick && open.is_healthy() && (!self.is_backup_only() || self.has_read_failures()) {
                self.tick(open);
            }
            self.finish_batch(open);
        }

        // Reopen at once, so that data missing from the volume is reported even without a request.
        let must_reopen = batch.tick && owner.as_ref().is_some_and(|open| !open.is_healthy());
        owner = self.drop_if_fenced(self.drop_if_broken(owner));
        if must_reopen {
            self.schedule_reopen(Duration::ZERO);
        }

        let is_unused = batch.tick && owner.is_some() && self.is_unused(time::unix_us());
        if batch.close.is_some() {
            self.close_owner(owner.take());
        } else if is_unused {
            owner = self.drop_if_taken_over(owner);
            owner = self.drop_if_broken(owner.and_then(|open| self.rest_or_close(open)));
        }
        if is_unused && owner.is_none() {
            self.queue.lock().advance(Phase::Idle);
        } else {
            self.queue.lock().resume(Phase::Idle);
        }

        if let Some(sender) = batch.hold {
            if let Some(open) = &mut owner {
                open.hand_over(now());
                self.finish_batch(open);
                self.note_last_version(open);
            }
            self.enter(Phase::Paused, sender);
        }
        if let Some(sender) = batch.close {
            self.enter(Phase::Closed, sender);
        }
        owner
    }

    /// If the caller has stopped waiting, the account stays here and must remain usable.
    fn enter(&self, phase: Phase, caller: oneshot::Sender<()>) {
        let mut queue = self.queue.lock();
        if caller.send(()).is_ok() {
            queue.advance(phase);
        }
    }

    /// Drops an owner that no longer knows what is committed.
    fn drop_if_broken(&self, owner: Option<Box<Owner>>) -> Option<Box<Owner>> {
        if owner.as_ref().is_none_or(|open| open.is_healthy()) {
            return owner;
        }

        tracing::error!(user = %self.user, account = %self.id, "the owner's state is no longer reliable; the account will be reopened from disk");
        if self.shared.volume == Volume::Shared {
            self.shared.epochs.release(self.id);
        }
        self.mark_closed();
        None
    }

    /// Drops an owner before it writes to a store that is not its own any more. The next open says why.
    fn drop_if_taken_over(&self, owner: Option<Box<Owner>>) -> Option<Box<Owner>> {
        let owner = owner?;
        if self.residence.is_resting() && !self.home_facts.has_dovecots_files.load(Ordering::Relaxed) {
            return Some(owner);
        }

        let checked =
            Home::recognise(&*self.fs, self.home()).map(|home| self.files().check_other_server(&home));
        if matches!(checked, Ok(Err(AccountError::OtherServer { .. }))) {
            self.mark_closed();
            return None;
        }
        Some(owner)
    }

    /// Drops the owner if its epoch has ended. The next owner does the pending write-back.
    pub(super) fn drop_if_fenced(&self, owner: Option<Box<Owner>>) -> Option<Box<Owner>> {
        if owner.is_some() && self.epoch_is_over() {
            self.scheduler.fenced.count();
            self.mark_closed();
            return None;
        }
        owner
    }

    fn notify_openers(
        &self,
        opening: Vec<oneshot::Sender<Result<Arc<Snapshot>, AccountError>>>,
        closed: Option<&Arc<AccountError>>,
    ) {
        if let Some(error) = closed.filter(|error| error.needs_operator()) {
            if !self.volumes.is_store_on_root() {
                self.volumes.report_write_failure();
            }
            self.troubles.lock().failed(error.to_string());
        }
        if let Some(reason) = closed.filter(|error| !error.is_logged()) {
            let reason = crate::sandbox::explain(reason);
            tracing::error!(user = %self.user, account = %self.id, %reason, "account cannot be opened");
        }

        for sender in opening {
            let answer = match closed {
                None => self.snapshot().ok_or(AccountError::NotOpen),
                Some(closed) => Err(AccountError::Shared(Arc::clone(closed))),
            };
            // The caller may have stopped waiting.
            let _ = sender.send(answer);
        }
    }

    /// Publishes the snapshot, reports events, and records when background work is next due.
    pub(super) fn finish_batch(&self, owner: &mut Owner) {
        self.publish(owner);
        self.count_heals(owner);
        self.residence.measure(owner);
        self.times.wanted_us.store(owner.wants_tick().unwrap_or(u64::MAX), Ordering::Relaxed);
        self.times.stalls.store(owner.stalls(), Ordering::Relaxed);
        self.times.pending_uids.store(owner.snapshot().pending_uids as u64, Ordering::Relaxed);
        self.report_replication_events(owner);
    }

    /// Clears the published state after the owner has been dropped.
    pub(super) fn mark_closed(&self) {
        *self.opened.reader.lock() = None;
        self.unload_indexes();
        self.residence.clear();
        self.opened.epoch.store(0, Ordering::Relaxed);
        self.times.pending_bodies.store(0, Ordering::Relaxed);
        self.snapshot.send_replace(None);
    }

    /// Frees the text index and the virtual mailboxes, which are loaded on demand.
    pub(super) fn unload_indexes(&self) {
        *self.text.index.lock() = None;
        if self.activity.sessions() == 0 {
            for mailbox in self.virtuals.all.iter() {
                mailbox.unload();
            }
        }
    }

    /// Whether the account has background work to do. A resting one catches up with all else when it wakes.
    pub(super) fn is_due(&self, now_us: u64) -> bool {
        if self.residence.is_resting() && self.activity.sessions() == 0 {
            return now_us >= self.times.wanted_us.load(Ordering::Relaxed)
                || self.wastes_slot(now_us)
                || self.epoch_is_over();
        }

        let open = self.snapshot.borrow().is_some();
        let stalled = self.shared.volume == Volume::Shared
            && self.times.stalls.load(Ordering::Relaxed) != self.volumes.stalls();
        let wanted = stalled || now_us >= self.times.wanted_us.load(Ordering::Relaxed);
        open && (wanted
            || self.has_stale_users()
            || self.needs_uids()
            || self.has_read_failures()
            || self.rescan_is_due(now_us)
            || self.is_unused(now_us)
            || self.wastes_slot(now_us)
            || self.epoch_is_over())
    }

    /// Whether the account's data may be sent to clients (L-LE1, L-LE2). On a shared volume, this node must
    /// hold its lease and the epoch under which the account was opened.
    pub fn may_serve(&self) -> bool {
        self.shared.volume == Volume::Private
            || (self.opened.epoch.load(Ordering::Relaxed) != 0 && !self.epoch_is_over())
    }

    /// Whether this node has lost the epoch under which the owner was opened. On a private volume nobody can have taken
    /// over, so an owner outlasts a late lease (L-CM4).
    pub(super) fn epoch_is_over(&self) -> bool {
        let epoch = self.opened.epoch.load(Ordering::Relaxed);
        self.shared.volume == Volume::Shared
            && epoch != 0
            && !self.shared.epochs.holds(self.id, Epoch::from_u64(epoch))
    }

    /// Completes the write-back and drops the in-memory state.
    pub(super) fn close_owner(&self, owner: Option<Box<Owner>>) {
        if let Some(mut owner) = owner {
            owner.close(now());
            self.count_heals(&mut owner);
            self.count_usage(&owner.snapshot());
            self.note_last_version(&owner);
        }
        self.mark_closed();
    }

    /// Queues the account again if more work arrived during the batch.
    fn reschedule(&self) {
        let mut queue = self.queue.lock();
        let asked = !queue.waiting.is_empty() || !queue.opening.is_empty() || !queue.verifying.is_empty();
        let asked = asked || !queue.loss_requests.is_empty();
        let due = asked || queue.tick || queue.reopen || queue.close.is_some() || queue.hold.is_some();
        let more = queue.may_start_batch() && due;
        queue.scheduled = more;
        if more && let (Some(pool), Some(this)) = (self.scheduler.pool.upgrade(), self.this.upgrade()) {
            queue.queued_as = Some(queue.urgency);
            pool.queue(queue.urgency, this);
        }
    }
}

fn refuse(waiting: Vec<(Request, ReplySender)>, reason: &str) {
    for (_, sender) in waiting {
        let _ = sender.send(Err(Refused::Unavailable(reason.to_owned())));
    }
}
