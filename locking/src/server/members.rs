//! Membership changes and leadership transfers, one at a time (L-RS3).
//!
//! Invariants:
//! - A new store joins as a learner. It gets a vote only once it has caught up, and only if one is free.
//! - A node that lost its disk returns only as a new instance, after the old instance was removed (L-RS2).
//! - A voter is removed only if a majority of the remaining voters is alive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{BasicNode, ChangeMembers, Instant};

use super::core::{VoterCore, wrong_store_message};
use super::leader::{CONFIRM_MAX, LeaderUnavailable};
use super::leader_client::unexpected;
use super::{RETRY_EVERY, STOPPED};
use crate::command::{Command, NodeId};
use crate::peer::error::VoterError;
use crate::peer::message::{
    Hello, HelloReply, Kind, MemberChange, RaftId, VoterReply, VoterRequest, decode, instance_of, node_of,
    raft_id,
};
use crate::peer::{AddressSource, Peers};
use crate::raft::coding;
use crate::raft::pace::APPEND_ENTRIES;
use crate::state::{SessionState, State};

const PROBE_TIMEOUT: Duration = Duration::from_millis(400);
const HELLO_MAX: Duration = Duration::from_secs(2);
/// Timeout for a learner to catch up, and for a membership change to commit.
pub(super) const CHANGE_MAX: Duration = Duration::from_secs(60);
/// A member is considered alive if it has replied within this time.
pub(crate) const ALIVE_FOR: Duration = Duration::from_secs(3);
/// How long an operator's change waits for another. The leader's own changes of the voters end sooner.
const TURN_MAX: Duration = Duration::from_secs(1);
const TRANSFER_MAX: Duration = Duration::from_secs(5);
/// Interval between repeated requests to the successor to start an election. Well below the election timeout.
const TRANSFER_RETRY_EVERY: Duration = Duration::from_millis(100);

/// The inner error says why the change was refused. The outer error says why this node could not attempt it.
pub(super) type MemberChangeResult = Result<Result<(), String>, LeaderUnavailable>;

/// Sends a node's messages to an address for as long as it lives, so that a mistyped one cuts no member off.
struct AddressTrial<'a> {
    peers: &'a dyn Peers,
    node: u8,
}

impl<'a> AddressTrial<'a> {
    fn begin(peers: &'a dyn Peers, node: u8, address: &str) -> Self {
        peers.set_address(node, AddressSource::Trial, address);
        Self { peers, node }
    }
}

impl Drop for AddressTrial<'_> {
    fn drop(&mut self) {
        self.peers.set_address(self.node, AddressSource::Trial, "");
    }
}

impl VoterCore {
    /// Applies a membership change on the leader.
    pub(super) async fn handle_change(&self, change: MemberChange) -> MemberChangeResult {
        self.leader_term().ok_or(LeaderUnavailable::Leader)?;
        let one_at_a_time = tokio::time::timeout(self.patience_of(&change), self.changing.lock()).await;
        if one_at_a_time.is_err() && !change.is_brief() {
            return Ok(Err("another membership change is under way: wait for it to finish".to_owned()));
        }
        match change {
            MemberChange::Add { node, address } => self.add(node, &address).await,
            MemberChange::Remove { node } => self.remove(node, |_| true).await,
            MemberChange::RemoveInstance { node, instance } => {
                self.apply_committed().await?;
                self.remove(node, |found| found == instance).await
            }
            MemberChange::TransferLeader { node } if node == self.node => Ok(Ok(())),
            MemberChange::TransferLeader { node } => match self.transfer_after_catch_up(node).await {
                // A third voter may have won the election. The next leader goes on, or confirms that it is `node`.
                Ok(()) => Err(LeaderUnavailable::Leader),
                Err(why) => Ok(Err(why.to_string())),
            },
            MemberChange::Dead { node } => self.expire_all_of(node).await,
            MemberChange::Drain { node } => self.set_draining(node, true).await,
            MemberChange::Undrain { node } => self.set_draining(node, false).await,
        }
    }

    /// An operator may add a node that the site is admitting already. That change waits, and then has nothing to do.
    fn patience_of(&self, change: &MemberChange) -> Duration {
        let is_enlisted = |node: &u8| {
            self.nodes.read(|state| state.members.get(&NodeId(*node)).is_some_and(|member| !member.removed))
        };
        if matches!(change, MemberChange::Add { node, .. } if is_enlisted(node)) {
            return CHANGE_MAX;
        }
        if change.is_brief() { Duration::ZERO } else { TURN_MAX }
    }

    async fn set_draining(&self, node: u8, draining: bool) -> MemberChangeResult {
        let known = self.reader.read(|state| state.members.contains_key(&NodeId(node)));
        if draining && !known {
            return Ok(Err(format!("there is no node {node} in this site: see `roost cluster status`")));
        }
        self.propose_as_leader(Command::SetDraining { node: NodeId(node), draining }).await?;
        Ok(Ok(()))
    }

