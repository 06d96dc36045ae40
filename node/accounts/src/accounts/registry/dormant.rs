//! Removes the registry's entries of idle, closed accounts, so that memory follows the active ones.

use std::sync::Arc;

use crate::accounts::queue::Phase;
use crate::accounts::{Account, Registry};

impl Account {
    /// The entry of an account that needs attention stays, as does one that still waits for a peer site.
    pub(in crate::accounts) fn is_dormant(&self) -> bool {
        let is_idle = self.queue.lock().phase() == Phase::Idle;
        is_idle
            && self.snapshot.receiver_count() == 0
            && (!self.is_replicated() || self.has_heard_all_peers())
            && self.trouble().is_none()
    }
}

impl Registry {
    /// Removes the entry unless it is in use.
    pub(in crate::accounts) fn forget(&self, account: Arc<Account>, now_us: u64) {
        let id = account.id;
        drop(account);
        let mut accounts = self.open.lock();
        let Some(account) = accounts.open.remove(&id) else { return };
        // Once this succeeds, no weak reference can revive the entry beside a new one (L-FN1).
        let removed = if Arc::strong_count(&account) == 1 && account.is_dormant() {
            Arc::try_unwrap(account)
        } else {
            Err(account)
        };
        match removed {
            Ok(account) => account.keep_rollback_check(),
            Err(account) => {
                accounts.open.insert(id, Arc::clone(&account));
                drop(accounts);
                // A stream refers to it for as long as its peer is down.
                if account.is_replicated() {
                    account.become_quiet(now_us);
                }
            }
        }
    }
}
