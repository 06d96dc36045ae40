//! Makes this site's files follow the account catalog. Accounts are opened here too ([`door`]), because each of the two
//! needs the other.
//!
//! A command or a peer site only records a deletion or a rename. The account's owner carries it out, in the
//! background or when the account is next asked for. Each step can be repeated after a crash.

mod deletion;
pub mod door;
mod heirs;
pub mod interim;
pub mod leftovers;
pub mod live_move;
pub mod missing_home;
mod older_home;
mod rebuild;
pub mod relocation;
mod rename;
mod retention_names;
mod reused_name;
mod served_home;
pub mod transfer;
pub mod transit;
mod unopened_shares;
mod volume_users;
mod walk;

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context as _;
use async_trait::async_trait;
use auth::{Authenticator, ListedUser, UserName, UserRecord};
use catalog::Entry;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use jobs::{Job, Next, Runner, Trigger};
use locking::Locking;
use model::AccountId;
use parking_lot::{Mutex, RwLock};
use replication::standby::Standby;
use store::spool::Spool;
use thread_safe::ThreadSafe;
use tokio::sync::{mpsc, watch};

use super::login_fields::LoginFields;
use crate::accounts::error::AccountError;
use crate::accounts::homes::Homes;
use crate::accounts::homes::directory::{AccountDirectory, REFRESH};
use crate::accounts::quota::Quotas;
use crate::accounts::{Account, Registry};
use crate::cluster::router::Router;
use crate::cluster::sessions::SessionTable;
use crate::volume::io_pool::{IoClass, IoPool, Whose};

/// Changes of the catalog come in bursts.
const DEBOUNCE: Duration = Duration::from_millis(200);
/// The accounts that may wait in [`Lifecycle::adopted_accounts`].
const ADOPTED_MAX: usize = 64;

/// Clones share their state.
#[derive(Clone, ThreadSafe)]
pub struct Lifecycle {
    auth: Arc<Authenticator>,
    registry: Arc<Registry>,
    directory: Arc<AccountDirectory>,
    threads: Arc<IoPool>,
    standby: Arc<Standby>,
    homes: Homes,
    spool: Arc<Spool>,
    sessions: Arc<SessionTable>,
    router: Router,
    login_fields: Arc<LoginFields>,
    quotas: Arc<RwLock<Quotas>>,
    state: Arc<LifecycleState>,
}

#[derive(Default)]
struct LifecycleState {
    adopted: OnceLock<mpsc::Sender<Arc<Account>>>,
    /// True once the homes have been searched for accounts that the catalog lacks.
    is_searched: watch::Sender<bool>,
    renames: Mutex<rename::WatchedRenames>,
    heirs: tokio::sync::Mutex<Option<heirs::Heirs>>,
    /// The accounts that serve no client, because they are handed back or taken in again.
    in_transit: Mutex<HashSet<AccountId>>,
    /// The accounts for which `account relocate` runs.
    relocating: Mutex<HashSet<AccountId>>,
    /// The catalog's changes since the queue of transfers was found empty. `None` while it is not.
    drained: Mutex<Option<watch::Receiver<()>>>,
    /// Why the last attempt at each pending change has failed.
    failures: Mutex<HashMap<AccountId, String>>,
    leftovers: Mutex<leftovers::Leftovers>,
    /// The renamed accounts that had all places in order, each with its placement at that time.
    in_place: Mutex<HashMap<AccountId, leftovers::PlacementVersion>>,
}

