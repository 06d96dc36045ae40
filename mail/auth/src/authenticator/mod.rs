//! The API that the node uses to check logins and look up users.
//!
//! Invariants:
//! - Password hashing and file reads run on blocking threads.
//! - At most `verifications_max` hashes run at a time, and at most `verifications_waiting_max` are running or
//!   queued. Beyond that, the oldest login gets a temporary failure.
//! - A login for an unknown user is checked against a decoy hash, so that it costs work as a wrong password
//!   does.
//! - The caller must wait for [`LoginVerdict::delay`] before it replies to the client, whatever the outcome.

mod app_login;
pub mod contact;
mod exchange;
mod hash_queue;
mod kerberos;
mod login;
mod lookup_permit;
mod lookup_turns;
mod recipient;
mod spellings;
pub mod standing;
mod throttle;
mod users;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use model::user::UserName;
use nfs_compat::Fs;
use parking_lot::{Mutex, MutexGuard};
use thread_safe::ThreadSafe;
use tokio::sync::Semaphore;

use crate::app_password::{AppPasswordId, FetchPasswords};
use crate::attempts::LoginDetails;
use crate::mechanism::Mechanism;
use crate::passdb::{
    AccountStorage, DatabaseRules, ExternalOptions, ListedUser, Lookup, Network, PassdbEntry,
    PasswdFileOptions, PasswdFilesOptions, StaticPassdbOptions, Unavailable, UserRange, UserSource,
};
use crate::penalty::PenaltyOptions;
use crate::scheme::{self, Scheme, SchemeError, StoredPassword};
use crate::variables::Template;
use hash_queue::HashQueue;
pub use hash_queue::HashQueueStatus;
use lookup_turns::LookupTurns;
use throttle::{Attempt, Throttle};
use users::UserResolver;

pub use app_login::AppAccess;
pub use exchange::{SaslExchange, SaslProgress};
pub use kerberos::KerberosOptions;
pub use lookup_permit::release_lookup_permit;

/// Limits the blocking threads that wait for user databases, so that a slow one cannot take them all.
const LOOKUPS_MAX: usize = 64;

/// Opens the client of an SQL or LDAP database.
pub type OpenSource<'a> =
    &'a dyn Fn(&ExternalOptions) -> Result<Arc<dyn UserSource>, Box<dyn std::error::Error + Send + Sync>>;

#[derive(Clone, Debug)]
pub struct Options {
    /// The user databases, in lookup order. The first one that has the user is used.
    pub passdbs: Vec<(PassdbOptions, DatabaseRules)>,
    /// The databases of homes and quotas. If there are none, `passdbs` answer.
    pub userdbs: Vec<(PassdbOptions, DatabaseRules)>,
    /// The databases of master users, who may log in as any user.
    pub masters: Vec<(PassdbOptions, DatabaseRules)>,
    /// The accounts of the public namespaces. They are in no database, have no password and are not recipients.
    pub public: Vec<PassdbEntry>,
    /// Separates the two names in `USER*MASTER`. Empty disables that form.
    pub master_separator: String,
    /// Rewrites each name before it is looked up.
    pub username_format: Option<Template>,
    /// Rewrites a recipient's address after that, for LMTP.
    pub recipient_format: Option<Template>,
    /// The characters that the name of a login or a recipient may have. Empty allows all.
    pub username_chars: String,
    /// How long a row from SQL or LDAP is reused.
    pub cache: Duration,
    pub mechanisms: Vec<Mechanism>,
    /// The domain added to user names that have none.
    pub default_realm: Option<String>,
    pub plaintext_without_tls: PlaintextPolicy,
    pub penalty: PenaltyOptions,
    /// Addresses that many users share, such as those of webmail servers.
    pub trusted_networks: Vec<Network>,
    /// Maximum number of concurrent hash computations. 0 means one per processor.
    pub verifications_max: usize,
    pub verifications_waiting_max: usize,
    /// Key from which the SCRAM salts of unknown users are derived. It should survive restarts and be the
    /// same on all nodes, so that repeated attempts cannot distinguish unknown users from real ones. See
    /// [`fresh_secret`].
    pub decoy_secret: [u8; 32],
}

