//! The handles that all connections share, and the way to open a user's account.
//!
//! The layers above add their own methods to [`Services`]. The layers below take only the handles they use.

pub mod backup;
pub mod lifecycle;
pub mod login_fields;
pub mod private_index;

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use account::access::Sharing;
use async_trait::async_trait;
use auth::passdb::Lookup;
use auth::variables::Template;
use auth::{Authenticator, UserRecord};
use catalog::Generation;
use codec::imap::MailboxNaming;
use futures::future::BoxFuture;
use model::user::account_id;
use replication::standby::Standby;
use rpc::relay::RelayOpen;
use store::spool::{Incoming, Spool};
use store::volume_io::{NotRun, VolumeIo};
use thread_safe::ThreadSafe;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use userdb::dict::DictUser;

use crate::accounts::admission::rollback_check::IfArriving;
use crate::accounts::error::AccountError;
use crate::accounts::homes::Homes;
use crate::accounts::homes::directory::AccountDirectory;
use crate::accounts::quota::Quotas;
use crate::accounts::{Account, Registry};
use crate::cluster::router::Router;
use crate::cluster::sessions::SessionTable;
use crate::delivery::Filter;
use crate::integrations::dicts::{Dicts, QueuedDict};
use crate::telemetry::metrics::Metrics;
use crate::volume::io_pool::{IoClass, IoPool, Whose};

/// Handles shared by all sessions.
#[derive(ThreadSafe)]
pub struct Services {
    pub auth: Arc<Authenticator>,
    pub registry: Arc<Registry>,
    pub spool: Arc<Spool>,
    pub threads: Arc<IoPool>,
    pub homes: Homes,
    pub directory: Arc<AccountDirectory>,
    pub lifecycle: lifecycle::LifecycleState,
    pub backups: backup::Backups,
    pub sessions: Arc<SessionTable>,
    pub sessions_per_user_max: usize,
    /// Takes each account that was just adopted, with `acl.adopt_owners_subscriptions`.
    pub adopted: OnceLock<tokio::sync::mpsc::Sender<Arc<Account>>>,
    pub login_fields: login_fields::LoginFields,
    pub shares: Arc<crate::budgets::shares::Shares>,
    /// Separates user and detail in a recipient address. Empty disables subaddressing.
    pub recipient_delimiter: String,
    pub filter: Filter,
    /// A reload replaces them.
    pub quotas: parking_lot::RwLock<Quotas>,
    pub revocations: Arc<crate::accounts::observers::revocations::Revocations>,
    pub pushes: Arc<crate::accounts::observers::pushes::PushQueue>,
    /// For the mail of clients.
    pub relay: Option<Arc<crate::relay::Relay>>,
    pub dicts: Dicts,
    pub events: Arc<crate::integrations::events::EventQueue>,
    pub last_login: Option<LastLogin>,
    pub metrics: Arc<Metrics>,
    pub router: Router,
    pub standby: Arc<Standby>,
    /// Entry point for shared-mailbox sessions whose target account is on this node.
    pub local_shared: LocalSharedQueue,
    pub sharing: Arc<Sharing>,
    pub private_indexes: private_index::PrivateIndexes,
    /// How mailbox names are represented in IMAP.
    pub names: MailboxNaming,
}

/// Where the times of logins are written.
pub struct LastLogin {
    dict: Arc<QueuedDict>,
    key: Template,
    services: Vec<config::Service>,
}

impl LastLogin {
    pub fn new(auth: &config::Auth, dicts: &Dicts) -> Option<Self> {
        let dict = dicts.get(auth.last_login_to.as_ref()?)?;
        let key = Template::parse(&format!("shared/{}", auth.last_login_key)).ok()?;
        Some(Self { dict: Arc::clone(dict), key, services: auth.last_login_services.clone() })
    }
}

impl Services {
    /// Queues the time of a login or a delivery for `auth.last_login_to`.
    pub fn record_login(&self, record: &UserRecord, service: &'static str) {
        let service = if service == "managesieve" { "sieve" } else { service };
        if let Some(last) = &self.last_login
            && last.services.iter().any(|counted| counted.name() == service)
            && let Ok(home) = self.homes.home(record)
        {
            let key = last.key.render(&Lookup::by_service(record.user.clone(), service));
            let identity = self.directory.owners.known(account_id(&record.account));
            last.dict.set(
                DictUser { name: record.user.to_string(), home, identity },
                vec![(key, crate::time::unix_s().to_string())],
            );
        }
    }

