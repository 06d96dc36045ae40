//! Timestamps and counters that decide when an open account needs background work or can be closed.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Minimum idle time before an account is closed. Removed messages are retained for slightly less than this.
const IDLE_MIN: Duration = Duration::from_secs(302);
/// The idle timeout is this multiple of the time that the account took to open.
const OPEN_TIME_FACTOR: u32 = 1000;
const IDLE_MAX: Duration = Duration::from_secs(3600);

/// The timers of one account. Timestamps are Unix time in microseconds.
#[derive(Default)]
pub(in crate::accounts) struct AccountTimers {
    /// The last rescan for external changes.
    pub(in crate::accounts) last_scan_us: AtomicU64,
    pub(in crate::accounts) used_us: AtomicU64,
    /// The idle timeout, as a duration.
    idle_us: AtomicU64,
    /// When the owner's next background work is due, or `u64::MAX` if there is none.
    pub(in crate::accounts) wanted_us: AtomicU64,
    /// The volume's stall count when the owner last rechecked its committed data.
    pub(in crate::accounts) stalls: AtomicU64,
    /// The number of messages without a UID.
    pub(in crate::accounts) pending_uids: AtomicU64,
    /// The number of messages whose bodies are pending.
    pub(in crate::accounts) pending_bodies: AtomicU64,
    /// Since when the body of a message in a mailbox has been pending, or 0 if none is.
    pub(in crate::accounts) pending_bodies_since_us: AtomicU64,
}

impl AccountTimers {
    pub(in crate::accounts) fn opened(&self, now_us: u64, took: Duration) {
        self.last_scan_us.store(now_us, Ordering::Relaxed);
        self.used_us.store(now_us, Ordering::Relaxed);
        let idle = took.saturating_mul(OPEN_TIME_FACTOR).clamp(IDLE_MIN, IDLE_MAX);
        self.idle_us.store(u64::try_from(idle.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(in crate::accounts) fn is_idle(&self, now_us: u64) -> bool {
        let since_us = now_us.saturating_sub(self.used_us.load(Ordering::Relaxed));
        since_us >= self.idle_us.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_that_takes_long_to_open_is_kept_for_longer() {
        for (took_ms, idle_s) in [(1, 302), (700, 700), (60_000, 3600)] {
            let times = AccountTimers::default();
            times.opened(1_000_000, Duration::from_millis(took_ms));
            assert!(!times.is_idle(idle_s * 1_000_000));
            assert!(times.is_idle((idle_s + 1) * 1_000_000));
        }
    }
}
