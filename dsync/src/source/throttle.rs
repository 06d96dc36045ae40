//! Limits the rate at which a source is read, so that its users are not slowed down.

use std::time::{Duration, Instant};

use crate::time;

/// Limits the average rate in bytes per second.
pub struct ReadThrottle {
    bytes_per_s: u64,
    began: Instant,
    read: u64,
}

impl ReadThrottle {
    pub fn new(bytes_per_s: u64) -> Self {
        Self { bytes_per_s: bytes_per_s.max(1), began: time::now(), read: 0 }
    }

    /// Records `octets` bytes as read and sleeps until the limit allows more.
    pub async fn consume(&mut self, octets: u64) {
        self.read += octets;
        tokio::time::sleep(self.wait(time::now())).await;
    }

    fn wait(&self, now: Instant) -> Duration {
        let due = Duration::from_secs_f64(self.read as f64 / self.bytes_per_s as f64);
        due.saturating_sub(now.saturating_duration_since(self.began))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_average_rate_is_limited() {
        let began = time::now();
        let pace = |read| ReadThrottle { bytes_per_s: 1000, began, read };
        let later = began + Duration::from_secs(2);
        assert_eq!(pace(5000).wait(later), Duration::from_secs(3));
        assert_eq!(pace(1000).wait(later), Duration::ZERO);
    }
}
