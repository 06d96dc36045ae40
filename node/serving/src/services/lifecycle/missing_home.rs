//! What becomes of an account whose home was removed: a refill from a peer site, or, with
//! `mail.missing_home = "delete"`, a deletion.
//!
//! Invariants:
//! - Nothing is deleted on a standby, under a hold or a retention rule, if the home is found elsewhere, while its volume
//!   does not show its marker, or if the directory around the home has vanished too.
//! - Such a deletion is provisional: the account is back when its home is.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use account::handle::AccountHandle;
use auth::UserRecord;
use catalog::{DeletionCause, Entry};
use futures::TryStreamExt as _;
use model::user::REMOVED_MARK;
use model::{AccountId, VersionVector};
use replication::agreement::{Agreement, PeerCopy};

use super::door::Purpose;
use super::served_home::HOME_MOVED;
use super::{AccountAdminError, Lifecycle};
use crate::accounts::Account;
use crate::accounts::accept_loss::LossAction;
use crate::accounts::admission::restore_mark::RestoreMark;
use crate::accounts::error::AccountError;
use crate::accounts::homes::directory::{AccountDirectory, REFRESH};
use crate::accounts::homes::files::names;
use crate::accounts::removal::{DeletionOrder, DeletionScope};
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

/// The walk leaves this much time to move a home and to correct the user database.
const GRACE: Duration = Duration::from_secs(60);
/// The digits of a time in UNIX microseconds.
const TIME_DIGITS: usize = 16;
/// A peer that has parked the account tries again within a minute.
const REFILL_WAIT: Duration = Duration::from_secs(90);
const REFILL_POLL: Duration = Duration::from_millis(200);

/// What a refill does if the directory around the home has vanished.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum IfVanished {
    Refuse,
    Proceed,
}

/// Finds the removed homes that nobody asks for, and the copies whose time is over.
#[derive(Default)]
pub(super) struct MissingHomes {
    since: HashMap<AccountId, Instant>,
}

impl MissingHomes {
    pub(super) async fn visit(&mut self, lifecycle: &Lifecycle, entry: &Entry) {
        if lifecycle.standby.reason().is_none()
            && let Err(error) = lifecycle.review(entry, &mut self.since).await
        {
            tracing::debug!(user = entry.user().as_str(), %error, "cannot check whether an account is due for deletion");
        }
    }
}

/// Which copies of a missing home show that it has only been moved.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Copies {
    Any,
    /// An outdated one must not stand in the way of a repair.
    Complete,
}

impl Lifecycle {
    async fn review(
        &self,
        entry: &Entry,
        missing_since: &mut HashMap<AccountId, Instant>,
    ) -> Result<(), AccountAdminError> {
        let Some(placement) = entry.stored() else { return Ok(()) };
        if self.is_expired_copy(entry) {
            return self.delete_copy(entry).await;
        }
        if !self.registry.storage().deletes_missing_homes {
            return Ok(());
        }

        let id = entry.record.id();
        let directory = Arc::clone(&self.directory);
        let home = placement.home.clone();
        let load = directory.load_of(entry);
        if !self
            .threads
            .run(Whose::Account(&load), IoClass::Site, move || is_missing(&directory, &home))
            .await??
        {
            missing_since.remove(&id);
        } else if missing_since.entry(id).or_insert_with(time::now).elapsed() >= GRACE {
            missing_since.remove(&id);
            let user = self.user_of(entry).await?;
            let account = self.open(&user, Purpose::Unopened).await?;
            if account.generation() == entry.record.generation() && account.ensure_open().await.is_err() {
                self.delete_if_removed(&user, &account).await;
            }
        }
        Ok(())
    }

    /// A copy that an operator has renamed is an ordinary account.
    fn is_expired_copy(&self, entry: &Entry) -> bool {
        let record = &entry.record;
        let is_copy =
            record.key.local().split_once(REMOVED_MARK).is_some_and(|(_, time)| time.len() == TIME_DIGITS);
        let age =
            |at_us| Duration::from_micros(time::trusted::limit(time::wall()).unix_us.saturating_sub(at_us));
        is_copy
            && *entry.user() == record.key
            && record.created.is_some_and(|created| age(created.at_us) >= self.registry.limits().hold)
    }

