//! Starts an election at once when the leader has crashed or is declared dead (L-LE4).
//!
//! Voters normally tolerate more than half a second of silence from the leader, and then wait for a random
//! election timeout. Declaring the leader dead skips both delays.
//!
//! Invariants:
//! - A majority vote still decides the election. The declaration only skips the timeouts.
//! - Reachable voters with the longest logs are tried first, because one with a shorter log may not be
//!   elected.

use std::cmp::Reverse;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse};

use super::Voter;
use super::core::VoterCore;
use crate::peer::message::{Kind, RaftId, node_of};
use crate::raft::wire::VoteCall;
use crate::raft::{LogId, TypeConfig, Vote};

/// Timeout for a voter to report the end of its log.
const ANSWER_MAX: Duration = Duration::from_millis(200);
/// How long one candidate has to win before the next is tried.
const ELECTED_MAX: Duration = Duration::from_millis(300);

impl Voter {
    /// Starts an election if `node`, which was declared dead, is the leader of this group.
    pub(crate) async fn replace_dead_leader(&self, node: u8) {
        self.core.replace_dead_leader(node).await;
    }
}

impl VoterCore {
    pub(super) async fn replace_dead_leader(&self, node: u8) {
        let (leader, vote) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.current_leader, metrics.vote)
        };
        let Some(dead) = leader.filter(|leader| node_of(*leader) == node && node != self.node) else {
            return;
        };

        for heir in self.candidates(dead, vote).await {
            tracing::warn!(
                group = self.group,
                dead = node,
                heir = node_of(heir),
                "the leader is dead; starting an election"
            );
            self.trigger_election(heir, vote).await;
            if self.wait_for_new_leader(dead, ELECTED_MAX).await {
                return;
            }
        }
    }

    /// The reachable voters, longest log first. All voters get the same order, so that they start one election.
    async fn candidates(&self, dead: RaftId, vote: Vote) -> Vec<RaftId> {
        let voters = self.roles().0.into_iter().filter(|id| *id != dead);
        let asked = voters.map(|id| async move { Some((id, self.last_log_id_of(id, vote).await?)) });
        let answered = futures::future::join_all(asked).await;
        let mut heirs: Vec<(RaftId, Option<LogId>)> = answered.into_iter().flatten().collect();
        heirs.sort_by_key(|(id, last)| (Reverse(*last), !self.takes_buckets(*id), *id));
        heirs.into_iter().map(|(id, _)| id).collect()
    }

    /// Fetches a voter's last log id with a pre-vote request, which changes no state.
    async fn last_log_id_of(&self, id: RaftId, vote: Vote) -> Option<Option<LogId>> {
        let request = VoteRequest::new(vote, None);
        let answer: VoteResponse<TypeConfig> = if id == self.id {
            self.raft.pre_vote(request).await.ok()?
        } else {
            self.network().call(id, Kind::PreVote, VoteCall::from(request), ANSWER_MAX).await.ok()?
        };
        Some(answer.last_log_id)
    }

    /// Makes a voter start an election as if the leader had requested a transfer. The other voters then vote
    /// even if they heard from the leader recently.
    async fn trigger_election(&self, heir: RaftId, vote: Vote) {
        let request = TransferLeaderRequest::<TypeConfig>::new(vote, heir, None);
        if heir == self.id {
            if let Err(error) = self.raft.handle_transfer_leader(request).await {
                tracing::debug!(%error, "cannot start an election on this voter");
            }
            return;
        }
        let asked = self.network().call(heir, Kind::TransferLeader, &request, ELECTED_MAX).await;
        let _: Option<TransferLeaderResponse<TypeConfig>> = asked
            .inspect_err(|error| tracing::debug!(%error, "cannot reach the candidate to start an election"))
            .ok();
    }

    /// Waits until this node sees a different leader, or has stopped. Returns false on timeout.
    pub(super) async fn wait_for_new_leader(&self, former: RaftId, within: Duration) -> bool {
        let mut metrics = self.raft.metrics();
        let elected = async {
            while metrics.borrow_watched().current_leader.is_none_or(|leader| leader == former) {
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        };
        tokio::time::timeout(within, elected).await.is_ok()
    }
}
