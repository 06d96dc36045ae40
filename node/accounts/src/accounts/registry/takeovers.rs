//! A record of this node's recent account takeovers, for `roost explain` and the metrics.

use std::collections::VecDeque;
use std::time::Duration;

use model::{AccountId, Epoch};
use parking_lot::Mutex;

/// The number of takeovers kept, across all accounts.
const RECENT_MAX: usize = 4096;

/// The first opening of an account under a new epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TakeOver {
    pub account: AccountId,
    pub epoch: Epoch,
    pub unix_s: i64,
    /// The time from starting to open the account until its first snapshot.
    pub took: Duration,
}

#[derive(Default)]
pub struct TakeOvers(Mutex<VecDeque<TakeOver>>);

impl TakeOvers {
    /// Records a takeover. Returns false if the account was only reopened under the same epoch.
    pub fn record(&self, takeover: TakeOver) -> bool {
        let mut recent = self.0.lock();
        let known = |known: &TakeOver| known.account == takeover.account && known.epoch == takeover.epoch;
        if recent.iter().any(known) {
            return false;
        }
        if recent.len() >= RECENT_MAX {
            recent.pop_front();
        }
        recent.push_back(takeover);
        true
    }

    /// The takeovers of one account, oldest first.
    pub fn of(&self, account: AccountId) -> Vec<TakeOver> {
        self.0.lock().iter().filter(|takeover| takeover.account == account).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reopening_under_the_same_epoch_is_not_a_takeover() {
        let account = AccountId::derive("f", "ada", 0);
        let takeover = |counter| TakeOver {
            account,
            epoch: Epoch::new(1, counter),
            unix_s: i64::from(counter),
            took: Duration::from_millis(5),
        };
        let takeovers = TakeOvers::default();
        assert!(takeovers.record(takeover(1)));
        assert!(!takeovers.record(takeover(1)));
        assert!(takeovers.record(takeover(2)));
        assert_eq!(takeovers.of(account), [takeover(1), takeover(2)]);
        assert!(takeovers.of(AccountId::derive("f", "bob", 0)).is_empty());
        for counter in 3..(RECENT_MAX as u32 + 10) {
            takeovers.record(takeover(counter));
        }
        assert_eq!(takeovers.of(account).len(), RECENT_MAX);
    }
}
