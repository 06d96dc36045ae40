//! The only module of this crate that reads the clocks.

use std::time::{Duration, Instant, SystemTime};

/// The monotonic clock, for deadlines.
#[expect(clippy::disallowed_methods, reason = "this module reads the clocks for its crate")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Seconds since 1970. A wall clock before 1970 reads as 0.
#[expect(clippy::disallowed_methods, reason = "this module reads the clocks for its crate")]
pub(crate) fn unix_s() -> i64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
    since.as_secs().try_into().unwrap_or(i64::MAX)
}
