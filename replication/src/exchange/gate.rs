//! Holds back logins and deliveries until this node has the catalog of each reachable peer.
//!
//! A node that was stopped or cut off may not know that a name has gone to another person.
//!
//! Invariants:
//! - The gate opens when the peer is found to be down, after a pull that began after the gate closed, or when such
//!   pulls keep failing.
//! - Heartbeats and pulls never wait for a gate, so two sites cannot wait for each other.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::replicator::Replicator;

/// Longer than it takes to find that a peer is down.
const GATE_WAIT: Duration = Duration::from_secs(5);
/// A peer from which pulls have failed for this long is treated like one that is down.
const FAILING_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, thiserror::Error)]
#[error("the list of accounts is still arriving from site {site}")]
pub struct CatalogPending {
    site: String,
}

/// Identifies one closing of a gate.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Closing(u64);

/// It starts closed.
#[derive(Default)]
pub(crate) struct Gate {
    state: watch::Sender<GateState>,
    has_opened: AtomicBool,
}

#[derive(Default)]
struct GateState {
    is_open: bool,
    last: Closing,
    failing_since: Option<Instant>,
}

impl Gate {
    pub(crate) fn close(&self) {
        self.state.send_modify(|state| {
            *state = GateState { is_open: false, last: Closing(state.last.0 + 1), failing_since: None }
        });
    }

    pub(crate) fn open(&self) {
        if let Some(closing) = self.closing() {
            self.open_after(closing);
        }
    }

    /// `None` while the gate is open.
    pub(super) fn closing(&self) -> Option<Closing> {
        let state = self.state.borrow();
        (!state.is_open).then_some(state.last)
    }

    /// Takes note of a failed pull, and opens the gate if they have failed for too long.
    pub(super) fn note_failure(&self, closing: Closing, began: Instant, now: Instant) {
        let mut since = now;
        self.state.send_modify(|state| {
            if state.last == closing {
                since = *state.failing_since.get_or_insert(began);
            }
        });

        if now.duration_since(since) >= FAILING_MAX {
            self.open_after(closing);
        }
    }

    /// Opens the gate, unless it was closed again.
    pub(super) fn open_after(&self, closing: Closing) {
        self.state.send_modify(|state| {
            if state.last == closing {
                state.is_open = true;
                self.has_opened.store(true, Ordering::Release);
            }
        });
    }
}

impl Replicator {
    /// Waits until names can be resolved. Returns at once unless the node has just started or a peer has come back.
    pub async fn await_catalogs(&self) -> Result<(), CatalogPending> {
        for peer in &self.peers {
            let gate = &peer.exchange.gate;
            if gate.closing().is_none() || !peer.policy.accepts_any() {
                continue;
            }

            // Boxed, so that the future of every login need not have room for it.
            let mut state = gate.state.subscribe();
            if Box::pin(tokio::time::timeout(GATE_WAIT, state.wait_for(|state| state.is_open))).await.is_err()
            {
                return Err(CatalogPending { site: peer.name.clone() });
            }
        }
        Ok(())
    }

    /// Fails until the wait after the start is over. A peer's return must not make all nodes unready at once.
    pub fn check_first_catalogs(&self) -> Result<(), CatalogPending> {
        for peer in &self.peers {
            if peer.policy.accepts_any() && !peer.exchange.gate.has_opened.load(Ordering::Acquire) {
                return Err(CatalogPending { site: peer.name.clone() });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pulls_that_keep_failing_open_the_gate() {
        let gate = Gate::default();
        let start = crate::time::now();
        let opens_at = |now| {
            gate.note_failure(gate.closing().unwrap(), now, now);
            gate.closing().is_none()
        };
        assert!(!opens_at(start));
        assert!(opens_at(start + FAILING_MAX));

        gate.close();
        assert!(!opens_at(start + FAILING_MAX * 2));
    }

    #[test]
    fn a_pull_that_began_before_the_peer_came_back_does_not_open_the_gate() {
        let gate = Gate::default();
        let at_start = gate.closing().unwrap();
        gate.open();
        gate.close();

        gate.open_after(at_start);
        let at_return = gate.closing().unwrap();

        gate.open_after(at_return);
        assert!(gate.closing().is_none());
    }
}
