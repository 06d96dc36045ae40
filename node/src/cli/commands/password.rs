//! `roost password add|list|revoke` manages a user's app passwords.

use account::Change;
use account::api::metadata::Annotation;
use account::handle::AccountHandle;
use account::snapshot::metadata::MetadataKey;
use auth::app_password::{AppPassword, SERVICES};
use auth::{AppAccess, UserRecord};
use clap::Subcommand;
use serde_json::json;

use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Context;
use crate::cli::select_users::{SelectedAccount, find_user, open};
use crate::cli::table::table;
use crate::time::{self, format};

const PASSWORDS_MAX: usize = 100;
const LABEL_BYTES_MAX: usize = 128;

#[derive(Debug, Subcommand)]
pub(crate) enum PasswordCommand {
    /// Create an app password and print it; it cannot be shown again
    Add {
        user: String,
        /// A name for the password, such as the device that uses it
        #[arg(value_parser = label)]
        label: String,
        /// Accept the password only for these services
        #[arg(long, value_delimiter = ',', value_parser = SERVICES)]
        services: Vec<String>,
        /// A duration such as 90d, or a date such as 2030-01-31
        #[arg(long, value_name = "WHEN")]
        expires: Option<String>,
    },
    /// List a user's app passwords
    List {
        user: String,
        /// Print the stored form of the unexpired passwords, for a node that checks a login
        #[arg(long, hide = true)]
        for_login: bool,
    },
    /// Delete an app password; `roost kick` ends the sessions that are open
    Revoke { user: String, label: String },
}

impl PasswordCommand {
    pub(crate) fn user(&self) -> &str {
        let (Self::Add { user, .. } | Self::List { user, .. } | Self::Revoke { user, .. }) = self;
        user
    }
}

pub(crate) async fn run(context: &Context, command: PasswordCommand) -> Result<Exit, Failure> {
    let record = find_user(context, command.user()).await?;
    let one = open(context, record.clone(), false).await?;
    let now = time::unix_s();
    let mut all: Vec<AppPassword> = one
        .snapshot()?
        .metadata
        .app_passwords
        .values()
        .filter_map(|value| serde_json::from_slice(value).ok())
        .collect();
    let exists = |label: &str| all.iter().any(|known| known.label == label);
    match command {
        PasswordCommand::Add { label, .. } if exists(&label) => {
            Err(Failure::new(Exit::CannotCreate, format!("the app password {label} exists; revoke it first")))
        }
        PasswordCommand::Add { .. } if all.len() >= PASSWORDS_MAX => {
            Err(Failure::new(Exit::CannotCreate, format!("a user can have {PASSWORDS_MAX} app passwords")))
        }
        PasswordCommand::Add { user, label, services, expires } => {
            let expires = expires.map(|typed| expiry(&typed, now)).transpose()?;
            check_usable(context, &user, &record, &services).await?;

            let (stored, password) = AppPassword::generate(label.clone(), services, now, expires);
            store(&one, &label, Some(json!(stored).to_string().into_bytes())).await?;
            context.respond(format!("{password}\n"), json!({ "label": label, "password": password })).await
        }
        PasswordCommand::Revoke { label, .. } if exists(&label) => {
            store(&one, &label, None).await?;
            context.respond(format!("{label} revoked\n"), json!({ "revoked": label })).await
        }
        PasswordCommand::Revoke { label, .. } => {
            Err(Failure::new(Exit::NotFound, format!("no app password {label}")))
        }
        PasswordCommand::List { for_login: true, .. } => {
            all.retain(|password| !password.is_expired(now));
            context.respond("", json!(all)).await
        }
        PasswordCommand::List { .. } => {
            let describe = |AppPassword { label, services, created, expires, .. }: AppPassword| {
                let value =
                    json!({ "label": label, "services": services, "created": created, "expires": expires });
                let services = if services.is_empty() { "all".to_owned() } else { services.join(",") };
                (
                    [
                        label,
                        services,
                        format::text(created),
                        expires.map_or_else(|| "never".to_owned(), format::text),
                    ],
                    value,
                )
            };
            let (rows, values): (Vec<_>, Vec<_>) = all.into_iter().map(describe).unzip();
            context.respond(table(["LABEL", "SERVICES", "CREATED", "EXPIRES"], &rows), values.into()).await
        }
    }
}

/// Fails unless a new password would work for one of its services.
async fn check_usable(
    context: &Context,
    name: &str,
    record: &UserRecord,
    services: &[String],
) -> Result<(), Failure> {
    let auth = &context.running.services.auth;
    let mut failure = Failure::new(
        Exit::NotPermitted,
        format!(
            "an app password would not work: {name} is in no passdb, has no password there, or may not log in"
        ),
    );
    for service in SERVICES {
        if !services.is_empty() && !services.iter().any(|wanted| wanted == service) {
            continue;
        }
        match auth.app_access(name, record, service).await.map_err(Failure::try_again)? {
            AppAccess::Allowed => return Ok(()),
            AppAccess::Unchecked => failure = Failure::new(Exit::Config, AppAccess::ADVICE),
            AppAccess::Refused => {}
        }
    }
    Err(failure)
}

async fn store(one: &SelectedAccount, label: &str, value: Option<Vec<u8>>) -> Result<(), Failure> {
    let action = if value.is_some() { "added" } else { "revoked" };
    let changes = vec![Annotation::Value { key: MetadataKey::of_app_password(label), value }];
    one.account.change(Change::Annotate { mailbox: None, changes }).await?;
    tracing::info!(target: replication::AUDIT, user = one.name(), label, "app password {action}");
    Ok(())
}

fn label(text: &str) -> Result<String, String> {
    let is_valid = (1..=LABEL_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control);
    is_valid
        .then(|| text.to_owned())
        .ok_or_else(|| format!("write 1 to {LABEL_BYTES_MAX} bytes of printable text"))
}

fn expiry(typed: &str, now: i64) -> Result<i64, Failure> {
    // The parser counts a duration backwards from its second argument.
    let time = format::parse(typed, 0)
        .map(|time| if format::parse(typed, 1) == Some(time) { time } else { now.saturating_sub(time) });
    time.filter(|time| *time > now)
        .ok_or_else(|| Failure::usage("--expires takes a duration such as 90d, or a future date"))
}
