//! The one way in which a rename ends at this site: the account gets its interim mail, and its places move.
//!
//! It runs in the background and when the account is next used. `account relocate` only runs it at once.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use auth::{UserName, UserRecord};
use catalog::{Entry, NamingCause};
use model::user::account_id;

use super::{AccountAdminError, DEBOUNCE, Lifecycle};
use crate::accounts::Account;
use crate::accounts::error::AccountError;
use crate::accounts::homes::claims::HeldPlace;
use crate::accounts::homes::relocation::Move;
use crate::services::RENAMED;
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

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

impl Lifecycle {
    /// The keys of the accounts for which [`Self::relocate`] may have something to do.
    pub async fn unfinished_renames(&self) -> Result<HashSet<UserName>, AccountAdminError> {
        self.refresh_catalog().await?;
        let mut entries: Vec<_> =
            self.misplaced_accounts().await?.into_iter().map(|(entry, _)| entry).collect();
        let mut keys = HashSet::new();
        {
            let table = self.directory.catalog.read();
            let pending = table.pending().iter().filter_map(|id| table.get(*id));
            let (merging, renamed): (Vec<_>, Vec<_>) = pending.partition(Entry::is_deletion_pending);
            entries.extend(renamed);

            let predecessors =
                table.interim().chain(merging).filter_map(|entry| table.predecessor(&entry.record));
            keys.extend(predecessors.map(|record| record.key));
        }

        for Entry { record, .. } in entries {
            // An old name's account without a user may be merged at any moment, and has no better place.
            if !record.is_successor() || self.has_user(&record).await? {
                keys.insert(record.key);
            }
        }
        Ok(keys)
    }

    /// Finishes the rename of an account that this node owns, even if its user has left. Afterwards none of its mail
    /// depends on the directory of a former name.
    pub async fn relocate(&self, key: &UserName) -> Result<Relocated, AccountAdminError> {
        let lifecycle = self.clone();
        let record = self.directory.catalog.read().entry(key).record;
        // That account may be in the new home.
        if let Some(NamingCause::Renamed { replaces, .. }) = record.namings.last().map(|naming| &naming.cause)
            && replaces.key != *key
        {
            self.resolve_name_conflicts().await?;
            self.wait_for_merge(&replaces.key).await?;
        }

        let own = key.clone();
        // The account would stay closed if this were cancelled.
        let task = tokio::spawn(async move { lifecycle.finish_rename(&own, Trigger::Command).await });
        let outcome = task.await.map_err(AccountError::from)??;

        for successor in record.successor_keys() {
            self.wait_for_merge(successor).await?;
        }
        Ok(outcome)
    }

    /// Whether the account has been deleted but is still here, or has lost its name and has yet to be merged.
    fn is_leaving(&self, key: &UserName) -> bool {
        let table = self.directory.catalog.read();
        let entry = table.entry(key);
        let has_lost_name =
            entry.record.exists() && table.renamed(entry.record.name()).is_some_and(|holder| holder != key);
        entry.is_deletion_pending() || has_lost_name
    }

    async fn wait_for_merge(&self, key: &UserName) -> Result<(), AccountAdminError> {
        let id = account_id(key);
        let until = time::now() + MERGE_WAIT;
        while self.is_leaving(key) && time::now() < until {
            if !self.router.is_moving_or_remote(id) {
                self.settle(key).await?;
            }
            if self.is_leaving(key) {
                tokio::time::sleep(DEBOUNCE).await;
                self.refresh_catalog().await?;
            }
        }

        if self.is_leaving(key) || !self.wait_for_transfers(id, MERGE_WAIT).await? {
            let why = "mail that arrived during the rename is still on its way: repeat the command";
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
            self.threads
                .run(Whose::Node, IoClass::Site, move || directory.update_copy(&entry, account.home()))
                .await??;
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
        let planned = self.threads.run(Whose::Node, IoClass::Site, move || {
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
            self.threads.run(Whose::Node, IoClass::Site, work).await??;
            return Ok(Relocated::Moved(moves));
        }
        if trigger == Trigger::Background && self.watched(&record, |watched| watched.refused == moves) {
            return Ok(Relocated::Moved(Vec::new()));
        }

        self.sessions.kick_bound(&account.user, RENAMED);
        let outcome =
            self.registry.retire(account, self.threads.run(Whose::Node, IoClass::MustFinish, work)).await??;
        // A remembered login has the former home.
        self.sessions.forget_logins();

        match outcome {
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
