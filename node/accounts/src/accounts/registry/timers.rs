//! Timestamps and counters that decide when an open account needs background work or can rest.

use std::sync::atomic::{AtomicU64, Ordering};

/// An account rests when it has been unused for this long. Removed messages stay on disk for slightly less.
const IDLE_US: u64 = 302_000_000;

/// The timers of one account. Timestamps are Unix time in microseconds.
#[derive(Default)]
pub(in crate::accounts) struct AccountTimers {
    /// The last rescan for external changes.
    pub(in crate::accounts) last_scan_us: AtomicU64,
    pub(in crate::accounts) used_us: AtomicU64,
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
    pub(in crate::accounts) fn opened(&self, now_us: u64) {
        self.last_scan_us.store(now_us, Ordering::Relaxed);
        self.used_us.store(now_us, Ordering::Relaxed);
    }

    pub(in crate::accounts) fn unused_for_us(&self, now_us: u64) -> u64 {
        now_us.saturating_sub(self.used_us.load(Ordering::Relaxed))
    }

    pub(in crate::accounts) fn is_idle(&self, now_us: u64) -> bool {
        self.unused_for_us(now_us) >= IDLE_US
    }
}