    /// The voters and the learners in the applied membership.
    pub(super) fn roles(&self) -> (Vec<RaftId>, Vec<RaftId>) {
        let membership = self.reader.membership();
        let voters: BTreeSet<RaftId> = membership.voter_ids().collect();
        let learners = membership.nodes().map(|(id, _)| *id).filter(|id| !voters.contains(id)).collect();
        (voters.into_iter().collect(), learners)
    }

    pub(super) async fn hello(&self, node: u8) -> Result<HelloReply, VoterError> {
        self.greet(node, false).await
    }

    /// With `look`, the other node calls back.
    pub(super) async fn greet(&self, node: u8, look: bool) -> Result<HelloReply, VoterError> {
        self.learn_address(node);
        let hello = Hello { site: self.site, voters: self.voters.clone(), look };
        let payload = coding::encode(&hello)?;
        let answer = self.peers.call(node, 0, Kind::Hello, payload.into(), HELLO_MAX).await;
        decode(Kind::Hello, &answer?)
    }

    /// Identifies the process that currently answers at a node's address.
    pub(super) async fn probe_node(&self, node: u8) -> Option<HelloReply> {
        tokio::time::timeout(PROBE_TIMEOUT, self.hello(node)).await.ok()?.ok()
    }

    async fn add(&self, node: u8, address: &str) -> MemberChangeResult {
        let _trial = AddressTrial::begin(&*self.peers, node, address);
        let store = if node == self.node {
            self.store
        } else {
            match self.hello(node).await {
                Ok(here) => here.store,
                Err(why) => {
                    return Ok(Err(format!("node {node} does not answer ({why}): start it first")));
                }
            }
        };

        if self.group == 0 {
            self.propose_as_leader(Command::Enlist { node: NodeId(node), store }).await?;
        } else {
            self.wait_for_member(node, store).await;
        }

        let member = self.nodes.read(|state| state.members.get(&NodeId(node)).copied());
        let id = match member {
            Some(member) if member.store != store => return Ok(Err(wrong_store_message(node))),
            Some(member) if member.removed => {
                let advice = "was removed and still has its old state: stop it, empty its state_dir, and \
                     start it again";
                return Ok(Err(format!("node {node} {advice}")));
            }
            Some(member) => raft_id(node, member.instance),
            None => {
                return Err(LeaderUnavailable::Now(
                    "the node was added but is not in the applied state yet".to_owned(),
                ));
            }
        };

        // Repeating a change that was interrupted during joint consensus completes it.
        let unfinished = self.reader.membership().get_joint_config().len() > 1;
        let is_voter = self.roles().0.contains(&id) && !unfinished;
        let recorded = self.reader.membership().get_node(&id).map(|known| known.addr.clone());
        if is_voter && recorded.as_deref() == Some(address) {
            return Ok(Ok(()));
        }

        let nodes = BTreeMap::from([(id, BasicNode::new(address))]);
        let change =
            if recorded.is_some() { ChangeMembers::SetNodes(nodes) } else { ChangeMembers::AddNodes(nodes) };
        if let Err(why) = self.commit_membership(change).await? {
            return Ok(Err(why));
        }
        self.peers.set_address(node, AddressSource::Membership, address);
        if is_voter {
            return Ok(Ok(()));
        }

        if !self.wait_for_catch_up(id, CHANGE_MAX).await {
            return Ok(Err(format!(
                "node {node} has not caught up in {CHANGE_MAX:?} and remains a learner: check its \
                 log, then add it again"
            )));
        }

        let others = self.roles().0.into_iter().filter(|voter| *voter != id).count();
        if !unfinished && self.voters_max.lock().is_some_and(|most| others >= most.into()) {
            return Ok(Ok(()));
        }
        self.commit_membership(ChangeMembers::AddVoterIds(BTreeSet::from([id]))).await
    }

    /// Waits until a member has all entries applied so far. A learner that was promoted earlier could not help to
    /// form a quorum.
    pub(super) async fn wait_for_catch_up(&self, id: RaftId, within: Duration) -> bool {
        let mut metrics = self.raft.metrics();
        let until = metrics.borrow_watched().last_applied.map(|last| last.index);
        self.pace.tell(node_of(id), until.unwrap_or(0));

        let caught_up = async {
            loop {
                let matched = metrics.borrow_watched().replication.as_ref().and_then(|of| *of.get(&id)?);
                if matched.map(|last| last.index) >= until {
                    return true;
                }
                if metrics.changed().await.is_err() {
                    return false;
                }
            }
        };
        tokio::time::timeout(within, caught_up).await.unwrap_or(false)
    }

