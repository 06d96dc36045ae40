//! The errors of calls between voters. The calling node receives their text.

use std::error::Error;
use std::io;
use std::time::Duration;

use rpc::coordination::Refused;

use super::message::Kind;
use crate::raft::SnapshotMeta;

/// Why a voter rejected a peer's message, or could not transfer its leadership.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VoterError {
    #[error(
        "cannot decode a message of kind {what:?} ({error}): run one version of roost on all \
         nodes of a site"
    )]
    Undecodable { what: Kind, error: io::Error },
    #[error("the calling node has site slot {theirs}, but this node has slot {ours}")]
    WrongSite { theirs: u8, ours: u8 },
    #[error("node {from} claims to be node {claimed}: a node may send only its own messages")]
    WrongSender { from: u8, claimed: u8 },
    #[error(
        "node {node} is instance {current} now, not {addressed}: the addressed instance has lost its disk"
    )]
    WrongInstance { node: u8, current: u64, addressed: u64 },
    #[error(
        "node {from} has node {node} registered with another disk: one of them lost its disk, or \
         belongs to a newly founded site. Find the node that does not belong, empty its \
         state_dir, and add it with `roost cluster add`"
    )]
    WrongDisk { from: u8, node: u8 },
    #[error("snapshot {inside} does not match its announced metadata {meta}")]
    WrongSnapshot { inside: Box<SnapshotMeta>, meta: Box<SnapshotMeta> },
    #[error("another snapshot transfer has replaced this one")]
    SnapshotReplaced,
    #[error("a snapshot chunk has the wrong offset or length")]
    InvalidChunk,
    #[error("a membership change is in progress")]
    MembershipChanging,
    #[error("the node has not replied recently")]
    TargetSilent,
    #[error("the node is {lacks} log entries behind")]
    TargetBehind { lacks: u64 },
    #[error("node {node} is not a voter")]
    NotVoter { node: u8 },
    #[error(
        "node {node} has not become the leader after {waited:?}: check that it is up and \
         has caught up"
    )]
    TransferTimeout { node: u8, waited: Duration },
    /// The sender is not a member, or the peer declined. The text says what to do.
    #[error("{0}")]
    Rejected(String),
    #[error(transparent)]
    Raft(Box<dyn Error + Send + Sync>),
    #[error(transparent)]
    Call(#[from] rpc::coordination::CallError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

impl VoterError {
    pub(crate) fn raft(error: impl Error + Send + Sync + 'static) -> Self {
        Self::Raft(Box::new(error))
    }
}

impl From<VoterError> for Refused {
    fn from(error: VoterError) -> Self {
        Self(error.to_string())
    }
}