    async fn delete_copy(&self, entry: &Entry) -> Result<(), AccountAdminError> {
        let user = self.user_of(entry).await?;
        let account = self.open(&user, Purpose::Generation(entry.applied)).await?;
        if account.deletion_obstacle().await.is_ok_and(|why| why.is_none()) {
            let order = DeletionOrder::command(entry.record.generation(), DeletionScope::Final);
            self.remove_account(user, Some(order)).await?;
        }
        Ok(())
    }

    /// Deletes an account that has failed to open, if its home was removed and that means a deletion. Returns whether
    /// the account is deleted now.
    pub(super) async fn delete_if_removed(&self, user: &UserRecord, account: &Arc<Account>) -> bool {
        if !self.registry.storage().deletes_missing_homes || self.standby.reason().is_some() {
            return false;
        }

        let of = account.generation();
        if let Err(error) = self.try_delete_removed(user, account).await {
            tracing::warn!(user = account.user, %error, "mail.missing_home does not delete the account");
        }
        // Another session may have been first.
        self.directory.catalog.read().entry(&account.key).record.generation() > of
    }

    async fn try_delete_removed(
        &self,
        user: &UserRecord,
        account: &Arc<Account>,
    ) -> Result<(), AccountAdminError> {
        let entry = self.directory.catalog.read().entry(&account.key);
        // Without a recorded home, or after a rename, it may only be elsewhere.
        if entry.stored().is_none() || entry.is_rename_pending() || !self.has_lost_home(account).await? {
            return Ok(());
        }

        let missing = Arc::clone(account);
        if self.threads.run(Whose::Node, IoClass::Site, move || missing.has_outside_mbox()).await?? {
            return Err(AccountError::Protected("an mbox file outside its home still has mail").into());
        }
        self.check_lost_alone(account).await?;
        self.check_not_moved(account, Copies::Any).await?;

        let order = DeletionOrder::new(account.generation(), DeletionCause::MissingHome);
        self.remove_account(user.clone(), Some(order)).await?;
        Ok(())
    }

    /// Undoes the deletion of an account that has failed to open because its missing home is there again. Returns
    /// whether to open it again.
    pub(super) async fn take_back_returned_home(&self, user: &UserRecord, account: &Arc<Account>) -> bool {
        let record = self.directory.catalog.read().entry(&account.key).record;
        if !record.deletions.iter().any(|deletion| deletion.cause == DeletionCause::MissingHome) {
            return false;
        }

        // The account would stay closed if this were cancelled.
        let task = tokio::spawn(self.clone().try_take_back(user.clone(), Arc::clone(account)));
        task.await.map_err(AccountError::from).flatten().unwrap_or_else(|error| {
            tracing::warn!(user = account.user, %error, "cannot take back the home that was missing; will retry");
            false
        })
    }

    async fn try_take_back(self, user: UserRecord, account: Arc<Account>) -> Result<bool, AccountError> {
        let examined = Arc::clone(&account);
        if account.run_io(IoClass::Site, move || examined.returned_generation()).await??.is_none() {
            return Ok(false);
        }

        let _one = self.registry.changing.lock().await;
        if account.is_retired() {
            return Ok(true);
        }
        let closed = Arc::clone(&account);
        let work = self.threads.run(Whose::Node, IoClass::MustFinish, move || closed.take_home_back());
        if !self.registry.retire(&account, work).await??? {
            return Ok(false);
        }

        self.sessions.kick(&account.user, HOME_MOVED);
        self.registered(&user).await?.losses(LossAction::Returned).await?;
        Ok(true)
    }

    /// See [`Account::vanished_directory`].
    pub async fn vanished_directory(
        &self,
        account: &Arc<Account>,
    ) -> Result<Option<PathBuf>, AccountAdminError> {
        let missing = Arc::clone(account);
        Ok(self.threads.run(Whose::Node, IoClass::Site, move || missing.vanished_directory()).await??)
    }

    pub(super) async fn check_lost_alone(&self, account: &Arc<Account>) -> Result<(), AccountAdminError> {
        match self.vanished_directory(account).await? {
            Some(directory) => Err(AccountError::ManyHomesMissing { directory }.into()),
            None => Ok(()),
        }
    }

