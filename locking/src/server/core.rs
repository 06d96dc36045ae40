//! The shared state of a running voter, and its handling of peer messages.
//!
//! Invariants:
//! - A Raft message is handled only if it is addressed to this instance, and its sender is not known to be
//!   removed or to have the wrong store (L-RS2). A lagging node still accepts messages from newer instances.
//! - A snapshot is passed to OpenRaft only when it is complete and verified (L-RS4).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::SnapshotResponse;
use serde::de::DeserializeOwned;
use thread_safe::ThreadSafe;

use super::crashes::Suspects;
use super::identity::MarkFile;
use super::leader::{ProposalOrder, RenewalTracker};
use super::leader_probe::LeaderContact;
use crate::command::NodeId;
use crate::lease::LeaseLength;
use crate::peer::error::VoterError;
use crate::peer::message::{
    Chunk, Frame, Hello, HelloReply, JoinPhase, Kind, KnownStore, RaftId, SnapshotChunkReply, VoterReply,
    VoterRequest, decode, instance_of, node_of, raft_id,
};
use crate::peer::{Peers, answer_hello, reply};
use crate::raft::machine::StateReader;
use crate::raft::network::Network;
use crate::raft::pace::Pace;
use crate::raft::snapshot::{SnapshotFile, Snapshots};
use crate::raft::store::LogReader;
use crate::raft::wire::{AppendReply, VoteCall};
use crate::raft::{Raft, Snapshot};
use crate::state::State;

/// A partly received snapshot.
pub(super) struct IncomingSnapshot {
    from: RaftId,
    transfer: u64,
    file: SnapshotFile,
}

/// The state of a running voter, shared by its tasks and handles.
#[derive(ThreadSafe)]
pub(crate) struct VoterCore {
    pub(crate) group: u16,
    pub(super) raft: Raft,
    pub(super) reader: StateReader,
    /// The state of group 0, which records the identity of each member.
    pub(super) nodes: StateReader,
    pub(super) log: LogReader,
    pub(super) snapshots: Arc<Snapshots>,
    pub(super) peers: Arc<dyn Peers>,
    pub(super) pace: Pace,
    /// The most members that vote. `None` lets all vote.
    pub(super) voters_max: parking_lot::Mutex<Option<u8>>,
    pub(super) node: u8,
    pub(super) id: RaftId,
    pub(super) store: u64,
    pub(super) site: u8,
    /// The configured members.
    pub(super) voters: Vec<u8>,
    pub(super) lease: LeaseLength,
    pub(super) order: tokio::sync::Mutex<ProposalOrder>,
    pub(super) begun: tokio::sync::Notify,
    pub(super) renewal_tracker: parking_lot::Mutex<Option<RenewalTracker>>,
    /// Lock `renewal_tracker` first.
    pub(super) suspects: parking_lot::Mutex<Suspects>,
    pub(super) has_new_suspect: tokio::sync::Notify,
    pub(super) last_leader: parking_lot::Mutex<Option<LeaderContact>>,
    pub(super) changing: tokio::sync::Mutex<()>,
    pub(super) incoming: parking_lot::Mutex<Option<IncomingSnapshot>>,
    /// Client id for this voter's own proposals.
    pub(super) client: u64,
    pub(super) seq: AtomicU64,
    pub(super) mark_file: Arc<MarkFile>,
    /// If the state was rebuilt from the volumes, the log index of the rebuilt snapshot.
    pub(super) rebuilt_at: Option<u64>,
    /// True if the node is about to stop and declines leadership.
    pub(super) leaves: AtomicBool,
    /// Why this voter stopped itself.
    pub(super) ended: tokio::sync::watch::Sender<Option<String>>,
}

/// Why messages from this instance and store are rejected, or `None` if they are accepted. Member records
/// only move forward, so a rejection based on a lagging state is still correct.
pub(super) fn rejection_reason(state: &State, id: RaftId, store: u64) -> Option<String> {
    let node = node_of(id);
    let known = state.members.get(&NodeId(node))?;
    let instance = instance_of(id);
    if instance < known.instance || (instance == known.instance && known.removed) {
        return Some(format!(
            "node {node} was removed from this site: to add it again, empty its state_dir, start \
             it, and run `roost cluster add {node}`"
        ));
    }
    (instance == known.instance && store != known.store).then(|| wrong_store_message(node))
}

