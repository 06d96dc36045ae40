//! OpenRaft's network traits, implemented on [`Peers`].
//!
//! Invariants:
//! - A failed call is reported as unreachable, never as agreement.
//! - No message exceeds the transport's limit. Appends are truncated and snapshots are sent in chunks.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use openraft::entry::RaftEntry;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{BasicNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::machine::StateReader;
use super::pace::{Pace, Recipient};
use super::snapshot::SnapshotFile;
use super::wire::{AppendReply, VoteCall};
use super::{Snapshot, TypeConfig, Vote, coding};
use crate::peer::message::{Chunk, Frame, Kind, RaftId, SnapshotChunkReply, node_of};
use crate::peer::{AddressSource, Peers};

/// Maximum size of the entries in one append. At least one entry is always sent, and an entry is far below
/// the message limit.
const APPEND_BYTES: u64 = 4 << 20;
/// Bytes of a snapshot in one message.
pub const CHUNK_BYTES: usize = 1 << 20;
/// Timeout for an append with entries. It includes the follower's disk sync.
const APPEND_MAX: Duration = Duration::from_secs(2);
const CHUNK_MAX: Duration = Duration::from_secs(5);
/// Timeout for the last chunk, which is acknowledged only after the snapshot is installed.
const INSTALL_MAX: Duration = Duration::from_secs(60);

type AppendOutcome = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Sends this voter's Raft messages.
#[derive(Clone)]
pub struct Network {
    pub(crate) peers: Arc<dyn Peers>,
    pub(crate) me: RaftId,
    pub(crate) store: u64,
    pub(crate) group: u16,
    /// The state of group 0, which records the identity of each member.
    pub(crate) nodes: StateReader,
    pub(crate) reader: StateReader,
    pub(crate) pace: Pace,
}

/// The Raft client for one peer.
pub struct RaftPeerClient {
    network: Network,
    to: RaftId,
    appends: Appends,
}

/// What OpenRaft sends as appends through one client.
enum Appends {
    Log,
    Heartbeats { last: Option<Instant> },
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = RaftPeerClient;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> RaftPeerClient {
        self.peers.set_address(node_of(target), AddressSource::Membership, &node.addr);
        RaftPeerClient { network: self.clone(), to: target, appends: Appends::Log }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> RaftPeerClient {
        RaftPeerClient { appends: Appends::Heartbeats { last: None }, ..self.new_client(target, node).await }
    }
}

fn unreachable(why: impl ToString) -> Unreachable<TypeConfig> {
    Unreachable::from_string(why)
}

impl Network {
    /// Sends a message to another voter and waits for its answer.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        to: RaftId,
        kind: Kind,
        body: impl Serialize,
        deadline: Duration,
    ) -> Result<T, Unreachable<TypeConfig>> {
        let Self { peers, me, store, group, nodes, .. } = self;
        let to_store = nodes.read(|state| state.store_of(to));
        let frame = Frame { from: *me, store: *store, to, to_store, body };
        let payload = coding::encode(&frame).map_err(unreachable)?;
        let answer =
            peers.call(node_of(to), *group, kind, payload.into(), deadline).await.map_err(unreachable)?;
        coding::decode(&answer).map_err(unreachable)
    }
}

impl RaftPeerClient {
    async fn call<T: DeserializeOwned>(
        &self,
        kind: Kind,
        body: impl Serialize,
        deadline: Duration,
    ) -> Result<T, Unreachable<TypeConfig>> {
        self.network.call(self.to, kind, body, deadline).await
    }

    fn recipient(&self) -> Recipient {
        let Network { me, nodes, reader, pace, .. } = &self.network;
        Recipient {
            leader: *me,
            member: self.to,
            pace: pace.clone(),
            group: reader.clone(),
            nodes: nodes.clone(),
        }
    }
}

/// Truncates an append to `APPEND_BYTES`.
fn truncate_append(request: &mut AppendEntriesRequest<TypeConfig>) -> io::Result<()> {
    let mut bytes = 0;
    let mut keep = 0;
    for entry in &request.entries {
        bytes += coding::encoded_bytes(entry)?;
        if keep > 0 && bytes > APPEND_BYTES {
            break;
        }
        keep += 1;
    }

    request.entries.truncate(keep);
    Ok(())
}

impl RaftNetworkV2<TypeConfig> for RaftPeerClient {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        mut request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> AppendOutcome {
        let deadline = if request.entries.is_empty() { option.soft_ttl() } else { APPEND_MAX };
        truncate_append(&mut request).map_err(unreachable)?;
        let reply: AppendReply = self.call(Kind::Append, &request, deadline).await?;

        let last = request.entries.last().map(RaftEntry::log_id).or(request.prev_log_id);
        let result = reply.into_result(request.prev_log_id, last);
        Ok(result.ok_or_else(|| unreachable("the peer reported a conflict before the first entry"))?)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendOutcome>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let recipient = self.recipient();
        let appends = match &mut self.appends {
            Appends::Log => recipient.paced(input).boxed(),
            Appends::Heartbeats { last: Some(last) } if recipient.can_skip_heartbeat(*last) => {
                futures::stream::empty().boxed()
            }
            Appends::Heartbeats { last } => {
                *last = Some(Instant::now());
                input.boxed()
            }
        };
        stream_append_sequential(self, appends, option)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        Ok(self.call(Kind::Vote, VoteCall::from(request), option.soft_ttl()).await?)
    }

    // OpenRaft's default implementation would grant every pre-vote.
    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        Ok(self.call(Kind::PreVote, VoteCall::from(request), option.soft_ttl()).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            closed = cancel => Err(closed.into()),
            sent = self.send_snapshot(vote, &snapshot) => Ok(sent?),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        Ok(self.call(Kind::TransferLeader, &request, option.soft_ttl()).await?)
    }
}

impl RaftPeerClient {
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: &Snapshot,
    ) -> Result<SnapshotResponse<TypeConfig>, Unreachable<TypeConfig>> {
        let transfer = rand::random();
        let total = snapshot.snapshot.length();
        let mut at = 0;

        loop {
            let file = snapshot.snapshot.clone();
            let part = tokio::task::spawn_blocking(move || file.read_chunk(at, CHUNK_BYTES)).await;
            let bytes = part.map_err(unreachable)?.map_err(unreachable)?;
            let end = at + bytes.len() as u64;
            let last = end == total;

            let chunk = Chunk { transfer, vote, meta: snapshot.meta.clone(), offset: at, total, bytes };
            let deadline = if last { INSTALL_MAX } else { CHUNK_MAX };
            match self.call(Kind::Snapshot, &chunk, deadline).await? {
                SnapshotChunkReply::Done(vote) => return Ok(SnapshotResponse::new(vote)),
                SnapshotChunkReply::More if last => {
                    return Err(unreachable("the peer expected more data after the last snapshot chunk"));
                }
                SnapshotChunkReply::More => at = end,
            }
        }
    }
}
