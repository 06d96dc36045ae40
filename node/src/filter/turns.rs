//! Serializes an account's deliveries whose scripts depend on the Sieve history.
//!
//! Invariants:
//! - One delivery at a time evaluates its scripts and commits its history. It waits for the volume under this
//!   lock, but never for an MTA.
//! - If a message is resent while it is still being redirected, the retry waits for the first attempt's
//!   outcome.

use std::collections::HashSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use account::remembered::Key;
use tokio::sync::Notify;

/// The Sieve locks of one account.
#[derive(Default)]
pub struct Turns {
    deciding: tokio::sync::Mutex<()>,
    in_hand: Mutex<HashSet<Key>>,
    /// Notified when a message's lock is released.
    over: Notify,
}

/// Held from script evaluation until the history is committed.
pub(super) type Turn<'a> = tokio::sync::MutexGuard<'a, ()>;

/// Held for the whole delivery of one message.
pub(super) struct InHand<'a> {
    turns: &'a Turns,
    message: Key,
}

impl Turns {
    /// Locks a message, waiting for any other delivery of it to finish.
    pub(super) async fn take(&self, message: Key) -> InHand<'_> {
        loop {
            // Subscribe before checking, so that no release is missed.
            let over = self.over.notified();
            if self.in_hand().insert(message) {
                return InHand { turns: self, message };
            }
            over.await;
        }
    }

    pub(super) async fn decide(&self) -> Turn<'_> {
        self.deciding.lock().await
    }

    fn in_hand(&self) -> MutexGuard<'_, HashSet<Key>> {
        self.in_hand.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for InHand<'_> {
    fn drop(&mut self) {
        self.turns.in_hand().remove(&self.message);
        self.turns.over.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_message_that_comes_again_waits_for_itself_and_no_other_does() {
        let turns = Turns::default();
        let first = turns.take([1; 16]).await;
        let mut again = std::pin::pin!(turns.take([1; 16]));
        assert!(again.as_mut().now_or_never().is_none());
        drop(turns.take([2; 16]).await);
        assert!(again.as_mut().now_or_never().is_none());
        drop(first);
        again.await;
    }
}
