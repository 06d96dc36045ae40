//! Delays changes while it is uncertain whether the site has a quorum to commit them ([`Prospect`]).
//!
//! Invariants:
//! - A request that is refused here was never started, so nothing was written.
//! - Rescans never wait.

use std::time::Duration;

use account::tenure::Volume;
use account::{Refused, Reply, Request, door::Done};
use locking::Prospect;

use super::Account;
use super::suspended::is_look;
use crate::time;

/// Maximum wait for a change, regardless of `cluster.lease`. An election takes up to two seconds, and a lease
/// of the usual length expires within five.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Interval between quorum checks.
const LOOK: Duration = Duration::from_millis(20);

impl Account {
    /// Waits for a quorum. Returns `None` if the request can go to the owner, and otherwise its reply.
    pub(super) async fn without_prospect(&self, request: &Request) -> Option<Result<Done, Refused>> {
        let prospect = || match self.shared.volume {
            // On a private volume, a sync is enough to commit.
            Volume::Private => Prospect::Good,
            Volume::Shared => self.shared.tenures.prospect(self.id),
        };
        let until = time::now() + WAIT_MAX;
        loop {
            let doubtful = match prospect() {
                Prospect::Good => return None,
                Prospect::Doubtful => true,
                Prospect::None => false,
            };
            if is_look(request) {
                // A later rescan picks up external changes.
                let snapshot = self.snapshot().ok_or(Refused::NoMajority);
                return Some(snapshot.map(|snapshot| Done { reply: Reply::Done, snapshot }));
            }
            if !doubtful || time::now() >= until {
                return Some(Err(Refused::NoMajority));
            }
            tokio::time::sleep(LOOK).await;
        }
    }
}