    /// Removes those instances of a node that `is_meant` selects.
    async fn remove(&self, node: u8, is_meant: impl Fn(u64) -> bool + Sync) -> MemberChangeResult {
        let (voters, learners) = self.roles();
        let of_node = |ids: &[RaftId]| -> BTreeSet<RaftId> {
            ids.iter().copied().filter(|id| node_of(*id) == node && is_meant(instance_of(*id))).collect()
        };
        let old_voters = of_node(&voters);
        let old_learners = of_node(&learners);
        let left: Vec<RaftId> = voters.iter().copied().filter(|id| !old_voters.contains(id)).collect();
        if left.is_empty() {
            return Ok(Err(format!("node {node} is the last voter: add another one first")));
        }

        if node == self.node && is_meant(instance_of(self.id)) {
            // A leader that removed itself would have its messages refused halfway. The next leader removes
            // it instead.
            let Some(heir) = self.heirs(&left).first().copied() else {
                return Ok(Err("no other live voter can become the leader".to_owned()));
            };
            return match self.transfer_leadership(node_of(heir)).await {
                Ok(()) => Err(LeaderUnavailable::Leader),
                Err(why) => Ok(Err(why.to_string())),
            };
        }
        if !self.is_quorum_alive(&left).await {
            return Ok(Err("the remaining voters would have no quorum: bring them back first".to_owned()));
        }

        for change in [
            (!old_voters.is_empty()).then_some(ChangeMembers::RemoveVoters(old_voters)),
            (!old_learners.is_empty()).then_some(ChangeMembers::RemoveNodes(old_learners)),
        ]
        .into_iter()
        .flatten()
        {
            if let Err(why) = self.commit_membership(change).await? {
                return Ok(Err(why));
            }
        }

        let recorded =
            self.nodes.read(|state| state.members.get(&NodeId(node)).map(|member| member.instance));
        if self.group == 0 && recorded.is_none_or(is_meant) {
            self.propose_as_leader(Command::Retire { node: NodeId(node) }).await?;
        }
        Ok(Ok(()))
    }

    /// Waits until the local state of group 0 shows the store as a member.
    async fn wait_for_member(&self, node: u8, store: u64) {
        let mut map = self.nodes.map();
        let known = |state: &State| {
            state.members.get(&NodeId(node)).is_some_and(|member| member.store == store && !member.removed)
        };
        let heard = async { while !self.nodes.read(known) && map.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(CONFIRM_MAX, heard).await;
    }

    /// The listed voters that have replied recently.
    fn alive(&self, of: &[RaftId]) -> Vec<RaftId> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let heard: BTreeMap<RaftId, bool> = metrics
            .heartbeat
            .iter()
            .flatten()
            .map(|(id, at)| (*id, at.as_ref().is_some_and(|at| at.elapsed() < ALIVE_FOR)))
            .collect();
        of.iter().copied().filter(|id| *id == self.id || heard.get(id).copied().unwrap_or(false)).collect()
    }

    /// The listed voters that should lead next: those that take buckets, or else all that are alive.
    pub(super) fn heirs(&self, of: &[RaftId]) -> Vec<RaftId> {
        let alive = self.alive(of);
        let serving: Vec<RaftId> = alive.iter().copied().filter(|id| self.takes_buckets(*id)).collect();
        if serving.is_empty() { alive } else { serving }
    }

    pub(super) fn takes_buckets(&self, id: RaftId) -> bool {
        self.nodes.read(|state| state.takes_buckets(NodeId(node_of(id))))
    }

    /// Whether a majority of these voters is alive. Waits briefly, because a new leader may not have heard
    /// from all of them yet.
    async fn is_quorum_alive(&self, of: &[RaftId]) -> bool {
        let until = tokio::time::Instant::now() + ALIVE_FOR;
        while self.alive(of).len() * 2 <= of.len() {
            if tokio::time::Instant::now() >= until {
                return false;
            }
            tokio::time::sleep(RETRY_EVERY).await;
        }
        true
    }

    /// Only `RemoveVoters` takes a voter out of the site. After any other change, it stays as a learner.
    pub(super) async fn commit_membership(
        &self,
        change: ChangeMembers<u64, BasicNode>,
    ) -> MemberChangeResult {
        // A new leader can change the membership only after it has committed an entry.
        self.apply_committed().await?;

        let raft = self.raft.clone();
        let retains = !matches!(change, ChangeMembers::RemoveVoters(_));
        // A change of nodes alone would leave an interrupted change of the voters unfinished.
        let change = ChangeMembers::Batch(vec![ChangeMembers::AddVoterIds(BTreeSet::new()), change]);

        // The task takes the second step of a change even if the caller has gone.
        let agreed = tokio::spawn(async move { raft.change_membership(change, retains).await });
        match tokio::time::timeout(CHANGE_MAX, agreed).await {
            Ok(Ok(Ok(_))) => Ok(Ok(())),
            Ok(Ok(Err(error))) => Ok(Err(error.to_string())),
            Ok(Err(_)) => Ok(Err(STOPPED.to_owned())),
            Err(_) => Ok(Err(format!("no quorum has agreed in {CHANGE_MAX:?}; try again when it is back"))),
        }
    }

