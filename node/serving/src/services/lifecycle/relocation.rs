//! The one way in which a rename ends at this site: the account gets its interim mail, and its places move.
//!
//! It runs in the background and when the account is next used. `account relocate` only runs it at once.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use auth::{UserName, UserRecord};
use catalog::Entry;
use model::user::account_id;

use super::{AccountAdminError, DEBOUNCE};
use crate::accounts::Account;
use crate::accounts::error::AccountError;
use crate::accounts::homes::claims::HeldPlace;
use crate::accounts::homes::relocation::Move;
use crate::services::{RENAMED, Services};
use crate::time;

/// How long the command waits for the interim mail to arrive.
const MERGE_WAIT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    /// It waits for the new name's user, and repeats no move that has failed.
    Background,
    Command,
}

pub enum Relocated {
    /// Empty if all was in its place, or has to wait for the user database.
    Moved(Vec<Move>),
    /// Another account has to leave that place first.
    Blocked { to: PathBuf, by: String },
    /// The account is served from wherever its places are now.
    Failed(AccountError),
}

impl Services {
    /// The keys of the accounts for which [`Self::relocate`] may have something to do.
    pub async fn unfinished_renames(&self) -> Result<HashSet<UserName>, AccountAdminError> {
        self.refresh_catalog().await?;
        let misplaced = self.misplaced_accounts().await?;
        let mut keys: HashSet<_> = misplaced.into_iter().map(|(entry, _)| entry.record.key).collect();

        let table = self.directory.catalog.read();
        let pending: Vec<_> = table.pending().iter().filter_map(|id| table.get(*id)).collect();
        keys.extend(
            pending.iter().filter(|entry| entry.is_rename_pending()).map(|entry| entry.record.key.clone()),
        );

        let merging = pending.into_iter().filter(Entry::is_deletion_pending);
        let renamed = table.interim().chain(merging).filter_map(|entry| table.predecessor(&entry.record));
        keys.extend(renamed.map(|record| record.key));

        // These end with the rename that has left them.
        for entry in table.interim() {
            if entry.is_rename_pending() {
                keys.remove(&entry.record.key);
            }
        }
        Ok(keys)
    }

    /// Finishes the rename of an account that this node owns, even if its user has left. Afterwards none of its mail
    /// depends on the directory of a former name.
    pub async fn relocate(&self, key: &UserName) -> Result<Relocated, AccountAdminError> {
        let services = self.lifecycle.services.upgrade().ok_or(AccountError::Stopping)?;
        let own = key.clone();
        // The account would stay closed if this were cancelled.
        let task = tokio::spawn(async move { services.finish_rename(&own, Trigger::Command).await });
        let outcome = task.await.map_err(AccountError::from)??;

        let record = self.directory.catalog.read().entry(key).record;
        for successor in record.successor_keys() {
            self.wait_for_merge(successor).await?;
        }
        Ok(outcome)
    }

    async fn wait_for_merge(&self, key: &UserName) -> Result<(), AccountAdminError> {
        let id = account_id(key);
        let is_pending = || self.directory.catalog.read().entry(key).is_deletion_pending();
        let until = time::now() + MERGE_WAIT;
        while is_pending() && time::now() < until {
            if self.is_moving_or_remote(id) {
                tokio::time::sleep(DEBOUNCE).await;
                self.refresh_catalog().await?;
            } else {
                self.settle(key).await?;
            }
        }

        if is_pending() || !self.wait_for_transfers(id, MERGE_WAIT).await? {
            let why = "the mail for the old name is still on its way: repeat the command";
            return Err(AccountError::Unsettled(why.to_owned()).into());
        }
        Ok(())
    }

    pub(super) async fn finish_rename(
        &self,
        key: &UserName,
        trigger: Trigger,
    ) -> Result<Relocated, AccountAdminError> {
        let _one = self.registry.changing.lock().await;
        let entry = self.directory.catalog.read().entry(key);
        for successor in entry.record.successor_keys() {
            let successor = self.directory.catalog.read().entry(successor).record;
            self.review_interim(&successor).await?;
        }

        let is_due =
            entry.is_rename_pending() || (trigger == Trigger::Command && entry.record.named_at_us() > 0);
        if !is_due || entry.stored().is_none() || entry.is_deletion_pending() {
            return Ok(Relocated::Moved(Vec::new()));
        }

        let account = self.registered(&self.user_of(&entry).await?).await?;
        account.check_home_answers().await?;
        let mut named =
            self.auth.unresolved(entry.record.name()).await?.filter(|named| named.account == *key);
        if let Some(named) = &mut named {
            // An alias that names a default home has made it a named one.
            if named.home.is_none() && self.auth.is_home_shared(&named.user).await? {
                named.home = Some(account.home().to_owned());
            }
        } else if trigger == Trigger::Background {
            let directory = Arc::clone(&self.directory);
            self.threads.run_for_site(move || directory.update_copy(&entry, account.home())).await??;
            return Ok(Relocated::Moved(Vec::new()));
        }

        self.move_places(entry, &account, named, trigger).await
    }

    async fn move_places(
        &self,
        entry: Entry,
        account: &Arc<Account>,
        named: Option<UserRecord>,
        trigger: Trigger,
    ) -> Result<Relocated, AccountAdminError> {
        let record = entry.record.clone();
        let directory = Arc::clone(&self.directory);
        let examined = Arc::clone(account);
        let planned = self.threads.run_for_site(move || {
            let plan = directory.plan_relocation(&examined, entry, named)?;
            let obstacle = directory.obstacle(&plan)?;
            Ok((plan, obstacle))
        });

        let plan = match planned.await? {
            Ok((plan, None)) => plan,
            Ok((_, Some(HeldPlace { path, holder }))) => {
                return Ok(Relocated::Blocked { to: path, by: self.directory.holder_name(holder) });
            }
            // An account whose home is missing or damaged must still reach its repair.
            Err(error) => return Ok(Relocated::Failed(error)),
        };

        let moves = plan.moves.clone();
        let directory = Arc::clone(&self.directory);
        let moving = Arc::clone(account);
        let work = move || directory.relocate(&moving, &plan);
        if moves.is_empty() {
            self.threads.run_for_site(work).await??;
            return Ok(Relocated::Moved(moves));
        }
        if trigger == Trigger::Background && self.watched(&record, |watched| watched.refused == moves) {
            return Ok(Relocated::Moved(Vec::new()));
        }

        self.sessions.kick(&account.user, RENAMED);
        match self.registry.retire(account, self.threads.run_to_completion(work)).await?? {
            Ok(()) => Ok(Relocated::Moved(moves)),
            Err(error) => {
                tracing::error!(
                    user = account.user,
                    %error,
                    "a place of a renamed account cannot move; it stays in use until you run `roost account relocate`"
                );
                self.watched(&record, |watched| watched.refused = moves);
                Ok(Relocated::Failed(error))
            }
        }
    }
}
