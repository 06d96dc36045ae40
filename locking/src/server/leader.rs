//! The leader's duties: ordering proposals, confirming reads, and renewing and expiring sessions.
//!
//! Invariants:
//! - A request that names a predecessor from the same client is appended after it in the same term, or is
//!   refused.
//! - A renewal is acknowledged only if a quorum confirms the leader after the renewal arrived. So any later
//!   leader starts timing the lease after the renewal was sent.
//! - A session is expired only when it is overdue and a quorum confirms the leader. The exceptions are a
//!   process that is known to be dead (L-LE4), and one that seems to have crashed and reads no more (L-LE5).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use openraft::ReadPolicy;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::impls::ProgressResponder;
use openraft::type_config::alias::{CommittedLeaderIdOf, WriteResponderOf};

use super::core::VoterCore;
use super::{NoAnswer, PROPOSE_MAX, PendingProposal, ProposalFailure, STOPPED, write_result_to_answer};
use crate::clock::boottime;
use crate::command::{Answer, Command, NodeId, Proposal, Refusal, Request, RequestId, SessionId};
use crate::lease::Renewals;
use crate::marks::Marks;
use crate::peer::message::{JoinVerdict, RaftId, VoterReply, VoterRequest, node_of, raft_id};
use crate::raft::TypeConfig;
use crate::raft::pace::HURRY_AFTER;
use crate::state::{SessionState, State};

/// How long a request waits for its predecessor.
const ORDER_MAX: Duration = Duration::from_millis(500);
/// Maximum number of clients whose request order is tracked. Beyond it, the table is reset and some requests
/// must be retried once.
const ORDERED_CLIENTS_MAX: usize = 1024;
/// Timeout for one attempt to confirm leadership.
pub(super) const CONFIRM_MAX: Duration = Duration::from_secs(2);
const CHECKS_PER_LEASE: u32 = 20;
const CHECK_EVERY_MAX: Duration = Duration::from_millis(100);
const CHECK_SUSPECTS_EVERY: Duration = Duration::from_millis(10);

type LeaderId = CommittedLeaderIdOf<TypeConfig>;

/// The highest sequence number that each client has started in this term.
#[derive(Default)]
pub(super) struct ProposalOrder {
    term: Option<LeaderId>,
    last: BTreeMap<u64, u64>,
}

/// The renewals that this leader has received since its election.
pub(super) struct RenewalTracker {
    term: LeaderId,
    renewals: Renewals,
    last_check: Duration,
}

/// Why this node cannot serve a request as the leader. Read each variant as negated: not the leader, not now,
/// not running.
pub(super) enum LeaderUnavailable {
    Leader,
    Now(String),
    /// This voter has stopped permanently.
    Running,
}

impl LeaderUnavailable {
    fn reply(self, core: &VoterCore) -> VoterReply {
        match self {
            Self::Leader => VoterReply::NotLeader(core.leader().map(node_of)),
            Self::Now(why) => VoterReply::Again(why),
            Self::Running => VoterReply::Again(STOPPED.to_owned()),
        }
    }
}

fn live_sessions(state: &State) -> Vec<SessionId> {
    let live = state.sessions.iter().filter(|(_, session)| session.state == SessionState::Live);
    live.map(|(id, _)| *id).collect()
}

impl VoterCore {
    pub(super) fn leader_term(&self) -> Option<LeaderId> {
        self.raft.as_leader().ok().map(|leader| leader.to_committed_leader_id())
    }

    /// Appends a request to the log after its predecessor `after`, and returns a future for its answer.
    pub(super) async fn begin_as_leader(
        &self,
        request: &Arc<Request>,
        after: Option<u64>,
    ) -> Result<PendingProposal, LeaderUnavailable> {
        let RequestId { client, seq } = request.id;
        let until = tokio::time::Instant::now() + ORDER_MAX;
        loop {
            let begun = self.begun.notified();
            let mut order = self.order.lock().await;
            let term = self.leader_term().ok_or(LeaderUnavailable::Leader)?;
            if order.term != Some(term) || order.last.len() > ORDERED_CLIENTS_MAX {
                *order = ProposalOrder { term: Some(term), last: BTreeMap::new() };
            }

            let last = order.last.get(&client).copied();
            if after.is_none_or(|after| last.is_some_and(|last| last >= after)) {
                let (responder, mut pending): (WriteResponderOf<TypeConfig>, _) =
                    ProgressResponder::complete_only();
                let write = self.raft.write(Proposal(Arc::clone(request))).responder(responder);
                write.with_leader(term).await.map_err(|_| LeaderUnavailable::Running)?;

                order.last.insert(client, last.map_or(seq, |last| last.max(seq)));
                drop(order);
                self.begun.notify_waiters();

                let until = tokio::time::Instant::now() + PROPOSE_MAX;
                let pace = self.pace.clone();
                let pending = async move {
                    if let Ok(result) = tokio::time::timeout(HURRY_AFTER, &mut pending).await {
                        return write_result_to_answer(result);
                    }

                    pace.hurry();
                    match tokio::time::timeout_at(until, pending).await {
                        Ok(result) => write_result_to_answer(result),
                        Err(_) => Err(ProposalFailure::Retry("no quorum in time".to_owned())),
                    }
                };
                return Ok(pending.boxed());
            }

            drop(order);
            if tokio::time::timeout_at(until, begun).await.is_err() {
                return Err(LeaderUnavailable::Now("the preceding request has not arrived".to_owned()));
            }
        }
    }

