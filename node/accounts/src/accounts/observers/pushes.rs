//! The accounts whose changes have yet to be examined for pushes to JMAP clients.
//!
//! Invariant: an account waits with at most one entry.

use std::collections::HashMap;
use std::sync::Arc;

use account::Snapshot;
use model::AccountId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::accounts::Account;

const ACCOUNTS_MAX: usize = 50_000;

pub struct PendingPush {
    pub account: Arc<Account>,
    pub before: Arc<Snapshot>,
    pub after: Arc<Snapshot>,
    /// Whether any of the changes was made at this site.
    pub has_local_change: bool,
}

#[derive(Default)]
pub struct PushQueue {
    pending: Mutex<HashMap<AccountId, PendingPush>>,
    added: Notify,
}

impl PushQueue {
    pub(in crate::accounts) fn add(&self, mut push: PendingPush) {
        let mut pending = self.pending.lock();
        if let Some(earlier) = pending.remove(&push.account.id) {
            push.before = earlier.before;
            push.has_local_change |= earlier.has_local_change;
        }
        if pending.len() >= ACCOUNTS_MAX {
            return tracing::warn!(user = push.account.user, "too many pushes wait; one is dropped");
        }

        pending.insert(push.account.id, push);
        self.added.notify_one();
    }

    /// Waits for changes, and takes them all.
    pub async fn next(&self) -> Vec<PendingPush> {
        self.added.notified().await;
        std::mem::take(&mut *self.pending.lock()).into_values().collect()
    }
}
