//! Finds the users that an operation applies to, and opens their accounts.

use std::sync::Arc;

use auth::UserRecord;
use futures::future::BoxFuture;
use model::AccountId;
use model::user::account_id;

use super::listing::FoundUser;
use super::{AdminContext, AdminError, ErrorKind};
use crate::accounts::Account;
use crate::accounts::error::AccountError;
use crate::context::reach::Reach;
use crate::services::{Purpose, Services};

/// Which names an operation accepts.
#[derive(Clone, Copy)]
pub enum UserLookup {
    /// Those that have a user or an account.
    Current,
    /// Also those that have neither since a deletion.
    EvenIfDeleted,
}

#[derive(Clone)]
pub struct TargetUser {
    /// The name that the caller gave, which can be an alias.
    pub name: String,
    pub record: UserRecord,
}

impl From<UserRecord> for TargetUser {
    fn from(record: UserRecord) -> Self {
        Self { name: record.user.to_string(), record }
    }
}

/// One user's open account.
#[derive(Clone)]
pub struct OpenAccount {
    pub record: UserRecord,
    pub account: Arc<Account>,
    pub services: Arc<Services>,
}

impl OpenAccount {
    pub fn name(&self) -> &str {
        self.record.user.as_str()
    }

    pub fn snapshot(&self) -> Result<Arc<account::Snapshot>, AdminError> {
        self.account.snapshot().ok_or_else(|| AdminError::try_again("the account was closed meanwhile"))
    }

    pub fn reader(&self) -> Result<account::reader::Reader, AdminError> {
        self.account.reader().ok_or_else(|| AdminError::try_again("the account was closed meanwhile"))
    }
}

pub fn is_pattern(user: &str) -> bool {
    user.contains(['*', '?'])
}

impl AdminContext {
    pub fn target<'a>(
        &'a self,
        name: &'a str,
        lookup: UserLookup,
    ) -> BoxFuture<'a, Result<TargetUser, AdminError>> {
        Box::pin(async move {
            let record = match lookup {
                UserLookup::Current => self.find_user(name).await?,
                UserLookup::EvenIfDeleted => self.find_even_if_deleted(name).await?,
            };
            Ok(TargetUser { name: name.to_owned(), record })
        })
    }

    pub async fn find_even_if_deleted(&self, name: &str) -> Result<UserRecord, AdminError> {
        self.running.replicator.await_catalogs().await.map_err(AdminError::try_again)?;
        let services = &self.running.services;
        let found = self.find_user(name).await;
        if found.is_err()
            && let Ok(Some(record)) = services.auth.lookup_or_removed(name).await
            && services.directory.catalog.read().entry(&record.account).record.generation() > 0
        {
            return Ok(record);
        }
        found
    }

    /// Finds a user, or an account without one, by its name or its id. Creates nothing.
    pub fn find_user<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<UserRecord, AdminError>> {
        Box::pin(async move {
            self.running.replicator.await_catalogs().await.map_err(AdminError::try_again)?;
            let services = &self.running.services;
            let id = AccountId::parse_hex(name);
            if id.is_some_and(|id| self.existing(id).is_none()) {
                services.lifecycle.refresh_catalog().await.map_err(AdminError::try_again)?;
            }
            if let Some(entry) = id.and_then(|id| self.existing(id)) {
                let found = self.user_of(&entry).await;
                found.has_user.map_err(AdminError::try_again)?;
                return Ok(found.record);
            }

            let missing = match services.auth.lookup(name).await {
                Ok(Some(record)) => return Ok(record),
                Ok(None) => AdminError::no_user(name),
                Err(why) => AdminError::try_again(why),
            };

            // Another node may just have created or deleted the account.
            services.lifecycle.refresh_catalog().await.map_err(AdminError::try_again)?;
            match services.auth.lookup_or_removed(name).await {
                Ok(Some(record)) if self.has_account(&record).await? => Ok(record),
                Ok(_) | Err(_) => Err(missing),
            }
        })
    }

    /// Fails as for an unknown user, unless the name leads to an account within `reach`. A name that leads nowhere is
    /// judged by itself. Returns its user.
    pub async fn find_within(&self, reach: &Reach, name: &str) -> Result<Option<UserRecord>, AdminError> {
        let outside = || AdminError::no_user(name);
        // An id also names a deleted account, whose user is not known here.
        if AccountId::parse_hex(name.split('@').next().unwrap_or(name)).is_some() {
            return Err(outside());
        }

        let record = match self.find_even_if_deleted(name).await {
            Err(error) if error.kind == ErrorKind::NoUser => {
                return self.check_name_within(reach, name).map(|()| None);
            }
            found => found?,
        };
        if !reach.has_account(&record.user, &record.account) {
            return Err(outside());
        }

        // The user database may have passed the account on to another name.
        if let Some(entry) = self.existing(account_id(&record.account)) {
            let FoundUser { record: holder, has_user } = self.user_of(&entry).await;
            has_user.map_err(AdminError::try_again)?;
            if !reach.has_account(&holder.user, &holder.account) {
                return Err(outside());
            }
        }
        Ok(Some(record))
    }

    /// Fails as for an unknown user, unless the name itself is within `reach`.
    pub fn check_name_within(&self, reach: &Reach, name: &str) -> Result<(), AdminError> {
        let canonical = self.running.services.auth.name(name).filter(|name| reach.has_name(name.as_str()));
        canonical.map(drop).ok_or_else(|| AdminError::no_user(name))
    }

    /// See [`Services::has_account`].
    pub async fn has_account(&self, record: &UserRecord) -> Result<bool, AdminError> {
        match self.running.services.has_account(record).await {
            Err(AccountError::NotRun(why)) => Err(why.into()),
            found => found.map_err(AdminError::try_again),
        }
    }

    /// Like [`Self::open`], but fails instead of creating the account.
    pub async fn open_existing(&self, record: &UserRecord) -> Result<OpenAccount, AdminError> {
        if !self.has_account(record).await? {
            return Err(AdminError::new(ErrorKind::NoUser, format!("{} has no account", record.user)));
        }
        self.open(record).await
    }

    /// Opens an account that this node owns.
    pub async fn open(&self, record: &UserRecord) -> Result<OpenAccount, AdminError> {
        let services = Arc::clone(&self.running.services);
        let opened = services.open(record, Purpose::Command).await;
        let account =
            opened.map_err(|reason| AdminError::try_again(reason).for_user(record.user.as_str()))?;
        Ok(OpenAccount { record: record.clone(), account, services })
    }
}