    /// Confirms this node's leadership with a quorum, and returns the index that a reader must wait for
    /// (L-RS7).
    pub(super) async fn read_index(&self) -> Result<u64, LeaderUnavailable> {
        self.leader_term().ok_or(LeaderUnavailable::Leader)?;
        let confirmed = self.raft.get_read_linearizer(ReadPolicy::ReadIndex);
        match tokio::time::timeout(CONFIRM_MAX, confirmed).await {
            Ok(Ok(linearizer)) => Ok(linearizer.read_log_id().index()),
            Ok(Err(error)) if self.leader_term().is_some() => Err(LeaderUnavailable::Now(error.to_string())),
            Ok(Err(_)) => Err(LeaderUnavailable::Leader),
            Err(_) => Err(LeaderUnavailable::Now("no quorum in time".to_owned())),
        }
    }

    /// Waits until this leader has applied all that is committed. Returns the read index.
    pub(super) async fn apply_committed(&self) -> Result<u64, LeaderUnavailable> {
        let index = self.read_index().await?;
        if !self.wait_for_applied(index, CONFIRM_MAX).await {
            return Err(LeaderUnavailable::Now(
                "the leader has not applied the committed entries yet".to_owned(),
            ));
        }
        Ok(index)
    }

    /// Handles a renewal. Returns the read index and whether the session is live.
    pub(super) async fn handle_renewal(&self, session: SessionId) -> Result<(u64, bool), LeaderUnavailable> {
        let received = boottime();
        let index = self.apply_committed().await?;

        let mut watch = self.renewal_tracker.lock();
        let live =
            !self.suspects.lock().is_condemned(session) && self.reader.read(|state| state.is_live(session));
        if live && let Some(watch) = watch.as_mut() {
            watch.renewals.received(session, received);
        }
        Ok((index, live))
    }

    /// Proposes a command under the leader's own client id, and waits for the answer.
    pub(super) async fn propose_as_leader(&self, command: Command) -> Result<Answer, LeaderUnavailable> {
        let seq = self.seq.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let request = Arc::new(Request { id: RequestId { client: self.client, seq }, command });
        match self.begin_as_leader(&request, None).await?.await {
            Ok(answer) => Ok(answer),
            Err(ProposalFailure::Retry(why)) => Err(LeaderUnavailable::Now(why)),
            Err(ProposalFailure::Stopped) => Err(LeaderUnavailable::Running),
        }
    }

    /// Handles a request from this node or a peer.
    pub(super) async fn handle_request(self: &Arc<Self>, sync_request: VoterRequest) -> VoterReply {
        let answered = match sync_request {
            VoterRequest::Propose { request, after } => match self.begin_as_leader(&request, after).await {
                Ok(pending) => match pending.await {
                    Ok(answer) => Ok(VoterReply::Answer(answer)),
                    Err(ProposalFailure::Retry(why)) => Err(LeaderUnavailable::Now(why)),
                    Err(ProposalFailure::Stopped) => Err(LeaderUnavailable::Running),
                },
                Err(not) => Err(not),
            },
            VoterRequest::ReadIndex => self.read_index().await.map(VoterReply::Index),
            VoterRequest::Renew { session } => {
                self.handle_renewal(session).await.map(|(index, live)| VoterReply::Renewed { index, live })
            }
            VoterRequest::Leader => Ok(VoterReply::Leader(self.known_leader())),
            VoterRequest::WouldLead => Ok(self.would_lead()),
            VoterRequest::IsGone { node, process } => Ok(VoterReply::Gone(self.is_gone(node, process).await)),
            VoterRequest::Join { node, store, marks } => {
                self.handle_join(node, store, marks).await.map(VoterReply::Join)
            }
            VoterRequest::Change(change) => {
                // Use a separate task, so that a disconnecting caller cannot leave the change half done.
                let core = Arc::clone(self);
                match tokio::spawn(async move { core.handle_change(change).await }).await {
                    Ok(Ok(Ok(()))) => Ok(VoterReply::Changed),
                    Ok(Ok(Err(why))) => Ok(VoterReply::Failed(why)),
                    Ok(Err(not)) => Err(not),
                    Err(error) => Err(LeaderUnavailable::Now(error.to_string())),
                }
            }
        };

        answered.unwrap_or_else(|not| not.reply(self))
    }