    pub async fn has_lost_home(&self, account: &Arc<Account>) -> Result<bool, AccountAdminError> {
        let missing = Arc::clone(account);
        Ok(self.threads.run(Whose::Node, IoClass::Site, move || missing.is_home_removed()).await??
            && self.registry.has_witness(account.id).await?)
    }

    /// Looks beside the missing home, and in the homes of the users who have no account here yet.
    async fn check_not_moved(&self, account: &Arc<Account>, copies: Copies) -> Result<(), AccountAdminError> {
        let mut homes = HashSet::new();
        let mut users = self.users_without_account();
        while let Some(user) = users.try_next().await? {
            homes.extend(self.homes.home(&user));
        }

        let id = account.id;
        let wanted = account.home().to_owned();
        let parent = wanted.parent().unwrap_or(&wanted).to_owned();
        let directory = Arc::clone(&self.directory);
        let account = Arc::clone(account);
        let found = self.threads.run(Whose::Node, IoClass::Site, move || {
            let beside = names(&*directory.fs, &parent)?.into_iter().map(|name| parent.join(name));
            homes.extend(beside.filter(|home| directory.in_home(home).is_empty()));
            homes.retain(|home| directory.journal_in(home).is_ok_and(|found| found == Some(id)));

            let counts = |home: &PathBuf| copies == Copies::Any || !account.is_outdated_copy(home);
            Ok::<_, nfs_compat::Error>(homes.into_iter().find(counts))
        });
        match found.await?? {
            Some(recorded) => Err(AccountError::StoredElsewhere { recorded, wanted }.into()),
            None => Ok(()),
        }
    }

    /// Starts an account whose home was removed again, empty and marked for its restore. It needs a new handle.
    pub async fn restart_lost_home(&self, account: &Arc<Account>) -> Result<(), AccountAdminError> {
        self.check_not_moved(account, Copies::Complete).await?;
        account.set_restore_mark(RestoreMark::Queued).await?;
        if account.retry_time_left().is_some() && self.vanished_directory(account).await?.is_some() {
            self.begin_all_retries().await;
        }
        while let Some(left) = account.losses(LossAction::Accept).await?.and_then(|loss| loss.retry_time_left)
        {
            tokio::time::sleep(left.max(REFRESH)).await;
        }

        // The next opening enters the new home into the catalog.
        Ok(self.registry.retire(account, std::future::ready(())).await?)
    }

    /// If the user's home was removed, starts it again with what the peer sites have.
    pub async fn refill_missing_home(
        &self,
        user: &UserRecord,
        if_vanished: IfVanished,
    ) -> Result<(), AccountAdminError> {
        let account = self.open(user, Purpose::Unopened).await?;
        let Err(offline) = account.ensure_open().await else { return Ok(()) };
        if !self.has_lost_home(&account).await? {
            return Ok(());
        }

        if if_vanished == IfVanished::Refuse {
            self.check_lost_alone(&account).await?;
        }

        let replica = account.replica();
        let replicator = self.registry.replicator();
        if self.peer_copy(&account).await? == PeerCopy::Absent {
            return Err(offline.into());
        }
        self.check_not_moved(&account, Copies::Complete).await?;

        self.begin_refill(&account).await?;
        let until = time::now() + REFILL_WAIT;
        while time::now() < until {
            let agreement = replicator.agree(&replica, &VersionVector::default(), until).await;
            let has_bodies = account.snapshot().is_some_and(|snapshot| snapshot.shown.is_some());
            if agreement == Agreement::Reached && has_bodies {
                return Ok(());
            }
            tokio::time::sleep(REFILL_POLL).await;
        }
        Err(AccountError::Arriving.into())
    }
}

/// `home` has the form of a placement. Blocking.
fn is_missing(directory: &AccountDirectory, home: &Path) -> nfs_compat::Result<bool> {
    let home = directory.absolute(home);
    match directory.fs_in(&home)?.fresh_dir_metadata(&home.join(".roost")) {
        Err(error) if error.is_not_found() => Ok(true),
        found => found.map(|_| false),
    }
}
