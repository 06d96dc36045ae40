//! Estimates from heartbeats how far a peer site's clock is ahead of this node's.
//!
//! Invariants:
//! - The skew is never overestimated, because network delay only makes it appear smaller.
//! - If the peer's nodes have different clocks, the largest skew within [`WINDOW_MS`] is reported.

/// How long the largest sample remains valid.
const WINDOW_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug, Default)]
pub struct SkewEstimator {
    max_ms: u64,
    last_heartbeat_ms: u64,
}

impl SkewEstimator {
    /// Records a pair of wall-clock readings taken at monotonic time `at_ms`. Returns the peer's lead in
    /// milliseconds.
    pub fn observe(&mut self, at_ms: u64, theirs_unix_ms: u64, ours_unix_ms: u64) -> u64 {
        let ahead_ms = theirs_unix_ms.saturating_sub(ours_unix_ms);
        if ahead_ms >= self.max_ms || at_ms.saturating_sub(self.last_heartbeat_ms) > WINDOW_MS {
            *self = Self { max_ms: ahead_ms, last_heartbeat_ms: at_ms };
        }
        self.max_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_skew_is_reported_for_a_minute() {
        let mut ahead = SkewEstimator::default();
        assert_eq!(ahead.observe(0, 1_000, 2_000), 0, "ours is ahead, which the other site says");
        assert_eq!(ahead.observe(500, 9_500, 2_500), 7_000);
        // The next node that answers has the right time.
        assert_eq!(ahead.observe(1_000, 3_000, 3_000), 7_000);
        assert_eq!(ahead.observe(60_500, 62_500, 62_500), 7_000);
        assert_eq!(ahead.observe(60_501, 62_501, 62_501), 0);
    }
}
