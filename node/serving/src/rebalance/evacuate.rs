//! Releases a node's accounts when the mail volume hangs for this node but not for others.
//!
//! A node with a suspended volume sets its weight to 0, so that it gets no buckets. It then gives the other
//! nodes time to detect a hang too. After that, any node with a positive weight has a working volume. If the
//! file server itself has failed, all weights are 0 and nothing moves.
//!
//! Invariants:
//! - No bucket is released unless another node can serve it.
//! - Volume I/O in progress is abandoned. Its epoch has ended, so it is harmless however late it completes
//!   (L-FN1). Callers get an unknown outcome.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jobs::{Job, Next, Trigger};
use locking::Locking;

use crate::volume::monitor::{HANGS_S, VolumeMonitor};

/// The time that other nodes may need to detect that their volume hangs too.
const DETECTION_WAIT: Duration = Duration::from_secs(HANGS_S as u64 + 1);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Reacts to volume suspensions on a node of a multi-node site.
pub struct Evacuate {
    pub locking: Locking,
    pub volume: Arc<VolumeMonitor>,
    pub weight: u16,
}

#[async_trait]
impl Job for Evacuate {
    fn name(&self) -> String {
        "give accounts away while the volume hangs".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::always()
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let Self { locking, volume, weight } = &*self;
        volume.wait_suspended().await;
        locking.set_weight(0);
        tokio::select! {
            () = volume.wait_available() => {}
            () = release_buckets(locking, volume) => volume.wait_available().await,
        }
        locking.set_weight(*weight);
        Ok(Next::OnTrigger)
    }
}

/// Waits until another node can serve this node's buckets, then releases them.
async fn release_buckets(locking: &Locking, volume: &VolumeMonitor) {
    tokio::time::sleep(DETECTION_WAIT).await;
    while !(locking.is_weight_published() && has_successor(locking)) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    tracing::error!(
        "the mail volume does not answer this node, but it answers others: they take over its accounts. Look at this node's \
         network and mount; it takes its share again when the volume answers"
    );
    locking.abandon_buckets().await;
    volume.abandon();
}

/// Whether another live node accepts buckets.
fn has_successor(locking: &Locking) -> bool {
    let own = locking.status().node_id;
    let nodes = locking.nodes();
    nodes.iter().any(|node| node.id.0 != own && node.session.is_some() && !node.draining && node.weight > 0)
}
