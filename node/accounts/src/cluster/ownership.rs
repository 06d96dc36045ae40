//! Account ownership, as recorded by the site's coordination service.
//!
//! Invariants:
//! - A node without a lease owns nothing, whatever it was granted, and serves nothing (L-LE1). The exception
//!   is a site without a quorum, where existing sessions may read with a staleness warning.
//! - A node that gets a request for an unowned account requests its bucket. The first node to ask is granted
//!   it (L-SM1).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::future::BoxFuture;
use jobs::{Job, Next, Runner, Trigger};
use locking::{Bucket, GrantError, LeaseState, Locking, NodeId, SessionId, Surplus};
use model::AccountId;
use model::ownership::OwnerNode;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::cluster::departures::HandoverError;
use crate::cluster::router::{HandoverFuture, OwnershipMap};
use crate::time;

/// Interval between checks of a single node's lease, whose expiry nothing signals.
const LEASE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a failed grant is requested again.
const GRANT_RETRY_DELAY: Duration = Duration::from_millis(250);

pub struct BucketOwners {
    locking: Locking,
    runtime: Handle,
    /// Raft log index of the last change to the bucket map. It is comparable between nodes.
    version: watch::Sender<u64>,
    /// Buckets with a grant request in flight.
    requested: Arc<Mutex<BTreeSet<Bucket>>>,
}

impl BucketOwners {
    pub fn start(locking: Locking, jobs: &Runner) -> Arc<Self> {
        let map = locking.map_changes();
        let version = watch::Sender::new(*map.borrow());
        let owners =
            Arc::new(Self { locking, runtime: Handle::current(), version, requested: Arc::default() });
        jobs.start(WatchOwnership { owners: Arc::clone(&owners), map, had_lease: true });
        jobs.start(LogLease {
            changes: owners.locking.lease_state_changes(),
            before: LeaseState::Held,
            since: time::now(),
        });
        owners
    }

    fn has_lease(&self) -> bool {
        #[cfg(feature = "seeded-bugs")]
        if crate::seeded_bugs::ignores_leases() {
            return true;
        }
        self.locking.may_read()
    }

    fn notify(&self, map: u64) {
        self.version.send_modify(|version| *version = map.max(*version));
    }
}

/// Notifies subscribers when the bucket map changes and when the lease is lost or regained.
struct WatchOwnership {
    owners: Arc<BucketOwners>,
    map: watch::Receiver<u64>,
    had_lease: bool,
}

#[async_trait]
impl Job for WatchOwnership {
    fn name(&self) -> String {
        "follow the ownership of accounts".into()
    }

    fn trigger(&self) -> Trigger {
        let locking = &self.owners.locking;
        Trigger::every(LEASE_POLL_INTERVAL)
            .or_on(self.map.clone())
            .or_on(locking.lease_state_changes())
            .or_on(locking.sessions())
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let has_new_map = self.map.has_changed().unwrap_or(false);
        let index = *self.map.borrow_and_update();
        let has_lease = self.owners.has_lease();
        if has_new_map || has_lease != self.had_lease {
            self.had_lease = has_lease;
            self.owners.notify(index);
        }
        Ok(Next::OnTrigger)
    }
}

/// Logs each change of the lease state and its effect on sessions.
struct LogLease {
    changes: watch::Receiver<LeaseState>,
    before: LeaseState,
    since: Instant,
}

#[async_trait]
impl Job for LogLease {
    fn name(&self) -> String {
        "log the changes of the lease".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::always()
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        if self.changes.changed().await.is_err() {
            return Ok(Next::Never);
        }

        let lease_state = *self.changes.borrow_and_update();
        // The channel keeps only the newest state, so any state can follow a held lease.
        if self.before == LeaseState::Held {
            self.since = time::now();
        }

        let seconds = self.since.elapsed().as_secs();
        match lease_state {
            LeaseState::Held => {
                tracing::info!("this node has regained its lease after {seconds} s and is serving again");
            }
            LeaseState::Probing if self.before == LeaseState::Held => {
                tracing::warn!(
                    "this node has lost touch with its site: service is paused until it knows \
                     whether the other nodes have a leader"
                );
            }
            LeaseState::Probing => {
                tracing::warn!(
                    "this node was stalled: service is paused until it has checked with the other \
                     nodes again"
                );
            }
            LeaseState::Frozen => tracing::warn!(
                "READ-ONLY: no reachable node knows a leader, so the site has no majority. \
                 Existing sessions get a warning and can read for at most \
                 cluster.frozen_read_max; changes are refused. Start the other nodes, or repair \
                 the network between them"
            ),
            LeaseState::Returning => tracing::warn!(
                "the site has a leader again after {seconds} s: sessions wait until this node has \
                 a new lease"
            ),
            LeaseState::Over if self.before == LeaseState::Frozen => tracing::warn!(
                "read-only is over after {seconds} s: cluster.frozen_read_max has passed. \
                 Sessions are closed, and this node serves no clients until it has a new lease"
            ),
            LeaseState::Over => {
                tracing::warn!(
                    "the site continues without this node: it serves no clients until it has a new lease"
                );
            }
        }

        self.before = lease_state;
        Ok(Next::OnTrigger)
    }
}

