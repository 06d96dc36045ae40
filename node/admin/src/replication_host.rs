//! Connects the replication engine to this node's users, accounts, volume and coordination service.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use auth::{Authenticator, UserName, UserRecord};
use catalog::{AccountRecord, Catalog, Entry, Generation};
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use locking::LeaseState;
use locking::server::Voter;
use model::ownership::OwnerNode;
use model::user::account_id;
use model::{AccountId, Epoch};
use replication::host::{ClosedVersion, Host, HostError, Replica, SiteCatalog, SiteOwnership};
use replication::standby::Standby;
use rpc::replication::Receipt;
use store::volume_io::{NotRun, VolumeIo};
use tokio::sync::watch;

use crate::accounts::error::AccountError;
use crate::accounts::{Account, witness};
use crate::admin::health::CheckSite;
use crate::admin::{AdminContext, SiteOperation as _};
use crate::cluster::at_owner::AccountRoute;
use crate::context::NodeContext;
use crate::pool::Urgency;
use crate::services::Purpose;
use crate::volume::io_pool::{IoClass, Whose};

/// A survey is spread over several threads, because each waits for the file server most of the time.
const VERSIONS_AT_ONCE: usize = 16;

#[async_trait]
impl Host for NodeContext {
    fn auth(&self) -> &Authenticator {
        &self.services.auth
    }

    fn volume(&self) -> &(dyn VolumeIo + 'static) {
        &*self.services
    }

    fn standby(&self) -> &Arc<Standby> {
        &self.services.standby
    }

    fn active_accounts(&self) -> Vec<Arc<dyn Replica>> {
        self.services.registry.watched().iter().map(Account::replica).collect()
    }

    async fn has_home(&self, user: &UserRecord) -> Result<bool, HostError> {
        let was_deleted = self.services.directory.catalog.read().entry(&user.account).applied > 0;
        if was_deleted && !self.services.has_account(user).await? {
            return Ok(false);
        }

        let home = self.services.homes.home(user)?;
        let fs = self.services.fs_of(user);
        let load = self.services.directory.loads.of(account_id(&user.account), user.user.as_str(), &home);
        let exists =
            self.services.threads.run(Whose::Account(&load), IoClass::Site, move || fs.exists(&home)).await;
        exists?.map_err(HostError::from)
    }

    async fn open(&self, user: &UserRecord, of: Generation) -> Result<Option<Arc<dyn Replica>>, HostError> {
        match Urgency::Bulk.scope(self.services.open(user, Purpose::Generation(of))).await {
            Err(AccountError::Deleted) if !self.services.lifecycle.has_generation(user, of) => Ok(None),
            opened => Ok(Some(opened?)),
        }
    }

    async fn closed_versions(&self, entries: &[Entry]) -> Result<Vec<Option<ClosedVersion>>, HostError> {
        // This node's copy of the witnesses then has all that the other nodes have acknowledged.
        try_join_all(self.locking.voters().into_iter().map(Voter::read_barrier)).await?;

        let read = |entry: Entry| async move {
            let directory = Arc::clone(&self.services.directory);
            let load = directory.load_of(&entry);
            let witness = witness::known(&self.locking, entry.record.id());
            let version = move || directory.closed_version(&entry, &witness?);
            match self.services.threads.run(Whose::Account(&load), IoClass::Site, version).await {
                Err(NotRun::Stuck) => Ok(None),
                version => version,
            }
        };
        Ok(stream::iter(entries.to_vec()).map(read).buffered(VERSIONS_AT_ONCE).try_collect().await?)
    }

    async fn has_sent_all(self: Arc<Self>, site: &str) -> bool {
        let Ok(health) = CheckSite.run(&AdminContext::in_process(self)).await else { return false };
        // The accounts of a node that is down are unowned, which the others report, or have been taken over.
        let mut running = health.nodes.iter().filter(|node| node.down_since.is_none() && !node.is_arbiter());
        running.all(|node| node.sites.iter().any(|link| link.site == site && link.has_sent_all))
    }

    fn disconnect_all(&self, reason: &'static str) {
        self.services.sessions.kick_all(reason);
    }
}

#[async_trait]
impl SiteOwnership for NodeContext {
    fn owner(&self, account: AccountId) -> OwnerNode {
        self.services.router.owner(account)
    }

    async fn require_owner(&self, account: AccountId, wait: Duration) -> Result<(), Receipt> {
        match self.services.router.wait_for_owner(account, wait).await {
            Ok(AccountRoute::Local) => Ok(()),
            Ok(AccountRoute::Node(node)) => Err(match self.peer_address(node) {
                Some(address) => Receipt::Redirect { node, address },
                None => Receipt::Unavailable(format!("node {node} has no address")),
            }),
            Err(why) => Err(Receipt::NotYet(why.to_string())),
        }
    }

    fn is_serving(&self, account: AccountId) -> bool {
        !self.services.router.is_moving_or_remote(account)
            && self.services.router.lease_state() == LeaseState::Held
    }

    fn ownership_version(&self) -> watch::Receiver<u64> {
        self.services.router.version()
    }

    fn epoch(&self, bucket: u16) -> Option<Epoch> {
        self.locking.held(bucket)
    }

    fn stored_accounts(&self) -> Vec<AccountId> {
        self.locking.known_subkeys().into_iter().map(AccountId::from_bytes).collect()
    }

    fn last_change(&self, account: AccountId) -> u64 {
        witness::last_change(&self.locking, account)
    }

    fn last_record(&self, account: AccountId) -> u64 {
        witness::last_record(&self.locking, account)
    }
}

#[async_trait]
impl SiteCatalog for NodeContext {
    fn catalog(&self) -> &Catalog {
        &self.services.directory.catalog
    }

    async fn refresh_catalog(&self) -> Result<(), HostError> {
        Ok(self.services.lifecycle.refresh_catalog().await?)
    }

    async fn commit(&self, records: Vec<AccountRecord>) -> Result<(), HostError> {
        let entries: Vec<Entry> = records.into_iter().map(Entry::from).collect();
        match self.services.lifecycle.commit(entries.clone()).await {
            Err(AccountError::Fs(error)) if error.is_unwritable() => {}
            committed => return Ok(committed?),
        }

        // Logins wait for the records, and mail must stay readable. The next start pulls them again.
        let directory = Arc::clone(&self.services.directory);
        let recover = move || entries.into_iter().try_for_each(|entry| directory.recover(entry).map(drop));
        Ok(self.services.threads.run(Whose::Node, IoClass::Site, recover).await??)
    }

    async fn settle(&self, key: &UserName) -> Result<(), HostError> {
        Ok(self.services.lifecycle.settle_rename(key).await?)
    }

    async fn user_of(&self, entry: &Entry) -> Result<UserRecord, HostError> {
        Ok(self.services.lifecycle.user_of(entry).await?)
    }

    async fn join_aliases(&self, theirs: &Entry, user: &UserRecord) -> Result<(), HostError> {
        Ok(self.services.lifecycle.join_aliases(theirs, user).await?)
    }
}

impl NodeContext {
    /// The address that a node of this site has announced, or else its configured one.
    fn peer_address(&self, node: u8) -> Option<String> {
        let known =
            self.locking.nodes().into_iter().find(|known| known.id.0 == node && !known.address.is_empty());
        let member = self.config.cluster.member.0.iter().find(|member| member.id == node);
        known.map(|known| known.address).or_else(|| member.map(|member| member.peer.clone()))
    }
}
