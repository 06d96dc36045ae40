//! Retry schedule for opening an account whose volume lacks committed data.
//!
//! An NFS client can cache a file's attributes for up to a minute. Data is therefore considered lost only if
//! it is still missing after slightly longer. This module reads no clock: `now` must come from a monotonic
//! one.
//!
//! Invariants:
//! - An account that is behind its witness is never opened, either before or after the deadline.
//! - Data is declared lost only after retries over at least [`FOR`].

use std::path::PathBuf;
use std::time::Duration;

use nfs_compat::Fs;

use crate::tenure::Witnessed;

/// Longer than the maximum attribute cache time of 60 seconds.
pub const FOR: Duration = Duration::from_secs(65);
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
pub enum Verdict {
    /// Retry after this delay.
    Again(Duration),
    /// Acknowledged data is lost. Only the operator can restore it.
    Lost,
}

/// The retry state of one account.
#[derive(Debug, Default)]
pub struct Patience {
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

impl Patience {
    /// Whether an attempt is due. Between attempts, opening fails immediately.
    pub fn may_look(&self, now: Duration) -> bool {
        self.waiting.as_ref().is_none_or(|waiting| now >= waiting.next)
    }

    /// Whether the last attempt found committed data missing.
    pub fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// The time until the data is declared lost. `None` if nothing is missing or it already was.
    pub fn left(&self, now: Duration) -> Option<Duration> {
        let waiting = self.waiting.as_ref().filter(|waiting| !waiting.is_lost)?;
        Some((waiting.since + FOR).saturating_sub(now))
    }

    /// Whether committed data was declared lost (`offline(durability)`).
    pub fn is_lost(&self) -> bool {
        self.waiting.as_ref().is_some_and(|waiting| waiting.is_lost)
    }

    /// Records an attempt that found committed data missing.
    pub fn fell_short(&mut self, witness: Witnessed, now: Duration) -> Verdict {
        let fresh = Waiting { witness, since: now, wait: FIRST_WAIT, next: now, is_lost: false };
        let same = self.waiting.take().filter(|waiting| waiting.witness == witness);
        let mut waiting = same.unwrap_or(fresh);
        let end = waiting.since + FOR;
        waiting.is_lost |= now >= end;
        let verdict = if waiting.is_lost {
            waiting.next = now + LONGEST_WAIT;
            Verdict::Lost
        } else {
            // The last attempt is exactly at the deadline.
            let wait = waiting.wait.min(end - now);
            waiting.next = now + wait;
            waiting.wait = (waiting.wait * 2).min(LONGEST_WAIT);
            Verdict::Again(wait)
        };
        self.waiting = Some(waiting);
        verdict
    }

    /// Records a successful attempt. Returns when the shortfall began, if there was one.
    pub fn satisfied(&mut self) -> Option<Duration> {
        self.waiting.take().map(|waiting| waiting.since)
    }
}

#[cfg(test)]
mod tests {
    use model::Epoch;

    use super::*;
    use crate::tenure::Heights;

    fn witness(lsn: u64) -> Witnessed {
        let heights = Heights::default();
        Witnessed { epoch: Epoch::new(1, 1), segment: 0, length: 100, hash: 7, lsn, heights }
    }

    /// Retries on schedule until the verdict is `Lost`, and returns the time of each attempt.
    fn looks(patience: &mut Patience, start: Duration) -> Vec<Duration> {
        let mut at = vec![start];
        loop {
            let now = at[at.len() - 1];
            assert!(patience.may_look(now));
            match patience.fell_short(witness(9), now) {
                Verdict::Again(wait) => {
                    assert!(wait == Duration::ZERO || !patience.may_look(now + wait / 2));
                    at.push(now + wait);
                }
                Verdict::Lost => return at,
            }
        }
    }

    #[test]
    fn a_shortfall_is_looked_at_again_from_every_tenth_of_a_second_to_every_five_for_65_seconds() {
        let start = Duration::from_secs(1000);
        let mut patience = Patience::default();
        let at = looks(&mut patience, start);
        let waits: Vec<_> = at.windows(2).map(|pair| (pair[1] - pair[0]).as_millis()).collect();
        assert_eq!(waits[..7], [100, 200, 400, 800, 1600, 3200, 5000]);
        assert!(waits[7..].iter().all(|wait| *wait <= 5000));
        assert_eq!(at.last(), Some(&(start + FOR)), "the last look is when the time is over");
        assert!(patience.is_lost());
        assert_eq!(patience.left(start + FOR), None);
    }

    #[test]
    fn what_is_lost_stays_lost_until_the_volume_shows_it() {
        let mut patience = Patience::default();
        let lost_at = looks(&mut patience, Duration::ZERO).pop().unwrap();
        assert!(!patience.may_look(lost_at) && patience.may_look(lost_at + LONGEST_WAIT));
        assert_eq!(patience.fell_short(witness(9), lost_at + LONGEST_WAIT), Verdict::Lost);
        assert_eq!(patience.satisfied(), Some(Duration::ZERO));
        assert!(!patience.is_lost() && patience.may_look(lost_at));
    }

    #[test]
    fn another_witness_is_another_shortfall() {
        let mut patience = Patience::default();
        patience.fell_short(witness(9), Duration::ZERO);
        let verdict = patience.fell_short(witness(10), Duration::from_secs(100));
        assert_eq!(verdict, Verdict::Again(FIRST_WAIT));
        assert_eq!(patience.left(Duration::from_secs(101)), Some(FOR - Duration::from_secs(1)));
    }
}
