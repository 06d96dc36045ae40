//! Assigns an account to another user name at this site.
//!
//! The account keeps its id, so its journal, UIDs and replication are unaffected. The old user name gets a
//! new, empty account. The home moves only if the user database has different homes for the two users.

use std::path::PathBuf;
use std::sync::Arc;

use auth::{UserName, UserRecord};
use model::user::account_id;
use replication::AUDIT;
use store::paths::Home;

use super::{AccountAdminError, on_volume};
use crate::services::Services;

/// A rename that has been checked.
pub(crate) struct Rename {
    old: UserRecord,
    to: UserName,
    /// The old and new path of the home, if it has to move.
    homes: Option<(PathBuf, PathBuf)>,
}

impl Rename {
    /// Fails with the reason if user `to` cannot be given the account of `old`.
    pub(crate) async fn check(
        services: &Services,
        old: UserRecord,
        to: UserName,
    ) -> Result<Self, AccountAdminError> {
        let found = services.auth.lookup_or_removed(to.as_str()).await?;
        let new = found.ok_or_else(|| AccountAdminError::InvalidName { to: to.clone() })?;
        if new.account != old.account
            && (new.user != to || services.registry.has_witness(account_id(&new.account)).await?)
        {
            return Err(AccountAdminError::NameInUse { to });
        }

        let home = |record: &UserRecord| services.homes.home(record).map_err(AccountAdminError::from);
        let from = home(&old)?;
        let into = home(&UserRecord { account: old.account.clone(), ..new })?;
        let fs = Arc::clone(&services.directory.fs);
        let paths = [Home::journal_in(&from), Home::journal_in(&into), into.clone()];
        let exist = on_volume(&services.threads, move || {
            paths.iter().map(|path| fs.exists(path)).collect::<Result<Vec<_>, _>>()
        });

        let homes = match exist.await?[..] {
            _ if from == into => None,
            [true, _, false] => Some((from, into)),
            [false, true, _] => None,
            [true, ..] => return Err(AccountAdminError::HomeExists { to, into }),
            _ if services.registry.has_witness(account_id(&old.account)).await? => {
                return Err(AccountAdminError::HomeNotFound { from, into });
            }
            _ => None,
        };
        Ok(Self { old, to, homes })
    }

    /// Renames an account that this node owns. The old user name gets the account `successor`.
    pub(crate) async fn apply(
        self,
        services: &Services,
        successor: UserName,
    ) -> Result<(), AccountAdminError> {
        let Self { old, to, homes } = self;
        let _one = services.registry.changing.lock().await;
        let account = services.unopened(&old).await?;

        let directory = Arc::clone(&services.directory);
        // After a crash between the two writes, the old name still maps to the account, so the command can be
        // repeated.
        let accounts = [(to.clone(), old.account.clone()), (old.user.clone(), successor)];
        let work = services.threads.run_to_completion(move || {
            if let Some((from, into)) = homes {
                let fs = &*directory.fs;
                let parent = into.parent().unwrap_or(&into);
                fs.create_dir_all(parent)?;
                fs.rename(&from, &into)?;
                fs.sync_dir(parent)?;
            }
            directory.assign(&accounts)
        });

        let renamed = services.registry.retire(&account, work).await?;
        renamed??;
        services.sessions.kick(old.user.as_str(), crate::services::RENAMED);
        tracing::info!(target: AUDIT, user = old.user.as_str(), to = to.as_str(), account = %account.id, "account renamed");
        Ok(())
    }
}
