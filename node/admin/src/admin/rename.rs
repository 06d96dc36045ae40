//! Gives an account another name, at all sites.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use auth::{UserName, UserRecord};
use catalog::{AccountRecord, Entry, NamingCause};
use model::user::account_id;
use replication::AUDIT;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::accounts::check_changeable;
use super::users::TargetUser;
use super::{AccountOperation, AdminContext, AdminError, ErrorKind};
use crate::accounts::homes::directory::REFRESH;
use crate::accounts::homes::relocation::is_vacant;
use crate::services::Purpose;
use crate::services::{RENAMED, Services};
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

/// How often a refused name is checked again, and the pause before each check.
const FIRST_USE_CHECKS: u32 = 5;
const FIRST_USE_WAIT: Duration = Duration::from_millis(200);

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RenameAccount {
    pub new_name: String,
    /// Only check that the account can be renamed
    #[serde(default)]
    pub dry_run: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct AccountRenamed {
    pub user: String,
    pub new_name: String,
    /// The sites that will rename the account as soon as they can.
    #[serde(default)]
    pub pending_sites: Vec<String>,
}

#[async_trait]
impl AccountOperation for RenameAccount {
    type Reply = AccountRenamed;
    const COMMAND: &str = "account rename";
    const OPERANDS: &[&str] = &["user", "new_name"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let running = &context.running;
        let services = &running.services;
        let from = services.auth.name(&user.name).ok_or_else(|| AdminError::no_user(&user.name))?;
        let to = services.auth.name(&self.new_name).filter(|to| *to != from);
        let to =
            to.ok_or_else(|| AdminError::usage(format!("{:?} is not a valid new user name", self.new_name)))?;

        services.lifecycle.refresh_catalog().await.map_err(AdminError::try_again)?;
        let key = &user.record.account;
        // If the home was moved first, the account is already served under the new name.
        let is_moved =
            user.record.user == to && *services.directory.catalog.read().entry(key).record.name() == from;
        let name = if is_moved { to.to_string() } else { user.name.clone() };
        check_changeable(context, &TargetUser { name, record: user.record.clone() })?;

        let rename = Rename { services, old: &user.record, from: &from, to: &to };
        super::rename_rules::check(context, &rename.entry(), &from, &to).await?;
        if self.dry_run {
            rename.check(&rename.entry()).await?;
            return Ok(AccountRenamed {
                user: from.to_string(),
                new_name: to.to_string(),
                pending_sites: Vec::new(),
            });
        }

        rename.enter_into_catalog().await?;
        rename.record().await?;
        services.sessions.kick(from.as_str(), RENAMED);
        tracing::info!(target: AUDIT, user = from.as_str(), to = to.as_str(), account = %account_id(key), "account renamed");

        // The rename is committed, and what fails here is retried.
        let _ = services.lifecycle.settle_rename(key).await;
        let unconfirmed = running.replicator.announce(key).await;
        let pending_sites = unconfirmed.into_iter().map(|(site, _)| site).collect();

        if running.balances {
            // The other nodes read the new names within this time.
            tokio::time::sleep(REFRESH + REFRESH / 2).await;
        }
        Ok(AccountRenamed { user: from.to_string(), new_name: to.to_string(), pending_sites })
    }
}

struct Rename<'a> {
    services: &'a Services,
    old: &'a UserRecord,
    from: &'a UserName,
    to: &'a UserName,
}

