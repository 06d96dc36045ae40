//! A user's app passwords, which are stored in the account.

use std::sync::Arc;
use std::time::Duration;

use account::Change;
use account::api::metadata::Annotation;
use account::handle::AccountHandle;
use account::snapshot::metadata::MetadataKey;
use async_trait::async_trait;
use auth::app_password::{AppPassword, SERVICES};
use auth::{AppAccess, UserRecord};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::revocation::EndAppSessions;
use super::users::{OpenAccount, TargetUser};
use super::{AccountOperation, AdminContext, AdminError, ErrorKind, SiteOperation as _};
use crate::time;

const PEER_WAIT: Duration = Duration::from_secs(5);
const PASSWORDS_MAX: usize = 100;
const LABEL_BYTES_MAX: usize = 128;

#[derive(Serialize)]
pub struct AddPassword {
    pub label: String,
    /// Empty means all services.
    pub services: Vec<String>,
    /// A duration such as 90d, or a date.
    pub expires: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct NewPassword {
    pub label: String,
    pub password: String,
}

#[async_trait]
impl AccountOperation for AddPassword {
    type Reply = NewPassword;
    const COMMAND: &str = "password add";
    const OPERANDS: &[&str] = &["user", "label"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        self.check()?;
        let label = self.label.clone();

        let one = context.open(&user.record).await?;
        let all = stored(&one)?;
        if all.iter().any(|known| known.label == label) {
            let message = format!("the app password {label} exists; revoke it first");
            return Err(AdminError::new(ErrorKind::CannotCreate, message));
        }
        if all.len() >= PASSWORDS_MAX {
            let message = format!("a user can have {PASSWORDS_MAX} app passwords");
            return Err(AdminError::new(ErrorKind::CannotCreate, message));
        }

        let now = time::unix_s();
        let expires = self.expires.as_ref().map(|typed| expiry(typed, now)).transpose()?;
        check_usable(context, &user.name, &user.record, &self.services).await?;

        let (stored, password) = AppPassword::generate(label.clone(), self.services.clone(), now, expires);
        store(&one, &label, Some(json!(stored).to_string().into_bytes())).await?;
        Ok(NewPassword { label, password })
    }
}

impl AddPassword {
    /// Checks the label and the services.
    pub fn check(&self) -> Result<(), AdminError> {
        parse_label(&self.label).map_err(|why| AdminError::usage(format!("invalid label: {why}")))?;
        if let Some(unknown) = self.services.iter().find(|service| !SERVICES.contains(&service.as_str())) {
            let known = SERVICES.join(", ");
            return Err(AdminError::usage(format!("unknown service {unknown:?}; write any of {known}")));
        }
        Ok(())
    }
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RevokePassword {
    pub label: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct PasswordRevoked {
    pub revoked: String,
    /// The sites that accept the password until they get this change
    #[serde(default)]
    pub pending_sites: Vec<String>,
}

#[async_trait]
impl AccountOperation for RevokePassword {
    type Reply = PasswordRevoked;
    const COMMAND: &str = "password revoke";
    const OPERANDS: &[&str] = &["user", "label"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let one = context.open(&user.record).await?;
        let Some(password) = stored(&one)?.into_iter().find(|known| known.label == self.label) else {
            return Err(AdminError::new(ErrorKind::NotFound, format!("no app password {}", self.label)));
        };
        store(&one, &self.label, None).await?;

        // The commit has the same effect a moment later, which would be after this reply.
        let end = EndAppSessions { user: user.name.clone(), app_password: password.id() };
        end.run(&AdminContext::in_process(Arc::clone(&context.running))).await?;
        Ok(PasswordRevoked {
            revoked: self.label.clone(),
            pending_sites: pending_sites(context, &one).await?,
        })
    }
}

/// Exchanges the account's changes with the peer sites, and returns those that have not confirmed them.
pub(super) async fn pending_sites(
    context: &AdminContext,
    one: &OpenAccount,
) -> Result<Vec<String>, AdminError> {
    if !one.account.is_replicated() {
        return Ok(Vec::new());
    }
    let replica = one.account.replica();
    let version = replica.sync_status().await?.version;
    Ok(context.running.replicator.unconfirmed_sites(&replica, &version, time::now() + PEER_WAIT).await)
}

#[derive(Serialize)]
pub struct ListPasswords;

/// Times are UNIX seconds.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct PasswordEntry {
    pub label: String,
    /// Empty means all services.
    pub services: Vec<String>,
    pub created: i64,
    pub expires: Option<i64>,
}

#[async_trait]
impl AccountOperation for ListPasswords {
    type Reply = Vec<PasswordEntry>;
    const COMMAND: &str = "password list";

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let entry = |AppPassword { label, services, created, expires, .. }| PasswordEntry {
            label,
            services,
            created,
            expires,
        };
        Ok(stored(&context.open(&user.record).await?)?.into_iter().map(entry).collect())
    }
}

/// Gets the passwords with their hashes, for a node that checks a login.
#[derive(Serialize)]
pub struct PasswordsForLogin;

#[async_trait]
impl AccountOperation for PasswordsForLogin {
    type Reply = Vec<AppPassword>;
    const COMMAND: &str = "password list --for-login";

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let one = context.open(&user.record).await?;
        one.account.check_not_restoring().await.map_err(AdminError::try_again)?;

