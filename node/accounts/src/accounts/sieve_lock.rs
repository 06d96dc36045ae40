//! Serializes an account's deliveries whose scripts depend on the Sieve history.
//!
//! Invariants:
//! - One delivery at a time evaluates its scripts and commits its history. It waits for the volume under this
//!   lock, but never for an MTA.
//! - If a message is resent while it is still being redirected, the retry waits for the first attempt's
//!   outcome.

use std::collections::HashSet;

use account::snapshot::sieve_history::SieveHistoryKey;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

/// The Sieve locks of one account.
#[derive(Default)]
pub struct SieveLocks {
    deciding: tokio::sync::Mutex<()>,
    in_progress: Mutex<HashSet<SieveHistoryKey>>,
    /// Notified when a message's lock is released.
    over: Notify,
}

/// Held from script evaluation until the history is committed.
pub type EvaluationGuard<'a> = tokio::sync::MutexGuard<'a, ()>;

/// Held for the whole delivery of one message.
pub struct DeliveryGuard<'a> {
    locks: &'a SieveLocks,
    message: SieveHistoryKey,
}

impl SieveLocks {
    /// Locks a message, waiting for any other delivery of it to finish.
    pub async fn lock_message(&self, message: SieveHistoryKey) -> DeliveryGuard<'_> {
        loop {
            // Subscribe before checking, so that no release is missed.
            let over = self.over.notified();
            if self.locked_messages().insert(message) {
                return DeliveryGuard { locks: self, message };
            }
            over.await;
        }
    }

    pub async fn lock_evaluation(&self) -> EvaluationGuard<'_> {
        self.deciding.lock().await
    }

    fn locked_messages(&self) -> MutexGuard<'_, HashSet<SieveHistoryKey>> {
        self.in_progress.lock()
    }
}

impl Drop for DeliveryGuard<'_> {
    fn drop(&mut self) {
        self.locks.locked_messages().remove(&self.message);
        self.locks.over.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_resent_message_waits_for_its_first_attempt_without_blocking_others() {
        let turns = SieveLocks::default();
        let first = turns.lock_message([1; 16]).await;
        let mut again = std::pin::pin!(turns.lock_message([1; 16]));
        assert!(again.as_mut().now_or_never().is_none());
        drop(turns.lock_message([2; 16]).await);
        assert!(again.as_mut().now_or_never().is_none());
        drop(first);
        again.await;
    }
}