/// Why an account was not deleted or renamed.
#[derive(Debug, thiserror::Error)]
pub enum AccountAdminError {
    #[error(transparent)]
    Account(#[from] AccountError),
    #[error(transparent)]
    Home(#[from] crate::accounts::homes::HomePathError),
    #[error(transparent)]
    UserDatabase(#[from] auth::Unavailable),
    #[error(transparent)]
    Fs(#[from] nfs_compat::Error),
    #[error(transparent)]
    NotRun(#[from] store::volume_io::NotRun),
}

impl Lifecycle {
    pub fn new(
        registry: Arc<Registry>,
        homes: Homes,
        spool: Arc<Spool>,
        sessions: Arc<SessionTable>,
        router: Router,
        login_fields: Arc<LoginFields>,
        quotas: Arc<RwLock<Quotas>>,
    ) -> Self {
        let context = registry.context();
        Self {
            auth: Arc::clone(&context.auth),
            directory: Arc::clone(&context.directory),
            threads: Arc::clone(&context.threads),
            standby: Arc::clone(&context.standby),
            registry,
            homes,
            spool,
            sessions,
            router,
            login_fields,
            quotas,
            state: Arc::default(),
        }
    }

    /// Starts the jobs that keep the catalog complete and current, and carry out its changes.
    pub fn start_jobs(&self, jobs: &Runner, locking: &Locking) {
        jobs.start(walk::Walk::new(self.clone(), locking.clone()));
        jobs.start(MaintainCatalog { lifecycle: self.clone(), locking: locking.clone() });
        jobs.start(FollowCatalog(self.clone()));
        jobs.start(retention_names::FindRetentionAliases(self.clone()));
        jobs.start(transfer::ImportTransfers::new(self.clone()));
        jobs.start(leftovers::WatchLeftovers::new(self.clone()));
    }

    /// The accounts that are adopted from now on. The one caller must keep taking them.
    pub fn adopted_accounts(&self) -> mpsc::Receiver<Arc<Account>> {
        let (queue, adopted) = mpsc::channel(ADOPTED_MAX);
        self.state.adopted.get_or_init(|| queue);
        adopted
    }

    /// Why the last attempt at each pending deletion or rename has failed.
    pub fn failures(&self) -> HashMap<AccountId, String> {
        self.state.failures.lock().clone()
    }

    pub fn leftovers(&self) -> leftovers::Leftovers {
        self.state.leftovers.lock().clone()
    }

    /// Durably merges entries into the catalog.
    pub fn commit(&self, entries: Vec<Entry>) -> BoxFuture<'_, Result<(), AccountError>> {
        Box::pin(async move {
            let directory = Arc::clone(&self.directory);
            Ok(self.threads.run(Whose::Node, IoClass::Site, move || directory.commit(entries)).await??)
        })
    }

    /// Reads what the other nodes have written to the catalog.
    pub fn refresh_catalog(&self) -> BoxFuture<'_, Result<(), AccountError>> {
        Box::pin(async move {
            let directory = Arc::clone(&self.directory);
            Ok(self.threads.run(Whose::Node, IoClass::Site, move || directory.refresh()).await??)
        })
    }

    /// The user and location of an account: from the user database if that leads to it, or else from the catalog.
    pub async fn user_of(&self, entry: &Entry) -> Result<UserRecord, auth::Unavailable> {
        let found = self.auth.lookup_or_removed(entry.user().as_str()).await?;
        let found = found.filter(|found| found.account == entry.record.key);
        Ok(found.unwrap_or_else(|| self.directory.recorded_user(entry)))
    }

    /// Looks up the listed users who have no account of their own here. They may lead to another's.
    fn users_without_account(&self) -> BoxStream<'_, Result<UserRecord, auth::Unavailable>> {
        let look_up = move |listed: ListedUser| async move {
            if self.has_own_account(&listed) {
                Ok(None)
            } else {
                self.auth.lookup(listed.user.as_str()).await
            }
        };
        let listed = self.auth.users().map_ok(|users| stream::iter(users).map(Ok));
        listed.try_flatten_stream().try_filter_map(look_up).boxed()
    }

    /// Neither the account that a name has had before a rename counts, nor one that knows it only as an alias.
    fn has_own_account(&self, listed: &ListedUser) -> bool {
        let table = self.directory.catalog.read();
        table.named(&listed.user).stored().is_some() && table.entry(&listed.account).stored().is_some()
    }

    /// Carries out the pending deletion or rename of an account that this node owns. The caller must not hold
    /// `Registry::changing`.
    pub fn settle<'a>(&'a self, key: &'a UserName) -> BoxFuture<'a, Result<(), AccountAdminError>> {
        async move {
            let lifecycle = self.clone();
            let key = key.clone();
            // The work must not stop halfway if the caller leaves.
            let task = tokio::spawn(async move {
                let entry = lifecycle.directory.catalog.read().entry(&key);
                if entry.is_deletion_pending() {
                    lifecycle.finish_deletion(&key).await?;
                } else if entry.is_rename_pending() {
                    lifecycle.finish_rename(&key, relocation::Trigger::Background).await?;
                }
                Ok(())
            });
            task.await.map_err(AccountError::from)?
        }
        .boxed()
    }

    /// Settles a user's account, and any other that is about to leave the user's home. Returns the user's new record
    /// if the account may have moved.
    pub(super) async fn settle_for(
        &self,
        user: &UserRecord,
    ) -> Result<Option<UserRecord>, AccountAdminError> {
        if self.directory.catalog.read().pending().is_empty() {
            return Ok(None);
        }

        let id = model::user::account_id(&user.account);
        let home = self.homes.home(user)?;
        let mut others = self.directory.in_home(&home);
        // The name's next user has an interim home only for as long as the former user's account is in the way.
        let is_interim =
            user.account != user.user && self.directory.default_home(&user.account) == Some(home);
        let awaited = self.directory.default_home(&user.user).filter(|_| is_interim);
        others.extend(awaited.iter().flat_map(|home| self.directory.in_home(home)));
        others.retain(|other| {
            other.record.key != user.account && !self.router.is_moving_or_remote(other.record.id())
        });
        for other in &others {
            self.settle(&other.record.key).await?;
        }

        if self.directory.catalog.read().pending().contains(&id) {
            self.settle(&user.account).await?;
        } else if !is_interim || others.is_empty() {
            return Ok(None);
        }
        let found = self.auth.lookup_or_removed(user.user.as_str()).await?;
        Ok(found.filter(|found| found.account == user.account))
    }

    /// Makes one attempt at all that is pending for this node. Each new failure is logged.
    async fn settle_all(&self) {
        self.forget_finished_renames();

        let mut pending: Vec<Entry> = {
            let table = self.directory.catalog.read();
            table.pending().iter().filter_map(|id| table.get(*id)).collect()
        };
        pending.retain(|entry| !self.router.is_moving_or_remote(entry.record.id()));
        // A deletion can free the home that a renamed account moves to.
        pending.sort_by_key(|entry| !entry.is_deletion_pending());

        let mut failures = HashMap::new();
        for entry in pending {
            let id = entry.record.id();
            let is_due = entry.is_deletion_pending()
                || self.state.failures.lock().contains_key(&id)
                || self.take_poll(&entry.record);
            if is_due && let Err(error) = self.settle(&entry.record.key).await {
                let why = format!("{}: {error}", entry.user());
                if self.state.failures.lock().get(&id) != Some(&why) {
                    tracing::warn!(why, "cannot finish the deletion or rename of an account; will retry");
                }
                failures.insert(id, why);
            }
        }
        *self.state.failures.lock() = failures;
    }
}

struct MaintainCatalog {
    lifecycle: Lifecycle,
    locking: Locking,
}

#[async_trait]
impl Job for MaintainCatalog {
    fn name(&self) -> String {
        "read and compact the account catalog".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(REFRESH).first_after(REFRESH)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let directory = Arc::clone(&self.lifecycle.directory);
        let is_alone = self.locking.nodes().len() == 1;
        let maintain = move || {
            if !is_alone {
                directory.refresh()?;
                directory.shares.store.refresh()?;
            }
            directory.shares.store.compact()?;
            directory.catalog.compact()
        };
        self.lifecycle.threads.run(Whose::Node, IoClass::Site, maintain).await??;
        Ok(Next::OnTrigger)
    }
}

struct FollowCatalog(Lifecycle);

#[async_trait]
impl Job for FollowCatalog {
    fn name(&self) -> String {
        "carry out deletions and renames".into()
    }

    /// Ownership and the user database change without a signal.
    fn trigger(&self) -> Trigger {
        Trigger::every(REFRESH).or_on(self.0.directory.catalog.changes()).with_rest(DEBOUNCE)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let resolved = self.0.resolve_name_conflicts().await;
        let reviewed = self.0.review_interim_accounts().await;
        self.0.settle_all().await;

        resolved.and(reviewed).context("a conflict of account names is unresolved")?;
        Ok(Next::OnTrigger)
    }
}
