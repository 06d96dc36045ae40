//! Closes an account as soon as its backup ends, if it was opened for nothing else. Otherwise a backup of the site
//! would have all accounts in memory at once.
//!
//! Invariants:
//! - Any other use goes through the account's queue first, and makes it an ordinary open account.
//! - Until then, replication hears of the account only if it changes, so that peer sites do not open theirs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use account::Request;
use account::api::replication::SyncRequest;
use parking_lot::Mutex;
use replication::Lane;

use crate::accounts::Account;

/// What backups do with an account.
#[derive(Default)]
pub(in crate::accounts) struct Backups {
    /// The number of backups that read it.
    pub(super) running: AtomicU64,
    only: Mutex<Option<BackupOnly>>,
}

/// The state of an account that only a backup has asked for.
#[derive(Clone, Copy)]
enum BackupOnly {
    Unreplicated,
    Replicated { lsn_before_opening: u64 },
}

/// Keeps an account open during its backup.
pub struct BackupUse {
    account: Arc<Account>,
}

impl Drop for BackupUse {
    fn drop(&mut self) {
        self.account.backups.running.fetch_sub(1, Ordering::AcqRel);
        if self.account.is_backup_only() {
            self.account.schedule(|queue| queue.tick = true);
        }
    }
}

pub(in crate::accounts) fn is_capture(request: &Request) -> bool {
    matches!(request, Request::Sync(SyncRequest::Capture(_)))
}

impl Account {
    pub fn use_for_backup(self: &Arc<Self>) -> BackupUse {
        self.backups.running.fetch_add(1, Ordering::AcqRel);
        BackupUse { account: Arc::clone(self) }
    }

    pub(in crate::accounts) fn is_backup_only(&self) -> bool {
        self.backups.only.lock().is_some()
    }

    /// Call this before the account is opened. Blocking.
    pub(in crate::accounts) fn begin_backup_only(&self) {
        let state = if self.is_replicated() {
            let witness = self.shared.witness.read(self.id).ok().flatten();
            BackupOnly::Replicated { lsn_before_opening: witness.map_or(0, |witness| witness.lsn) }
        } else {
            BackupOnly::Unreplicated
        };
        *self.backups.only.lock() = Some(state);
    }

    pub(in crate::accounts) fn end_backup_only(&self) {
        let was_backup_only = self.backups.only.lock().take().is_some();
        if was_backup_only
            && self.snapshot().is_some()
            && let Some(this) = self.this.upgrade()
        {
            self.shared.replicator.notify_changed(&this.replica(), Lane::Backlog);
        }
    }

    /// Tells replication of a new snapshot, which ends at `lsn`.
    pub(in crate::accounts) fn offer_to_peers(self: &Arc<Self>, lsn: u64, lane: Lane) {
        let state = *self.backups.only.lock();
        match state {
            None => self.shared.replicator.notify_changed(&self.replica(), lane),
            Some(BackupOnly::Replicated { lsn_before_opening }) if lsn != lsn_before_opening => {
                self.end_backup_only()
            }
            Some(BackupOnly::Replicated { .. } | BackupOnly::Unreplicated) => {}
        }
    }
}