impl OwnershipMap for BucketOwners {
    fn owner(&self, account: AccountId) -> OwnerNode {
        if !self.has_lease() {
            return OwnerNode::Unowned;
        }
        match self.locking.owner(account.bucket()) {
            locking::BucketOwner::Local(_) => OwnerNode::Local,
            locking::BucketOwner::Node(node) => OwnerNode::Node(node.0),
            locking::BucketOwner::Unowned => OwnerNode::Unowned,
        }
    }

    fn version(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    fn request_ownership(&self, account: AccountId) {
        let bucket = account.bucket();
        // A grant needs a lease, and subscribers are notified when that returns. A node that accepts no
        // buckets waits for the leader to assign this one elsewhere.
        if !self.has_lease() || self.locking.has_zero_weight() || !self.requested.lock().insert(bucket) {
            return;
        }

        let locking = self.locking.clone();
        let version = self.version.clone();
        let requested = Arc::clone(&self.requested);
        self.runtime.spawn(async move {
            let granted = locking.grant(bucket).await;
            if let Err(error) = &granted
                && !matches!(error, GrantError::HeldElsewhere(_))
            {
                tracing::debug!(bucket, %error, "cannot acquire an unowned bucket");
                tokio::time::sleep(GRANT_RETRY_DELAY).await;
            }

            requested.lock().remove(&bucket);
            // Wake the waiters, because a local grant takes effect before the map shows it.
            version.send_modify(|_| ());
        });
    }

    fn lease_state(&self) -> LeaseState {
        #[cfg(feature = "seeded-bugs")]
        if crate::seeded_bugs::ignores_leases() {
            return LeaseState::Held;
        }
        self.locking.lease_state()
    }

    fn lease_changes(&self) -> Option<watch::Receiver<LeaseState>> {
        #[cfg(feature = "seeded-bugs")]
        if crate::seeded_bugs::ignores_leases() {
            return None;
        }
        Some(self.locking.lease_state_changes())
    }

    fn read_confirmation(&self) -> Option<BoxFuture<'static, ()>> {
        #[cfg(feature = "seeded-bugs")]
        if crate::seeded_bugs::ignores_leases() {
            return None;
        }
        if self.locking.is_read_confirmed() {
            return None;
        }
        let locking = self.locking.clone();
        Some(Box::pin(async move { locking.confirm_read().await }))
    }

    fn session_of(&self, node: u8) -> Option<SessionId> {
        self.locking.session_of(NodeId(node))
    }

    fn pending_handovers(&self) -> Vec<(u16, u8)> {
        if !self.has_lease() {
            return Vec::new();
        }
        self.locking.pending_handovers().into_iter().map(|(bucket, to)| (bucket, to.0)).collect()
    }

    fn hand_over(&self, bucket: u16) -> HandoverFuture {
        let locking = self.locking.clone();
        Box::pin(async move { Ok(locking.hand_over(bucket).await?) })
    }

    fn cancel_handover(&self, bucket: u16) -> HandoverFuture {
        let locking = self.locking.clone();
        Box::pin(async move { Ok(locking.drain(bucket, None).await?) })
    }

    fn request_handover(&self, bucket: u16, to: u8) -> HandoverFuture {
        let locking = self.locking.clone();
        Box::pin(async move { Ok(locking.drain(bucket, Some(NodeId(to))).await?) })
    }

    fn handover_targets(&self) -> Vec<(u8, u16)> {
        if !self.has_lease() {
            return Vec::new();
        }
        let own = NodeId(self.locking.status().node_id);
        let nodes = self.locking.nodes().into_iter();
        let others = nodes.filter(|node| node.id != own && node.takes_buckets());
        others.map(|node| (node.id.0, node.weight)).collect()
    }

    fn surplus(&self) -> Option<Surplus> {
        if !self.has_lease() {
            return None;
        }
        self.locking.surplus()
    }

    fn transfer_buckets(
        &self,
        buckets: Vec<u16>,
        to: NodeId,
    ) -> BoxFuture<'static, Result<BTreeSet<u16>, HandoverError>> {
        let locking = self.locking.clone();
        Box::pin(async move { Ok(locking.give_away(buckets, to).await?) })
    }
}