    /// Decides under which Raft id a store may participate. A founding voter is bound to its store on its
    /// first request.
    pub(super) async fn handle_join(
        &self,
        node: u8,
        store: u64,
        marks: Marks,
    ) -> Result<JoinVerdict, LeaderUnavailable> {
        self.apply_committed().await?;

        let known = |state: &State| state.members.get(&NodeId(node)).copied();
        if self.reader.read(known).is_none() {
            let founder = raft_id(node, 0);
            if !self.reader.membership().nodes().any(|(id, _)| *id == founder) {
                return Ok(JoinVerdict::NotMember);
            }
            self.propose_as_leader(Command::Bind { node: NodeId(node), store }).await?;
        }

        Ok(match self.reader.read(known) {
            None => JoinVerdict::NotMember,
            Some(member) if member.store == store && member.removed => JoinVerdict::Removed,
            Some(member) if member.store == store => {
                return self.readmit(raft_id(node, member.instance), store, marks).await;
            }
            // The replacement disk of a removed node must wait to be added.
            Some(member) if member.removed => JoinVerdict::NotMember,
            Some(_) if self.answers_with_other_store(node, store).await => JoinVerdict::Elsewhere,
            Some(_) => JoinVerdict::OtherStore,
        })
    }

    async fn answers_with_other_store(&self, node: u8, store: u64) -> bool {
        node == self.node || self.probe_node(node).await.is_some_and(|there| there.store != store)
    }

    /// Readmits a member, unless its store was rolled back or another process has taken its place (L-RS2).
    async fn readmit(&self, id: RaftId, store: u64, marks: Marks) -> Result<JoinVerdict, LeaderUnavailable> {
        let node = node_of(id);
        let Some(mark) = marks.last() else { return Ok(JoinVerdict::As(id)) };
        // The requester must be the process that its peers reach at the node's address.
        if node != self.node
            && let Some(there) = self.probe_node(node).await
            && there.mark.is_none_or(|there| there != mark)
        {
            return Ok(JoinVerdict::Elsewhere);
        }
        match self.propose_as_leader(Command::Mark { node: NodeId(node), store, marks }).await? {
            Answer::Refused(Refusal::OtherLife) => Ok(JoinVerdict::PutBack),
            Answer::Done
            | Answer::Nothing
            | Answer::Opened(_)
            | Answer::Granted(_)
            | Answer::Witnessed { .. }
            | Answer::Refused(_) => Ok(JoinVerdict::As(id)),
        }
    }

    /// Updates the renewal tracker and returns the overdue sessions.
    fn overdue(&self) -> Vec<SessionId> {
        let now = boottime();
        let mut watch = self.renewal_tracker.lock();
        let mut suspects = self.suspects.lock();
        let live = self.reader.read(live_sessions);
        suspects.retain(&live, now.saturating_sub(self.lease.get()));
        let Some(term) = self.leader_term() else {
            *watch = None;
            return Vec::new();
        };

        // A paused leader could not receive renewals, so it restarts all timers as if it had just been
        // elected.
        let slept = |watch: &RenewalTracker| now.saturating_sub(watch.last_check) > self.lease.renew_every();
        watch.take_if(|watch| watch.term != term || slept(watch));
        let watch = watch.get_or_insert_with(|| {
            let renewals = Renewals::elected(self.lease, live.iter().copied(), now);
            RenewalTracker { term, renewals, last_check: now }
        });

        watch.last_check = now;
        watch.renewals.sync_sessions(&live, now);
        let mut overdue = watch.renewals.overdue(now);
        overdue.extend(suspects.condemn(|session| watch.renewals.has_stopped_reading(session, now)));
        overdue
    }
}

/// Expires overdue sessions while this node is the leader. Runs as long as the voter.
pub(super) async fn expire_sessions(core: std::sync::Weak<VoterCore>) {
    let Some(mut roles) = core.upgrade().map(|core| core.raft.server_metrics()) else { return };
    loop {
        let Some(strong) = core.upgrade() else { return };
        let overdue = strong.overdue();
        if !overdue.is_empty() && strong.read_index().await.is_ok() {
            // A renewal may have arrived during the quorum check.
            for session in strong.overdue().into_iter().filter(|session| overdue.contains(session)) {
                tracing::warn!(%session, "the session was not renewed; expiring it");
                if let Err(not) = strong.propose_as_leader(Command::SessionExpire { session }).await {
                    let NoAnswer(why) = not.into();
                    tracing::warn!(%session, %why, "cannot expire the session");
                }
            }
        }

        let every = if !strong.suspects.lock().is_empty() {
            CHECK_SUSPECTS_EVERY
        } else if roles.borrow_watched().state.is_leader() {
            (strong.lease.renew_every() * 4 / CHECKS_PER_LEASE).min(CHECK_EVERY_MAX)
        } else {
            Duration::MAX
        };
        tokio::select! {
            _ = tokio::time::timeout(every, strong.has_new_suspect.notified()) => {}
            changed = roles.changed() => if changed.is_err() { return },
        }
    }
}

impl From<LeaderUnavailable> for NoAnswer {
    fn from(not: LeaderUnavailable) -> Self {
        match not {
            LeaderUnavailable::Leader => Self("this node is not the leader".to_owned()),
            LeaderUnavailable::Now(why) => Self(why),
            LeaderUnavailable::Running => Self(STOPPED.to_owned()),
        }
    }
}
