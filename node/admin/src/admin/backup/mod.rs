//! Creates, lists, checks and prunes the site's backups.
//!
//! An operation on many accounts continues after a failure, and its reply names what has failed.

pub mod check;
pub mod create;
mod known_marks;
pub mod list;
pub mod prune;
pub mod run;
pub mod schedule;
pub mod shares;

use std::fmt;

use backup::Error;
use model::AccountId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{AdminContext, AdminError, ErrorKind};
use crate::services::backup::BackupError;

/// The accounts that a node works on at a time. Each can have a pack in memory.
const ACCOUNTS_AT_ONCE: usize = 4;

#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct Report<Done> {
    #[serde(flatten)]
    pub done: Done,
    pub failures: Vec<Failure>,
}

impl<Done> Report<Done> {
    pub fn into_result(self) -> Result<Done, AdminError> {
        summary(&self.failures).map_or(Ok(self.done), Err)
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Failure {
    /// The account's id. Null if more than one account is affected.
    account: Option<String>,
    user: Option<String>,
    error: String,
    exit: u8,
}

impl Failure {
    fn general(error: AdminError) -> Self {
        let exit = error.kind.exit_code();
        Self { account: None, user: None, error: crate::sandbox::explain(error), exit }
    }

    fn of_user(account: AccountId, user: &str, error: AdminError) -> Self {
        Self { account: Some(account.to_string()), user: Some(user.to_owned()), ..Self::general(error) }
    }

    fn of_account(context: &AdminContext, account: AccountId, error: AdminError) -> Self {
        let entry = context.running.services.directory.catalog.read().get(account);
        let user = entry.map(|entry| entry.user().to_string());
        Self { account: Some(account.to_string()), user, ..Self::general(error) }
    }

    fn kind(&self) -> ErrorKind {
        ErrorKind::from_exit_code(self.exit).unwrap_or(ErrorKind::Software)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.user.as_ref().or(self.account.as_ref()) {
            Some(name) => write!(formatter, "{name}: {}", self.error),
            None => self.error.fmt(formatter),
        }
    }
}

/// One error that stands for all. Damage comes first.
pub fn summary(failures: &[Failure]) -> Option<AdminError> {
    let first = failures.iter().find(|failure| failure.kind() == ErrorKind::Data).or(failures.first())?;
    let more = if failures.len() > 1 { format!(" (and {} more)", failures.len() - 1) } else { String::new() };
    Some(AdminError::new(first.kind(), format!("{first}{more}")))
}

impl From<Error> for AdminError {
    fn from(error: Error) -> Self {
        let kind = match &error {
            Error::Destination(cause) if cause.is_full() => ErrorKind::CannotCreate,
            Error::Destination(_) | Error::NoMarker(_) => ErrorKind::Disk,
            Error::OtherSite { .. } | Error::Newer(_) | Error::NoKey(_) => ErrorKind::Config,
            Error::Damaged(_) | Error::Missing(_) | Error::NoBody(_) | Error::Diverged => ErrorKind::Data,
            Error::ReadOnly | Error::Encoding(_) => ErrorKind::Software,
            Error::Interrupted(_) => ErrorKind::TryAgain,
        };
        Self::new(kind, error.to_string())
    }
}

impl From<BackupError> for AdminError {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::NotConfigured | BackupError::Unclaimed => {
                Self::new(ErrorKind::Config, error.to_string())
            }
            BackupError::NoAnswer => Self::new(ErrorKind::Disk, error.to_string()),
            BackupError::Repository(error) => error.into(),
            BackupError::Account(error) => Self::try_again(error),
            BackupError::NotRun(error) => error.into(),
        }
    }
}

/// Tells an outage of the destination from trouble with one account's directory. Each further account would only
/// wait for its own timeout.
#[derive(Default)]
struct OutageGuard {
    errors_in_a_row: usize,
}

impl OutageGuard {
    fn note(&mut self, error: Option<&AdminError>) -> Result<(), AdminError> {
        let Some(error) =
            error.filter(|error| matches!(error.kind, ErrorKind::Disk | ErrorKind::CannotCreate))
        else {
            self.errors_in_a_row = 0;
            return Ok(());
        };

        self.errors_in_a_row += 1;
        if self.errors_in_a_row > 2 * ACCOUNTS_AT_ONCE { Err(error.clone()) } else { Ok(()) }
    }
}