    /// Opens a user's account for replication. Unlike [`Self::open`], this gives a new account no mailboxes, and
    /// adopts all folders of an existing Maildir.
    pub async fn open_replica(&self, record: &UserRecord) -> Result<Arc<Account>, AccountError> {
        let account = self.open_registered(record, self.unopened(record).await?, None).await?;
        account.finish_adoption().await?;
        Ok(account)
    }

    /// Like [`Self::open_replica`], for background work that can meet a deletion. It never starts the next generation.
    pub async fn open_generation(
        &self,
        record: &UserRecord,
        of: Generation,
    ) -> Result<Arc<Account>, AccountError> {
        let account = self.open_registered(record, self.unopened(record).await?, Some(of)).await?;
        account.finish_adoption().await?;
        Ok(account)
    }

    /// Whether the account's files at this site belong to that generation.
    pub fn has_generation(&self, record: &UserRecord, generation: Generation) -> bool {
        self.directory.catalog.read().entry(&record.account).applied == generation
    }

    /// Whether the user has an account in the catalog, or mail that the catalog has yet to learn of.
    ///
    /// A deletion leaves the directories that hold other files, or that the user cannot remove. They are no account,
    /// and background work that opened them would start the next generation.
    pub async fn has_account(&self, record: &UserRecord) -> Result<bool, AccountError> {
        let entry = self.directory.catalog.read().entry(&record.account);
        if entry.record.exists() || entry.is_deletion_pending() {
            return Ok(entry.record.exists());
        }
        let Ok(location) = self.homes.location(record) else { return Ok(false) };
        if self.registry.has_witness(entry.record.id()).await? {
            return Ok(true);
        }

        let default = self.registry.default_location();
        let user = record.user.as_str();
        let mbox = location.mbox(default, user);
        let mut roots = vec![location.home.clone()];
        roots.extend(location.configured_store(default, user).ok().flatten().map(|store| store.root));
        roots.retain(|root| self.directory.in_home(root).is_empty());

        let fs = self.fs_of(record);
        let directory = Arc::clone(&self.directory);
        let id = entry.record.id();
        let was_deleted = entry.applied > 0;
        let has_files = move || {
            let has_mbox = mbox.is_some_and(|mbox| {
                if was_deleted {
                    mbox.mailbox_paths(&*fs).is_ok_and(|paths| !paths.is_empty())
                } else {
                    mbox.inbox.iter().chain([&mbox.root]).any(|path| fs.exists(path).unwrap_or(false))
                }
            });
            // A name can be too long for a path.
            has_mbox || directory.sort_files(&*fs, &roots, id).is_ok_and(|files| !files.free.is_empty())
        };
        Ok(self.threads.run(Whose::Node, IoClass::Command, has_files).await?)
    }

    fn open_registered<'a>(
        &'a self,
        record: &'a UserRecord,
        mut account: Arc<Account>,
        only: Option<Generation>,
    ) -> BoxFuture<'a, Result<Arc<Account>, AccountError>> {
        Box::pin(async move {
            // A deletion that comes after this check retires the handle.
            let check_generation = || match only {
                Some(generation) if !self.has_generation(record, generation) => Err(AccountError::Deleted),
                Some(_) | None => Ok(()),
            };

            check_generation()?;
            if let Err(error) = account.ensure_open().await {
                // Boxed, because every open would otherwise allocate room for these rare steps.
                let is_refilled = error.is_loss() && Box::pin(self.refill_older_home(&account)).await;
                if !is_refilled && !Box::pin(self.may_open_again(record, &account)).await {
                    return Err(error);
                }
                account = self.unopened(record).await?;
                check_generation()?;
                account.ensure_open().await?;
            }

            if let Some(queue) = self.adopted.get()
                && account.shares.is_new.swap(false, Ordering::Relaxed)
            {
                // The receiver never waits, and ends only with the node.
                let _ = queue.send(Arc::clone(&account)).await;
            }

            account.begin_peer_wait();
            if !account.is_public() {
                self.quotas.read().apply(
                    &account,
                    record.user.as_str(),
                    &self.with_login_fields(record).extra,
                );
            }
            Ok(account)
        })
    }

    /// Opens a user's account for a session or a delivery.
    pub fn open<'a>(&'a self, record: &'a UserRecord) -> BoxFuture<'a, Result<Arc<Account>, AccountError>> {
        Box::pin(async move {
            self.registry.replicator().await_catalogs().await?;
            self.check_freed_name(record).await?;
            let account = self.unopened(record).await?;
            account.check_not_restoring().await?;
            self.check_not_in_transit(account.id)?;

            let account = self.open_registered(record, account, None).await?;
            self.mark_if_interim(&account).await?;
            // The user database may have changed during the opening.
            self.check_freed_name(record).await?;
            account.agree_on_mailboxes(IfArriving::Refuse).await?;
            // A restore may have begun during those waits.
            account.check_not_restoring().await?;
            self.check_not_in_transit(account.id)?;
            Ok(account)
        })
    }

    /// Like [`Self::open`], but an operator also gets an account that is still arriving from a peer site.
    pub fn open_for_command<'a>(
        &'a self,
        record: &'a UserRecord,
    ) -> BoxFuture<'a, Result<Arc<Account>, AccountError>> {
        Box::pin(async move {
            let account = self.open_replica(record).await?;
            self.mark_if_interim(&account).await?;
            account.agree_on_mailboxes(IfArriving::Proceed).await?;
            Ok(account)
        })
    }
}

