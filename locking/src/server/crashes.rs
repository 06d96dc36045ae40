//! Notices a crashed node, so that nobody waits for its lease or for an election timeout (L-LE5).
//!
//! A voter keeps a call open to its leader, and the leader to each member. If that call breaks, and a majority of the
//! voters then finds the process gone, the node is a suspect. A dead leader is replaced at once, and the leader expires a
//! suspect's session as soon as no renewal vouches for its reads.
//!
//! Invariants:
//! - A timeout is no evidence.
//! - A false suspicion, as from a firewall, costs a session and causes no stale read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::watch::WatchReceiver;
use rpc::coordination::CallError;
use tokio::task::JoinSet;

use super::RETRY_EVERY;
use super::core::VoterCore;
use crate::clock::boottime;
use crate::command::{NodeId, SessionId};
use crate::peer::Peers;
use crate::peer::message::{Kind, VoterReply, VoterRequest, WATCH_FOR, node_of};
use crate::raft::coding;

/// The time for finding out whether a process is gone. A dying one can accept a last connection.
const DIAL_MAX: Duration = Duration::from_millis(500);
/// The pause before a node that did not answer is tried again.
const WATCH_RETRY_EVERY: Duration = Duration::from_millis(250);

/// The sessions of the processes that seem to be gone.
#[derive(Default)]
pub(super) struct Suspects(BTreeMap<SessionId, Suspicion>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Suspicion {
    Since(Duration),
    /// Its expiry may be in the log, so no renewal is acknowledged.
    Condemned,
}

impl Suspects {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn is_condemned(&self, session: SessionId) -> bool {
        self.0.get(&session) == Some(&Suspicion::Condemned)
    }

    /// Drops the sessions that have ended, and the suspicions from before `oldest`.
    pub(super) fn retain(&mut self, live: &[SessionId], oldest: Duration) {
        self.0.retain(|session, suspicion| match suspicion {
            Suspicion::Since(since) => live.contains(session) && *since >= oldest,
            Suspicion::Condemned => live.contains(session),
        });
    }

    /// Returns the sessions that may be expired.
    pub(super) fn condemn(&mut self, has_stopped_reading: impl Fn(SessionId) -> bool) -> Vec<SessionId> {
        let mut condemned = Vec::new();
        for (session, suspicion) in self.0.iter_mut().filter(|(session, _)| has_stopped_reading(**session)) {
            *suspicion = Suspicion::Condemned;
            condemned.push(*session);
        }
        condemned
    }
}

/// Runs as long as the voter.
pub(super) async fn watch_nodes(core: Weak<VoterCore>) {
    let Some(mut roles) = core.upgrade().map(|core| core.raft.server_metrics()) else { return };
    let mut watched = BTreeSet::new();
    let mut watches = JoinSet::new();
    loop {
        let Some(strong) = core.upgrade() else { return };
        let wanted = {
            let roles = roles.borrow_watched();
            match roles.current_leader.map(node_of) {
                Some(_) if roles.state.is_learner() => Vec::new(),
                Some(leader) if leader != strong.node => vec![leader],
                Some(_) if strong.group == 0 => {
                    roles.membership_config.nodes().map(|(id, _)| node_of(*id)).collect()
                }
                Some(_) | None => Vec::new(),
            }
        };

        // A watch outlasts a change of roles, which may be due to the very crash that it is about to notice.
        for node in wanted.into_iter().filter(|node| *node != strong.node && watched.insert(*node)) {
            strong.learn_address(node);
            let peers = Arc::clone(&strong.peers);
            let core = core.clone();
            watches.spawn(async move {
                if let Some(process) = wait_for_break(&*peers, node).await
                    && let Some(core) = core.upgrade()
                {
                    core.examine(node, process).await;
                }
                node
            });
        }

        drop(strong);
        tokio::select! {
            changed = roles.changed() => if changed.is_err() { return },
            Some(Ok(node)) = watches.join_next() => drop(watched.remove(&node)),
        }
    }
}

/// Watches a node for a while. Returns the id of its process if the connection has broken.
async fn wait_for_break(peers: &dyn Peers, node: u8) -> Option<u64> {
    let Ok(process) = identify(peers, node, Duration::ZERO).await else {
        tokio::time::sleep(WATCH_RETRY_EVERY).await;
        return None;
    };
    (identify(peers, node, WATCH_FOR).await != Ok(process)).then_some(process)
}

/// Asks for the id of a node's process, which replies after `delay`: either none, or [`WATCH_FOR`].
async fn identify(peers: &dyn Peers, node: u8, delay: Duration) -> Result<u64, CallError> {
    let garbled = |error: std::io::Error| CallError::NoAnswer(error.to_string());
    let payload = coding::encode(&!delay.is_zero()).map_err(garbled)?;
    let reply = peers.call(node, 0, Kind::Watch, payload.into(), delay + DIAL_MAX).await?;
    coding::decode(&reply).map_err(garbled)
}

impl VoterCore {
    async fn examine(&self, node: u8, process: u64) {
        // A session that a new process opens from now on is not meant.
        let sessions: Vec<SessionId> = self.nodes.read(|state| {
            let theirs = state.live_sessions().filter(|(_, session)| session.node == NodeId(node));
            theirs.map(|(id, _)| id).collect()
        });
        let is_leader = self.leader().map(node_of) == Some(node);
        if (sessions.is_empty() && !is_leader) || !self.is_gone_for_majority(node, process).await {
            return;
        }

        if self.group == 0 {
            tracing::warn!(
                node,
                "a majority of the voters finds a node's process gone; its accounts are taken over"
            );
            let mut suspects = self.suspects.lock();
            for session in sessions {
                suspects.0.entry(session).or_insert(Suspicion::Since(boottime()));
            }
            self.has_new_suspect.notify_one();
        }
        self.replace_dead_leader(node).await;
    }

    async fn is_gone_for_majority(&self, node: u8, process: u64) -> bool {
        let voters: Vec<u8> = self.roles().0.into_iter().map(node_of).collect();
        let request = &VoterRequest::IsGone { node, process };
        let ask = |voter| async move {
            if voter == self.node {
                return self.is_gone(node, process).await;
            }
            matches!(self.send(voter, request, 2 * DIAL_MAX).await, VoterReply::Gone(true))
        };

        let majority = voters.len() / 2 + 1;
        let answers: FuturesUnordered<_> =
            voters.into_iter().filter(|voter| *voter != node).map(ask).collect();
        answers.filter(|is_gone| std::future::ready(*is_gone)).take(majority).count().await == majority
    }

    /// Whether the node's address refuses connections, or has another process.
    pub(super) async fn is_gone(&self, node: u8, process: u64) -> bool {
        self.learn_address(node);
        let dial = async {
            loop {
                match identify(&*self.peers, node, Duration::ZERO).await {
                    Ok(found) => return found != process,
                    Err(CallError::NotListening) => return true,
                    Err(CallError::NoAnswer(_) | CallError::Refused(_)) => {
                        tokio::time::sleep(RETRY_EVERY).await
                    }
                }
            }
        };
        tokio::time::timeout(DIAL_MAX, dial).await.unwrap_or(false)
    }
}
