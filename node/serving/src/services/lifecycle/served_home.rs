//! Decides at the owner from which home an account is served, if a lookup has named another one than the catalog.
//!
//! The lookup may be older than a move, or may have found the operator's copy ([`crate::accounts::homes::changed_home`]).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use auth::UserRecord;

use super::Lifecycle;
use crate::accounts::Account;
use crate::accounts::error::AccountError;
use crate::accounts::homes::AccountLocation;
use crate::accounts::homes::changed_home::{HomeChoice, NEW_HOME_FIELD};
use crate::volume::io_pool::{IoClass, Whose};

pub(super) const HOME_MOVED: &str = "the account's files have moved: log in again";

impl Lifecycle {
    pub(super) async fn served_location(&self, user: &UserRecord) -> Result<AccountLocation, AccountError> {
        let named = self.homes.location(user)?;
        let entry = self.directory.catalog.read().entry(&user.account);
        if self.directory.other_home(&entry, &named.home).is_none() {
            return Ok(named);
        }

        let is_outdated = self.is_outdated(user, &named.home).await;
        let directory = Arc::clone(&self.directory);
        let load = directory.load_of(&entry);
        let home = named.home.clone();
        let choose = move || {
            directory.refresh()?;
            let entry = directory.catalog.read().entry(&entry.record.key);
            if is_outdated && directory.is_in_recorded_home(&entry) {
                return Ok(HomeChoice::Recorded);
            }

            let choice = directory.choose_home(&entry, &home);
            let is_partial = choice == HomeChoice::EqualCopy && !directory.is_complete_copy(&entry, &home);
            Ok::<_, nfs_compat::Error>(if is_partial { HomeChoice::Recorded } else { choice })
        };

        match self.threads.run(Whose::Account(&load), IoClass::Session, choose).await?? {
            HomeChoice::Named => return Ok(named),
            HomeChoice::Recorded | HomeChoice::OutdatedCopy => {}
            HomeChoice::EqualCopy => {
                // The account would stay closed if this were cancelled.
                tokio::spawn(self.clone().take_copy(user.clone(), named.home.clone())).await??;
            }
        }
        self.recorded_location(user)
    }

    /// Whether the user database gives another home by now, as it can between RCPT and the end of DATA.
    async fn is_outdated(&self, user: &UserRecord, named: &Path) -> bool {
        let present = self.auth.lookup(user.user.as_str()).await.ok().flatten();
        present.is_some_and(|present| {
            let is_next = present.extra.get(NEW_HOME_FIELD).is_some_and(|next| Path::new(next) == named);
            present.account == user.account && present.home != user.home && !is_next
        })
    }

    /// Searches the user database once for each new home.
    pub(super) async fn check_old_home_is_own(
        &self,
        user: &UserRecord,
        account: &Account,
    ) -> Result<(), AccountError> {
        let Some(new_home) = user.extra.get(NEW_HOME_FIELD) else { return Ok(()) };
        let cleared = &account.home_facts.cleared_new_home;
        if cleared.lock().as_ref() != Some(new_home) {
            // Boxed, because every open would otherwise allocate room for this rare step.
            Box::pin(self.check_no_alias_stays(account)).await?;
            *cleared.lock() = Some(new_home.clone());
        }
        Ok(())
    }

    fn recorded_location(&self, user: &UserRecord) -> Result<AccountLocation, AccountError> {
        let named = self.homes.location(user)?;
        let entry = self.directory.catalog.read().entry(&user.account);
        Ok(match self.directory.other_home(&entry, &named.home) {
            Some(home) => AccountLocation { home, mail: self.directory.recorded_user(&entry).mail, ..named },
            None => named,
        })
    }

    /// Closes the account without a further write to its old home, which the copy would lack.
    async fn take_copy(self, user: UserRecord, copy: PathBuf) -> Result<(), AccountError> {
        let account = self.registry.get(&user.account, user.user.as_str(), self.recorded_location(&user)?)?;
        let _one = account.locks.moving.lock().await;
        if account.is_retired() || account.home() == copy {
            return Ok(());
        }

        self.sessions.kick_bound(&account.user, HOME_MOVED);
        let directory = Arc::clone(&self.directory);
        let closed = Arc::clone(&account);
        let take = self.threads.run(Whose::Account(&account.load), IoClass::Session, move || {
            directory.take_home(&closed, &copy, HomeChoice::EqualCopy)
        });

        account.home_facts.is_copied.store(true, Ordering::Release);
        let taken = self.registry.retire(&account, take).await;
        account.home_facts.is_copied.store(account.is_retired(), Ordering::Release);
        taken??
    }
}
