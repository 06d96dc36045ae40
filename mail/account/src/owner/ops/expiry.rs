//! The time by which holds, retention periods and `autoexpunge` are measured (R-CK6).
//!
//! A clock that is far ahead would destroy mail. So the earliest credible clock decides: this node's without the jumps
//! that it doubts, or a peer site's.

use std::time::Duration;

use crate::owner::{Now, Owner};

/// A clock may be this far ahead before it is doubted.
pub const CLOCK_TOLERANCE_US: u64 = 15 * 60 * 1_000_000;

/// A time that has passed by every clock that the owner knows.
#[derive(Clone, Copy)]
pub(crate) struct ExpiryTime(pub(crate) Now);

impl ExpiryTime {
    /// Whether a period that began at `start_ms` is still running. An empty one is not, even if it lies ahead.
    pub(crate) fn is_within(self, start_ms: u64, period: Duration) -> bool {
        Duration::from_millis(self.0.unix_ms().saturating_sub(start_ms)) < period
    }
}

impl Owner {
    pub(crate) fn expiry_time(&self, now: Now) -> ExpiryTime {
        let own = (self.setup.trusted_time)(now);
        let peers = self.peer_times_ms().map(|ms| ms.saturating_mul(1000).saturating_add(CLOCK_TOLERANCE_US));
        ExpiryTime(Now { unix_us: peers.fold(own.unix_us, u64::min) })
    }
}
