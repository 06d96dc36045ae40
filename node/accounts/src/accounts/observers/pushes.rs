//! The accounts whose changes have yet to be pushed to JMAP clients.
//!
//! Invariant: an account waits with at most one entry, and is with at most one sender.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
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
}

#[derive(Default)]
pub struct PushQueue {
    state: Mutex<QueueState>,
    added: Notify,
}

#[derive(Default)]
struct QueueState {
    /// `None` for an account whose sender has taken all its changes.
    pending: HashMap<AccountId, Option<PendingPush>>,
    /// Those that have no sender yet.
    new: Vec<AccountId>,
}

impl PushQueue {
    pub(in crate::accounts) fn add(&self, mut push: PendingPush) {
        let QueueState { pending, new } = &mut *self.state.lock();
        let is_full = pending.len() >= ACCOUNTS_MAX;
        match pending.entry(push.account.id) {
            Entry::Occupied(mut entry) => {
                push.before = entry.get_mut().take().map_or(push.before, |earlier| earlier.before);
                entry.insert(Some(push));
            }
            Entry::Vacant(_) if is_full => {
                tracing::warn!(user = push.account.user, "too many pushes wait; one is dropped")
            }
            Entry::Vacant(entry) => {
                new.push(*entry.key());
                entry.insert(Some(push));
                self.added.notify_one();
            }
        }
    }

    /// Waits for accounts that need a sender.
    pub async fn next(&self) -> Vec<AccountId> {
        self.added.notified().await;
        std::mem::take(&mut self.state.lock().new)
    }

    /// After `None`, the sender must end.
    pub fn take(&self, account: AccountId) -> Option<PendingPush> {
        let pending = &mut self.state.lock().pending;
        let push = pending.get_mut(&account)?.take();
        if push.is_none() {
            pending.remove(&account);
        }
        push
    }
}