/// The operator message for a node whose store is not the registered one, usually after a disk loss.
pub(super) fn wrong_store_message(node: u8) -> String {
    format!(
        "node {node} is registered with another disk. If that disk was lost, run `roost cluster \
         remove {node}` and then `roost cluster add {node}`; if this is a different node, give it \
         a node.id of its own"
    )
}

/// The phase of a voter whose last log index is `last`.
pub(super) fn phase(last: Option<u64>, rebuilt_at: Option<u64>) -> JoinPhase {
    if rebuilt_at.is_some_and(|at| last.unwrap_or(0) <= at) {
        return JoinPhase::Rebuilt;
    }
    if last.is_some_and(|last| last > 0) { JoinPhase::Member } else { JoinPhase::Forming }
}

/// Collects this node's records of the members' stores: applied marks, marks in the log and, on a leader,
/// replication progress.
pub(super) fn known_stores(
    state: &State,
    log: &LogReader,
    reached: impl Fn(RaftId) -> Option<u64>,
) -> Vec<KnownStore> {
    let members = state.members.iter().filter(|(_, member)| !member.removed);
    let applied = members.map(|(node, member)| {
        let reached = reached(raft_id(node.0, member.instance));
        KnownStore { node: *node, store: member.store, mark: state.marks.get(node).copied(), reached }
    });
    let waiting = log.marks().into_iter();
    let waiting =
        waiting.map(|(node, store, mark)| KnownStore { node, store, mark: Some(mark), reached: None });
    applied.chain(waiting).collect()
}

impl VoterCore {
    pub(super) fn leader(&self) -> Option<RaftId> {
        self.raft.metrics().borrow_watched().current_leader
    }

    fn hello_reply(&self) -> HelloReply {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let reached = |id: RaftId| {
            let of = metrics.replication.as_ref()?;
            of.get(&id).copied().flatten().map(|last| last.index)
        };
        let remembers = self.reader.read(|state| known_stores(state, &self.log, reached));
        HelloReply {
            store: self.store,
            phase: phase(metrics.last_log_index, self.rebuilt_at),
            voters: self.voters.clone(),
            site: self.site,
            mark: self.mark_file.marks().last(),
            remembers,
            there: None,
        }
    }

    /// Handles a peer message and returns the encoded reply.
    pub(crate) async fn handle(
        self: &Arc<Self>,
        from: u8,
        kind: Kind,
        payload: Bytes,
    ) -> Result<Bytes, VoterError> {
        match kind {
            Kind::Hello => {
                let mut here = self.hello_reply();
                if from != self.node && decode::<Hello>(kind, &payload)?.look {
                    let there = self.probe_node(from).await;
                    here.there = there.map(|there| (there.store, there.mark));
                }
                answer_hello(&payload, &here)
            }
            Kind::Append => {
                let request = self.decode_checked(from, kind, &payload)?;
                let answer =
                    AppendReply::from(self.raft.append_entries(request).await.map_err(VoterError::raft)?);

                if !matches!(answer, AppendReply::HigherVote(_)) {
                    self.record_leader_contact(from);
                }
                reply(&answer)
            }
            Kind::Vote | Kind::PreVote => {
                let call: VoteCall = self.decode_checked(from, kind, &payload)?;
                let request = call.into_request(self.raft.server_metrics().borrow_watched().vote);
                if kind == Kind::Vote {
                    encode_result(self.raft.vote(request).await)
                } else {
                    encode_result(self.raft.pre_vote(request).await)
                }
            }
            Kind::TransferLeader => {
                let request = self.decode_checked(from, kind, &payload)?;
                encode_result(self.raft.handle_transfer_leader(request).await)
            }
            Kind::Snapshot => {
                let frame: Frame<Chunk> = decode(kind, &payload)?;
                self.check(from, &frame)?;
                self.receive_chunk(frame.from, frame.body).await
            }
            Kind::Request => {
                let frame: Frame<VoterRequest> = decode(kind, &payload)?;
                self.check_receiver(&frame)?;
                // A node that is not a member yet may still send a join request.
                if !matches!(frame.body, VoterRequest::Join { .. }) {
                    self.check_sender(from, &frame)?;
                }

                let answer = self.handle_request(frame.body).await;
                if let VoterReply::Index(index) = answer {
                    self.pace.tell(from, index);
                }
                reply(&answer)
            }
            Kind::Watch => unreachable!("the peer handler answers it"),
        }
    }

    pub(super) fn network(&self) -> Network {
        Network {
            peers: Arc::clone(&self.peers),
            me: self.id,
            store: self.store,
            group: self.group,
            nodes: self.nodes.clone(),
            reader: self.reader.clone(),
            pace: self.pace.clone(),
        }
    }

