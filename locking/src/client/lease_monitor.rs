//! Keeps the node's `LeaseState` current: polls the lease and, after it expires, probes the peers for a leader.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::watch;

use super::{Inner, Locking};
use crate::clock::boottime;
use crate::lease_state::{LeaseState, ROUND_EVERY, ROUND_MAX};

/// Interval between checks of a lease that has ended or is about to.
const POLL_EVERY: Duration = Duration::from_millis(50);
/// The longest wait for a valid lease to end. A timer does not count the time for which the machine is suspended.
const WAIT_MAX: Duration = Duration::from_millis(500);

impl Locking {
    /// The current lease state, which determines what this node may serve.
    pub fn lease_state(&self) -> LeaseState {
        self.0.refresh_lease_state()
    }

    /// Signals changes of the lease state. Use [`Self::lease_state`] to get the current value.
    pub fn lease_state_changes(&self) -> watch::Receiver<LeaseState> {
        self.0.lease_states.subscribe()
    }
}

impl Inner {
    /// Advances the lease state to the current time. A single node has no peers to probe, so it always
    /// reports `Held` and relies on the lease checks alone.
    pub(super) fn refresh_lease_state(&self) -> LeaseState {
        let Some(tracker) = &self.lease_tracker else { return LeaseState::Held };
        // Fast path: every client session calls this, and the lease is almost always valid.
        if *self.lease_states.borrow() == LeaseState::Held
            && self.session_lease.lock().lease.may_read(boottime())
        {
            return LeaseState::Held;
        }

        let mut tracker = tracker.lock();
        // Read the lease under the lock. A stale value would cause a spurious expiry.
        let valid_until = self.session_lease.lock().lease.valid_until();
        let now = tracker.poll(boottime(), valid_until);
        // Publish under the lock, so that an older state cannot overwrite a newer one.
        self.lease_states.send_if_modified(|told| std::mem::replace(told, now) != now);
        now
    }

    fn record_probe(&self, began: Duration, leader: bool) {
        if let Some(tracker) = &self.lease_tracker {
            tracker.lock().record_probe(began, boottime(), leader);
        }
        self.refresh_lease_state();
    }

    /// Runs one round of probing for a leader. Abandons it if the state becomes `Held` or `Over`.
    async fn probe_round(&self) {
        let began = boottime();
        let mut round = std::pin::pin!(self.voter.probe_for_leader(ROUND_MAX));
        while self.refresh_lease_state().keeps_sessions() {
            if let Ok(leader) = tokio::time::timeout(POLL_EVERY, &mut round).await {
                return self.record_probe(began, leader);
            }
        }
    }
}

/// Monitors the lease until the service is dropped.
pub(super) async fn run(inner: Weak<Inner>) {
    loop {
        let Some(strong): Option<Arc<Inner>> = inner.upgrade() else { return };
        let pause = if strong.refresh_lease_state().keeps_sessions() {
            strong.probe_round().await;
            ROUND_EVERY
        } else {
            strong.session_lease.lock().lease.remaining(boottime()).clamp(POLL_EVERY, WAIT_MAX)
        };
        drop(strong);
        tokio::time::sleep(pause).await;
    }
}
