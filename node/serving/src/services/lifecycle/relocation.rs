//! Closes an account and moves its home to where its present name belongs, for a rename and for `account relocate`.

use std::path::PathBuf;
use std::sync::Arc;

use auth::{UserName, UserRecord};
use catalog::Entry;

use super::AccountAdminError;
use crate::accounts::Account;
use crate::accounts::error::AccountError;
use crate::services::{RENAMED, Services};

pub enum HomeMove {
    InPlace,
    Moved {
        from: PathBuf,
        to: PathBuf,
    },
    /// Another account has to leave that home first.
    Blocked {
        to: PathBuf,
        by: UserName,
    },
    /// The account stays where it was.
    Failed(AccountError),
}

impl Services {
    /// Moves the home of a renamed account that this node owns. An account without a user moves only if it has a
    /// default home.
    pub async fn relocate(&self, key: &UserName) -> Result<HomeMove, AccountAdminError> {
        let services = self.lifecycle.services.upgrade().ok_or(AccountError::Stopping)?;
        let key = key.clone();
        // The account would stay closed if this were cancelled.
        let task = tokio::spawn(async move { services.relocate_now(&key).await });
        task.await.map_err(AccountError::from)?
    }

    async fn relocate_now(&self, key: &UserName) -> Result<HomeMove, AccountAdminError> {
        let _one = self.registry.changing.lock().await;
        let entry = self.directory.catalog.read().entry(key);
        let is_due = self.directory.due_home(&entry).is_some();
        if entry.is_deletion_pending() || !(is_due || entry.is_rename_pending()) {
            return Ok(HomeMove::InPlace);
        }

        let user = self.user_of(&entry).await?;
        let account = self.registered(&user).await?;
        account.check_home_answers().await?;
        let named = match self.auth.unresolved(entry.record.name()).await? {
            Some(named) if named.account == *key => named,
            Some(_) | None if is_due => UserRecord { home: None, ..user },
            Some(_) | None => return Ok(HomeMove::InPlace),
        };

        let wanted = self.directory.wanted_home(&named, account.home())?;
        let outcome = self.move_home(&entry, &account, named, wanted).await?;
        // The move does nothing for an account that is not in its home.
        let is_left = self.directory.due_home(&self.directory.catalog.read().entry(key)).is_some();
        if is_left && matches!(outcome, HomeMove::InPlace | HomeMove::Moved { .. }) {
            return Ok(HomeMove::Failed(AccountError::HomeMissing { home: account.home().to_owned() }));
        }
        Ok(outcome)
    }

    /// The caller holds `Registry::changing`. `named` is the entry of the account's name.
    pub(super) async fn move_home(
        &self,
        entry: &Entry,
        account: &Arc<Account>,
        mut named: UserRecord,
        mut to: PathBuf,
    ) -> Result<HomeMove, AccountAdminError> {
        let directory = Arc::clone(&self.directory);
        let entry = entry.clone();
        let from = account.home().to_owned();
        // An alias that names a default home has made it a named one.
        if named.home.is_none() && self.auth.is_home_shared(&named.user).await? {
            named.home = Some(from.clone());
            to.clone_from(&from);
        }

        if directory.relative(&to) == directory.relative(&from) {
            self.threads.run_for_site(move || directory.confirm_home(&entry, &named, &to)).await??;
            return Ok(HomeMove::InPlace);
        }
        if let Some(other) =
            directory.in_home(&to).into_iter().find(|other| other.record.key != entry.record.key)
        {
            return Ok(HomeMove::Blocked { to, by: other.user().clone() });
        }

        let closed = Arc::clone(account);
        let home = to.clone();
        let work = self.threads.run_to_completion(move || {
            directory.move_home(&closed, closed.home(), &home)?;
            directory.confirm_home(&entry, &named, &home)
        });
        self.sessions.kick(&account.user, RENAMED);
        Ok(match self.registry.retire(account, work).await?? {
            Ok(()) => HomeMove::Moved { from, to },
            Err(error) => HomeMove::Failed(error),
        })
    }
}
