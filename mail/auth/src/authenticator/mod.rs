//! The API that the node uses to check logins and look up users.
//!
//! Invariants:
//! - Password hashing and file reads run on blocking threads.
//! - At most `verifications_max` hashes run at a time, and at most `verifications_waiting_max` are running or
//!   queued. Further logins get a temporary failure.
//! - A login for an unknown user is checked against a decoy hash, so that it costs work as a wrong password
//!   does.
//! - The caller must wait for [`LoginVerdict::delay`] before it replies to the client, whatever the outcome.

mod exchange;
mod throttle;
mod users;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use model::user::UserName;
use nfs_compat::Fs;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;

use crate::mechanism::{Mechanism, Password};
use crate::passdb::{
    AccountStorage, ListedUser, Network, Passdb, PassdbEntry, PasswdFile, PasswdFileOptions, Secret,
    StaticPassdb, StaticPassdbOptions, Unavailable,
};
use crate::penalty::PenaltyOptions;
use crate::scheme::{self, Scheme, SchemeError, StoredPassword};
use throttle::{Attempt, Throttle};
use users::{ResolvedUser, UserResolver};

pub use exchange::{SaslExchange, SaslProgress};

#[derive(Clone, Debug)]
pub struct Options {
    /// The user databases, in lookup order. The first one that has the user is used.
    pub passdbs: Vec<PassdbOptions>,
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
    Static(StaticPassdbOptions),
}

/// The connections on which a client may send a password without TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlaintextPolicy {
    Never,
    /// Only connections from this machine.
    Loopback,
    Always,
}

/// The connection on which a login is attempted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoginContext {
    /// The protocol name for the log, such as `imap` or `pop3`.
    pub service: &'static str,
    /// The client's address. Loopback for a UNIX socket.
    pub remote: IpAddr,
    pub tls: bool,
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
    #[error("cannot create the decoy hash for unknown users: {0}")]
    Decoy(#[source] SchemeError),
}