impl Default for Options {
    fn default() -> Self {
        Self {
            passdbs: Vec::new(),
            userdbs: Vec::new(),
            masters: Vec::new(),
            public: Vec::new(),
            master_separator: "*".to_owned(),
            username_format: None,
            recipient_format: None,
            username_chars: String::new(),
            cache: Duration::ZERO,
            mechanisms: vec![Mechanism::Plain, Mechanism::Login, Mechanism::ScramSha256],
            default_realm: None,
            plaintext_without_tls: PlaintextPolicy::Loopback,
            penalty: PenaltyOptions::default(),
            trusted_networks: Vec::new(),
            verifications_max: 0,
            verifications_waiting_max: 1000,
            decoy_secret: fresh_secret(),
        }
    }
}

/// Generates a random value for `Options::decoy_secret`.
pub fn fresh_secret() -> [u8; 32] {
    let mut secret = [0; 32];
    rand::fill(&mut secret);
    secret
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PassdbOptions {
    PasswdFile(PasswdFileOptions),
    PasswdFiles(PasswdFilesOptions),
    Static(StaticPassdbOptions),
    External(ExternalOptions),
    StaticUserdb { allow_all_users: bool },
}

/// The connections on which a client may send a password without TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlaintextPolicy {
    Never,
    /// Only connections from this machine.
    Loopback,
    /// Connections from this machine and from the trusted networks.
    Trusted,
    Always,
}

/// The connection on which a login is attempted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoginContext {
    /// The protocol name for the log, such as `imap` or `pop3`.
    pub service: &'static str,
    /// The client's address. Loopback for a UNIX socket.
    pub remote: IpAddr,
    /// The other end of the socket: the client, or a load balancer that reported the client's address.
    pub peer: IpAddr,
    /// The proxy or webmail server that reported the client's address with XCLIENT or ID.
    pub forwarder: Option<IpAddr>,
    /// The address to which the client has connected, if it is known.
    pub local: Option<IpAddr>,
    pub tls: bool,
    /// True if an MTA has the connection, and decides whether a password needs TLS.
    pub mta_decides_plaintext: bool,
}

impl LoginContext {
    /// A connection without a load balancer in between.
    pub fn direct(service: &'static str, remote: IpAddr, tls: bool) -> Self {
        Self {
            service,
            remote,
            peer: remote,
            forwarder: None,
            local: None,
            tls,
            mta_decides_plaintext: false,
        }
    }

    /// The host that sends the password.
    pub fn sender(&self) -> IpAddr {
        self.forwarder.unwrap_or(self.remote)
    }
}

/// A user's settings, without the credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserRecord {
    pub user: UserName,
    /// The name that identifies the account. It does not change when the user is renamed.
    pub account: UserName,
    /// The account's home directory, if it overrides the configured one.
    pub home: Option<PathBuf>,
    /// The user's own mail location, in Dovecot's syntax.
    pub mail: Option<String>,
    /// The extra fields from the user database, including those with the `userdb_` prefix.
    pub extra: BTreeMap<String, String>,
    /// Set if the record is the result of a login with an app password.
    pub app_password: Option<AppPasswordId>,
}

impl UserRecord {
    /// An extra field, with or without the prefix `userdb_`.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.extra.get(&format!("userdb_{name}")).or_else(|| self.extra.get(name)).map(String::as_str)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoginOutcome {
    Ok(UserRecord),
    /// Unknown user, wrong password, disallowed network or invalid SASL exchange. The client must not learn
    /// which.
    BadCredentials,
    /// The password was right, but the user may not log in.
    Disabled,
    /// The login could not be checked because the user database or this node is unavailable.
    TemporaryFailure(String),
    /// The connection needs TLS. The password was not checked.
    PlaintextForbidden,
}

/// The outcome of a login, and how long to wait before replying to the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoginVerdict {
    /// As the client has given it.
    pub user: String,
    pub outcome: LoginOutcome,
    pub delay: Duration,
}

