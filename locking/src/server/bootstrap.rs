//! Determines at startup whether this node is a founder, an existing member, or a new node that must be
//! added.
//!
//! A site bootstraps itself. Once a majority of the configured nodes are up and new, they initialize Raft
//! with all configured nodes as voters. Every founder uses the same membership, so any number of them can do
//! this and still form one group.
//!
//! Invariants:
//! - A node never founds a site if the volume was served before or a reachable node is already a member. Such
//!   a node has lost its disk or is joining late, so it asks the leader for its Raft id.
//! - A new store participates only under its assigned Raft id, which it first writes to disk (L-RS2, A-5).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nfs_compat::Fs;
use serde::{Deserialize, Serialize};

use super::identity::{duplicate_node_message, stale_store_message};
use super::{RETRY_EVERY, StartError, VoterOptions};
use crate::marks::Marks;
use crate::peer::message::{
    Frame, Hello, HelloReply, JoinPhase, JoinVerdict, Kind, RaftId, VoterReply, VoterRequest, decode, raft_id,
};
use crate::peer::{GroupEndpoint, Peers};
use crate::raft::coding;

const HELLO_TIMEOUT: Duration = Duration::from_millis(500);
const JOIN_MAX: Duration = Duration::from_secs(3);
const POLL_EVERY: Duration = Duration::from_millis(150);
/// Number of polls between log messages while the node waits.
const LOG_EVERY: u32 = 200;
/// How many `JoinVerdict::Elsewhere` results a new node tolerates before it concludes that its node id is in use.
const DUPLICATE_ID_RETRIES: u32 = 40;
const IDENTITY_BYTES_MAX: u64 = 4096;

/// The contents of `raft/member`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    pub node: u8,
    pub id: RaftId,
    /// The id of the group 0 store that this identity belongs to.
    pub store: u64,
    /// The store ids of the bucket groups. Empty until those stores are created.
    pub shards: Vec<u64>,
}

/// The format of [`Identity`] before bucket groups were added.
#[derive(Deserialize)]
struct IdentityWithoutGroups {
    node: u8,
    id: RaftId,
    store: u64,
}

impl Identity {
    /// Decodes either format. The old one is shorter, so the two cannot be confused.
    pub(super) fn decode(bytes: &[u8]) -> std::io::Result<Self> {
        coding::decode(bytes).or_else(|_| {
            let IdentityWithoutGroups { node, id, store } = coding::decode(bytes)?;
            Ok(Self { node, id, store, shards: Vec::new() })
        })
    }
}

fn path(state_dir: &Path) -> PathBuf {
    state_dir.join("raft").join("member")
}

/// Reads this node's identity and checks it against the configuration and the store. Blocking.
pub(super) fn read(options: &VoterOptions, store: u64, blank: bool) -> Result<Option<Identity>, StartError> {
    let path = path(&options.state_dir);
    if !options.fs.exists(&path)? {
        // Versions without multi-node support wrote no identity file. Their voters are founders.
        let id = raft_id(options.node_id, 0);
        let founder = Identity { node: options.node_id, id, store, shards: Vec::new() };
        return Ok((!blank).then_some(founder));
    }

    let bytes = options.fs.read(&path, IDENTITY_BYTES_MAX)?;
    let identity = Identity::decode(&bytes)
        .map_err(|error| StartError::Raft(format!("cannot decode {}: {error}", path.display())))?;
    if identity.node != options.node_id {
        return Err(StartError::OtherNode { found: identity.node, wanted: options.node_id });
    }
    if identity.store != store {
        return Err(StartError::LogLost { path: options.state_dir.join("raft") });
    }
    Ok(Some(identity))
}

/// Writes this node's identity atomically. Blocking.
pub(super) fn write(fs: &dyn Fs, state_dir: &Path, identity: &Identity) -> Result<(), StartError> {
    let bytes = coding::encode(identity).map_err(|error| StartError::Raft(error.to_string()))?;
    write_atomic(fs, &path(state_dir), &bytes).map_err(StartError::from)
}

