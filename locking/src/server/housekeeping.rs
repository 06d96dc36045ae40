//! The tasks that keep a Raft group cheap to run: they take its snapshots, and stop a timer that it does not need.

use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;

use super::ALIVE_FOR;
use super::core::VoterCore;
use crate::raft::Raft;
use crate::raft::snapshot::Snapshots;
use crate::raft::store::LogReader;

/// A snapshot is due after this many entries or `SNAPSHOT_BYTES` of log, whichever comes first.
const SNAPSHOT_ENTRIES: u64 = 10_000;
const SNAPSHOT_BYTES: u64 = 32 << 20;
/// A snapshot also waits until the log reaches the last snapshot's size divided by this, because large
/// snapshots are slow to write.
const SNAPSHOT_DIVISOR: u64 = 8;
const HOUSEKEEPING_EVERY: Duration = Duration::from_secs(1);
/// Less than the shortest silence after which a voter starts an election.
const LEADER_SILENCE_MAX: Duration = Duration::from_millis(800);

/// Runs Raft's timer only for a leader's heartbeats, and for a member that may soon have to start an election.
pub(super) async fn tick_while_needed(core: Weak<VoterCore>) {
    let Some(mut server) = core.upgrade().map(|core| core.raft.server_metrics()) else { return };
    loop {
        let Some(core) = core.upgrade() else { return };
        let (state, members) = {
            let server = server.borrow_watched();
            (server.state, server.membership_config.nodes().count())
        };

        let while_silent_for = |longest: Duration| {
            let trusted_for = core.since_leader_contact().and_then(|silence| longest.checked_sub(silence));
            (trusted_for.is_none(), trusted_for.unwrap_or(longest))
        };
        let (is_needed, recheck_after) = match state {
            ServerState::Leader => (members > 1, Duration::MAX),
            ServerState::Follower | ServerState::Candidate => while_silent_for(LEADER_SILENCE_MAX),
            // The loss of its vote may not be committed, and it may then have to lead.
            ServerState::Learner => while_silent_for(ALIVE_FOR),
            ServerState::Shutdown => return,
        };
        core.raft.runtime_config().tick(is_needed);

        drop(core);
        if let Ok(Err(_)) = tokio::time::timeout(recheck_after, server.changed()).await {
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
        if let Err(error) = raft.trigger().snapshot().await {
            tracing::debug!(%error, "cannot take a snapshot: the coordination service has stopped");
            return;
        }
    }
}
