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

use anyhow::Context as _;
use async_trait::async_trait;
use jobs::{Job, Next, Trigger};
use locking::{NodeId, Surplus};

use crate::cluster::departures::HandoverError;
use crate::rebalance::handover::MAP_UPDATE_WAIT;
use crate::rebalance::plan::distribute;
use crate::services::Services;
use crate::time;

/// Interval between checks if the bucket map does not change.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Pause that coalesces a burst of map changes.
const DEBOUNCE: Duration = Duration::from_millis(200);

pub struct TransferIdleBuckets(pub Arc<Services>);

#[async_trait]
impl Job for TransferIdleBuckets {
    fn name(&self) -> String {
        "transfer idle buckets to other nodes".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(POLL_INTERVAL).or_on(self.0.router.version()).with_rest(DEBOUNCE)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let Some(Surplus { owned, receivers, limit }) = self.0.router.surplus() else {
            return Ok(Next::OnTrigger);
        };
        let used = self.0.registry.used_buckets();
        let unused: Vec<u16> =
            owned.into_iter().filter(|bucket| !used.contains(bucket)).take(limit).collect();

        let mut gone = 0;
        for (to, buckets) in distribute(&unused, &receivers) {
            gone += self.transfer_idle(&buckets, to).await.with_context(|| format!("to node {to}"))?;
        }

        if gone > 0 {
            tracing::info!(buckets = gone, "transferred idle buckets to other nodes");
        }
        Ok(Next::OnTrigger)
    }
}

impl TransferIdleBuckets {
    /// Transfers those of `buckets` that are still idle. Returns how many moved.
    async fn transfer_idle(&self, buckets: &[u16], to: NodeId) -> Result<usize, HandoverError> {
        let Services { router, registry, .. } = &*self.0;
        // Block new requests first. One that already passed that check is either visible in the registry or
        // refused by it.
        let begun = router.departures.begin_unused(buckets);
        let held = registry.block_unused(&begun);
        let requested = router.transfer_buckets(held.iter().copied().collect(), to).await;

        // The buckets have moved in one entry, so the local map shows all once it shows one.
        if let Some(last) = requested.as_ref().ok().and_then(BTreeSet::last) {
            router.wait_until_moved(*last, time::now() + MAP_UPDATE_WAIT).await;
        }

        registry.unblock(&held);
        router.departures.end_unused(&begun);
        Ok(requested?.len())
    }
}
