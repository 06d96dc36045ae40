//! Polls for a condition with a timeout.

use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Polls until `condition` returns a value. Returns `None` if `timeout` elapses first.
pub fn until<T>(timeout: Duration, condition: impl FnMut() -> Option<T>) -> Option<T> {
    until_every(POLL_INTERVAL, timeout, condition)
}

/// Like `until`, but polls at the interval `every`.
pub fn until_every<T>(
    every: Duration,
    timeout: Duration,
    mut condition: impl FnMut() -> Option<T>,
) -> Option<T> {
    let deadline = Instant::now() + timeout;
    loop {
        if let Some(value) = condition() {
            return Some(value);
        }
        if Instant::now() >= deadline {
            return None;
        }
        std::thread::sleep(every);
    }
}