    /// Transfers leadership before a shutdown, so that requests need not wait for an election timeout.
    pub(super) async fn step_down(&self) {
        if self.leader_term().is_none() {
            return;
        }
        let others: Vec<RaftId> = self.roles().0.into_iter().filter(|id| *id != self.id).collect();
        let alive = self.heirs(&others);
        // Vary the successor by group to spread the load.
        if let Some(heir) = alive.get(usize::from(self.group) % alive.len().max(1))
            && let Err(why) = self.transfer_leadership(node_of(*heir)).await
        {
            tracing::info!(%why, "cannot transfer leadership; the other voters will hold an election");
        }
    }

    /// Transfers leadership only if that is not disruptive: the target has replied recently, has nearly all
    /// of the log, and agrees.
    pub(super) async fn offer_leadership(&self, node: u8) -> Result<(), VoterError> {
        let _one_at_a_time = self.changing.try_lock().map_err(|_| VoterError::MembershipChanging)?;
        let to: Vec<RaftId> = self.roles().0.into_iter().filter(|id| node_of(*id) == node).collect();
        let Some(to) = self.alive(&to).first().copied() else {
            return Err(VoterError::TargetSilent);
        };

        self.pace.hurry();
        self.wait_for_catch_up(to, PROBE_TIMEOUT).await;
        let lacks = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let matched = metrics.replication.as_ref().and_then(|of| *of.get(&to)?).map(|last| last.index);
            metrics.last_log_index.unwrap_or(0).saturating_sub(matched.unwrap_or(0))
        };
        if lacks > APPEND_ENTRIES {
            return Err(VoterError::TargetBehind { lacks });
        }

        let reply = self.send(node, &VoterRequest::WouldLead, PROBE_TIMEOUT).await;
        if !matches!(reply, VoterReply::Willing) {
            return Err(VoterError::Rejected(unexpected(reply).0));
        }
        self.transfer_leadership(node).await
    }

    /// Whether this node would accept leadership of the group.
    pub(super) fn would_lead(&self) -> VoterReply {
        if self.leaves.load(Ordering::Relaxed) {
            return VoterReply::Failed("the node is about to stop".to_owned());
        }
        VoterReply::Willing
    }

    /// Transfers leadership once `node` has the log. Until then, this voter goes on leading.
    async fn transfer_after_catch_up(&self, node: u8) -> Result<(), VoterError> {
        if !self.wait_for_catch_up(self.voter_of(node)?, TRANSFER_MAX).await {
            return Err(VoterError::TransferTimeout { node, waited: TRANSFER_MAX });
        }
        self.transfer_leadership(node).await
    }

    /// Returns once another voter leads. That is `node`, unless it misses the election.
    pub(super) async fn transfer_leadership(&self, node: u8) -> Result<(), VoterError> {
        let to = self.voter_of(node)?;
        if to == self.id {
            return Ok(());
        }

        // Only a voter with the whole log can win the election.
        self.pace.hurry();

        // OpenRaft sends each request only once, and holds an open election if the transfer takes too long.
        let leads = async {
            loop {
                if self.alive(&[to]).contains(&to) {
                    self.raft.trigger().transfer_leader(to).await.map_err(VoterError::raft)?;
                }
                if self.wait_for_new_leader(self.id, TRANSFER_RETRY_EVERY).await {
                    return Ok(());
                }
            }
        };
        let late = || VoterError::TransferTimeout { node, waited: TRANSFER_MAX };
        tokio::time::timeout(TRANSFER_MAX, leads).await.map_err(|_| late())?
    }

    fn voter_of(&self, node: u8) -> Result<RaftId, VoterError> {
        self.roles().0.into_iter().find(|id| node_of(*id) == node).ok_or(VoterError::NotVoter { node })
    }

    /// Expires all sessions of a node that was declared dead (L-LE4).
    async fn expire_all_of(&self, node: u8) -> MemberChangeResult {
        // A newly elected leader may not have applied the entry that opened the session yet.
        self.apply_committed().await?;

        let theirs = self.reader.read(|state| {
            let live = state
                .sessions
                .iter()
                .filter(|(_, session)| session.node == NodeId(node) && session.state == SessionState::Live);
            live.map(|(id, _)| *id).collect::<Vec<_>>()
        });
        for session in theirs {
            tracing::warn!(%session, node, "expiring a session because its node was declared dead");
            self.propose_as_leader(Command::SessionExpire { session }).await?;
        }
        Ok(Ok(()))
    }
}
