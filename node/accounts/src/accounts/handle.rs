//! Makes a registered account usable by the replication and dsync engines.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use account::api::AccountResponse;
use account::handle::AccountHandle;
use account::{Reader, Refused, Request, Snapshot};
use async_trait::async_trait;
use model::{AccountId, SiteId};
use replication::host::Replica;
use tokio::sync::watch;

use super::Account;
use crate::accounts::observers::recorded_changes::PendingChange;

impl Account {
    pub fn replica(self: &Arc<Self>) -> Arc<dyn Replica> {
        self.clone()
    }
}

#[async_trait]
impl AccountHandle for Account {
    fn id(&self) -> AccountId {
        self.id
    }

    fn user(&self) -> &str {
        &self.user
    }

    fn snapshot(&self) -> Option<Arc<Snapshot>> {
        Self::snapshot(self)
    }

    fn reader(&self) -> Option<Reader> {
        Self::reader(self)
    }

    async fn request(&self, request: Request) -> Result<AccountResponse, Refused> {
        let pending = PendingChange::of(self, &request);
        let response = Self::request(self, request).await;
        if let Some(pending) = pending {
            pending.by("command", None, None).record(&response);
        }
        response
    }
}

impl Replica for Account {
    fn generation(&self) -> catalog::Generation {
        Self::generation(self)
    }

    fn names(&self) -> model::user_pattern::AccountNames {
        Self::names(self)
    }

    fn awaits_first_copy(&self) -> bool {
        self.rollback_check.awaits_first_copy.load(Ordering::Acquire)
    }

    fn on_copy_received(&self) {
        self.rollback_check.awaits_first_copy.store(false, Ordering::Release);
    }

    fn on_no_other_copy(&self) {
        self.end_peer_wait();
    }

    fn watch(&self) -> watch::Receiver<Option<Arc<Snapshot>>> {
        Self::watch(self)
    }

    fn is_volume_full(&self) -> bool {
        self.volumes.is_full()
    }

    fn guid_lines(&self) -> nfs_compat::Result<Vec<u8>> {
        store::dovecot::Guids::read_lines(&*self.fs, self.home())
    }

    fn has_moved(&self) -> bool {
        Self::has_moved(self)
    }

    fn links_files(&self) -> bool {
        Self::links_files(self)
    }

    fn pending_bodies_since_us(&self) -> Option<u64> {
        Self::pending_bodies_since_us(self)
    }

    fn on_rollback_detected(&self) {
        Self::on_rollback_detected(self)
    }

    fn on_no_rollback(&self, site: SiteId) {
        Self::on_no_rollback(self, site)
    }

    fn end_rollback_wait(&self) {
        Self::end_rollback_wait(self)
    }
}
