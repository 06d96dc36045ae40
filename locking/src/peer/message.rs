//! Messages between the nodes of one site.
//!
//! A message has a kind and a payload encoded by [`crate::raft::coding`]: a format version, then the value.
//! New variants are appended. An older node refuses variants that it does not know.
//!
//! Invariants:
//! - A message between members names the instance and store of its sender and, as far as known, of its
//!   recipient. So a replacement disk never receives messages meant for the lost one, and two groups founded
//!   with the same node ids never mix (L-RS2).

use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::command::{Answer, NodeId, Request, SessionId};
use crate::marks::{Mark, Marks};
use crate::peer::error::VoterError;
use crate::raft::{SnapshotMeta, Vote, coding};

/// The permanent id of a voter: the node id in the low 8 bits, and the instance number above them (L-RS2).
pub type RaftId = u64;

pub fn raft_id(node: u8, instance: u64) -> RaftId {
    u64::from(node) | instance << 8
}

pub fn node_of(id: RaftId) -> u8 {
    id.to_le_bytes()[0]
}

pub fn instance_of(id: RaftId) -> u64 {
    id >> 8
}

/// The type of a message's payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Requests a node's identity. Non-members also answer it.
    Hello,
    Append,
    Vote,
    PreVote,
    Snapshot,
    TransferLeader,
    /// A `VoterRequest`, usually addressed to the leader.
    Request,
    /// Requests the random id of the node's process. With `true`, the reply takes [`WATCH_FOR`], so that the caller
    /// notices at once if the connection closes.
    Watch,
}

pub(crate) const WATCH_FOR: Duration = Duration::from_secs(30);

impl Kind {
    pub const ALL: [Self; 8] = [
        Self::Hello,
        Self::Append,
        Self::Vote,
        Self::PreVote,
        Self::Snapshot,
        Self::TransferLeader,
        Self::Request,
        Self::Watch,
    ];

    /// The number that represents this kind on the wire. Number 8 must not be used again.
    pub fn number(self) -> u32 {
        match self {
            Self::Hello => 1,
            Self::Append => 2,
            Self::Vote => 3,
            Self::PreVote => 4,
            Self::Snapshot => 5,
            Self::TransferLeader => 6,
            Self::Request => 7,
            Self::Watch => 9,
        }
    }

    pub fn from_number(number: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.number() == number)
    }
}

/// A message between two members.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Frame<T> {
    pub from: RaftId,
    pub store: u64,
    pub to: RaftId,
    /// The recipient's store id, as known to the sender.
    pub to_store: Option<u64>,
    pub body: T,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub site: u8,
    pub voters: Vec<u8>,
    /// Asks the recipient to check which process answers at the sender's address.
    pub look: bool,
}

/// A node's progress in joining a site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum JoinPhase {
    /// The node has never been a member.
    Blank,
    /// The node's log contains at most the founding membership.
    Forming,
    Member,
    /// The node's state was rebuilt from the volumes, and its log has no later entries.
    Rebuilt,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HelloReply {
    pub store: u64,
    pub phase: JoinPhase,
    /// The voters in the responder's configuration.
    pub voters: Vec<u8>,
    pub site: u8,
    /// The responder's latest mark.
    pub mark: Option<Mark>,
    pub remembers: Vec<KnownStore>,
    /// Store id and mark of the process that answered at the requester's address, if that check was
    /// requested.
    pub there: Option<(u64, Option<Mark>)>,
}

/// One node's record of a member's store, used to detect a rollback (L-RS2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownStore {
    pub node: NodeId,
    pub store: u64,
    pub mark: Option<Mark>,
    /// The last log index that the member acknowledged. Known only to the leader.
    pub reached: Option<u64>,
}

/// One piece of a snapshot transfer. The last piece completes the transfer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Chunk {
    /// Random id of the transfer.
    pub transfer: u64,
    pub vote: Vote,
    pub meta: SnapshotMeta,
    pub offset: u64,
    pub total: u64,
    pub bytes: Vec<u8>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum SnapshotChunkReply {
    More,
    Done(Vote),
}

