//! This node's access to `backup.to`, and the backup and prune of one account. `admin::backup` covers the site.
//!
//! Invariants:
//! - Only the threads of [`Backups::run`] touch the destination. Neither mail nor shutdown waits for them.
//! - An account's backup and prune exclude each other until their blocking work has ended.

mod claim;
pub mod mark;
mod prune;
pub mod save;
pub mod status;

use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use backup::{FileTree, IfMissing, Repository};
use config::Config;
use model::AccountId;
use parking_lot::Mutex;
use site_claim::SiteClaim;
use store::transform::Encoding;
use store::volume_io::NotRun;
use tokio::sync::OwnedMutexGuard;

use crate::accounts::error::AccountError;
use crate::pool::Pool;
use crate::volume::io_pool::IoClass;
use status::StatusFile;

const THREADS_MAX: usize = 16;
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("backup.to is not set: add it to the configuration, and restart the node")]
    NotConfigured,
    #[error("backup.to does not answer")]
    NoAnswer,
    #[error(
        "the backups may belong to another copy of this site, so none is made or pruned here. If this is the live site, \
         run `roost site claim --yes`"
    )]
    Unclaimed,
    #[error(transparent)]
    Repository(#[from] backup::Error),
    #[error(transparent)]
    Account(#[from] AccountError),
    #[error(transparent)]
    NotRun(#[from] NotRun),
}

pub struct Backups {
    tree: Option<Arc<dyn FileTree>>,
    encoding: Encoding,
    site: String,
    claim: Arc<SiteClaim>,
    /// True if another copy of the site had the claim to the backups when this node last looked.
    is_foreign: AtomicBool,
    threads: Pool,
    locks: Mutex<HashMap<AccountId, Weak<tokio::sync::Mutex<()>>>>,
    /// Held while this node does its share of a run.
    pub running: tokio::sync::Mutex<()>,
    status: Arc<StatusFile>,
}

impl Backups {
    pub fn new(
        config: &Config,
        tree: Option<Arc<dyn FileTree>>,
        encoding: Encoding,
        claim: Arc<SiteClaim>,
    ) -> std::io::Result<Self> {
        Ok(Self {
            tree,
            encoding,
            site: config.cluster.site.clone(),
            claim,
            is_foreign: AtomicBool::new(false),
            threads: Pool::of_class("backup", THREADS_MAX, IoClass::Background)?,
            locks: Mutex::default(),
            running: tokio::sync::Mutex::default(),
            status: Arc::new(StatusFile::new(config)),
        })
    }

    /// Runs blocking work at low priority. It must not send requests to an account.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NotRun> {
        self.threads.once(work).await.map_err(|_| NotRun::Died)
    }

    /// Like [`Self::run`], for work on a repository.
    pub async fn with<T: Send + 'static>(
        &self,
        repository: &Repository,
        work: impl FnOnce(&Repository) -> backup::Result<T> + Send + 'static,
    ) -> Result<T, BackupError> {
        let repository = repository.clone();
        Ok(self.run(move || work(&repository)).await??)
    }

    /// Opens the backups for reading. They may be another site's.
    pub async fn open(&self) -> Result<Repository, BackupError> {
        self.on_destination(Repository::open).await
    }

    pub async fn open_for_writing(&self, if_missing: IfMissing) -> Result<Repository, BackupError> {
        self.require_claim().await?;
        let site = self.site.clone();
        let open = move |tree, encoding| Repository::open_for_writing(tree, encoding, &site, if_missing);
        let repository = self.on_destination(open).await?;

        // The destination may have become this site's only now.
        if if_missing == IfMissing::Create {
            self.require_claim().await?;
        }
        Ok(repository)
    }

    async fn on_destination<T: Send + 'static>(
        &self,
        open: impl FnOnce(Arc<dyn FileTree>, Encoding) -> backup::Result<T> + Send + 'static,
    ) -> Result<T, BackupError> {
        let tree = self.tree.clone().ok_or(BackupError::NotConfigured)?;
        let encoding = self.encoding.clone();

        let opened = tokio::time::timeout(OPEN_TIMEOUT, self.run(move || open(tree, encoding))).await;
        Ok(opened.map_err(|_| BackupError::NoAnswer)???)
    }

    /// Keeps this node from saving or pruning the account.
    pub async fn lock(&self, account: AccountId) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.locks.lock();
            locks.retain(|_, lock| lock.strong_count() > 0);
            let lock = locks.get(&account).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(account, Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }
}
