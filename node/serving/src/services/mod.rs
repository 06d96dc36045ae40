//! The handles that all connections share.
//!
//! The layers above add their own methods to [`Services`]. The layers below take only the handles they use.

pub(crate) mod admission;
pub mod backup;
pub mod lifecycle;
pub mod login_fields;
pub mod pause;
pub mod private_index;

use std::sync::{Arc, OnceLock, Weak};

use account::access::Sharing;
use async_trait::async_trait;
use auth::passdb::Lookup;
use auth::variables::Template;
use auth::{Authenticator, UserRecord};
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
pub use lifecycle::door::Purpose;

pub const RENAMED: &str = "this account has another name now: log in again";

/// Handles shared by all sessions.
#[derive(ThreadSafe)]
pub struct Services {
    pub auth: Arc<Authenticator>,
    pub registry: Arc<Registry>,
    pub spool: Arc<Spool>,
    pub threads: Arc<IoPool>,
    pub homes: Homes,
    pub directory: Arc<AccountDirectory>,
    pub lifecycle: lifecycle::Lifecycle,
    pub backups: backup::Backups,
    pub sessions: Arc<SessionTable>,
    pub sessions_per_user_max: usize,
    pub login_fields: Arc<login_fields::LoginFields>,
    pub shares: Arc<crate::budgets::shares::Shares>,
    /// Separates user and detail in a recipient address. Empty disables subaddressing.
    pub recipient_delimiter: String,
    pub filter: Filter,
    /// A reload replaces them.
    pub quotas: Arc<parking_lot::RwLock<Quotas>>,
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
    /// Gives Sieve its way to other users' mailboxes.
    pub fn into_shared(mut self) -> Arc<Self> {
        Arc::new_cyclic(|this: &Weak<Self>| {
            self.filter.other_accounts = Some(this.clone());
            self
        })
    }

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

    /// Returns the user's account, which this node must own.
    pub fn open<'a>(
        &'a self,
        user: &'a UserRecord,
        purpose: Purpose,
    ) -> BoxFuture<'a, Result<Arc<Account>, AccountError>> {
        self.lifecycle.open(user, purpose)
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

    /// The file system for a user's home and store.
    pub fn fs_of(&self, record: &UserRecord) -> Arc<dyn nfs_compat::Fs> {
        let home = self.homes.home(record).unwrap_or_default();
        Arc::new(self.directory.account_fs(account_id(&record.account), record.user.as_str(), &home))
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
        self.directory.volumes.root.is_full()
    }

    async fn submit(&self, class: IoClass, job: Box<dyn FnOnce() + Send>) -> Result<(), NotRun> {
        self.threads.run(Whose::Node, class, job).await
    }
}
