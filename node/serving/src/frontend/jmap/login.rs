//! Finds out who sent a request.
//!
//! Every request carries a password or a token. A successful check is remembered briefly, because each click would
//! otherwise cost a password hash or an LDAP bind.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use account::snapshot::user_history::UserHistory as _;
use auth::authenticator::standing::Proof;
use auth::{LoginContext, Mechanism, Password, UserRecord};
use axum::extract::FromRequestParts;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use session::{LoginFailed, SessionActivity};
use sha2::{Digest as _, Sha256};

use super::connection::Connection;
use super::forwarded;
use super::problem::Refusal;
use super::slots::{Slot, SlotKind};
use crate::time;

/// A changed password works for this long, unless the user's sessions are ended.
const REMEMBERED_FOR: Duration = Duration::from_secs(30);
const REMEMBERED_MAX: usize = 100_000;

/// By a hash of the credentials and of everything about the client that a passdb can test.
#[derive(Default)]
pub(super) struct Logins(Mutex<HashMap<[u8; 32], Remembered>>);

struct Remembered {
    record: Arc<UserRecord>,
    checked: Instant,
    versions: Versions,
}

/// A login is checked again when one of these has changed.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Versions {
    /// A rename or a deletion can give the name to someone else.
    users: u64,
    /// The operator has ended sessions.
    logins: u64,
}

impl Logins {
    pub(super) fn sweep(&self) {
        self.0.lock().retain(|_, login| login.checked.elapsed() < REMEMBERED_FOR);
    }

    pub(super) fn forget(&self, user: &str) {
        self.0.lock().retain(|_, login| login.record.user.as_str() != user);
    }

    fn get(&self, key: &[u8; 32], versions: Versions) -> Option<Arc<UserRecord>> {
        let all = self.0.lock();
        let login = all
            .get(key)
            .filter(|login| login.checked.elapsed() < REMEMBERED_FOR && login.versions == versions);
        login.map(|login| Arc::clone(&login.record))
    }

    fn insert(&self, key: [u8; 32], login: Remembered) {
        let mut all = self.0.lock();
        if all.len() < REMEMBERED_MAX {
            all.insert(key, login);
        }
    }
}

/// The authenticated sender of a request.
#[derive(Clone)]
pub(super) struct Caller {
    pub(super) connection: Arc<Connection>,
    pub(super) facts: LoginContext,
    pub(super) record: Arc<UserRecord>,
    pub(super) proof: Proof,
}

impl FromRequestParts<()> for Caller {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, (): &()) -> Result<Self, Refusal> {
        let caller = Self::identify(parts).await?;
        caller.connection.admit(&caller.record, &caller.facts)?;
        Ok(caller)
    }
}

/// A user who manages her account. Her connection is none of her sessions, so it survives when she ends those.
pub struct SignedIn {
    pub record: Arc<UserRecord>,
    pub remote: IpAddr,
    _slot: Slot,
}

impl SignedIn {
    /// An app password is refused, because it would otherwise be the key to all others.
    pub async fn of(parts: &Parts) -> Result<Self, Refusal> {
        let Caller { connection, facts, record, .. } = Caller::identify(parts).await?;
        if record.app_password.is_some() {
            return Err(Refusal::new(StatusCode::UNAUTHORIZED, "sign in with your main password"));
        }

        let slot = connection.service.slots.take(record.user.as_str(), SlotKind::Request);
        let slot =
            slot.map_err(|_| Refusal::new(StatusCode::TOO_MANY_REQUESTS, "too many requests at once"))?;
        Ok(Self { record, remote: facts.remote, _slot: slot })
    }
}

impl Caller {
    async fn identify(parts: &Parts) -> Result<Self, Refusal> {
        let connection = parts.extensions.get::<Arc<Connection>>().cloned();
        let connection = connection.ok_or_else(|| {
            Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, "the request has no connection")
        })?;
        let facts = connection.facts_of(&parts.headers)?;

        // A client must not be asked for a password that it would then send in the clear.
        let auth = &connection.service.services.auth;
        let Some(credentials) = parts.headers.get(AUTHORIZATION) else {
            let is_allowed = auth.plaintext_allowed(facts.tls, auth.is_local(facts.sender()));
            return Err(
                if is_allowed { LoginFailed::Credentials } else { LoginFailed::PlaintextForbidden }.into()
            );
        };

