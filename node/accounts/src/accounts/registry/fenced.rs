//! Reports the owners that were dropped because their epoch ended. A lost lease drops them all, so they are counted
//! instead of named.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Resting accounts notice within a minute.
const REPORT_EVERY: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(in crate::accounts) struct FencedOwners(Mutex<Unreported>);

#[derive(Default)]
struct Unreported {
    count: u64,
    last_report: Option<Instant>,
}

impl FencedOwners {
    pub(in crate::accounts) fn count(&self) {
        self.0.lock().count += 1;
    }

    /// Logs the number of owners since the last report, if one is due.
    pub(super) fn report(&self, now: Instant) {
        let mut unreported = self.0.lock();
        let is_due = unreported.last_report.is_none_or(|last| now >= last + REPORT_EVERY);
        if unreported.count > 0 && is_due {
            unreported.last_report = Some(now);
            tracing::warn!(
                accounts = std::mem::take(&mut unreported.count),
                "the session with the coordination service was lost: open accounts were closed, and open again when \
                 they are used"
            );
        }
    }
}
