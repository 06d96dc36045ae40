//! Keeps the node's `Standing` current: polls the lease and, after it expires, probes the peers for a leader.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::watch;

use super::{Inner, Locking, lock};
use crate::clock::boottime;
use crate::standing::{ROUND_EVERY, ROUND_MAX, Standing};

/// Interval between checks of the lease.
const LOOK: Duration = Duration::from_millis(50);

impl Locking {
    /// The current lease state, which determines what this node may serve.
    pub fn standing(&self) -> Standing {
        self.0.look()
    }

    /// Signals changes of the lease state. Use [`Self::standing`] to get the current value.
    pub fn standings(&self) -> watch::Receiver<Standing> {
        self.0.standings.subscribe()
    }
}

impl Inner {
    /// Advances the lease state to the current time. A single node has no peers to probe, so it always
    /// reports `Held` and relies on the lease checks alone.
    pub(super) fn look(&self) -> Standing {
        let Some(standing) = &self.standing else { return Standing::Held };
        // Fast path: every client session calls this, and the lease is almost always valid.
        if *self.standings.borrow() == Standing::Held && lock(&self.tenure).lease.may_read(boottime()) {
            return Standing::Held;
        }
        let mut standing = lock(standing);
        // Read the lease under the lock. A stale value would cause a spurious expiry.
        let valid_until = lock(&self.tenure).lease.valid_until();
        let now = standing.look(boottime(), valid_until);
        // Publish under the lock, so that an older state cannot overwrite a newer one.
        self.standings.send_if_modified(|told| std::mem::replace(told, now) != now);
        now
    }

    fn heard(&self, began: Duration, leader: bool) {
        if let Some(standing) = &self.standing {
            lock(standing).heard(began, boottime(), leader);
        }
        self.look();
    }

    /// Runs one round of probing for a leader. Abandons it if the state becomes `Held` or `Over`.
    async fn ask_around(&self) {
        let began = boottime();
        let mut round = std::pin::pin!(self.voter.look_around(ROUND_MAX));
        while self.look().keeps_sessions() {
            if let Ok(leader) = tokio::time::timeout(LOOK, &mut round).await {
                return self.heard(began, leader);
            }
        }
    }
}

/// Monitors the lease until the service is dropped.
pub(super) async fn follow(inner: Weak<Inner>) {
    loop {
        let Some(strong): Option<Arc<Inner>> = inner.upgrade() else { return };
        let mut pause = LOOK;
        if strong.look().keeps_sessions() {
            strong.ask_around().await;
            pause = ROUND_EVERY;
        }
        drop(strong);
        tokio::time::sleep(pause).await;
    }
}