        let now = time::unix_s();
        Ok(stored(&one)?.into_iter().map(|password| password.as_of(now)).collect())
    }
}

pub(super) fn stored(one: &OpenAccount) -> Result<Vec<AppPassword>, AdminError> {
    let snapshot = one.snapshot()?;
    Ok(snapshot
        .metadata
        .app_passwords
        .values()
        .filter_map(|value| serde_json::from_slice(value).ok())
        .collect())
}

/// Fails unless a new password would work for one of its services.
async fn check_usable(
    context: &AdminContext,
    name: &str,
    record: &UserRecord,
    services: &[String],
) -> Result<(), AdminError> {
    let auth = &context.running.services.auth;
    let mut failure = AdminError::new(
        ErrorKind::NotPermitted,
        format!(
            "an app password would not work: {name} is in no passdb, has no password there, or may not log in"
        ),
    );

    for service in SERVICES {
        if !services.is_empty() && !services.iter().any(|wanted| wanted == service) {
            continue;
        }
        match auth.app_access(name, record, service).await.map_err(AdminError::try_again)? {
            AppAccess::Allowed => return Ok(()),
            AppAccess::Unchecked => failure = AdminError::new(ErrorKind::Config, AppAccess::ADVICE),
            AppAccess::Refused => {}
        }
    }
    Err(failure)
}

pub(super) async fn store(one: &OpenAccount, label: &str, value: Option<Vec<u8>>) -> Result<(), AdminError> {
    let action = if value.is_some() { "added" } else { "revoked" };
    let changes = vec![Annotation::Value { key: MetadataKey::of_app_password(label), value }];
    one.account.change(Change::Annotate { mailbox: None, changes }).await?;
    tracing::info!(target: replication::AUDIT, user = one.name(), label, "app password {action}");
    Ok(())
}

pub fn parse_label(text: &str) -> Result<String, String> {
    if !(1..=LABEL_BYTES_MAX).contains(&text.len()) || text.contains(char::is_control) {
        return Err(format!("write 1 to {LABEL_BYTES_MAX} bytes of printable text"));
    }
    Ok(text.to_owned())
}

fn expiry(typed: &str, now: i64) -> Result<i64, AdminError> {
    model::period::check_unambiguous(typed).map_err(|why| AdminError::usage(format!("--expires: {why}")))?;

    let time = match model::period::parse(typed) {
        Some(period) => Some(now.saturating_add_unsigned(period.as_secs())),
        None => time::typed::unix_s(typed, now),
    };
    time.filter(|time| *time > now)
        .ok_or_else(|| AdminError::usage("--expires takes a duration such as 90d, or a future date"))
}