pub struct Authenticator {
    users: Arc<UserResolver>,
    mechanisms: Vec<Mechanism>,
    default_realm: Option<String>,
    plaintext: PlaintextPolicy,
    throttle: Mutex<Throttle>,
    trusted_networks: Vec<Network>,
    permits: Arc<Semaphore>,
    waiting: AtomicUsize,
    waiting_max: usize,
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
    ) -> Result<Self, StartError> {
        let realm = options.default_realm.as_deref();
        let open = |options: &PassdbOptions| -> Result<Arc<dyn Passdb>, StartError> {
            Ok(match options {
                PassdbOptions::PasswdFile(options) => {
                    Arc::new(PasswdFile::new(options.clone(), realm, fs.clone(), storage.clone()))
                }
                PassdbOptions::Static(options) => {
                    Arc::new(StaticPassdb::new(options, realm, storage.clone()).map_err(StartError::Static)?)
                }
            })
        };
        let passdbs = options.passdbs.iter().map(open).collect::<Result<Vec<_>, _>>()?;
        let processors = std::thread::available_parallelism().map_or(2, usize::from);
        let permits = if options.verifications_max == 0 { processors } else { options.verifications_max };
        let decoy = scheme::hash(Scheme::Argon2id, "nobody's").map_err(StartError::Decoy)?;
        Ok(Self {
            users: Arc::new(UserResolver { passdbs, storage }),
            mechanisms: options.mechanisms,
            plaintext: options.plaintext_without_tls,
            throttle: Mutex::new(Throttle::new(options.penalty)),
            trusted_networks: options.trusted_networks,
            permits: Arc::new(Semaphore::new(permits.min(Semaphore::MAX_PERMITS))),
            waiting: AtomicUsize::new(0),
            waiting_max: options.verifications_waiting_max,
            decoy_secret: options.decoy_secret,
            decoy: Mutex::new(StoredPassword::parse(&decoy, Scheme::Crypt).map_err(StartError::Decoy)?),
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
                Some(digest) => self.users.passdbs.iter().all(|passdb| passdb.supports_scram(digest)),
                None => plaintext,
            })
            .map(|mechanism| mechanism.name())
            .collect()
    }

    /// Whether a password may be sent on a connection with these properties. If not, IMAP advertises
    /// LOGINDISABLED.
    pub fn plaintext_allowed(&self, tls: bool, loopback: bool) -> bool {
        match self.plaintext {
            PlaintextPolicy::Never => tls,
            PlaintextPolicy::Loopback => tls || loopback,
            PlaintextPolicy::Always => true,
        }
    }

    /// Checks a name and a password: IMAP LOGIN, POP3 USER and PASS, SASL PLAIN and LOGIN.
    pub async fn login(
        &self,
        user: &str,
        password: &Password,
        facts: &LoginContext,
        now: Instant,
    ) -> LoginVerdict {
        if !self.plaintext_allowed(facts.tls, facts.remote.to_canonical().is_loopback()) {
            return self.conclude(LoginOutcome::PlaintextForbidden, user, facts, now);
        }
        let outcome = self.check(user, password, facts.remote).await;
        self.conclude(outcome, user, facts, now)
    }

    /// Looks up a user without a password, for LMTP recipients and admin commands.
    pub async fn lookup(&self, user: &str) -> Result<Option<UserRecord>, Unavailable> {
        let Ok(user) = UserName::parse(user, self.default_realm.as_deref()) else { return Ok(None) };
        Ok(self.find(user).await?.map(|found| record(found.owner)))
    }

    /// Like [`Self::lookup`], but a user who was removed from the databases gets the default home. Returns
    /// `None` if `user` is not a valid user name.
    pub async fn lookup_or_removed(&self, user: &str) -> Result<Option<UserRecord>, Unavailable> {
        let Some(user) = self.name(user) else { return Ok(None) };
        let users = self.users.clone();
        let entry = blocking(move || {
            let listed =
                users.passdbs.iter().map(|passdb| passdb.lookup(&user)).collect::<Result<Vec<_>, _>>()?;
            let found = if listed.iter().any(Option::is_some) { users.find(&user)? } else { None };
            found.map_or_else(|| users.removed_entry(&user), |found| Ok(found.owner))
        });
        Ok(Some(record(entry.await??)))
    }

    /// Returns the canonical form of a user name, with the default realm applied, or `None` if it is invalid.
    pub fn name(&self, user: &str) -> Option<UserName> {
        UserName::parse(user, self.default_realm.as_deref()).ok()
    }

    /// Lists one user for each account, from all databases that support listing.
    pub async fn users(&self) -> Result<Vec<ListedUser>, Unavailable> {
        let users = self.users.clone();
        blocking(move || users.list()).await?
    }

    /// Fails while a user database cannot be read.
    pub async fn check_readable(&self) -> Result<(), Unavailable> {
        let users = self.users.clone();
        blocking(move || users.check_readable()).await?
    }

    /// Why a login of this user from this address failed. For the operator: a client must not learn it.
    pub async fn explain_failure(&self, user: &str, remote: IpAddr) -> Result<String, Unavailable> {
        let found = match self.name(user) {
            Some(user) => self.find(user).await?,
            None => None,
        };
        Ok(match found.map(|found| found.login) {
            None => "no such user".to_owned(),
            Some(PassdbEntry { refusal: Some(refusal), .. }) => refusal,
            Some(entry) if !entry.allows_address(remote) => {
                "the user may log in only from certain networks".to_owned()
            }
            Some(_) => "the user has another password".to_owned(),
        })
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

    async fn check(&self, user: &str, password: &Password, remote: IpAddr) -> LoginOutcome {
        let entry = match UserName::parse(user, self.default_realm.as_deref()) {
            Ok(user) => match self.find(user).await {
                Ok(entry) => entry,
                Err(Unavailable(reason)) => return LoginOutcome::TemporaryFailure(reason),
            },
            Err(_) => None,
        };
        // An unknown user, or one at a disallowed address, is checked against the decoy so that the login
        // still costs a hash.
        let admitted = entry.filter(|found| admits(&found.login, remote));
        let stored = match admitted.as_ref().map(|found| &found.login.password) {
            Some(Secret::Any) => None,
            Some(Secret::Stored(stored)) => Some(stored.clone()),
            Some(Secret::Never) | None => Some(self.decoy().clone()),
        };
        let right = match stored {
            None => Ok(Ok(true)),
            Some(stored) => {
                let password = password.clone();
                self.run_hash(move || stored.verify(&password.0)).await
            }
        };
        let entry = admitted.filter(|found| found.login.password != Secret::Never);
        match (right, entry) {
            (Err(Unavailable(reason)), _) => LoginOutcome::TemporaryFailure(reason),
            (Ok(Err(error)), entry) => {
                tracing::warn!(user = entry.as_ref().map(|found| found.login.user.as_str()), %error, "login failed: the stored password hash is unusable");
                LoginOutcome::BadCredentials
            }
            (Ok(Ok(true)), Some(entry)) if entry.login.nologin => LoginOutcome::Disabled,
            (Ok(Ok(true)), Some(entry)) => {
                if let Secret::Stored(stored) = entry.login.password {
                    *self.decoy() = stored;
                }
                LoginOutcome::Ok(record(entry.owner))
            }
            (Ok(Ok(true | false)), _) => LoginOutcome::BadCredentials,
        }
    }

    fn decoy(&self) -> MutexGuard<'_, StoredPassword> {
        self.decoy.lock()
    }

    async fn find(&self, user: UserName) -> Result<Option<ResolvedUser>, Unavailable> {
        let users = self.users.clone();
        blocking(move || users.find(&user)).await?
    }

    /// Runs a hash computation on a blocking thread once a permit is free. Fails if the queue is full.
    async fn run_hash<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Unavailable> {
        let _place = HashQueueSlot::take(&self.waiting, self.waiting_max)?;
        let permit =
            self.permits.clone().acquire_owned().await.map_err(|_| Unavailable("stopping".to_owned()))?;
        blocking(move || {
            let result = work();
            drop(permit);
            result
        })
        .await
    }

    /// Counts and logs an outcome, and computes the delay before the reply.
    fn conclude(
        &self,
        outcome: LoginOutcome,
        user: &str,
        facts: &LoginContext,
        now: Instant,
    ) -> LoginVerdict {
        let name = self.name(user);
        let (remote, is_trusted) = (facts.remote, self.is_trusted(facts.remote));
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
        LoginVerdict { outcome, delay }
    }

    fn throttle(&self) -> MutexGuard<'_, Throttle> {
        self.throttle.lock()
    }
}

