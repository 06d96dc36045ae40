//! Decides what follows from a job's failures: when to retry, when to warn, and when to tell the verdict.

use std::time::Duration;

use tokio::time::Instant;

const RETRY_MIN: Duration = Duration::from_secs(1);
/// The verdict is right again this soon after the cause has gone.
const RETRY_MAX: Duration = Duration::from_secs(10);
/// An election makes several jobs fail for a moment.
const WARN_AFTER: Duration = Duration::from_secs(3);
const REPORT_AFTER: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Severity {
    Passing,
    /// The log has a warning.
    Lasting,
    /// The verdict names the job.
    Persistent,
}

/// The failures of a job since its last success.
pub(crate) struct Failures {
    since: Instant,
    count: u32,
    pub(crate) severity: Severity,
}

impl Failures {
    /// `since` is the start of the first step that has failed.
    pub(crate) fn new(since: Instant) -> Self {
        Self { since, count: 0, severity: Severity::Passing }
    }

    pub(crate) fn record(&mut self, now: Instant) {
        self.count = self.count.saturating_add(1);
        let duration = now.saturating_duration_since(self.since);
        if duration >= REPORT_AFTER {
            self.severity = Severity::Persistent;
        } else if duration >= WARN_AFTER {
            self.severity = Severity::Lasting;
        }
    }

    /// Doubles with each failure, but never exceeds the job's own interval.
    pub(crate) fn retry_after(&self, interval: Option<Duration>) -> Duration {
        let doubled = RETRY_MIN.saturating_mul(2u32.saturating_pow(self.count.saturating_sub(1)));
        doubled.min(RETRY_MAX).min(interval.unwrap_or(RETRY_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_back_off_and_only_failures_that_last_are_told() {
        let start = Instant::now();
        let mut failures = Failures::new(start);
        let mut seconds = 0;
        let mut seen = Vec::new();
        while seconds < 70 {
            failures.record(start + Duration::from_secs(seconds));
            seen.push((seconds, failures.severity));
            seconds += failures.retry_after(Some(Duration::from_secs(3600))).as_secs();
        }

        let at = |severity| Vec::from_iter(seen.iter().filter(|one| one.1 == severity).map(|one| one.0));
        assert_eq!(at(Severity::Passing), [0, 1]);
        assert_eq!(at(Severity::Lasting), [3, 7, 15, 25, 35, 45, 55]);
        assert_eq!(at(Severity::Persistent), [65]);
    }

    #[test]
    fn a_frequent_job_is_retried_at_its_interval() {
        let mut failures = Failures::new(Instant::now());
        for _ in 0..100 {
            failures.record(Instant::now());
        }
        assert_eq!(failures.retry_after(Some(Duration::from_millis(500))), Duration::from_millis(500));
        assert_eq!(failures.retry_after(None), RETRY_MAX);
    }
}
