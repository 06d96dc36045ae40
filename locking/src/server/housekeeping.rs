//! The tasks that keep a Raft group cheap to run: they take its snapshots, and stop a timer that it does not need.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;

use crate::raft::snapshot::Snapshots;
use crate::raft::store::LogReader;
use crate::raft::{Raft, run_to_completion};

/// A snapshot is due after this many entries or `SNAPSHOT_BYTES` of log, whichever comes first.
const SNAPSHOT_ENTRIES: u64 = 10_000;
const SNAPSHOT_BYTES: u64 = 32 << 20;
/// A snapshot also waits until the log reaches the last snapshot's size divided by this, because large
/// snapshots are slow to write.
const SNAPSHOT_DIVISOR: u64 = 8;
const HOUSEKEEPING_EVERY: Duration = Duration::from_secs(1);

/// Switches Raft's timer off while this node leads a group of one, in which it has no heartbeat to send.
pub(super) async fn tick_unless_alone(raft: Raft) {
    let mut server = raft.server_metrics();
    loop {
        let is_alone = {
            let server = server.borrow_watched();
            server.state.is_leader() && server.membership_config.nodes().count() == 1
        };
        raft.runtime_config().tick(!is_alone);
        if server.changed().await.is_err() {
            return;
        }
    }
}

/// Takes a snapshot when the log has grown large. OpenRaft's own policy ignores the size of entries.
pub(super) async fn housekeep(raft: Raft, log: LogReader, snapshots: Arc<Snapshots>) {
    let mut tried_at = None;
    loop {
        tokio::time::sleep(HOUSEKEEPING_EVERY).await;
        let (applied, covered) = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.last_applied.map_or(0, |id| id.index), metrics.snapshot.map_or(0, |id| id.index))
        };

        let bytes = log.bytes() as u64;
        let entries = applied.saturating_sub(covered);
        let long = entries >= SNAPSHOT_ENTRIES || bytes >= SNAPSHOT_BYTES;
        if !long || bytes < snapshots.length() / SNAPSHOT_DIVISOR || tried_at == Some(applied) {
            continue;
        }

        tried_at = Some(applied);
        let begun = raft.clone();
        if let Some(Err(error)) = run_to_completion(async move { begun.trigger().snapshot().await }).await {
            tracing::debug!(%error, "cannot take a snapshot: the coordination service has stopped");
            return;
        }
    }
}
