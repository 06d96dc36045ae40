//! Polls for a condition with a timeout.

use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Polls until `condition` returns a value. Returns `None` if `patience` elapses first.
pub fn until<T>(patience: Duration, condition: impl FnMut() -> Option<T>) -> Option<T> {
    until_every(POLL_INTERVAL, patience, condition)
}

/// Like `until`, but polls at the interval `every`.
pub fn until_every<T>(
    every: Duration,
    patience: Duration,
    mut condition: impl FnMut() -> Option<T>,
) -> Option<T> {
    let deadline = Instant::now() + patience;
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