/// Login statistics for the metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LoginCounters {
    pub succeeded: u64,
    pub failed: u64,
    pub disabled: u64,
    pub temporary: u64,
    pub plaintext_forbidden: u64,
    /// The number of addresses with recorded failures.
    pub penalised_addresses: u64,
}

#[derive(Default)]
struct AtomicLoginCounters {
    succeeded: AtomicU64,
    failed: AtomicU64,
    disabled: AtomicU64,
    temporary: AtomicU64,
    plaintext_forbidden: AtomicU64,
}

/// The authenticator could not be created. The operator must correct the configuration.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("passdb static: {0}")]
    Static(#[source] SchemeError),
    #[error("{0}")]
    External(Box<dyn std::error::Error + Send + Sync>),
    #[error("cannot create the decoy hash for unknown users: {0}")]
    Decoy(#[source] SchemeError),
}

/// Decides whether a user with valid credentials may log in.
pub type LoginHook = Box<
    dyn Fn(&UserRecord, &LoginContext) -> Pin<Box<dyn Future<Output = Result<bool, Unavailable>> + Send>>
        + Send
        + Sync,
>;

#[derive(ThreadSafe)]
pub struct Authenticator {
    pub login_hook: Option<LoginHook>,
    pub kerberos: Option<KerberosOptions>,
    users: Arc<UserResolver>,
    app_passwords: OnceLock<FetchPasswords>,
    lookups: Arc<Semaphore>,
    lookup_turns: LookupTurns,
    master_separator: String,
    username_format: Option<Template>,
    recipient_format: Option<Template>,
    username_chars: String,
    mechanisms: Vec<Mechanism>,
    default_realm: Option<String>,
    plaintext: PlaintextPolicy,
    throttle: Mutex<Throttle>,
    trusted_networks: Vec<Network>,
    hashes: Arc<HashQueue>,
    decoy_secret: [u8; 32],
    /// The hash of the latest successful login, so that an unknown user costs as much as this site's users
    /// do. A match against it never logs anybody in.
    decoy: Mutex<StoredPassword>,
    counts: AtomicLoginCounters,
}

impl Authenticator {
    /// Blocking: reads the user databases.
    pub fn new(
        options: Options,
        fs: Arc<dyn Fs>,
        storage: Arc<dyn AccountStorage>,
        open_source: OpenSource<'_>,
    ) -> Result<Self, StartError> {
        let users = Arc::new(UserResolver::open(&options, &fs, storage, open_source)?);
        let processors = std::thread::available_parallelism().map_or(2, usize::from);
        let permits = if options.verifications_max == 0 { processors } else { options.verifications_max };
        let decoy = scheme::argon::decoy();

        Ok(Self {
            users,
            app_passwords: OnceLock::new(),
            login_hook: None,
            kerberos: None,
            lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)),
            lookup_turns: LookupTurns::default(),
            master_separator: options.master_separator,
            username_format: options.username_format,
            recipient_format: options.recipient_format,
            username_chars: options.username_chars,
            mechanisms: options.mechanisms,
            plaintext: options.plaintext_without_tls,
            throttle: Mutex::new(Throttle::new(options.penalty)),
            trusted_networks: options.trusted_networks,
            hashes: HashQueue::new(permits, options.verifications_waiting_max),
            decoy_secret: options.decoy_secret,
            decoy: Mutex::new(StoredPassword::parse(&decoy, Scheme::Argon2id).map_err(StartError::Decoy)?),
            default_realm: options.default_realm,
            counts: AtomicLoginCounters::default(),
        })
    }

    /// Returns the SASL mechanisms to offer on a connection with these properties.
    ///
    /// SCRAM is offered only while every user can use it. Clients prefer SCRAM, so offering it would lock out
    /// any user whose stored hash does not support it.
    pub fn mechanisms(&self, tls: bool, loopback: bool) -> Vec<&'static str> {
        let plaintext = self.plaintext_allowed(tls, loopback);
        self.mechanisms
            .iter()
            .filter(|mechanism| match mechanism.scram_digest() {
                Some(digest) => self.users.passdbs.iter().all(|passdb| {
                    passdb.driver.supports_scram(digest) || passdb.handles(Mechanism::OauthBearer)
                }),
                None => plaintext || !mechanism.is_plaintext(),
            })
            .map(|mechanism| mechanism.name())
            .collect()
    }

    /// Whether a password may be sent on a connection with these properties. If not, IMAP advertises
    /// LOGINDISABLED.
    pub fn plaintext_allowed(&self, tls: bool, loopback: bool) -> bool {
        match self.plaintext {
            PlaintextPolicy::Never => tls,
            PlaintextPolicy::Loopback | PlaintextPolicy::Trusted => tls || loopback,
            PlaintextPolicy::Always => true,
        }
    }

    fn forbids_plaintext(&self, facts: &LoginContext) -> bool {
        !facts.mta_decides_plaintext && !self.plaintext_allowed(facts.tls, self.is_local(facts.sender()))
    }

    /// Whether the plaintext policy treats this address like loopback.
    pub fn is_local(&self, address: IpAddr) -> bool {
        address.to_canonical().is_loopback()
            || (self.plaintext == PlaintextPolicy::Trusted && self.is_trusted(address))
    }

    /// Whether the mechanism is configured.
    pub fn has_mechanism(&self, mechanism: Mechanism) -> bool {
        self.mechanisms.contains(&mechanism)
    }

    /// Enables logins with app passwords. Only the first call has an effect.
    pub fn use_app_passwords(&self, fetch: FetchPasswords) {
        let _ = self.app_passwords.set(fetch);
    }

    /// Looks up a user without a password, for commands, replication and other nodes.
    pub fn lookup<'a>(&'a self, user: &'a str) -> BoxFuture<'a, Result<Option<UserRecord>, Unavailable>> {
        Box::pin(async move {
            let Some(user) = self.name(user) else { return Ok(None) };
            Ok(self
                .resolve_for(user.clone(), move |users| users.find(&Lookup::internal(user)))
                .await?
                .map(record))
        })
    }

    /// Looks up the user who claims `account` with `userdb_account`, or else `user`.
    pub async fn lookup_holder(
        &self,
        user: &UserName,
        account: &UserName,
    ) -> Result<Option<UserRecord>, Unavailable> {
        let user = user.clone();
        let account = account.clone();
        let entry = self.resolve_for(user.clone(), move |users| {
            users.find(&Lookup::internal(users.claimant(&account)?.unwrap_or(user)))
        });
        Ok(entry.await?.map(record))
    }

    /// Like [`Self::lookup`], but a user who was removed from the databases gets the recorded home. Returns
    /// `None` if `user` is not a valid user name.
    pub fn lookup_or_removed<'a>(
        &'a self,
        user: &'a str,
    ) -> BoxFuture<'a, Result<Option<UserRecord>, Unavailable>> {
        Box::pin(async move {
            let Some(lookup) = self.name(user).map(Lookup::internal) else { return Ok(None) };
            let entry = self.resolve_for(lookup.user.clone(), move |users| {
                let listed = users
                    .userdbs
                    .iter()
                    .map(|userdb| userdb.query(&lookup))
                    .collect::<Result<Vec<_>, _>>()?;
                let is_known =
                    listed.iter().any(Option::is_some) || users.public_entry(&lookup.user).is_some();
                let found = if is_known { users.find(&lookup)? } else { None };
                found.map_or_else(|| users.removed_entry(&lookup.user), Ok)
            });
            Ok(Some(record(entry.await?)))
        })
    }

    /// What the databases say of a name, whatever is in its store.
    pub async fn unresolved(&self, user: &UserName) -> Result<Option<UserRecord>, Unavailable> {
        let user = user.clone();
        Ok(self.resolve(move |users| users.unresolved(&user)).await?.map(record))
    }

    /// Whether another entry names this user's home. Only a passwd-file can tell.
    pub async fn is_home_shared(&self, user: &UserName) -> Result<bool, Unavailable> {
        let user = user.clone();
        self.resolve(move |users| users.is_home_shared(&user)).await
    }

    /// Returns the canonical form of a user name, with the default realm and the format applied,
    /// or `None` if it is invalid.
    pub fn name(&self, user: &str) -> Option<UserName> {
        let name = UserName::parse(user, self.default_realm.as_deref()).ok()?;
        let format = self.username_format.as_ref().filter(|_| self.users.public_entry(&name).is_none());
        format.map_or(Some(name.clone()), |format| format.rename(name))
    }

    /// Like [`Self::name`], for the name of a login or a recipient.
    fn client_name(&self, user: &str) -> Option<UserName> {
        let allowed = &self.username_chars;
        if allowed.is_empty() || user.chars().all(|character| allowed.contains(character)) {
            self.name(user)
        } else {
            None
        }
    }

    /// Empties the caches of the databases, and returns how many rows they had.
    pub fn flush_cache(&self) -> usize {
        let UserResolver { passdbs, userdbs, masters, denied, .. } = &*self.users;
        let all = [passdbs, userdbs, masters, denied].into_iter().flatten();
        all.map(|database| database.driver.flush_cache()).sum()
    }

    /// Lists one user for each account, from all databases that support listing.
    pub async fn users(&self) -> Result<Vec<ListedUser>, Unavailable> {
        self.users_in(UserRange::ALL).await
    }

    /// A part of [`Self::users`]. It may lack the latest changes of an external database.
    pub async fn users_in(&self, range: UserRange) -> Result<Vec<ListedUser>, Unavailable> {
        self.resolve(move |users| users.list(&range)).await
    }

    /// Fails while a user database cannot be read.
    pub async fn check_readable(&self) -> Result<(), Unavailable> {
        self.resolve(UserResolver::check_readable).await
    }

    /// Whether an address is in `auth.trusted_networks`.
    pub fn is_trusted(&self, remote: IpAddr) -> bool {
        self.trusted_networks.iter().any(|network| network.contains(remote))
    }

    pub fn counters(&self) -> LoginCounters {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        LoginCounters {
            succeeded: read(&self.counts.succeeded),
            failed: read(&self.counts.failed),
            disabled: read(&self.counts.disabled),
            temporary: read(&self.counts.temporary),
            plaintext_forbidden: read(&self.counts.plaintext_forbidden),
            penalised_addresses: u64::try_from(self.throttle().addresses()).unwrap_or(u64::MAX),
        }
    }

    /// Runs a query of the user databases on a blocking thread.
    async fn resolve<T: Send + 'static>(
        &self,
        query: impl FnOnce(&UserResolver) -> Result<T, Unavailable> + Send + 'static,
    ) -> Result<T, Unavailable> {
        let users = self.users.clone();
        let permit =
            self.lookups.clone().acquire_owned().await.map_err(|why| Unavailable(why.to_string()))?;
        lookup_permit::run(permit, move || query(&users)).await
    }

    /// Like [`Self::resolve`], for a query that may read the user's home.
    async fn resolve_for<T: Send + 'static>(
        &self,
        user: UserName,
        query: impl FnOnce(&UserResolver) -> Result<T, Unavailable> + Send + 'static,
    ) -> Result<T, Unavailable> {
        let turn = self.lookup_turns.take(&user).await?;
        self.resolve(move |users| {
            let _turn = turn;
            query(users)
        })
        .await
    }

    /// Completes once many logins are waiting for their hashes. The caller should then drop a login whose client has
    /// closed the connection. Until then, that client may be one that only has nothing more to send.
    pub async fn wait_for_backlog(&self) {
        self.hashes.wait_for_backlog().await;
    }

    pub fn hash_queue(&self, now: Instant) -> HashQueueStatus {
        self.hashes.status(now)
    }

    /// Runs a hash computation on a blocking thread once it has its turn. Fails if the queue overflows.
    async fn run_hash<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Unavailable> {
        let turn = self.hashes.take_turn(tokio::time::Instant::now().into_std()).await?;
        blocking(move || {
            let result = work();
            drop(turn);
            result
        })
        .await
    }

    async fn apply_hook(&self, outcome: LoginOutcome, facts: &LoginContext) -> LoginOutcome {
        let Some(hook) = &self.login_hook else { return outcome };
        let LoginOutcome::Ok(record) = &outcome else { return outcome };
        match hook(record, facts).await {
            Ok(true) => outcome,
            Ok(false) => LoginOutcome::Disabled,
            Err(Unavailable(why)) => LoginOutcome::TemporaryFailure(why),
        }
    }

    /// Counts and logs an outcome, and computes the delay before the reply.
    fn conclude(
        &self,
        outcome: LoginOutcome,
        user: &str,
        facts: &LoginContext,
        now: Instant,
    ) -> LoginVerdict {
        self.conclude_with(outcome, &LoginDetails::default(), user, facts, now)
    }

    fn conclude_with(
        &self,
        outcome: LoginOutcome,
        details: &LoginDetails,
        user: &str,
        facts: &LoginContext,
        now: Instant,
    ) -> LoginVerdict {
        let name = self.name(user);
        let remote = facts.remote;
        let is_trusted = self.is_trusted(facts.remote);
        let attempt = Attempt { user: name.as_ref().map_or(user, UserName::as_str), remote, is_trusted };

        let (count, delay) = match &outcome {
            LoginOutcome::Ok(_) | LoginOutcome::Disabled => {
                let mut throttle = self.throttle();
                let delay = throttle.delay(attempt, now);
                throttle.succeeded(attempt);
                let disabled = outcome == LoginOutcome::Disabled;
                (if disabled { &self.counts.disabled } else { &self.counts.succeeded }, delay)
            }
            LoginOutcome::BadCredentials => (&self.counts.failed, self.throttle().failed(attempt, now)),
            LoginOutcome::TemporaryFailure(_) => {
                (&self.counts.temporary, self.throttle().delay(attempt, now))
            }
            LoginOutcome::PlaintextForbidden => (&self.counts.plaintext_forbidden, Duration::ZERO),
        };

        count.fetch_add(1, Ordering::Relaxed);
        log(&outcome, user, facts);
        crate::attempts::report_outcome(user, facts, &outcome, details);
        LoginVerdict { user: user.to_owned(), outcome, delay }
    }

    fn throttle(&self) -> MutexGuard<'_, Throttle> {
        self.throttle.lock()
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Unavailable> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| Unavailable(format!("login check did not complete: {error}")))
}

