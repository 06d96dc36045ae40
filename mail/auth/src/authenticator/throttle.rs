//! Delays after failed logins, for each address and for each user at an address.
//!
//! Many users can share an address, such as that of a webmail server. So one user's failures delay another user's correct password
//! only briefly, and not at all in a trusted network. Another user's success does not clear a user's own failures.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use crate::penalty::{Penalties, PenaltyOptions};

pub(super) struct Throttle {
    addresses: Penalties,
    users: Penalties<(IpAddr, u64)>,
    hasher: RandomState,
    /// The longest wait for a correct password because of other users' failures.
    bystander_max: Duration,
}

/// One login attempt.
#[derive(Clone, Copy)]
pub(super) struct Attempt<'a> {
    pub(super) user: &'a str,
    pub(super) remote: IpAddr,
    pub(super) is_trusted: bool,
}

impl Throttle {
    pub(super) fn new(options: PenaltyOptions) -> Self {
        let addresses = Penalties::new(options);
        let users = Penalties::new(options);
        Self { addresses, users, hasher: RandomState::new(), bystander_max: options.first * 2 }
    }

    /// Returns the delay for an attempt that did not fail.
    pub(super) fn delay(&self, attempt: Attempt<'_>, now: Instant) -> Duration {
        let shared = self.addresses.delay(attempt.remote, now).min(self.bystander_max);
        self.users.delay(self.key(attempt), now).max(shared)
    }

    /// Records a failure and returns the delay before its reply.
    pub(super) fn failed(&mut self, attempt: Attempt<'_>, now: Instant) -> Duration {
        let own = self.users.failed(self.key(attempt), now);
        if attempt.is_trusted { own } else { self.addresses.failed(attempt.remote, now).max(own) }
    }

    pub(super) fn succeeded(&mut self, attempt: Attempt<'_>) {
        self.users.succeeded(self.key(attempt));
        self.addresses.succeeded(attempt.remote);
    }

    /// The number of addresses with failures.
    pub(super) fn addresses(&self) -> usize {
        self.addresses.addresses()
    }

    fn key(&self, attempt: Attempt<'_>) -> (IpAddr, u64) {
        (attempt.remote, self.hasher.hash_one(attempt.user.to_lowercase()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any instant will do")]
    fn one_users_failures_delay_a_neighbour_briefly_and_survive_the_neighbours_login() {
        for (is_trusted, neighbour_s) in [(false, 4), (true, 0)] {
            let (mut throttle, now) = (Throttle::new(PenaltyOptions::default()), Instant::now());
            let attempt = |user| Attempt { user, remote: [192, 0, 2, 9].into(), is_trusted };
            for _ in 0..5 {
                throttle.failed(attempt("mallory"), now);
            }
            assert_eq!(throttle.delay(attempt("ada"), now).as_secs(), neighbour_s);
            throttle.succeeded(attempt("ada"));
            assert_eq!(throttle.delay(attempt("ada"), now).as_secs(), 0);
            assert_eq!(throttle.delay(attempt("Mallory"), now).as_secs(), 15);
        }
    }
}
