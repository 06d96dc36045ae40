//! Schedules the daily scrub, in which two sites with the same version of an account compare its digest.
//!
//! Invariants:
//! - Each account is assigned an hour of the day, which spreads the load.
//! - A comparison that is interrupted by a change or a broken stream stays due for up to [`ATTEMPTS`]
//!   attempts.

use std::collections::{HashMap, HashSet};

use model::AccountId;
use parking_lot::Mutex;

const HOUR_MS: u64 = 3_600_000;
const HOURS: u64 = 24;
/// Attempts are limited because each hashes the whole account, and sites that replicate in one direction may
/// never reach the same version.
const ATTEMPTS: u8 = 5;

/// The scrub schedule for one peer site.
pub(crate) struct ScrubSchedule(Mutex<ScrubState>);

#[derive(Default)]
struct ScrubState {
    /// The hour in which the node started.
    first_hour: u64,
    hour: u64,
    done: HashSet<AccountId>,
    /// Accounts that are due regardless of the hour, with their remaining attempts.
    wanted: HashMap<AccountId, u8>,
}

impl ScrubSchedule {
    pub(crate) fn new(unix_ms: u64) -> Self {
        Self(Mutex::new(ScrubState { first_hour: unix_ms / HOUR_MS, ..ScrubState::default() }))
    }

    /// Whether the account is to be compared now. If so, this uses up one attempt.
    pub(crate) fn begin_attempt(&self, account: AccountId, unix_ms: u64) -> bool {
        let hour = unix_ms / HOUR_MS;
        let mut checked = self.0.lock();
        if checked.hour != hour {
            checked.hour = hour;
            checked.done = HashSet::new();
        }
        if is_its_hour(account, hour) && checked.done.insert(account) {
            checked.wanted.insert(account, ATTEMPTS);
        }

        let Some(attempts) = checked.wanted.remove(&account) else { return false };
        if attempts > 1 {
            checked.wanted.insert(account, attempts - 1);
        }
        true
    }

    /// Records that both sites' digests of the account were compared.
    pub(crate) fn conclude(&self, account: AccountId) {
        self.0.lock().wanted.remove(&account);
    }

    /// Whether the account is to be opened for a comparison. A restart does not begin its hour's work again.
    pub(crate) fn is_due(&self, account: AccountId, unix_ms: u64) -> bool {
        let hour = unix_ms / HOUR_MS;
        let checked = self.0.lock();
        let is_done = hour == checked.first_hour || checked.hour == hour && checked.done.contains(&account);
        checked.wanted.contains_key(&account) || (is_its_hour(account, hour) && !is_done)
    }

    /// Makes the account due regardless of the hour.
    pub(crate) fn request(&self, account: AccountId) {
        self.0.lock().wanted.insert(account, ATTEMPTS);
    }
}

fn is_its_hour(account: AccountId, hour: u64) -> bool {
    (u64::from(account.bucket()) + hour).is_multiple_of(HOURS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_account_is_compared_daily_and_on_request() {
        let checks = ScrubSchedule::new(0);
        let [one, other] = [1, 2].map(|byte| AccountId::from_bytes([byte; 16]));
        let looks = |account| {
            let minutes = (0..3 * 24 * 60).filter(|minute| checks.begin_attempt(account, minute * 60_000));
            minutes.inspect(|_| checks.conclude(account)).map(|minute| minute / 60).collect::<Vec<_>>()
        };
        let hours = looks(one);
        assert_eq!((hours.len(), hours[1] - hours[0], hours[2] - hours[1]), (3, 24, 24));
        assert_ne!(looks(other), hours);
        let idle_ms = (hours[0] + 1) * HOUR_MS;
        assert!(!checks.begin_attempt(one, idle_ms));
        checks.request(one);
        assert!(checks.begin_attempt(one, idle_ms));
        checks.conclude(one);
        assert!(!checks.begin_attempt(one, idle_ms));
    }

    #[test]
    fn no_account_is_opened_in_the_hour_of_the_start() {
        let account = AccountId::from_bytes([1; 16]);
        let its_ms = (0..HOURS).find(|hour| is_its_hour(account, *hour)).unwrap() * HOUR_MS;
        let checks = ScrubSchedule::new(its_ms);

        assert!(!checks.is_due(account, its_ms + 1));
        assert!(checks.is_due(account, its_ms + HOURS * HOUR_MS));
    }

    #[test]
    fn an_interrupted_comparison_is_repeated_a_few_times() {
        let (checks, account) = (ScrubSchedule::new(0), AccountId::from_bytes([1; 16]));
        let attempts = |hour| (0..100).filter(|_| checks.begin_attempt(account, hour * HOUR_MS)).count();
        assert_eq!((0..HOURS).map(attempts).sum::<usize>(), usize::from(ATTEMPTS));
        checks.request(account);
        assert_eq!(attempts(HOURS), usize::from(ATTEMPTS));
    }
}
