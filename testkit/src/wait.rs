//! Polls for a condition with a timeout. Each function returns the condition's value, or `None` after the timeout.

use std::time::{Duration, Instant};

const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// Backs off during a long wait. Many conditions start a process or log in, which takes processor time from the
/// servers that they wait for.
pub fn until<T>(timeout: Duration, condition: impl FnMut() -> Option<T>) -> Option<T> {
    poll(timeout, |waited| (waited / 4).clamp(PAUSE_MIN, PAUSE_MAX), condition)
}

/// Does not back off. Use it if the condition is cheap or holds only briefly, or if the wait is measured.
pub fn promptly<T>(timeout: Duration, condition: impl FnMut() -> Option<T>) -> Option<T> {
    until_every(PAUSE_MIN, timeout, condition)
}

/// Polls at the interval `every`.
pub fn until_every<T>(every: Duration, timeout: Duration, condition: impl FnMut() -> Option<T>) -> Option<T> {
    poll(timeout, |_| every, condition)
}

fn poll<T>(
    timeout: Duration,
    pause_after: impl Fn(Duration) -> Duration,
    mut condition: impl FnMut() -> Option<T>,
) -> Option<T> {
    let start = Instant::now();
    loop {
        if let Some(value) = condition() {
            return Some(value);
        }

        let waited = start.elapsed();
        let left = timeout.checked_sub(waited)?;
        std::thread::sleep(pause_after(waited).min(left));
    }
}