pub const RENAMED: &str = "this account has another name now: log in again";

impl Services {
    /// The file system for a user's home and store.
    pub fn fs_of(&self, record: &UserRecord) -> Arc<dyn nfs_compat::Fs> {
        let home = self.homes.home(record).unwrap_or_default();
        Arc::new(self.directory.account_fs(account_id(&record.account), record.user.as_str(), &home))
    }

    /// Returns the registry entry of a user's account without opening the account.
    pub fn unopened<'a>(
        &'a self,
        record: &'a UserRecord,
    ) -> BoxFuture<'a, Result<Arc<Account>, AccountError>> {
        Box::pin(async move {
            self.wait_for_search(account_id(&record.account)).await?;
            let settled =
                self.settle_for(record).await.map_err(|why| AccountError::Unsettled(why.to_string()))?;
            self.directory.check_name(record.user.as_str(), &record.account)?;
            self.registered(settled.as_ref().unwrap_or(record)).await
        })
    }

    /// Like [`Self::unopened`], but leaves a pending deletion or rename as it is.
    async fn registered(&self, record: &UserRecord) -> Result<Arc<Account>, AccountError> {
        let location = self.homes.location(record)?;
        let id = account_id(&record.account);
        let user = record.user.as_str();
        if let Some(before) = self.registry.rename(id, user, &location).await {
            self.sessions.kick(&before, RENAMED);
        }

        let account = self.registry.get(&record.account, user, location)?;
        account.has_default_home.store(self.has_default_home(record, account.home()), Ordering::Relaxed);
        Ok(account)
    }

    /// The lookup of a renamed account always gives a home.
    fn has_default_home(&self, user: &UserRecord, home: &std::path::Path) -> bool {
        if user.home.is_none() || user.account == user.user {
            return user.home.is_none();
        }
        let record = self.directory.catalog.read().entry(&user.account).record;
        *record.name() != record.key && self.directory.is_default_home_of(&record, home)
    }
}

/// A shared-mailbox session whose target account is on this node.
pub struct LocalSharedSession {
    pub open: RelayOpen,
    pub account: Arc<Account>,
    pub user: String,
    pub stream: DuplexStream,
}

/// The queue of shared-mailbox sessions for local accounts. Unset until the node is serving.
#[derive(Default)]
pub struct LocalSharedQueue(pub(crate) OnceLock<mpsc::UnboundedSender<LocalSharedSession>>);

impl LocalSharedQueue {
    /// Opens the queue. The caller must serve the sessions from the returned receiver.
    pub fn open(&self) -> mpsc::UnboundedReceiver<LocalSharedSession> {
        let (sender, receiver) = mpsc::unbounded_channel();
        // Only the first call has an effect.
        let _ = self.0.set(sender);
        receiver
    }
}

#[async_trait]
impl VolumeIo for Services {
    fn begin_spool(&self) -> Incoming {
        self.spool.begin()
    }

    fn encoding(&self) -> &store::transform::Encoding {
        self.spool.encoding()
    }

    fn is_full(&self) -> bool {
        self.registry.is_full()
    }

    async fn submit(&self, class: IoClass, job: Box<dyn FnOnce() + Send>) -> Result<(), NotRun> {
        self.threads.run(Whose::Node, class, job).await
    }
}
