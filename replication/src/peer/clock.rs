//! Estimates a peer site's wall-clock time from its heartbeats.
//!
//! Invariants:
//! - The estimate advances with the local monotonic clock, so a step of the local wall clock does not affect
//!   it.

use std::sync::atomic::{AtomicU64, Ordering};

/// A peer site's wall clock.
#[derive(Default)]
pub(crate) struct PeerClock {
    /// The peer's UNIX time at the moment this node started, or 0 if unknown.
    at_zero_ms: AtomicU64,
}

impl PeerClock {
    /// Records that the peer's time was `unix_ms` when this node's uptime was `now_ms`.
    pub(crate) fn observe(&self, unix_ms: u64, now_ms: u64) {
        self.at_zero_ms.store(unix_ms.saturating_sub(now_ms).max(1), Ordering::Relaxed);
    }

    /// The peer's estimated time when this node's uptime is `now_ms`.
    pub(crate) fn unix_ms(&self, now_ms: u64) -> Option<u64> {
        let at_zero_ms = self.at_zero_ms.load(Ordering::Relaxed);
        (at_zero_ms > 0).then(|| at_zero_ms.saturating_add(now_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_peer_clock_advances_between_heartbeats() {
        let clock = PeerClock::default();
        assert_eq!(clock.unix_ms(7), None, "it has not said");
        clock.observe(1_800_000_000_000, 1_000);
        assert_eq!(clock.unix_ms(1_500), Some(1_800_000_000_500));
    }
}