        let credentials = credentials.to_str().unwrap_or_default();
        let proof = connection.proof_in(credentials).ok_or(LoginFailed::MechanismUnavailable)?;
        let record = connection.authenticate(credentials, &proof, &facts).await?;
        Ok(Self { connection, facts, record, proof })
    }
}

impl Connection {
    /// A trusted reverse proxy names its own client.
    fn facts_of(&self, headers: &HeaderMap) -> Result<LoginContext, Refusal> {
        let mut facts = self.client.facts;
        let auth = &self.service.services.auth;
        if !auth.is_trusted(facts.remote) {
            return Ok(facts);
        }

        // Each entry was added by the host that the next one names, so only those of trusted hosts count.
        for remote in forwarded::addresses(headers) {
            let Some(remote) = remote else {
                tracing::info!(proxy = %facts.remote, "a forwarded address cannot be read; the request is refused");
                return Err(Refusal::new(StatusCode::BAD_REQUEST, "the forwarded address cannot be read"));
            };
            facts.forwarder = Some(facts.sender());
            facts.remote = remote;
            if !auth.is_trusted(facts.remote) {
                break;
            }
        }
        facts.tls |= forwarded::has_tls(headers);
        Ok(facts)
    }

    async fn authenticate(
        &self,
        credentials: &str,
        proof: &Proof,
        facts: &LoginContext,
    ) -> Result<Arc<UserRecord>, LoginFailed> {
        let services = &self.service.services;
        let key: [u8; 32] =
            Sha256::digest(format!("{facts:?} {:?} {credentials}", self.client.mechanisms)).into();
        let versions =
            Versions { users: services.directory.version(), logins: services.sessions.logins_version() };
        if let Some(record) = self.service.logins.get(&key, versions)
            && services.standby.reason().is_none()
            && !record.app_password.is_some_and(|password| services.sessions.is_revoked(password))
        {
            return Ok(record);
        }

        services.await_catalogs_for_login(facts.service).await?;
        let checked = time::now();
        let verdict = match proof {
            Proof::Password { user, password } => services.auth.login(user, password, facts, checked).await,
            Proof::Token { mechanism, token } => {
                services.auth.login_by_token(*mechanism, token, facts, checked).await
            }
        };
        let record = Arc::new(services.conclude_login(verdict, facts).await?);

        self.service.logins.insert(key, Remembered { record: Arc::clone(&record), checked, versions });
        Ok(record)
    }

    /// Returns `None` if the scheme is unknown, or `auth.mechanisms` has no mechanism of its kind.
    fn proof_in(&self, credentials: &str) -> Option<Proof> {
        let auth = &self.service.services.auth;
        let is_offered = |mechanism: &Mechanism| {
            let on_edge = self
                .client
                .mechanisms
                .as_ref()
                .is_none_or(|names| names.iter().any(|name| name == mechanism.name()));
            on_edge && auth.has_mechanism(*mechanism)
        };

        let (scheme, value) = credentials.split_once(' ')?;
        if scheme.eq_ignore_ascii_case("bearer") {
            let mechanism = [Mechanism::OauthBearer, Mechanism::Xoauth2].into_iter().find(is_offered)?;
            return Some(Proof::Token { mechanism, token: Password::new(value.trim()) });
        }

        [Mechanism::Plain, Mechanism::Login]
            .into_iter()
            .find(is_offered)
            .filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
        let pair = message::decode::undeclared(&STANDARD.decode(value.trim()).ok()?);
        let (user, password) = pair.split_once(':')?;
        Some(Proof::Password { user: user.to_owned(), password: Password::new(password) })
    }

    /// Lists the connection as a session of its latest user.
    fn admit(&self, record: &UserRecord, facts: &LoginContext) -> Result<(), LoginFailed> {
        let services = &self.service.services;
        let user = record.user.as_str();
        let mut tagged = self.app_password.lock();
        if std::mem::replace(&mut *tagged, record.app_password) != record.app_password {
            services.sessions.set_app_password(&self.client.registration.id(), record.app_password);
        }

        let mut latest = self.user.lock();
        if latest.as_deref() == Some(user) {
            return Ok(());
        }
        if services.sessions.count_of(user, "jmap") >= services.sessions_per_user_max {
            return Err(LoginFailed::TooManySessions);
        }

        *latest = Some(user.to_owned());
        let registration = &self.client.registration;
        registration.set_remote(facts.remote);
        registration
            .update(SessionActivity { user: latest.clone(), command: "http", mailbox: None }, facts.tls);
        Ok(())
    }
}
