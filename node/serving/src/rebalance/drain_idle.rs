//! Bulk transfer of idle buckets from a node that is draining or far above its share. One Raft entry moves
//! thousands of buckets.
//!
//! Most buckets have no account that is in use. They have no work to finish, so they need no handover
//! ([`crate::rebalance::handover`]). They also bypass the balancer's rate limits, which exist to protect sessions.
//! Buckets in use are handed over individually.
//!
//! Invariants:
//! - A bucket is transferred only if none of its accounts is in use or opening here. No account in it is opened
//!   from before that check until the new owner is known.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use locking::{NodeId, Surplus};
use tokio::sync::watch;

use crate::cluster::departures::HandoverError;
use crate::rebalance::handover::MAP_UPDATE_WAIT;
use crate::rebalance::plan::distribute;
use crate::services::Services;
use crate::time;

/// Interval between checks if the bucket map does not change, and the delay after a failure.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Pause that coalesces a burst of map changes.
const DEBOUNCE: Duration = Duration::from_millis(200);

/// Transfers surplus idle buckets until shutdown.
pub async fn run(services: Arc<Services>, mut ended: watch::Receiver<bool>) {
    let mut version = services.router.version();
    loop {
        version.borrow_and_update();
        let pause = if transfer_surplus(&services).await { DEBOUNCE } else { POLL_INTERVAL };
        let woken = async {
            tokio::time::sleep(pause).await;
            tokio::time::timeout(POLL_INTERVAL, version.changed()).await
        };
        tokio::select! {
            changed = woken => if matches!(changed, Ok(Err(_))) { return },
            _ = ended.wait_for(|ended| *ended) => return,
        }
    }
}

/// Transfers the surplus buckets that are idle now. Returns false if a transfer failed.
async fn transfer_surplus(services: &Services) -> bool {
    let Some(Surplus { owned, receivers, limit }) = services.router.surplus() else { return true };
    let used = services.registry.used_buckets();
    let unused: Vec<u16> = owned.into_iter().filter(|bucket| !used.contains(bucket)).take(limit).collect();

    let mut gone = 0;
    for (to, buckets) in distribute(&unused, &receivers) {
        match services.transfer_idle(&buckets, to).await {
            Ok(left) => gone += left,
            Err(why) => {
                tracing::debug!(%to, %why, "bulk transfer of idle buckets failed; will retry");
                return false;
            }
        }
    }

    if gone > 0 {
        tracing::info!(buckets = gone, "transferred idle buckets to other nodes");
    }
    true
}

impl Services {
    /// Transfers those of `buckets` that are still idle. Returns how many moved.
    async fn transfer_idle(&self, buckets: &[u16], to: NodeId) -> Result<usize, HandoverError> {
        // Block new requests first. One that already passed that check is either visible in the registry or
        // refused by it.
        let begun = self.router.departures.begin_unused(buckets);
        let held = self.registry.block_unused(&begun);
        let requested = self.router.transfer_buckets(held.iter().copied().collect(), to).await;
        if let Ok(left) = &requested {
            self.wait_for_transfer(left).await;
        }
        self.registry.unblock(&held);
        self.router.departures.end_unused(&begun);
        Ok(requested?.len())
    }

    /// Waits until the local map shows the transfer. The buckets moved in one entry, so checking one is
    /// enough.
    async fn wait_for_transfer(&self, left: &BTreeSet<u16>) {
        if let Some(last) = left.last() {
            self.router.wait_until_moved(*last, time::now() + MAP_UPDATE_WAIT).await;
        }
    }
}
