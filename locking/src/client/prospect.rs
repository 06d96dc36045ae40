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
pub enum Prospect {
    /// The change can start.
    Good,
    /// The service is not replying, or the lease is about to expire. The change waits.
    Doubtful,
    /// The lease has expired. The change cannot start on this node.
    None,
}

impl Prospect {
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
pub(super) struct Asked(AtomicU64);

impl Asked {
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
    use crate::lease::Length;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn changes_wait_while_the_service_is_silent_and_are_refused_when_the_lease_is_over() {
        let lease = Lease::new(Length::DEFAULT, ms(1000));
        for (now, asked, expected) in [
            (1000, None, Prospect::Good),
            (1100, Some(1000), Prospect::Good),
            (1249, Some(1000), Prospect::Good),
            (1250, Some(1000), Prospect::Doubtful),
            (7499, None, Prospect::Good),
            // L-LE1: a change must not start if it could outlast the lease.
            (7500, None, Prospect::Doubtful),
            (9499, Some(9400), Prospect::Doubtful),
            (9500, None, Prospect::None),
            (9500, Some(1000), Prospect::None),
        ] {
            assert_eq!(Prospect::of(&lease, asked.map(ms), ms(now)), expected, "at {now}, asked {asked:?}");
        }
    }

    #[test]
    fn a_question_without_an_answer_is_remembered_until_there_is_one() {
        let asked = Asked::default();
        assert_eq!(asked.at(), None);
        for at in [Duration::ZERO, ms(5)] {
            asked.set(Some(at));
            assert!(asked.at().is_some_and(|found| found.abs_diff(at) < ms(1)));
        }
        asked.set(None);
        assert_eq!(asked.at(), None);
    }
}
