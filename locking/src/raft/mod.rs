//! Adapts OpenRaft to our storage and transport. Only this module and `server` use OpenRaft directly.
//!
//! The log ([`log`], [`store`]) and the snapshot ([`snapshot`]) are authoritative, and are written through
//! `Fs`. The applied state ([`machine`]) is in memory. Its cache in sled ([`sled_cache`]) only speeds up a restart.

pub mod coding;
pub mod frame;
pub mod log;
pub mod machine;
pub mod network;
pub mod pace;
pub mod sled_cache;
pub mod snapshot;
pub mod store;
pub(crate) mod wire;

use openraft::type_config::alias;

openraft::declare_raft_types!(
    /// The OpenRaft type parameters of all groups.
    pub TypeConfig:
        D = crate::command::Proposal,
        R = crate::command::Answer,
        NodeId = u64,
        Node = openraft::BasicNode,
);

pub type LogId = alias::LogIdOf<TypeConfig>;
pub type Vote = alias::VoteOf<TypeConfig>;
pub type Entry = alias::EntryOf<TypeConfig>;
pub type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
pub type Snapshot = alias::SnapshotOf<TypeConfig, snapshot::SnapshotFile>;
pub type Raft = openraft::Raft<TypeConfig, machine::Machine>;
