//! Limits the bandwidth used towards a peer site.
//!
//! Invariants:
//! - Over any interval, traffic stays within the rate plus a burst worth [`BURST_US`].

use std::time::Duration;

/// At most this much unused time can be saved for a burst.
const BURST_US: u64 = 100_000;

/// A rate limiter for bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BandwidthLimiter {
    /// Bytes per second, or 0 for no limit.
    rate: u64,
    /// The time at which all bytes so far will have been sent at this rate.
    free_at_us: u64,
}

impl BandwidthLimiter {
    pub fn set_rate(&mut self, rate: u64) {
        *self = Self { rate, free_at_us: 0 };
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.rate != 0
    }

    /// Charges `octets` bytes and returns how long to wait before sending them.
    pub fn spend(&mut self, now_us: u64, octets: u64) -> Duration {
        if self.rate == 0 {
            return Duration::ZERO;
        }
        let from_us = self.free_at_us.max(now_us.saturating_sub(BURST_US));
        self.free_at_us = from_us.saturating_add(octets.saturating_mul(1_000_000) / self.rate);
        Duration::from_micros(from_us.saturating_sub(now_us))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_holds_for_any_chunk_size_and_after_idle_time() {
        let mut budget = BandwidthLimiter::default();
        assert_eq!(budget.spend(0, u64::MAX), Duration::ZERO, "without a limit");
        budget.set_rate(1_000_000);
        let mut now_us = 60_000_000;
        for (count, piece) in [(100, 100_000), (2_000, 5_000)] {
            let began_us = now_us;
            for _ in 0..count {
                now_us += budget.spend(now_us, piece).as_micros() as u64;
            }
            let took_ms = (now_us - began_us) / 1000;
            assert!((9_700..=10_000).contains(&took_ms), "{took_ms} ms for 10 s of it");
            now_us += 3_600_000_000;
        }
    }
}
