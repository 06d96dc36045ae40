//! Finds the users that an operation applies to, and opens their accounts.

use std::sync::Arc;

use auth::UserRecord;
use model::wildcard;

use super::{AdminContext, AdminError, ErrorKind};
use crate::accounts::Account;
use crate::services::Services;

/// Which users an operation accepts.
#[derive(Clone, Copy)]
pub(crate) enum UserLookup {
    Current,
    /// Also those who were removed from the user database, but may still have an account.
    EvenIfRemoved,
}

pub(crate) struct TargetUser {
    /// The name that the caller gave, which can be an alias.
    pub(crate) name: String,
    pub(crate) record: UserRecord,
}

impl From<UserRecord> for TargetUser {
    fn from(record: UserRecord) -> Self {
        Self { name: record.user.to_string(), record }
    }
}

/// One user's open account.
#[derive(Clone)]
pub(crate) struct OpenAccount {
    pub(crate) record: UserRecord,
    pub(crate) account: Arc<Account>,
    pub(crate) services: Arc<Services>,
}

impl OpenAccount {
    pub(crate) fn name(&self) -> &str {
        self.record.user.as_str()
    }

    pub(crate) fn snapshot(&self) -> Result<Arc<account::Snapshot>, AdminError> {
        self.account.snapshot().ok_or_else(|| AdminError::try_again("the account was closed meanwhile"))
    }

    pub(crate) fn reader(&self) -> Result<account::reader::Reader, AdminError> {
        self.account.reader().ok_or_else(|| AdminError::try_again("the account was closed meanwhile"))
    }
}

pub(crate) fn is_pattern(user: &str) -> bool {
    user.contains(['*', '?'])
}

impl AdminContext {
    pub(crate) async fn target(&self, name: &str, lookup: UserLookup) -> Result<TargetUser, AdminError> {
        let record = match lookup {
            UserLookup::Current => self.find_user(name).await?,
            UserLookup::EvenIfRemoved => self.find_even_if_removed(name).await?,
        };
        Ok(TargetUser { name: name.to_owned(), record })
    }

    pub(crate) async fn find_user(&self, user: &str) -> Result<UserRecord, AdminError> {
        let found = self.running.services.auth.lookup(user).await;
        found.map_err(AdminError::try_again)?.ok_or_else(|| AdminError::no_user(user))
    }

    /// Looks up a user who may have been removed from the user database.
    pub(crate) async fn find_even_if_removed(&self, user: &str) -> Result<UserRecord, AdminError> {
        let services = &self.running.services;
        let found = services.auth.lookup_or_removed(user).await;
        let record = found.map_err(AdminError::try_again)?.ok_or_else(|| AdminError::no_user(user))?;

        // A name without a home cannot have had an account.
        services
            .homes
            .home(&record)
            .map_err(|error| AdminError::new(ErrorKind::NoUser, error.to_string()))?;
        Ok(record)
    }

    /// Fails if no user matches.
    pub(crate) async fn find_matching(&self, pattern: &str) -> Result<Vec<UserRecord>, AdminError> {
        let auth = &self.running.services.auth;
        let pattern = pattern.to_ascii_lowercase();

        let mut users = Vec::new();
        for listed in auth.users().await.map_err(AdminError::try_again)? {
            if wildcard::matches(&pattern, listed.user.as_str()) {
                // The user may have been removed after the list was read.
                users.extend(auth.lookup(listed.user.as_str()).await.map_err(AdminError::try_again)?);
            }
        }

        if users.is_empty() {
            return Err(AdminError::new(ErrorKind::NoUser, format!("no user matches {pattern}")));
        }
        Ok(users)
    }

    /// Opens an account that this node owns.
    pub(crate) async fn open(&self, record: &UserRecord) -> Result<OpenAccount, AdminError> {
        let services = Arc::clone(&self.running.services);
        let opened = services.open_for_command(record).await;
        let account =
            opened.map_err(|reason| AdminError::try_again(reason).for_user(record.user.as_str()))?;
        Ok(OpenAccount { record: record.clone(), account, services })
    }
}