/// Replaces a file in the `raft` directory atomically and durably.
pub(super) fn write_atomic(fs: &dyn Fs, path: &Path, bytes: &[u8]) -> nfs_compat::Result<()> {
    let unfinished = path.with_extension("new");
    if fs.exists(&unfinished)? {
        fs.unlink_auxiliary(&unfinished)?;
    }

    let file = fs.create(&unfinished)?;
    file.write_at(bytes, 0)?;
    file.sync()?;

    fs.rename(&unfinished, path)?;
    if let Some(directory) = path.parent() {
        fs.sync_dir(directory)?;
    }
    Ok(())
}

/// A node that has never been a member and needs a Raft id.
pub(super) struct JoiningNode<'a> {
    pub options: &'a VoterOptions,
    pub peers: Arc<dyn Peers>,
    pub voters: Vec<u8>,
    pub store: u64,
}

/// The role in which a node starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartRole {
    Founder,
    Member(RaftId),
}

impl JoiningNode<'_> {
    /// Polls the other nodes until this node's role is known.
    pub(super) async fn resolve_role(&self) -> Result<StartRole, StartError> {
        let node = self.options.node_id;
        let here = HelloReply {
            store: self.store,
            phase: JoinPhase::Blank,
            voters: self.voters.clone(),
            site: self.options.site,
            mark: None,
            remembers: Vec::new(),
            there: None,
        };
        if let Some(site) = &self.options.peers {
            site.handler.register(0, GroupEndpoint::Waiting(here));
        }

        let mut strange = 0;
        for turn in 0u32.. {
            let others = self.query_peers().await;
            let waits_for = match self.next_step(&others) {
                BootstrapStep::Found => return Ok(StartRole::Founder),
                // Join without founding, because the site starts from the other node's rebuilt state.
                BootstrapStep::Follow => return Ok(StartRole::Member(raft_id(node, 0))),
                BootstrapStep::WaitFor(what) => what,
                BootstrapStep::Ask => match self.ask_to_join(&others).await {
                    Some(JoinVerdict::As(id)) => return Ok(StartRole::Member(id)),
                    Some(JoinVerdict::OtherStore) => {
                        "the site to remove the instance whose state_dir was lost".to_owned()
                    }
                    Some(JoinVerdict::PutBack) => return Err(StartError::PutBack(stale_store_message(node))),
                    // The peers may not have noticed yet that this node's previous process is gone.
                    Some(JoinVerdict::Elsewhere) if strange < DUPLICATE_ID_RETRIES => {
                        strange += 1;
                        "the other nodes to notice that this node's previous process is gone".to_owned()
                    }
                    Some(JoinVerdict::Elsewhere) => {
                        return Err(StartError::AlreadyRunning(duplicate_node_message(node)));
                    }
                    // A store that was never a member cannot have been removed, so keep waiting in both
                    // cases.
                    Some(JoinVerdict::NotMember | JoinVerdict::Removed) => {
                        format!("the site to admit it, or an operator to run `roost cluster add {node}`")
                    }
                    None => "a leader of this site to answer".to_owned(),
                },
            };

            if turn % LOG_EVERY == 0 {
                tracing::info!(node, waits_for, "this node is new and is waiting to join the site");
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
        Err(StartError::Raft("gave up waiting to join the site".to_owned()))
    }

    async fn query_peers(&self) -> Vec<(u8, HelloReply)> {
        let hello = Hello { site: self.options.site, voters: self.voters.clone(), look: false };
        let Ok(payload) = coding::encode(&hello) else { return Vec::new() };
        let payload = bytes::Bytes::from(payload);

        let others = self.voters.iter().copied().filter(|other| *other != self.options.node_id);
        let calls = others.map(|other| {
            let call = self.peers.call(other, 0, Kind::Hello, payload.clone(), HELLO_TIMEOUT);
            async move {
                match call
                    .await
                    .map_err(|error| error.to_string())
                    .and_then(|here| decode(Kind::Hello, &here).map_err(|error| error.to_string()))
                {
                    Ok(here) => Some((other, here)),
                    Err(error) => {
                        tracing::debug!(other, %error, "a configured member does not answer");
                        None
                    }
                }
            }
        });
        futures::future::join_all(calls).await.into_iter().flatten().collect()
    }

    fn next_step(&self, others: &[(u8, HelloReply)]) -> BootstrapStep {
        if others.iter().any(|(_, here)| !here.is_new()) {
            return BootstrapStep::Ask;
        }
        if others.iter().any(|(_, here)| here.phase == JoinPhase::Rebuilt && here.voters == self.voters) {
            return BootstrapStep::Follow;
        }

        if let Some((other, here)) = others.iter().find(|(_, here)| here.voters != self.voters) {
            return BootstrapStep::WaitFor(format!(
                "the same [[cluster.member]] on all nodes: here {:?}, on node {other} {:?}",
                self.voters, here.voters
            ));
        }
        // Without the volume, it cannot know whether the site is new.
        if self.options.is_arbiter() {
            return BootstrapStep::WaitFor("the full nodes to found the site".to_owned());
        }
        if self.options.incarnation_floor > 0 {
            return BootstrapStep::WaitFor(
                "the other members: the volume was served before, so this node's disk is new or \
                 lost and it will not found a new site. Start the nodes that have their \
                 state_dir; if it is lost on all of them, stop them all and run `roost cluster \
                 rebuild --config FILE` on one"
                    .to_owned(),
            );
        }

        if (others.len() + 1) * 2 > self.voters.len() {
            return BootstrapStep::Found;
        }
        BootstrapStep::WaitFor(format!("a majority of the nodes {:?} to be up", self.voters))
    }

    async fn ask_to_join(&self, others: &[(u8, HelloReply)]) -> Option<JoinVerdict> {
        let node = self.options.node_id;
        let mut to_ask: Vec<u8> = others.iter().map(|(other, _)| *other).collect();
        while let Some(other) = to_ask.pop() {
            let body = VoterRequest::Join { node, store: self.store, marks: Marks::default() };
            let frame = Frame {
                from: raft_id(node, 0),
                store: self.store,
                to: raft_id(other, 0),
                to_store: None,
                body,
            };

            let payload = coding::encode(&frame).ok()?;
            let answer = self.peers.call(other, 0, Kind::Request, payload.into(), JOIN_MAX).await;
            match answer.ok().and_then(|answer| coding::decode::<VoterReply>(&answer).ok()) {
                Some(VoterReply::Join(join)) => return Some(join),
                // A node that has never been a member cannot be the leader, so another process has its node
                // id.
                Some(VoterReply::NotLeader(Some(leader))) if leader == node => {
                    return Some(JoinVerdict::Elsewhere);
                }
                Some(VoterReply::NotLeader(Some(leader))) if to_ask.contains(&leader) => {
                    to_ask.retain(|other| *other != leader);
                    to_ask.push(leader);
                }
                Some(
                    VoterReply::NotLeader(_)
                    | VoterReply::Answer(_)
                    | VoterReply::Index(_)
                    | VoterReply::Renewed { .. }
                    | VoterReply::Changed
                    | VoterReply::Leader(_)
                    | VoterReply::Willing
                    | VoterReply::Gone(_)
                    | VoterReply::Again(_)
                    | VoterReply::Failed(_),
                )
                | None => tokio::time::sleep(RETRY_EVERY).await,
            }
        }
        None
    }
}

/// The next step for a new node, given the replies of its peers.
enum BootstrapStep {
    Found,
    Follow,
    Ask,
    WaitFor(String),
}
