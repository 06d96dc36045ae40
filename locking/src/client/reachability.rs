//! Takes a node out of service while the others cannot call it (L-LE6).
//!
//! Renewals and heartbeats use connections that the node opens itself. Behind a firewall it would thus keep its buckets
//! and the leadership, although no request can reach it.
//!
//! Invariant: a node withdraws only if the voters that cannot call it are a majority, so that the site goes on without it.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::{Inner, Locking};

const CHECK_EVERY: Duration = Duration::from_millis(500);
/// Longer than the time between the heartbeats that a learner gets.
const QUIET_MIN: Duration = Duration::from_millis(1500);

impl Locking {
    /// Whether this node reaches the others, but they cannot call it.
    pub fn is_unreachable(&self) -> bool {
        self.0.is_unreachable.load(Ordering::Relaxed)
    }

    /// A follower gets heartbeats and a leader gets renewals, so a sound node is not quiet.
    fn is_quiet(&self) -> bool {
        self.0.voter.since_last_call() > QUIET_MIN.max(self.0.length.renew_every() * 3 / 2)
    }

    async fn check_reachability(&self) {
        let is_suspect = || self.is_unreachable() || self.is_quiet();
        // A call that arrives late shows that the node was only slow.
        let is_unreachable = is_suspect() && self.0.voter.is_unreachable_for_majority().await && is_suspect();

        match (self.0.is_unreachable.swap(is_unreachable, Ordering::Relaxed), is_unreachable) {
            (false, true) => tracing::error!(
                "the other nodes cannot connect to this one, so it gives up its accounts. Check its firewall, and \
                 the address that they have for it"
            ),
            (true, false) => tracing::info!("this node asks for a lease again"),
            (false, false) | (true, true) => {}
        }

        if is_unreachable {
            self.step_down().await;
        }
    }
}

/// Runs until the service is dropped.
pub(super) async fn run(inner: Weak<Inner>) {
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let Some(inner): Option<Arc<Inner>> = inner.upgrade() else { return };
        Locking(inner).check_reachability().await;
    }
}