/// A slot in the queue of hash computations, released on drop.
struct HashQueueSlot<'a>(&'a AtomicUsize);

impl<'a> HashQueueSlot<'a> {
    fn take(waiting: &'a AtomicUsize, max: usize) -> Result<Self, Unavailable> {
        if waiting.fetch_add(1, Ordering::Relaxed) >= max {
            waiting.fetch_sub(1, Ordering::Relaxed);
            return Err(Unavailable("too many logins at once".to_owned()));
        }
        Ok(Self(waiting))
    }
}

impl Drop for HashQueueSlot<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Unavailable> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| Unavailable(format!("login check did not complete: {error}")))
}

/// Whether the user's entry allows a login from this address. If not, the reason is logged.
fn admits(entry: &PassdbEntry, remote: IpAddr) -> bool {
    let elsewhere =
        (!entry.allows_address(remote)).then_some("the address is not in the user's allowed networks");
    let reason = entry.refusal.as_deref().or(elsewhere);
    if let Some(reason) = reason {
        tracing::info!(user = entry.user.as_str(), %remote, reason, "the user may not log in");
    }
    reason.is_none()
}

fn record(entry: PassdbEntry) -> UserRecord {
    let PassdbEntry { user, account, home, mail, extra, .. } = entry;
    UserRecord { user, account, home, mail, extra }
}

/// Logs a login attempt. The user name is untrusted input, so it is quoted and truncated.
fn log(outcome: &LoginOutcome, user: &str, facts: &LoginContext) {
    let user: String = user.chars().take(80).collect();
    let (service, remote) = (facts.service, facts.remote);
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
