//! Removes the registry's entries of idle, closed accounts, so that memory follows the active ones.

use std::sync::Arc;

use crate::accounts::{Account, Registry};

impl Account {
    /// A replicated account's entry stays. It records that the peers have ruled out a rollback, which a new entry
    /// could not learn while they are down. So does the entry of an account that needs attention.
    pub(in crate::accounts) fn is_dormant(&self) -> bool {
        let is_closed = {
            let queue = self.queue.lock();
            queue.was_idle && !queue.held && !queue.closed
        };
        is_closed
            && self.snapshot.receiver_count() == 0
            && !self.shared.replicator.replicates(&self.user)
            && self.trouble().is_none()
    }
}

impl Registry {
    /// Removes the entry unless it is in use.
    pub(in crate::accounts) fn forget(&self, account: Arc<Account>) {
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
        if let Err(account) = removed {
            accounts.open.insert(id, account);
        }
    }
}
