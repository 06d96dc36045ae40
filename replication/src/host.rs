//! What the replication engine needs from the node that it runs on.
//!
//! The node implements these traits, so this crate knows nothing of Raft, sessions or the account registry.

use std::sync::Arc;
use std::time::Duration;

use account::Snapshot;
use account::handle::AccountHandle;
use async_trait::async_trait;
use auth::{Authenticator, UserName, UserRecord};
use catalog::{AccountRecord, Catalog, Entry, Generation};
use model::ownership::OwnerNode;
use model::user_pattern::AccountNames;
use model::{AccountId, Epoch, SiteId, VersionVector};
use rpc::replication::Receipt;
use store::volume_io::VolumeIo;
use tokio::sync::watch;

use super::standby::Standby;

/// One of the node's own errors, whose types this crate cannot name.
pub type HostError = Box<dyn std::error::Error + Send + Sync>;

/// The node that the engine runs on. An error's text goes to the peer site or into the replication status.
#[async_trait]
pub trait Host: SiteOwnership + SiteCatalog {
    fn auth(&self) -> &Authenticator;

    fn volume(&self) -> &(dyn VolumeIo + 'static);

    fn standby(&self) -> &Arc<Standby>;

    /// The accounts that are in use, have work to do or lack bodies.
    fn active_accounts(&self) -> Vec<Arc<dyn Replica>>;

    /// Whether the user has a home directory, other than what a deletion has left. Checking does not create one.
    async fn has_home(&self, user: &UserRecord) -> Result<bool, HostError>;

    /// Opens one generation of a user's account. A new account gets no mailboxes, because the peer may already have
    /// them. Returns `None` if the generation has been deleted, without starting the next one.
    async fn open(&self, user: &UserRecord, of: Generation) -> Result<Option<Arc<dyn Replica>>, HostError>;

    /// The committed version of each account, where that is known without opening it and no body is pending.
    async fn closed_versions(&self, entries: &[Entry]) -> Result<Vec<Option<ClosedVersion>>, HostError>;

    /// Whether every node of this site has sent all its accounts to `site`.
    async fn has_sent_all(self: Arc<Self>, site: &str) -> bool;

    /// Ends every client session on this node.
    fn disconnect_all(&self, reason: &'static str);
}

/// This node's view of its site's coordination state. Only `require_owner` waits.
#[async_trait]
pub trait SiteOwnership: Send + Sync {
    fn owner(&self, account: AccountId) -> OwnerNode;

    /// Waits for a handover to end, and then up to `wait` for an owner. Unless this node is the owner, returns
    /// the receipt that redirects or defers the peer.
    async fn require_owner(&self, account: AccountId, wait: Duration) -> Result<(), Receipt>;

    /// Whether this node owns the account under a valid lease and is not handing it over.
    fn is_serving(&self, account: AccountId) -> bool;

    /// Changes whenever an account may have a new owner.
    fn ownership_version(&self) -> watch::Receiver<u64>;

    /// The epoch under which this node holds the bucket.
    fn epoch(&self, bucket: u16) -> Option<Epoch>;

    /// All accounts of this site that have a witness, whatever the user database says.
    fn stored_accounts(&self) -> Vec<AccountId>;

    /// The highest mod-sequence in the account's witness, or 0 if it has none.
    fn last_change(&self, account: AccountId) -> u64;

    /// The last journal LSN in the account's witness, or 0 if it has none.
    fn last_record(&self, account: AccountId) -> u64;
}

/// This site's account catalog, and the work that its records call for.
#[async_trait]
pub trait SiteCatalog: Send + Sync {
    fn catalog(&self) -> &Catalog;

    /// Reads what the other nodes have recorded.
    async fn refresh_catalog(&self) -> Result<(), HostError>;

    /// Merges a peer's records: durably, unless the volume is full or read-only.
    async fn commit(&self, records: Vec<AccountRecord>) -> Result<(), HostError>;

    /// Carries out any pending deletion or rename of an account that this node owns.
    async fn settle(&self, key: &UserName) -> Result<(), HostError>;

    /// The user for whom an account is opened, whether or not the user database has one.
    async fn user_of(&self, entry: &Entry) -> Result<UserRecord, HostError>;

    /// Records that a peer's account and that of `user` belong to one person, so that one takes the other's mail.
    /// This node must own the account of `user`.
    async fn join_aliases(&self, theirs: &Entry, user: &UserRecord) -> Result<(), HostError>;
}

/// One generation of an account. What is known about it says nothing about the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GenerationId {
    pub account: AccountId,
    pub generation: Generation,
}

impl GenerationId {
    pub(crate) fn current(catalog: &Catalog, account: AccountId) -> Self {
        let generation = catalog.read().get(account).map_or(0, |entry| entry.record.generation());
        Self { account, generation }
    }

    #[cfg(test)]
    pub(crate) fn from_bytes(id: [u8; 16]) -> Self {
        Self { account: AccountId::from_bytes(id), generation: 0 }
    }
}

/// The changes that an account has at the end of its journal.
#[derive(Clone, Debug)]
pub struct ClosedVersion {
    pub lsn: u64,
    pub seen: VersionVector,
    /// True if a peer site had not acknowledged all of them when the account was closed.
    pub had_unsent: bool,
}

/// This site's copy of an account.
pub trait Replica: AccountHandle {
    /// The generation whose mail this handle has.
    fn generation(&self) -> Generation;

    /// The names by which rules select the account now.
    fn names(&self) -> AccountNames;

    fn generation_id(&self) -> GenerationId {
        GenerationId { account: self.id(), generation: self.generation() }
    }

    /// Whether another site created the account, and its first copy has yet to arrive.
    fn awaits_first_copy(&self) -> bool;

    /// Records that this site has all that a peer had when it opened its stream.
    fn on_copy_received(&self);

    /// Records that no peer has anything of the account, so that nothing has to wait for their copies.
    fn on_no_other_copy(&self);

    /// Subscribes to new snapshots.
    fn watch(&self) -> watch::Receiver<Option<Arc<Snapshot>>>;

    /// Whether the account has moved to another node. If it returns, it gets a new handle.
    fn has_moved(&self) -> bool;

    /// Whether the free space of the account's volume has fallen into the reserve, so that new mail must be refused.
    fn is_volume_full(&self) -> bool;

    /// The result of [`store::dovecot::Guids::read_lines`]. Blocking.
    fn guid_lines(&self) -> nfs_compat::Result<Vec<u8>>;

    /// Whether the store links new messages, so that they must be files.
    fn links_files(&self) -> bool;

    /// Since when at least one message body has been pending.
    fn pending_bodies_since_us(&self) -> Option<u64>;

    /// Records that a peer site has changes that were made and lost here.
    fn on_rollback_detected(&self);

    /// Records that `site` has no changes that are lost here, or has returned them all.
    fn on_no_rollback(&self, site: SiteId);

    /// Releases the requests that wait for the rollback check.
    fn end_rollback_wait(&self);
}

/// Maximum wait for the peer sites to send back changes that were lost here.
pub const RETURN_WAIT: Duration = Duration::from_secs(10);
