//! Estimates whether a new change would commit, so that a node can react to a lost quorum before its lease
//! expires.
//!
//! A change that starts while the site has no majority has an unknown outcome, and its client is
//! disconnected. A change that has not started can wait, and can be refused with nothing written.
//!
//! Invariants:
//! - Safety does not depend on the estimate. The witness decides whether a change is committed, and the
//!   estimate only decides whether it waits.
//! - A service that replies within [`SILENT_AFTER`] delays no change. The brief silence of a leader change
//!   causes no refusal.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::lease::Lease;

/// A request unanswered for this long suggests that the service is unavailable. Replies normally take a few
/// milliseconds, or tens of milliseconds with a busy disk.
const SILENT_AFTER: Duration = Duration::from_millis(250);

/// Whether a new change should start, wait or be refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuorumStatus {
    /// The change can start.
    Good,
    /// The service is not replying, or the lease is about to expire. The change waits.
    Doubtful,
    /// The lease has expired. The change cannot start on this node.
    None,
}

impl QuorumStatus {
    /// `asked` is the send time of the oldest unanswered request.
    pub(super) fn of(lease: &Lease, asked: Option<Duration>, now: Duration) -> Self {
        let is_silent = asked.is_some_and(|asked| now >= asked + SILENT_AFTER);
        match (lease.may_read(now), lease.may_change(now) && !is_silent) {
            (false, _) => Self::None,
            (true, true) => Self::Good,
            (true, false) => Self::Doubtful,
        }
    }
}

/// Send time of the oldest unanswered request.
#[derive(Default)]
pub(super) struct PendingSince(AtomicU64);

impl PendingSince {
    pub(super) fn set(&self, at: Option<Duration>) {
        let us = at.map_or(0, |at| u64::try_from(at.as_micros()).unwrap_or(u64::MAX).max(1));
        self.0.store(us, Ordering::Relaxed);
    }

    pub(super) fn at(&self) -> Option<Duration> {
        let us = self.0.load(Ordering::Relaxed);
        (us > 0).then(|| Duration::from_micros(us))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::LeaseLength;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn changes_wait_while_the_service_is_silent_and_are_refused_when_the_lease_is_over() {
        let lease = Lease::new(LeaseLength::DEFAULT, ms(1000));
        for (now, asked, expected) in [
            (1000, None, QuorumStatus::Good),
            (1100, Some(1000), QuorumStatus::Good),
            (1249, Some(1000), QuorumStatus::Good),
            (1250, Some(1000), QuorumStatus::Doubtful),
            (4249, None, QuorumStatus::Good),
            // L-LE1: a change must not start if it could outlast the lease.
            (4250, None, QuorumStatus::Doubtful),
            (5249, Some(5150), QuorumStatus::Doubtful),
            (5250, None, QuorumStatus::None),
            (5250, Some(1000), QuorumStatus::None),
        ] {
            assert_eq!(
                QuorumStatus::of(&lease, asked.map(ms), ms(now)),
                expected,
                "at {now}, asked {asked:?}"
            );
        }
    }

    #[test]
    fn the_send_time_is_kept_until_it_is_cleared() {
        let pending_since = PendingSince::default();
        assert_eq!(pending_since.at(), None);
        for at in [Duration::ZERO, ms(5)] {
            pending_since.set(Some(at));
            assert!(pending_since.at().is_some_and(|found| found.abs_diff(at) < ms(1)));
        }
        pending_since.set(None);
        assert_eq!(pending_since.at(), None);
    }
}