    fn decode_checked<T: DeserializeOwned>(
        &self,
        from: u8,
        kind: Kind,
        payload: &[u8],
    ) -> Result<T, VoterError> {
        let frame: Frame<T> = decode(kind, payload)?;
        self.check(from, &frame)?;
        Ok(frame.body)
    }

    fn check_sender<T>(&self, from: u8, frame: &Frame<T>) -> Result<(), VoterError> {
        if node_of(frame.from) != from {
            return Err(VoterError::WrongSender { from, claimed: node_of(frame.from) });
        }
        match self.nodes.read(|state| rejection_reason(state, frame.from, frame.store)) {
            Some(why) => Err(VoterError::Rejected(why)),
            None => Ok(()),
        }
    }

    fn check<T>(&self, from: u8, frame: &Frame<T>) -> Result<(), VoterError> {
        if frame.to != self.id {
            return Err(VoterError::WrongInstance {
                node: self.node,
                current: instance_of(self.id),
                addressed: instance_of(frame.to),
            });
        }
        self.check_receiver(frame)?;
        self.check_sender(from, frame)
    }

    fn check_receiver<T>(&self, frame: &Frame<T>) -> Result<(), VoterError> {
        if frame.to_store.is_some_and(|store| store != self.store) {
            return Err(VoterError::WrongDisk { from: node_of(frame.from), node: self.node });
        }
        Ok(())
    }

    async fn receive_chunk(&self, from: RaftId, chunk: Chunk) -> Result<Bytes, VoterError> {
        let vote = chunk.vote;
        let meta = chunk.meta.clone();
        let Some(whole) = self.store_chunk(from, chunk).await? else {
            return reply(&SnapshotChunkReply::More);
        };

        let verified = whole.clone();
        let checked = tokio::task::spawn_blocking(move || verified.verify());
        let inside = checked.await??;
        if inside != meta {
            return Err(VoterError::WrongSnapshot { inside: Box::new(inside), meta: Box::new(meta) });
        }

        let installed = self.raft.install_full_snapshot(vote, Snapshot { meta, snapshot: whole }).await;
        let SnapshotResponse { vote } = installed.map_err(VoterError::raft)?;
        reply(&SnapshotChunkReply::Done(vote))
    }

    /// Stores a chunk. Returns the complete file after the last chunk.
    async fn store_chunk(&self, from: RaftId, chunk: Chunk) -> Result<Option<SnapshotFile>, VoterError> {
        let Chunk { transfer, offset, total, bytes, .. } = chunk;
        let known = self.incoming().take().filter(|known| (known.from, known.transfer) == (from, transfer));
        let mut file = match known {
            Some(known) if offset > 0 => known.file,
            Some(_) | None if offset == 0 => {
                let snapshots = Arc::clone(&self.snapshots);
                let begun = tokio::task::spawn_blocking(move || snapshots.begin_for(total)).await;
                begun??
            }
            Some(_) | None => return Err(VoterError::SnapshotReplaced),
        };

        let end = offset.saturating_add(bytes.len() as u64);
        if file.length() != offset || end > total || (bytes.is_empty() && end < total) {
            return Err(VoterError::InvalidChunk);
        }

        let added = tokio::task::spawn_blocking(move || file.append(&bytes).map(|()| file)).await;
        let file = added??;
        if end == total {
            return Ok(Some(file));
        }
        self.incoming().get_or_insert(IncomingSnapshot { from, transfer, file });
        Ok(None)
    }

    fn incoming(&self) -> parking_lot::MutexGuard<'_, Option<IncomingSnapshot>> {
        self.incoming.lock()
    }

    /// Waits until the entry at `index` is applied locally. Returns false on timeout or if this voter has
    /// stopped.
    pub(super) async fn wait_for_applied(&self, index: u64, within: Duration) -> bool {
        let mut applied = self.reader.applied();
        let reached = applied.wait_for(|applied| applied.is_some_and(|applied| applied >= index));
        let mut ended = self.ended.subscribe();
        tokio::select! {
            reached = tokio::time::timeout(within, reached) => matches!(reached, Ok(Ok(_))),
            _ = ended.wait_for(Option::is_some) => false,
        }
    }
}

fn encode_result<T: serde::Serialize, E: std::error::Error + Send + Sync + 'static>(
    result: Result<T, E>,
) -> Result<Bytes, VoterError> {
    reply(&result.map_err(VoterError::raft)?)
}