/// Whether the user's entry allows a login from this address. If not, the reason is logged and noted.
fn admits(entry: &PassdbEntry, facts: &LoginContext, details: &mut LoginDetails) -> bool {
    let LoginContext { remote, peer, .. } = *facts;
    let elsewhere =
        (!entry.allows_address(remote, peer)).then_some("the address is not in the user's allowed networks");
    let reason = entry.refusal.as_deref().or(elsewhere);
    if let Some(reason) = reason {
        tracing::info!(user = entry.user.as_str(), %remote, reason, "the user may not log in");
        details.obstacle = Some(reason.to_owned());
    }
    reason.is_none()
}

fn record(entry: PassdbEntry) -> UserRecord {
    let PassdbEntry { user, account, home, mail, extra, .. } = entry;
    UserRecord { user, account, home, mail, extra, app_password: None }
}

/// Logs a login attempt. The user name is untrusted input, so it is quoted and truncated.
pub(crate) fn log(outcome: &LoginOutcome, user: &str, facts: &LoginContext) {
    let user: String = user.chars().take(80).collect();
    let service = facts.service;
    let remote = facts.remote;
    match outcome {
        LoginOutcome::Ok(_) => tracing::info!(?user, service, %remote, tls = facts.tls, "login"),
        LoginOutcome::BadCredentials => tracing::info!(?user, service, %remote, "login failed"),
        LoginOutcome::Disabled => tracing::info!(?user, service, %remote, "login refused: nologin"),
        LoginOutcome::PlaintextForbidden => {
            tracing::info!(service, %remote, "login refused: plaintext without TLS")
        }
        LoginOutcome::TemporaryFailure(reason) => {
            tracing::error!(?user, service, %remote, reason, "login not checked")
        }
    }
}

#[cfg(test)]
mod tests;
