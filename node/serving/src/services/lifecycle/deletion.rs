//! Closes an account for its deletion. [`crate::accounts::removal`] does the work on the volume.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use auth::{UserName, UserRecord};
use catalog::Entry;
use model::user::account_id;

use super::{AccountAdminError, Lifecycle};
use crate::accounts::Account;
use crate::accounts::error::AccountError;
use crate::accounts::homes::resolve::KEPT_HOMES;
use crate::accounts::removal::proof::HomeSource;
use crate::accounts::removal::{DeletionOrder, RemovalOutcome};
use crate::volume::io_pool::{IoClass, Whose};

const DELETED: &str = "the account was deleted";
/// How long the next use of a name waits for the deleted account's mail to reach its target.
const TRANSFER_WAIT: Duration = Duration::from_secs(2);
/// How long a session waits for a deletion or rename that is under way.
const CHANGE_WAIT: Duration = Duration::from_secs(5);

impl Lifecycle {
    pub(super) async fn finish_deletion(&self, key: &UserName) -> Result<(), AccountAdminError> {
        let entry = self.directory.catalog.read().entry(key);
        let user = self.user_of(&entry).await?;
        self.remove_account(user, None).await?;
        self.wait_for_transfers(entry.record.id(), TRANSFER_WAIT).await?;
        Ok(())
    }

    /// Whether an account that has failed to open is worth a second attempt, with a new handle.
    pub(super) async fn may_open_again(&self, user: &UserRecord, account: &Arc<Account>) -> bool {
        if account.is_retired() {
            // A deletion or rename has closed it, and holds this lock until the handle has left the registry.
            let is_over = tokio::time::timeout(CHANGE_WAIT, self.registry.changing.lock()).await.is_ok();
            return is_over && self.router.is_local_after_handover(account.id).await;
        }

        let directory = Arc::clone(&self.directory);
        let closed = Arc::clone(account);
        if matches!(
            account.run_io(IoClass::Site, move || directory.undo_stale_move(&closed)).await,
            Ok(Ok(true))
        ) {
            return true;
        }

        if self.take_back_returned_home(user, account).await {
            return true;
        }
        match self.move_to_next_user(account).await {
            Ok(is_moved) => is_moved || self.delete_if_removed(user, account).await,
            Err(error) => {
                tracing::warn!(user = account.user, %error, "cannot move a reused name's account to its new home");
                false
            }
        }
    }

    /// Records `order`, and carries out the pending deletions of an account that this node owns.
    pub async fn remove_account(
        &self,
        user: UserRecord,
        order: Option<DeletionOrder>,
    ) -> Result<RemovalOutcome, AccountError> {
        let entry = self.directory.catalog.read().entry(&user.account);
        let home_source = self.home_source(&entry, &user).await?;
        let user = self.locate_files(&entry, user).await?;
        let location = self.homes.location(&user)?;

        let registry = Arc::clone(&self.registry);
        let directory = Arc::clone(&self.directory);
        let sessions = Arc::clone(&self.sessions);
        let threads = Arc::clone(&self.threads);
        let spool = Arc::clone(&self.spool);
        // The account would stay closed if this were cancelled.
        let removal = tokio::spawn(async move {
            let _one = registry.changing.lock().await;
            let current = directory.catalog.read().entry(&user.account);
            match &order {
                Some(order) if order.of != current.record.generation() => return Err(AccountError::Deleted),
                None if !current.is_deletion_pending() => return Ok(RemovalOutcome::default()),
                Some(_) | None => {}
            }

            if let Some(before) = registry.rename(current.record.id(), user.user.as_str(), &location).await {
                sessions.kick(&before, DELETED);
            }
            let account = registry.get(&user.account, user.user.as_str(), location.clone())?;
            if account.home() != location.home {
                return Err(AccountError::Busy);
            }
            account.check_home_answers().await?;

            sessions.kick(&account.user, DELETED);
            let closed = Arc::clone(&account);
            let work = async {
                let removed = threads
                    .run(Whose::Node, IoClass::MustFinish, move || closed.remove(&spool, order, home_source))
                    .await;
                // A login may have been under way.
                sessions.kick(&account.user, DELETED);
                removed
            };
            registry.retire(&account, work).await??
        });
        removal.await?
    }

    /// Asks the user database only about an account that the catalog has no home for.
    pub async fn home_source(&self, entry: &Entry, user: &UserRecord) -> Result<HomeSource, AccountError> {
        if entry.stored().is_some() {
            return Ok(HomeSource::Catalog);
        }

        let found = self.auth.lookup(user.user.as_str()).await;
        let found = found.map_err(|why| AccountError::Unsettled(why.to_string()))?;
        let is_listed = found.is_some_and(|found| found.account == user.account);
        Ok(if is_listed { HomeSource::UserDatabase } else { HomeSource::Name })
    }

    /// The user's entry may be that of the name's next user already. It counts if the catalog has no location, or
    /// if the home was moved there.
    async fn locate_files(&self, entry: &Entry, mut user: UserRecord) -> Result<UserRecord, AccountError> {
        // `mail.account_dir` need not apply to a user whose entry named a home.
        if user.home.is_none() && self.homes.home(&user).is_err() {
            user.home = Some(Path::new(KEPT_HOMES).join(user.account.as_str()));
        }

        let recorded = self.directory.recorded_user(entry);
        let Some(recorded_home) = recorded.home.clone() else { return Ok(user) };
        let named_home = self.homes.home(&user)?;
        if self.directory.relative(&named_home) == self.directory.relative(&recorded_home) {
            return Ok(UserRecord { mail: recorded.mail, ..user });
        }

        let directory = Arc::clone(&self.directory);
        let id = account_id(&user.account);
        let has_moved = self.threads.run(Whose::Node, IoClass::Site, move || {
            let is_still_there = matches!(directory.journal_in(&directory.absolute(&recorded_home)), Ok(Some(found)) if found == id);
            Ok::<_, AccountError>(!is_still_there && directory.journal_in(&named_home)? == Some(id))
        });
        Ok(if has_moved.await?? { user } else { recorded })
    }
}
