//! Delays changes while it is uncertain whether the site has a quorum to commit them ([`QuorumStatus`]).
//!
//! Invariants:
//! - A request that is refused here was never started, so nothing was written.
//! - Rescans never wait.

use std::time::Duration;

use account::api::AccountResponse;
use account::api::fencing::Volume;
use account::{Refused, Reply, Request};
use locking::QuorumStatus;

use crate::accounts::Account;
use crate::time;

/// Maximum wait for a change, regardless of `cluster.lease`. An election takes up to two seconds, and a lease
/// of the usual length expires within five.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Interval between quorum checks.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Account {
    /// Waits for a quorum. Returns `None` if the request can go to the owner, and otherwise its reply.
    pub(in crate::accounts) async fn wait_for_quorum(
        &self,
        request: &Request,
    ) -> Option<Result<AccountResponse, Refused>> {
        let prospect = || match self.shared.volume {
            // On a private volume, a sync is enough to commit.
            Volume::Private => QuorumStatus::Good,
            Volume::Shared => self.shared.epochs.quorum_status(self.id),
        };

        let until = time::now() + WAIT_MAX;
        loop {
            let doubtful = match prospect() {
                QuorumStatus::Good => return None,
                QuorumStatus::Doubtful => true,
                QuorumStatus::None => false,
            };

            if let Some(scan) = request.scan() {
                // A later rescan picks up external changes.
                let snapshot = self.snapshot().filter(|snapshot| scan.can_be_skipped(snapshot));
                let snapshot = snapshot.ok_or(Refused::NoMajority);
                return Some(snapshot.map(|snapshot| AccountResponse { reply: Reply::Done, snapshot }));
            }
            if !doubtful || time::now() >= until {
                return Some(Err(Refused::NoMajority));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
