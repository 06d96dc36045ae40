//! The balancer. The site's leader assigns buckets to nodes, drains nodes and evens out ownership. [`plan`]
//! makes the decisions; this module supplies the cluster state and applies them.
//!
//! Invariants:
//! - Only the leader plans. A new leader needs no state from its predecessor.

pub mod drain_idle;
pub mod evacuate;
pub mod handover;
pub mod plan;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use locking::{BUCKETS, BucketPlacement, Locking, NodeId, Role};
use tokio::sync::watch;

use crate::telemetry::metrics::{ByKind, Metrics};
use crate::time;
use plan::{Balancer, BalancerAction, BalancerNode};

/// Interval between rounds while there is work.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between rounds while the bucket map does not change.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Balances buckets whenever this node is the leader, until shutdown.
pub async fn run(locking: Locking, metrics: Arc<Metrics>, mut ended: watch::Receiver<bool>) {
    tokio::select! {
        () = run_rounds(&locking, &metrics) => {}
        _ = ended.wait_for(|ended| *ended) => {}
    }
}

async fn run_rounds(locking: &Locking, metrics: &Metrics) {
    let mut map = locking.map_changes();
    let began = time::now();
    let mut balancer: Option<Balancer> = None;

    loop {
        map.borrow_and_update();
        let turn = time::now();
        let leads = leads(locking);
        if leads != balancer.is_some() {
            balancer = leads.then(|| Balancer::new(BUCKETS));
        }

        let acted = match &mut balancer {
            Some(balancer) => run_round(balancer, locking, metrics, began).await,
            None => false,
        };
        let pending = balancer.as_ref().map_or(0, Balancer::pending);
        metrics.balancer_pending.set(i64::try_from(pending).unwrap_or(i64::MAX));

        let wait = if acted || pending > 0 { ROUND_INTERVAL } else { IDLE_INTERVAL };
        if !acted
            && pending == 0
            && tokio::time::timeout(wait, map.changed()).await.is_ok_and(|changed| changed.is_err())
        {
            return;
        }
        // Map changes come in bursts, and the planner's rate limits assume this spacing.
        tokio::time::sleep_until((turn + ROUND_INTERVAL).into()).await;
    }
}

fn leads(locking: &Locking) -> bool {
    locking.voter().is_leader() && locking.may_change()
}

/// Plans one round and applies it. Returns whether there were any actions.
async fn run_round(balancer: &mut Balancer, locking: &Locking, metrics: &Metrics, began: Instant) -> bool {
    let members: Vec<BalancerNode> = locking
        .nodes()
        .iter()
        .filter(|node| !node.is_arbiter && (node.role != Role::Outside || node.session.is_some()))
        .map(|node| BalancerNode {
            node: node.id,
            live: node.session.is_some(),
            // A removed node must be drained too.
            draining: node.draining || node.role == Role::Outside,
            weight: node.weight,
        })
        .collect();

    let placed = locking.map();
    let acts = balancer.plan(began.elapsed(), &placed, &members);
    let acted = !acts.is_empty();

    let mut given: BTreeMap<NodeId, usize> = BTreeMap::new();
    for act in acts {
        if let BalancerAction::Assign { buckets, to } = &act {
            *given.entry(*to).or_default() += buckets.len();
        }
        apply(act, balancer, locking, metrics, began).await;
    }
    for (node, buckets) in given {
        tracing::info!(buckets, %node, "assigning unowned buckets to a node");
    }
    acted
}

async fn apply(
    act: BalancerAction,
    balancer: &mut Balancer,
    locking: &Locking,
    metrics: &Metrics,
    began: Instant,
) {
    let count = |kind, count| {
        metrics.balancer_buckets.get_or_create(&ByKind { kind }).inc_by(count);
    };

    match act {
        BalancerAction::Assign { buckets, to } => {
            let wanted = buckets.len();
            match locking.assign(buckets, to).await {
                Ok(_) => {
                    count("assigned", wanted as u64);
                }
                Err(error) => {
                    tracing::warn!(%error, node = %to, "cannot assign unowned buckets to a node")
                }
            }
        }
        BalancerAction::Move { bucket, from, to } => match locking.drain(bucket, Some(to)).await {
            Ok(()) => {
                tracing::debug!(bucket, %from, %to, "bucket handover requested");
                count("moved", 1);
            }
            // The bucket has moved for another reason, so do not penalize this pair of nodes.
            Err(error) if locking.placement(bucket) != BucketPlacement::Owned(from) => {
                tracing::debug!(bucket, %from, %error, "bucket has already left its source node");
            }
            Err(error) => {
                tracing::debug!(bucket, %from, %to, %error, "bucket handover refused");
                balancer.refused(began.elapsed(), bucket, from, to);
                count("refused", 1);
            }
        },
        BalancerAction::Cancel { bucket } => {
            count("taken_back", 1);
            if let Err(error) = locking.drain(bucket, None).await {
                tracing::debug!(bucket, %error, "cannot cancel a bucket handover");
            }
        }
    }
}
