//! Connects the replication engine to this node's users, accounts, volume and coordination service.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use auth::{Authenticator, UserName, UserRecord};
use locking::LeaseState;
use model::ownership::OwnerNode;
use model::{AccountId, Epoch};
use replication::host::{AccountLifecycle, Deletion, Host, HostError, Replica, SiteOwnership};
use replication::standby::Standby;
use rpc::replication::{AccountChange, Receipt};
use store::volume_io::VolumeIo;
use tokio::sync::watch;

use super::NodeContext;
use crate::accounts::{Account, witness};
use crate::admin::health::CheckSite;
use crate::admin::{AdminContext, SiteOperation as _};
use crate::cluster::router::AccountRoute;
use crate::time;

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

    fn accounts(&self) -> Vec<Arc<dyn Replica>> {
        self.services.registry.accounts().iter().map(Account::replica).collect()
    }

    async fn has_home(&self, user: &UserRecord) -> Result<bool, HostError> {
        let home = self.services.homes.home(user)?;
        let fs = Arc::clone(&self.fs);
        let exists = self.services.threads.run_command(move || fs.exists(&home)).await;
        exists?.map_err(HostError::from)
    }

    async fn open(&self, user: &UserRecord) -> Result<Arc<dyn Replica>, HostError> {
        Ok(self.services.open_replica(user).await?)
    }

    async fn find_names(
        &self,
        accounts: HashSet<AccountId>,
    ) -> Result<HashMap<AccountId, UserName>, HostError> {
        let table = self.services.directory.catalog.read();
        Ok(accounts.into_iter().filter_map(|id| Some((id, table.get(id)?.user().clone()))).collect())
    }

    async fn has_sent_all(self: Arc<Self>, site: &str) -> bool {
        let Ok(health) = CheckSite.run(&AdminContext::in_process(self)).await else { return false };
        // The accounts of a node that is down are unowned, which the others report, or have been taken over.
        let mut running = health.nodes.iter().filter(|node| node.down_since.is_none());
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
        self.services.departures.wait_for_handover(account.bucket()).await;
        match self.services.router.wait_for_owner(account, time::now() + wait).await {
            Ok(AccountRoute::Local) => Ok(()),
            Ok(AccountRoute::Node(node)) => Err(match self.peer_address(node) {
                Some(address) => Receipt::Redirect { node, address },
                None => Receipt::Unavailable(format!("node {node} has no address")),
            }),
            Err(why) => Err(Receipt::NotYet(why.to_string())),
        }
    }

    fn is_serving(&self, account: AccountId) -> bool {
        !self.services.is_moving_or_remote(account) && self.services.router.lease_state() == LeaseState::Held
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
impl AccountLifecycle for NodeContext {
    async fn delete(&self, user: &UserRecord, deletion: Deletion) -> Result<(), HostError> {
        let mut entry = self.services.directory.catalog.read().entry(&user.account);
        entry.record.delete(deletion.at_us, None, None, catalog::DeletionCause::Command);
        self.services.commit(vec![entry]).await?;
        Ok(self.services.settle(&user.account).await?)
    }

    async fn rename(&self, user: UserRecord, to: UserName, successor: UserName) -> Result<(), HostError> {
        let record = self.services.directory.catalog.read().rename(
            &user.account,
            [&user.user, &to],
            successor,
            time::unix_us(),
        );
        self.services.commit(vec![record.into()]).await?;
        Ok(self.services.settle(&user.account).await?)
    }

    async fn deleted_at(&self, account: AccountId) -> Result<u64, HostError> {
        Ok(self.services.directory.catalog.read().get(account).map_or(0, |entry| entry.applied))
    }

    fn deletion_count(&self) -> u64 {
        0
    }

    async fn queue_deletion(&self, _: String, _: UserRecord, _: u64) -> Result<(), HostError> {
        Ok(())
    }

    async fn queued_deletions(&self, _: &str) -> Result<Vec<(PathBuf, AccountChange)>, HostError> {
        Ok(Vec::new())
    }

    async fn confirm_deletion(&self, _: PathBuf) -> Result<(), HostError> {
        Ok(())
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
