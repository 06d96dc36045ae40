//! A node's simulated monotonic clock.
//!
//! Its rate may be off by 1%. It keeps running while the process is stopped, but not while the hypervisor has
//! suspended the whole machine.

use std::time::Duration;

/// Maximum rate error, in parts per million.
pub const ERROR_PPM: i64 = 10_000;
const MILLION: i128 = 1_000_000;

#[derive(Clone, Debug)]
pub struct Clock {
    rate: i128,
    /// Simulation time at which the clock last started or resumed. `reading_us` was its reading then.
    since_us: u64,
    reading_us: u64,
    is_frozen: bool,
}

impl Clock {
    /// Creates a clock that reads `reading_us` now and runs fast by `error_ppm`.
    pub fn new(now_us: u64, reading_us: u64, error_ppm: i64) -> Self {
        Self { rate: MILLION + i128::from(error_ppm), since_us: now_us, reading_us, is_frozen: false }
    }

    fn read_us(&self, now_us: u64) -> u64 {
        if self.is_frozen {
            return self.reading_us;
        }
        let ran = i128::from(now_us.saturating_sub(self.since_us)) * self.rate / MILLION;
        self.reading_us.saturating_add(u64::try_from(ran).unwrap_or(0))
    }

    pub fn read(&self, now_us: u64) -> Duration {
        Duration::from_micros(self.read_us(now_us))
    }

    pub fn suspend(&mut self, now_us: u64) {
        self.reading_us = self.read_us(now_us);
        self.is_frozen = true;
    }

    pub fn resume(&mut self, now_us: u64) {
        if self.is_frozen {
            (self.is_frozen, self.since_us) = (false, now_us);
        }
    }

    /// Returns the simulation time at which the clock reaches `reading`, or `None` while it is suspended.
    pub fn when(&self, reading: Duration) -> Option<u64> {
        if self.is_frozen {
            return None;
        }
        let more = i128::try_from(reading.as_micros()).unwrap_or(i128::MAX) - i128::from(self.reading_us);
        let after = (more.max(0) * MILLION + self.rate - 1) / self.rate;
        Some(self.since_us.saturating_add(u64::try_from(after).unwrap_or(u64::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_clock_lags_and_a_suspended_clock_does_not_advance() {
        let mut clock = Clock::new(1_000_000, 500, -10_000);
        assert_eq!(clock.read(2_000_000), Duration::from_micros(500 + 990_000));
        let due = clock.when(Duration::from_micros(500 + 990_000));
        assert_eq!(due, Some(2_000_000));
        clock.suspend(2_000_000);
        assert_eq!((clock.read(60_000_000), clock.when(Duration::ZERO)), (clock.read(2_000_000), None));
        clock.resume(60_000_000);
        assert_eq!(clock.read(61_000_000), Duration::from_micros(500 + 2 * 990_000));
    }
}
