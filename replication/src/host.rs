//! What the replication engine needs from the node that it runs on.
//!
//! The node implements these traits, so this crate knows nothing of Raft, sessions or the account registry.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use account::Snapshot;
use account::handle::AccountHandle;
use async_trait::async_trait;
use auth::{Authenticator, UserName, UserRecord};
use model::ownership::OwnerNode;
use model::{AccountId, Epoch, SiteId};
use rpc::replication::{AccountChange, Receipt};
use store::volume_io::VolumeIo;
use tokio::sync::watch;

use super::standby::Standby;

/// One of the node's own errors, whose types this crate cannot name.
pub type HostError = Box<dyn std::error::Error + Send + Sync>;

/// The node that the engine runs on. An error's text goes to the peer site or into the replication status.
#[async_trait]
pub trait Host: SiteOwnership + AccountLifecycle {
    fn auth(&self) -> &Authenticator;

    fn volume(&self) -> &(dyn VolumeIo + 'static);

    fn standby(&self) -> &Arc<Standby>;

    /// All accounts that this node has registered, including those that are currently closed.
    fn accounts(&self) -> Vec<Arc<dyn Replica>>;

    /// Whether the user has a home directory. Checking does not create one.
    async fn has_home(&self, user: &UserRecord) -> Result<bool, HostError>;

    /// Opens a user's account. A new account gets no mailboxes, because the peer may already have them.
    async fn open(&self, user: &UserRecord) -> Result<Arc<dyn Replica>, HostError>;

    /// Searches the mail tree for these accounts, and returns the names that their homes reveal.
    async fn find_names(
        &self,
        accounts: HashSet<AccountId>,
    ) -> Result<HashMap<AccountId, UserName>, HostError>;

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

/// Deletion and renaming of whole accounts, which are not recorded in an account's journal.
#[async_trait]
pub trait AccountLifecycle: Send + Sync {
    async fn delete(&self, user: &UserRecord, deletion: Deletion) -> Result<(), HostError>;

    /// Gives the user's account to the name `to`. `successor` is the account name for a later user of the old name.
    async fn rename(&self, user: UserRecord, to: UserName, successor: UserName) -> Result<(), HostError>;

    /// Unix time in microseconds of the account's last deletion, or 0 if it was never deleted.
    async fn deleted_at(&self, account: AccountId) -> Result<u64, HostError>;

    /// A counter that changes when this node deletes an account.
    fn deletion_count(&self) -> u64;

    /// Records that `site` still has to apply the deletion made at `at_us`.
    async fn queue_deletion(&self, site: String, user: UserRecord, at_us: u64) -> Result<(), HostError>;

    /// Lists the deletions that `site` has not confirmed, each with the path of its record.
    async fn queued_deletions(&self, site: &str) -> Result<Vec<(PathBuf, AccountChange)>, HostError>;

    /// Removes the record of a deletion that the peer site has confirmed.
    async fn confirm_deletion(&self, record: PathBuf) -> Result<(), HostError>;
}

/// This site's copy of an account.
pub trait Replica: AccountHandle {
    /// Subscribes to new snapshots.
    fn watch(&self) -> watch::Receiver<Option<Arc<Snapshot>>>;

    /// Whether the account has moved to another node. If it returns, it gets a new handle.
    fn has_moved(&self) -> bool;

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

/// A request to delete an account.
#[derive(Clone)]
pub struct Deletion {
    pub at_us: u64,
    /// The site where the operator deleted the account, if it is not this one.
    pub from: Option<String>,
    /// The peer sites to notify.
    pub notify: Vec<String>,
}

/// Maximum wait for the peer sites to send back changes that were lost here.
pub const RETURN_WAIT: Duration = Duration::from_secs(10);
