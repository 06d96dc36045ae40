//! Stops a node: hands over its accounts, ends its sessions, and leaves the coordination service.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures::future::{join, join_all};
use locking::LeaseState;

use super::{Node, NodeContext};
use crate::cluster::router::lease_changed;
use crate::context::fitness::short_runs;
use crate::integrations::dicts::QueuedDict;

/// Grace period for admin commands that are running at shutdown.
const COMMANDS_WAIT: Duration = Duration::from_secs(1);
/// Time limit for confirming a quorum at shutdown. It allows for a leader election.
const MAJORITY_WAIT: Duration = Duration::from_secs(3);
/// A volume that hangs must not hold up the stop for the sake of the last mark.
const MARK_WAIT: Duration = Duration::from_secs(1);
/// Interval between checks for remaining sessions while draining.
pub(crate) const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Node {
    /// Stops the node once running commands have finished and everything is durable and written back.
    pub async fn stop(self) -> Result<()> {
        self.stop.send_replace(true);
        self.running.locking.decline_leadership();
        let node = Arc::clone(&self.running);
        tokio::task::spawn_blocking(move || short_runs::clear(&*node.fs, &node.config.node.state_dir));

        let closed = self.close_accounts().await;
        if closed {
            let marks = Arc::clone(&self.marks);
            let _ = tokio::time::timeout(MARK_WAIT, tokio::task::spawn_blocking(move || marks.write())).await;

            // After a failure, the accounts that have changed last are counted again.
            let node = Arc::clone(&self.running);
            let close = move || node.services.directory.usage.close(&*node.fs, &node.config.node.state_dir);
            let _ = tokio::time::timeout(MARK_WAIT, tokio::task::spawn_blocking(close)).await;
        }

        self.running.services.events.stop().await;
        let flushes = self.running.services.dicts.values().cloned().map(QueuedDict::flush);
        // A dictionary that is down must not hold up the stop.
        let _ = tokio::time::timeout(COMMANDS_WAIT, join_all(flushes)).await;

        // Do this while peers can still reach the node. If two of three nodes remain, each needs the other's
        // replies to lead.
        self.running.locking.shutdown().await;
        self.end.send_replace(true);
        if let Some(peers) = self.peers {
            peers.await?;
        }

        // Wait for the admin socket to be released, so that a restart can bind it. A command that runs too
        // long is cut off.
        let _ = tokio::time::timeout(COMMANDS_WAIT, self.commands).await;
        if closed {
            tokio::task::spawn_blocking(move || self.pool.stop()).await?;
        } else {
            tracing::warn!(
                "the mail volume or a home does not answer: unfinished work is left to the accounts' next owners"
            );
        }
        Ok(())
    }

    /// Hands over or closes all accounts. Returns false if the mail volume or a home does not answer.
    async fn close_accounts(&self) -> bool {
        let mut closing = pin!(async {
            self.hand_over_accounts().await;
            self.close.send_replace(true);
            drain(&self.running).await;
            self.running.services.registry.stop().await
        });
        tokio::select! {
            closed = &mut closing => closed,
            () = self.wait_until_isolated() => {
                tracing::warn!("this node has no lease: it stops without handing over its remaining accounts");
                join(closing, self.abort_coordination()).await.0
            }
        }
    }

    /// Hands open accounts to other nodes if a quorum can record it. Without a quorum nothing can be
    /// acknowledged either, so all waits are ended.
    async fn hand_over_accounts(&self) {
        let voter = self.running.locking.voter();
        let confirmed = tokio::time::timeout(MAJORITY_WAIT, voter.read_barrier()).await;
        if !matches!(confirmed, Ok(Ok(()))) {
            tracing::warn!("no majority of the site answers: this node stops without handing anything over");
            return self.abort_coordination().await;
        }
        let left = self.running.services.hand_over_all().await;
        if left > 0 {
            tracing::info!(
                left,
                "some buckets were not handed over; other nodes can take them once this node has stopped"
            );
        }
    }

    /// Waits until the lease has expired and a new one is not expected soon.
    async fn wait_until_isolated(&self) {
        let locking = &self.running.locking;
        let mut changes = locking.lease_state_changes();
        while !matches!(locking.lease_state(), LeaseState::Frozen | LeaseState::Over) {
            lease_changed(Some(&mut changes)).await;
        }
    }

    /// Fails all requests to the coordination service at once. They would otherwise time out one after another.
    async fn abort_coordination(&self) {
        join_all(self.running.locking.voters().into_iter().map(|voter| voter.shutdown())).await;
        self.running.services.router.close();
    }
}

/// Waits up to `limits.drain_timeout` for all sessions to end.
async fn drain(running: &NodeContext) {
    let live = &running.services.sessions;
    let empty = async {
        while !live.list().is_empty() {
            tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        }
    };
    if tokio::time::timeout(running.config.limits.drain_timeout, empty).await.is_err() {
        tracing::warn!(
            sessions = live.list().len(),
            "closing the remaining sessions: limits.drain_timeout has passed"
        );
    }
}
