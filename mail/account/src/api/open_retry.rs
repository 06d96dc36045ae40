//! Retry schedule for opening an account whose volume lacks committed data.
//!
//! An NFS client can cache a file's attributes for up to a minute. Data is therefore considered lost only if
//! it is still missing after slightly longer. This module reads no clock: `now` must come from a monotonic
//! one.
//!
//! Invariants:
//! - An account that is behind its witness is never opened, either before or after the deadline.
//! - Data is declared lost only after retries over at least [`RETRY_PERIOD`].

use std::path::PathBuf;
use std::time::Duration;

use nfs_compat::Fs;

use crate::api::fencing::Witnessed;

/// Longer than the maximum attribute cache time of 60 seconds.
pub const RETRY_PERIOD: Duration = Duration::from_secs(65);
const FIRST_WAIT: Duration = Duration::from_millis(100);
const LONGEST_WAIT: Duration = Duration::from_secs(5);

/// The commit point, and what the volume has instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "record {} is committed and ends at byte {} of {} with hash {:016x}; the volume shows less: {found}",
    .witness.lsn, .witness.length, .file.display(), .witness.hash
)]
pub struct Shortfall {
    pub witness: Witnessed,
    /// The segment that the witness names.
    pub file: PathBuf,
    /// The incomplete file: that segment, an earlier one, or a checkpoint.
    pub short: PathBuf,
    pub found: String,
}

impl Shortfall {
    /// Makes this host discard its cached view of the files.
    pub fn revalidate(&self, fs: &dyn Fs) -> nfs_compat::Result<()> {
        fs.revalidate(&self.file)?;
        if self.short == self.file { Ok(()) } else { fs.revalidate(&self.short) }
    }
}

/// How to respond to a shortfall.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryVerdict {
    /// Retry after this delay.
    RetryAfter(Duration),
    /// Acknowledged data is lost. Only the operator can restore it.
    Lost,
}

/// The retry state of one account.
#[derive(Debug, Default)]
pub struct OpenRetry {
    waiting: Option<Waiting>,
}

#[derive(Debug)]
struct Waiting {
    witness: Witnessed,
    since: Duration,
    wait: Duration,
    next: Duration,
    is_lost: bool,
}

impl OpenRetry {
    /// Whether an attempt is due. Between attempts, opening fails immediately.
    pub fn may_attempt(&self, now: Duration) -> bool {
        self.waiting.as_ref().is_none_or(|waiting| now >= waiting.next)
    }

    /// Whether the last attempt found committed data missing.
    pub fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// The time until the data is declared lost. `None` if nothing is missing or it already was.
    pub fn remaining(&self, now: Duration) -> Option<Duration> {
        let waiting = self.waiting.as_ref().filter(|waiting| !waiting.is_lost)?;
        Some((waiting.since + RETRY_PERIOD).saturating_sub(now))
    }

    /// Whether committed data was declared lost (`offline(durability)`).
    pub fn is_lost(&self) -> bool {
        self.waiting.as_ref().is_some_and(|waiting| waiting.is_lost)
    }

    /// Records an attempt that found committed data missing.
    pub fn record_shortfall(&mut self, witness: Witnessed, now: Duration) -> RetryVerdict {
        let fresh = Waiting { witness, since: now, wait: FIRST_WAIT, next: now, is_lost: false };
        let same = self.waiting.take().filter(|waiting| waiting.witness == witness);
        let mut waiting = same.unwrap_or(fresh);

        let end = waiting.since + RETRY_PERIOD;
        waiting.is_lost |= now >= end;
        let verdict = if waiting.is_lost {
            waiting.next = now + LONGEST_WAIT;
            RetryVerdict::Lost
        } else {
            // The last attempt is exactly at the deadline.
            let wait = waiting.wait.min(end - now);
            waiting.next = now + wait;
            waiting.wait = (waiting.wait * 2).min(LONGEST_WAIT);
            RetryVerdict::RetryAfter(wait)
        };

        self.waiting = Some(waiting);
        verdict
    }

    /// Records a successful attempt. Returns when the shortfall began, if there was one.
    pub fn record_success(&mut self) -> Option<Duration> {
        self.waiting.take().map(|waiting| waiting.since)
    }
}

#[cfg(test)]
mod tests {
    use model::Epoch;

    use super::*;
    use crate::api::fencing::HighWaterMarks;

    fn witness(lsn: u64) -> Witnessed {
        let high_water = HighWaterMarks::default();
        Witnessed { epoch: Epoch::new(1, 1), segment: 0, length: 100, hash: 7, lsn, high_water }
    }

    /// Retries on schedule until the verdict is `Lost`, and returns the time of each attempt.
    fn attempt_times(retry: &mut OpenRetry, start: Duration) -> Vec<Duration> {
        let mut at = vec![start];
        loop {
            let now = at[at.len() - 1];
            assert!(retry.may_attempt(now));
            match retry.record_shortfall(witness(9), now) {
                RetryVerdict::RetryAfter(wait) => {
                    assert!(wait == Duration::ZERO || !retry.may_attempt(now + wait / 2));
                    at.push(now + wait);
                }
                RetryVerdict::Lost => return at,
            }
        }
    }

    #[test]
    fn retries_back_off_from_100_ms_to_5_seconds_for_65_seconds() {
        let start = Duration::from_secs(1000);
        let mut retry = OpenRetry::default();
        let at = attempt_times(&mut retry, start);
        let waits: Vec<_> = at.windows(2).map(|pair| (pair[1] - pair[0]).as_millis()).collect();
        assert_eq!(waits[..7], [100, 200, 400, 800, 1600, 3200, 5000]);
        assert!(waits[7..].iter().all(|wait| *wait <= 5000));
        assert_eq!(at.last(), Some(&(start + RETRY_PERIOD)), "the last retry is at the deadline");
        assert!(retry.is_lost());
        assert_eq!(retry.remaining(start + RETRY_PERIOD), None);
    }

    #[test]
    fn a_loss_lasts_until_an_attempt_succeeds() {
        let mut retry = OpenRetry::default();
        let lost_at = attempt_times(&mut retry, Duration::ZERO).pop().unwrap();
        assert!(!retry.may_attempt(lost_at) && retry.may_attempt(lost_at + LONGEST_WAIT));
        assert_eq!(retry.record_shortfall(witness(9), lost_at + LONGEST_WAIT), RetryVerdict::Lost);
        assert_eq!(retry.record_success(), Some(Duration::ZERO));
        assert!(!retry.is_lost() && retry.may_attempt(lost_at));
    }

    #[test]
    fn a_new_witness_restarts_the_schedule() {
        let mut retry = OpenRetry::default();
        retry.record_shortfall(witness(9), Duration::ZERO);
        let verdict = retry.record_shortfall(witness(10), Duration::from_secs(100));
        assert_eq!(verdict, RetryVerdict::RetryAfter(FIRST_WAIT));
        assert_eq!(retry.remaining(Duration::from_secs(101)), Some(RETRY_PERIOD - Duration::from_secs(1)));
    }
}
