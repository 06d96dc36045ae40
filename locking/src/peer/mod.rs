//! Transport between the nodes of a site. `Peers` sends messages and `PeerHandler` receives them.
//!
//! Invariants:
//! - A call ends with a reply, a refusal or a timeout. After a timeout, the outcome is unknown.
//! - The handler also replies before its voter starts and after it stops. It reports that state.
//! - The sender's identity comes from the transport, never from the message.

pub(crate) mod error;
pub mod grpc;
pub mod message;
pub mod sim;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rpc::coordination::{CallError, Refused};

use crate::clock::boottime;
use crate::peer::error::VoterError;
use crate::raft::coding;
use crate::server::VoterCore;
use message::{Hello, HelloReply, JoinPhase, Kind, WATCH_FOR};

/// Maximum size of one message.
pub const MESSAGE_BYTES_MAX: usize = rpc::coordination::MESSAGE_BYTES_MAX;

/// Sends messages to other nodes.
pub trait Peers: Send + Sync + 'static {
    /// Sends a message to the voter of `group` on node `to`, and waits up to `deadline` for the reply.
    fn call(
        &self,
        to: u8,
        group: u16,
        kind: Kind,
        payload: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallError>>;

    /// Records what `source` says about a member's address. An empty address withdraws that.
    fn set_address(&self, node: u8, source: AddressSource, address: &str);
}

/// Where a member's address comes from. A later source takes precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AddressSource {
    /// Raft's copy. It serves a node that has no roster, and whose file lacks the member.
    Membership,
    /// The roster, or the configuration file.
    Site,
    /// The address that the leader is trying, while it adds or moves the member.
    Trial,
}

/// The transport of a single-node site. Every call fails.
pub(crate) struct NoPeers;

impl Peers for NoPeers {
    fn call(
        &self,
        to: u8,
        _: u16,
        _: Kind,
        _: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        Box::pin(async move {
            Err(CallError::NoAnswer(format!("cannot reach node {to}: no peers are configured")))
        })
    }

    fn set_address(&self, _: u8, _: AddressSource, _: &str) {}
}

/// Dispatches incoming messages to this node's voters. It is created first, so that it can reply while they
/// start.
pub struct PeerHandler {
    groups: Mutex<BTreeMap<u16, GroupEndpoint>>,
    /// Tells this process from an earlier one at the same address.
    process: u64,
    /// The boot time of the last call from another node.
    last_call: Mutex<Duration>,
}

impl Default for PeerHandler {
    fn default() -> Self {
        Self { groups: Mutex::default(), process: rand::random(), last_call: Mutex::new(boottime()) }
    }
}

/// The recipient of one group's messages.
#[derive(Clone, Default)]
pub(crate) enum GroupEndpoint {
    #[default]
    Absent,
    /// The node is new or is still verifying its identity. It answers only `Hello`.
    Waiting(HelloReply),
    Voter(Weak<VoterCore>),
}

impl PeerHandler {
    pub fn new() -> Arc<Self> {
        Arc::new(Self::default())
    }

    pub(crate) fn register(&self, group: u16, behind: GroupEndpoint) {
        self.groups.lock().insert(group, behind);
    }

    /// Unregisters a voter, unless a newer voter has already replaced it.
    pub(crate) fn unregister(&self, voter: &Arc<VoterCore>) {
        let mut behind = self.groups.lock();
        let is_it = |behind: &GroupEndpoint| matches!(behind, GroupEndpoint::Voter(weak) if weak.ptr_eq(&Arc::downgrade(voter)));
        if behind.get(&voter.group).is_some_and(is_it) {
            behind.remove(&voter.group);
        }
    }

    pub(crate) fn since_last_call(&self) -> Duration {
        boottime().saturating_sub(*self.last_call.lock())
    }

    fn endpoint(&self, group: u16) -> GroupEndpoint {
        self.groups.lock().get(&group).cloned().unwrap_or_default()
    }

    /// Handles a message from a node of this site.
    pub fn handle(
        &self,
        from: u8,
        group: u16,
        kind: u32,
        payload: Bytes,
    ) -> BoxFuture<'_, Result<Bytes, Refused>> {
        *self.last_call.lock() = boottime();
        Box::pin(async move {
            let kind = Kind::from_number(kind).ok_or_else(|| {
                Refused(format!(
                    "unknown message kind {kind}: run one version of roost on all nodes of a site"
                ))
            })?;
            if payload.len() > MESSAGE_BYTES_MAX {
                return Err(Refused(format!("a message of {} bytes is too long", payload.len())));
            }

            if kind == Kind::Watch {
                if message::decode(kind, &payload)? {
                    tokio::time::sleep(WATCH_FOR).await;
                }
                return Ok(reply(&self.process)?);
            }

            match self.endpoint(group) {
                GroupEndpoint::Absent if group > 0 => Err(Refused(format!(
                    "group {group} of the coordination service is not running at this node: it is starting, or \
                 cluster.groups differs between the nodes of this site"
                ))),
                GroupEndpoint::Absent => {
                    Err(Refused("the coordination service of this node is not running".to_owned()))
                }
                GroupEndpoint::Waiting(here) => match kind {
                    Kind::Hello => Ok(answer_hello(&payload, &here)?),
                    Kind::Append
                    | Kind::Vote
                    | Kind::PreVote
                    | Kind::Snapshot
                    | Kind::TransferLeader
                    | Kind::Request
                    | Kind::Watch => {
                        Err(Refused("this node is still starting and has not joined the site yet".to_owned()))
                    }
                },
                GroupEndpoint::Voter(core) => match core.upgrade() {
                    Some(core) => Ok(core.handle(from, kind, payload).await?),
                    None => Err(Refused("the coordination service of this node has stopped".to_owned())),
                },
            }
        })
    }
}

impl rpc::coordination::Handler for PeerHandler {
    async fn call(&self, envelope: rpc::coordination::Envelope) -> Result<Bytes, Refused> {
        self.handle(envelope.from, envelope.group, envelope.kind, envelope.payload).await
    }
}

pub(crate) fn answer_hello(payload: &[u8], here: &HelloReply) -> Result<Bytes, VoterError> {
    let hello: Hello = message::decode(Kind::Hello, payload)?;
    if hello.site != here.site {
        return Err(VoterError::WrongSite { theirs: hello.site, ours: here.site });
    }
    reply(here)
}

pub(crate) fn reply<T: serde::Serialize>(value: &T) -> Result<Bytes, VoterError> {
    coding::encode(value).map(Bytes::from).map_err(VoterError::from)
}

impl HelloReply {
    pub(crate) fn is_new(&self) -> bool {
        match self.phase {
            JoinPhase::Blank | JoinPhase::Forming | JoinPhase::Rebuilt => true,
            JoinPhase::Member => false,
        }
    }
}