impl Rename<'_> {
    fn entry(&self) -> Entry {
        self.services.directory.catalog.read().entry(&self.old.account)
    }

    /// Opens a store that is not in the catalog yet, such as one from Dovecot, so that its home is known.
    async fn enter_into_catalog(&self) -> Result<(), AdminError> {
        let services = self.services;
        services.lifecycle.settle(&self.old.account).await.map_err(AdminError::try_again)?;
        if self.entry().stored().is_some() {
            return Ok(());
        }

        let home = services.homes.home(self.old).map_err(AdminError::try_again)?;
        let fs = services.fs_of(self.old);
        let is_taken = !services.directory.in_home(&home).is_empty();
        let has_files =
            !services.threads.run(Whose::Node, IoClass::Command, move || is_vacant(&*fs, &home)).await??
                || services.has_account(self.old).await.map_err(AdminError::try_again)?
                    && !self.entry().record.exists();
        if !is_taken && has_files {
            services.open(self.old, Purpose::Replica).await.map_err(AdminError::try_again)?;
        }
        Ok(())
    }

    async fn check(&self, entry: &Entry) -> Result<(), AdminError> {
        let Self { services, from, .. } = *self;
        let record = &entry.record;
        services.directory.check_name(from.as_str(), &record.key).map_err(AdminError::try_again)?;

        // Repeating a finished rename must not give the new user the old name's next account.
        if (record.key.local().contains('~') && !record.exists()) || self.is_repeat(record) {
            let why = format!("{from} was renamed, and has had no account since");
            return Err(AdminError::new(ErrorKind::NoUser, why));
        }

        let mut checked = self.check_new_name(entry).await;
        if checked.is_ok() || !matches!(services.auth.unresolved(from).await, Ok(None)) {
            return checked;
        }

        // The new name's first use may have created a home, but not yet its entry in the catalog.
        for _ in 0..FIRST_USE_CHECKS {
            tokio::time::sleep(FIRST_USE_WAIT).await;
            services.lifecycle.refresh_catalog().await.map_err(AdminError::try_again)?;
            checked = self.check_new_name(entry).await;
            if checked.is_ok() {
                break;
            }
        }
        checked
    }

    async fn record(&self) -> Result<(), AdminError> {
        let Self { services, from, to, .. } = *self;
        let _one = services.registry.changing.lock().await;
        let entry = self.entry();
        let record = &entry.record;
        self.check(&entry).await?;

        let successor =
            |name| record.successor_key(name).map_err(|error| AdminError::usage(error.to_string()));
        let mut renamed = services.directory.catalog.read().rename(
            &record.key,
            [from, to],
            successor(from)?,
            time::unix_us(),
        );
        if self.has_old_user().await? {
            renamed.precede_user_database();
        }

        // An account that was served under an alias frees its own name too.
        if ![from, to].contains(&record.name()) && !self.has_other_account(record).await {
            let replaces = record.current();
            let cause = NamingCause::Renamed {
                from: record.name().clone(),
                successor: successor(record.name())?,
                replaces,
            };
            renamed.claim(from.clone(), renamed.named_at_us() - 1, cause);
        }
        services.lifecycle.commit(vec![renamed.into()]).await.map_err(AdminError::try_again)
    }

    async fn has_old_user(&self) -> Result<bool, AdminError> {
        let found = self.services.auth.unresolved(self.from).await.map_err(AdminError::try_again)?;
        Ok(found.is_some_and(|old| old.user == *self.from))
    }

    /// Whether `userdb_account` has given the account's own name to another person.
    async fn has_other_account(&self, record: &AccountRecord) -> bool {
        let found = self.services.auth.unresolved(record.name()).await;
        matches!(found, Ok(Some(user)) if user.account != record.key)
    }

    /// Whether this rename has been made, and `record` is the successor that it left under the old name.
    fn is_repeat(&self, record: &AccountRecord) -> bool {
        let holder = self.services.directory.catalog.read().named(self.to).record;
        let last = holder.namings.last().map(|naming| &naming.cause);
        matches!(last, Some(NamingCause::Renamed { successor, .. }) if *successor == record.key)
    }

    async fn check_new_name(&self, entry: &Entry) -> Result<(), AdminError> {
        let Self { services, from, to, .. } = *self;
        let refuse = |why: String| Err(AdminError::new(ErrorKind::CannotCreate, why));
        let found = services.auth.lookup_or_removed(to.as_str()).await.map_err(AdminError::try_again)?;
        let Some(new) = found else { return refuse(format!("{to} is not a user name")) };
        if new.account == entry.record.key {
            return Ok(());
        }

        // An account that is just being created enters the catalog before it gets a witness.
        let has_witness =
            services.registry.has_witness(account_id(&new.account)).await.map_err(AdminError::try_again)?;
        if has_witness {
            services.lifecycle.refresh_catalog().await.map_err(AdminError::try_again)?;
        }

        let other = services.directory.catalog.read().entry(&new.account);
        if new.user != *to || other.record.exists() || (has_witness && !other.is_deletion_pending()) {
            let has_old_user = self.has_old_user().await?;
            let has_new_user = services.auth.unresolved(to).await.map_err(AdminError::try_again)?.is_some();
            if !has_old_user
                && has_new_user
                && other.record.name() == to
                && other.record.is_early_use_by(&entry.record, time::unix_us())
            {
                return Ok(());
            }
            return refuse(format!(
                "{to} has an account already. To keep its mail, run `roost account merge {to} {from}` first. If it is \
                 not needed, run `roost account delete {to} --yes`"
            ));
        }

        self.check_new_home(entry).await
    }

    /// Without an entry of the new name, an account in a default home is taken to stay in one.
    async fn check_new_home(&self, entry: &Entry) -> Result<(), AdminError> {
        let Self { services, to, .. } = *self;
        let directory = Arc::clone(&services.directory);
        let Some(placement) = entry.stored() else { return Ok(()) };
        let named = services.auth.unresolved(to).await.map_err(AdminError::try_again)?;
        let is_default = named.as_ref().map_or(placement.is_default_home, |named| named.home.is_none());
        let into = match named.and_then(|named| named.home) {
            Some(home) => Some(directory.absolute(&home)),
            None => directory.default_home(to).filter(|_| is_default),
        };

        let from = directory.absolute(&placement.home);
        let Some(into) = into.filter(|into| !into.starts_with(&from)) else { return Ok(()) };
        // That account has been renamed or deleted, and is about to leave.
        if is_default
            && directory
                .in_home(&into)
                .iter()
                .any(|other| other.record.name() != to || !other.record.exists())
        {
            return Ok(());
        }

        let id = entry.record.id();
        let homes = [from.clone(), into.clone()];
        let is_free = move || {
            let [from, into] = &homes;
            let has_account = |home| directory.journal_in(home).is_ok_and(|found| found == Some(id));
            // A user database that names a copy has chosen it. Nobody has chosen one in a default home.
            (has_account(into) && !(is_default && has_account(from)))
                || directory.fs_in(into).and_then(|fs| is_vacant(&*fs, into)).unwrap_or(false)
        };
        if services.threads.run(Whose::Node, IoClass::Command, is_free).await? {
            return Ok(());
        }

        let why = format!(
            "the home of {to}, {}, exists already, and the account is in {}. Move the first away: the rename moves the second",
            into.display(),
            from.display()
        );
        Err(AdminError::new(ErrorKind::CannotCreate, why))
    }
}