/// A membership change or another operator action on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberChange {
    /// Adds a node as a learner, and promotes it to a voter once it has caught up.
    Add {
        node: u8,
        address: String,
    },
    Remove {
        node: u8,
    },
    /// Makes this voter the leader of group 0. The bucket groups are balanced automatically
    /// ([`crate::leaders`]).
    TransferLeader {
        node: u8,
    },
    /// Declares that all processes of the node that have a session are dead, which frees their buckets at
    /// once (L-LE4).
    ///
    /// Use it when the machine is powered off or fenced, or the orchestrator confirms that the container is
    /// gone. An unresponsive node is not proof. If a process is in fact alive, no acknowledged change is lost
    /// and its further changes are refused. However, it can serve stale reads until its lease expires (J6).
    Dead {
        node: u8,
    },
    /// Drains a node. It gets no new buckets as long as another node can take them.
    Drain {
        node: u8,
    },
    /// Lets a drained node receive buckets again.
    Undrain {
        node: u8,
    },
    /// Like `Remove`, but it spares a later instance of the node.
    RemoveInstance {
        node: u8,
        instance: u64,
    },
}

impl MemberChange {
    /// Whether the change only writes a few log entries. Such a change is retried after a short timeout.
    pub(crate) fn is_brief(&self) -> bool {
        match self {
            Self::Add { .. }
            | Self::Remove { .. }
            | Self::RemoveInstance { .. }
            | Self::TransferLeader { .. } => false,
            Self::Dead { .. } | Self::Drain { .. } | Self::Undrain { .. } => true,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum VoterRequest {
    Propose {
        request: Arc<Request>,
        /// Sequence number of the same client's request that the leader must already have started in this
        /// term.
        after: Option<u64>,
    },
    ReadIndex,
    Renew {
        session: SessionId,
    },
    /// Asks under which Raft id this store may participate.
    Join {
        node: u8,
        store: u64,
        /// Empty if the store has never been a member.
        marks: Marks,
    },
    Change(MemberChange),
    /// Asks which leader the node has heard from recently. Followers also answer it.
    Leader,
    /// Asks whether the node would accept leadership of the group. Followers also answer it.
    WouldLead,
    /// Asks the recipient to dial a node, and to say whether that process is gone. Followers also answer it.
    IsGone {
        node: u8,
        process: u64,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum VoterReply {
    Answer(Answer),
    /// Log index up to which a reader must have applied.
    Index(u64),
    Renewed {
        index: u64,
        live: bool,
    },
    Join(JoinVerdict),
    Changed,
    /// The responder is not the leader. Contains the leader's node id, if known.
    NotLeader(Option<u8>),
    /// A temporary failure. The request may or may not have been applied.
    Again(String),
    /// A permanent failure, with the reason.
    Failed(String),
    Leader(Option<u8>),
    /// Positive reply to [`VoterRequest::WouldLead`]. A node declines with `Failed`.
    Willing,
    Gone(bool),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum JoinVerdict {
    As(RaftId),
    /// The node has not been added to the site.
    NotMember,
    OtherStore,
    Removed,
    /// The store was restored from an older copy, or cloned (L-RS2).
    PutBack,
    /// Another process answers at this node's address.
    Elsewhere,
}

/// Decodes a peer's message. The error text is meant for an operator.
pub(crate) fn decode<T: DeserializeOwned>(what: Kind, bytes: &[u8]) -> Result<T, VoterError> {
    coding::decode(bytes).map_err(|error| VoterError::Undecodable { what, error })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_raft_id_encodes_the_node_and_the_instance() {
        assert_eq!(raft_id(3, 0), 3, "a founding voter has the number of its node");
        let id = raft_id(255, 1 << 40);
        assert_eq!((node_of(id), instance_of(id)), (255, 1 << 40));
    }

    #[test]
    fn each_kind_has_a_unique_wire_number() {
        for kind in Kind::ALL {
            assert_eq!(Kind::from_number(kind.number()), Some(kind));
        }
        assert_eq!(Kind::from_number(0), None);
        assert_eq!(Kind::from_number(10), None);
    }

    #[test]
    fn garbage_is_refused_with_advice_for_the_operator() {
        let garbage: [&[u8]; 4] = [&[], &[2], &[1, 255, 255, 255], &[1, 7, 0, 0, 0, 0]];
        for bytes in garbage {
            let error = decode::<Frame<VoterRequest>>(Kind::Request, bytes).expect_err("garbage");
            assert!(error.to_string().contains("one version"), "{error}");
        }
    }
}
