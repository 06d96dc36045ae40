//! Carries out a recorded rename at this site, and settles names that lead to two accounts.
//!
//! The account keeps its id, so its journal, UIDs and replication are unaffected. A rename stays pending until the
//! user database has the new name, because only then is it known whether the home has to move.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use account::handle::AccountHandle as _;
use auth::{UserName, UserRecord};
use catalog::{AccountRecord, AccountRef, DeletionCause, Entry, NameConflict, NamingCause, Placement};
use futures::future::BoxFuture;
use model::user::account_id;
use replication::AUDIT;

use super::AccountAdminError;
use super::relocation::HomeMove;
use crate::accounts::error::AccountError;
use crate::services::Services;
use crate::time;

/// For this long after a rename, mail for the old name may still be meant for the renamed user.
const INTERIM_US: u64 = 24 * 3600 * 1_000_000;
/// The user database is polled for a new name after this fraction of the rename's age.
const POLL_FRACTION: u64 = 10;

/// What this node has seen since each unfinished rename, by the account's key.
pub(super) type WatchedRenames = HashMap<UserName, WatchedRename>;

#[derive(Default)]
pub(super) struct WatchedRename {
    named_at_us: u64,
    polled_us: u64,
    names: SeenNames,
    /// A home to which the account could not move. Each attempt ends its sessions, so there is no second one.
    refused_home: Option<PathBuf>,
}

/// Which names the user database was seen with.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum SeenNames {
    /// There is no mail of the renamed user under the old name, as far as this node knows.
    #[default]
    Nothing,
    OnlyOld,
    /// First only the old name, which got an account, and then both.
    Both,
}

impl Services {
    fn watched<T>(&self, record: &AccountRecord, access: impl FnOnce(&mut WatchedRename) -> T) -> T {
        let mut renames = self.lifecycle.renames.lock();
        let watched = renames.entry(record.key.clone()).or_default();
        if watched.named_at_us != record.named_at_us() {
            *watched = WatchedRename { named_at_us: record.named_at_us(), ..WatchedRename::default() };
        }
        access(watched)
    }

    /// Whether it is time to ask the user database about a rename again.
    pub(super) fn take_poll(&self, record: &AccountRecord) -> bool {
        let now_us = time::unix_us();
        let interval_us = now_us.saturating_sub(record.named_at_us()) / POLL_FRACTION;
        self.watched(record, |watched| {
            let is_due = now_us.abs_diff(watched.polled_us) >= interval_us;
            if is_due {
                watched.polled_us = now_us;
            }
            is_due
        })
    }

    /// Carries out a rename that was just recorded, and the merge that it may need.
    pub fn settle_rename<'a>(&'a self, key: &'a UserName) -> BoxFuture<'a, Result<(), AccountAdminError>> {
        Box::pin(async move {
            let naming = self.directory.catalog.read().entry(key).record.namings.pop_last();
            if let Some(NamingCause::Renamed { replaces, .. }) = naming.map(|naming| naming.cause)
                && self.directory.catalog.read().is_stored(account_id(&replaces.key))
                && !self.is_moving_or_remote(account_id(&replaces.key))
            {
                self.resolve_name_conflicts().await?;
                self.settle(&replaces.key).await?;
            }
            self.settle(key).await
        })
    }

    /// Ends the sessions under the old name, and moves the home if the new name's entry names another.
    pub(super) async fn finish_rename(&self, key: &UserName) -> Result<(), AccountAdminError> {
        let _one = self.registry.changing.lock().await;
        let entry = self.directory.catalog.read().entry(key);
        if !entry.is_rename_pending() || entry.is_deletion_pending() {
            return Ok(());
        }

        let account = self.registered(&self.user_of(&entry).await?).await?;
        account.check_home_answers().await?;
        let named = self.auth.unresolved(entry.record.name()).await?.filter(|named| named.account == *key);
        self.review_interim_mail(&entry.record).await?;

        let Some(named) = named else {
            let directory = Arc::clone(&self.directory);
            let copy = move || directory.update_copy(&entry, account.home());
            return Ok(self.threads.run_for_site(copy).await??);
        };
        let wanted = self.directory.wanted_home(&named, account.home())?;
        let is_refused =
            self.watched(&entry.record, |watched| watched.refused_home.as_ref() == Some(&wanted));
        if is_refused && wanted != account.home() {
            return Ok(());
        }

        if let HomeMove::Failed(error) = self.move_home(&entry, &account, named, wanted.clone()).await? {
            tracing::error!(user = account.user, to = %wanted.display(), %error, "the home of a renamed account cannot move; it is served from the old one until you run `roost account relocate`");
            self.watched(&entry.record, |watched| watched.refused_home = Some(wanted));
        }
        Ok(())
    }

    /// Whether a home that has not followed its rename needs an operator. Until then, the user database may lack the name.
    pub(super) fn is_move_overdue(&self, entry: &Entry) -> bool {
        let renames = self.lifecycle.renames.lock();
        !entry.is_rename_pending()
            || renames.get(&entry.record.key).is_some_and(|watched| watched.refused_home.is_some())
            || time::unix_us().saturating_sub(entry.record.named_at_us()) > INTERIM_US
    }

    /// Mail for the old name that arrived between the command and the change of the user database is the renamed
    /// user's. If the database had both names for a while, some of it may be another person's, so it is only kept.
    async fn review_interim_mail(&self, record: &AccountRecord) -> Result<(), AccountAdminError> {
        let last = record.namings.last().map(|naming| &naming.cause);
        let Some(NamingCause::Renamed { from, successor, .. }) = last else { return Ok(()) };
        let has_new_name = self.auth.unresolved(record.name()).await?.is_some();
        let has_old_name = self.auth.unresolved(from).await?.is_some_and(|old| old.user == *from);
        let before = self.watched(record, |watched| watched.names);
        if has_new_name && before == SeenNames::OnlyOld {
            self.refresh_catalog().await?;
        }

        let mut interim = self.directory.catalog.read().named(from).record;
        let has_account = interim.key == *successor && interim.generation() == 0 && interim.exists();
        let is_over = time::unix_us().saturating_sub(record.named_at_us()) > INTERIM_US;
        let names = match before {
            _ if is_over || self.standby.reason().is_some() => SeenNames::Nothing,
            SeenNames::Nothing if has_old_name && !has_new_name => SeenNames::OnlyOld,
            _ if !has_new_name || before == SeenNames::Nothing => before,
            _ if !has_account => SeenNames::Nothing,
            _ if has_old_name => SeenNames::Both,
            SeenNames::OnlyOld => {
                self.record_merge(&interim.current(), record.current(), None).await?;
                SeenNames::Nothing
            }
            SeenNames::Both | SeenNames::Nothing => {
                if interim.displace().is_ok() {
                    self.commit(vec![interim.into()]).await?;
                }
                SeenNames::Nothing
            }
        };
        self.watched(record, |watched| watched.names = names);
        Ok(())
    }

    /// Goes on watching the finished renames that may have interim mail, and forgets the others.
    pub(super) async fn review_renames(&self) -> Result<(), AccountAdminError> {
        let keys: Vec<_> = self.lifecycle.renames.lock().keys().cloned().collect();
        for key in keys {
            let entry = self.directory.catalog.read().entry(&key);
            if entry.is_rename_pending() {
                continue;
            }

            if self.watched(&entry.record, |watched| watched.names) != SeenNames::Both {
                self.lifecycle.renames.lock().remove(&key);
            } else if self.take_poll(&entry.record) {
                self.review_interim_mail(&entry.record).await?;
            }
        }
        Ok(())
    }

    /// Resolves the conflicts whose losers this node owns.
    pub(super) async fn resolve_name_conflicts(&self) -> Result<(), AccountAdminError> {
        let conflicts = self.directory.catalog.read().name_conflicts();
        for conflict in conflicts {
            match conflict {
                NameConflict::Merge { from, into } if !self.is_moving_or_remote(account_id(&from.key)) => {
                    self.record_merge(&from, into, None).await?;
                }
                NameConflict::Displace(record) if !self.is_moving_or_remote(record.id()) => {
                    tracing::error!(
                        user = record.name().as_str(),
                        "two sites gave one name to different accounts; this one is kept under a new name"
                    );
                    self.commit(vec![record.into()]).await?;
                }
                NameConflict::Merge { .. } | NameConflict::Displace(_) => {}
            }
        }
        Ok(())
    }

    /// Handles a peer's account whose user leads to the store of the account `local` here. If `local` is the younger
    /// one and no other site has written to it, it gives up its store and its mail. This node must own `local`.
    pub async fn join_aliases(&self, arriving: &Entry, local: &UserRecord) -> Result<(), AccountAdminError> {
        let own = self.directory.catalog.read().entry(&local.account);
        let age =
            |entry: &Entry| (entry.record.created.map(|created| created.at_us), entry.record.key.clone());
        let Some(placement) = own.stored().cloned() else { return Ok(()) };
        if !arriving.record.exists() || arriving.stored().is_some() || age(&own) <= age(arriving) {
            return Ok(());
        }

        // A wrong user database at this site must not merge accounts that the other sites keep apart.
        let account = self.open_generation(local, own.applied).await?;
        let status = account.sync_status().await.map_err(AccountError::from)?;
        if status.version.iter().any(|(replica, _)| replica.site() != self.registry.site()) {
            return Ok(());
        }

        // From now on the store leads to the winner, whichever name reaches it.
        let placement = Placement {
            generation: arriving.record.generation(),
            version: 0,
            named_at_us: arriving.record.named_at_us(),
            alias: None,
            ..placement
        };
        let winner = Entry { placement: Some(placement), ..arriving.clone() };
        self.record_merge(&own.record.current(), arriving.record.current(), Some(winner)).await
    }

    /// Records that the mail of `from` belongs to `into`, in one step with the entry `also`.
    async fn record_merge(
        &self,
        from: &AccountRef,
        into: AccountRef,
        also: Option<Entry>,
    ) -> Result<(), AccountAdminError> {
        let mut record = self.directory.catalog.read().entry(&from.key).record;
        if !record.exists() || record.current() != *from || self.standby.reason().is_some() {
            return Ok(());
        }

        tracing::info!(
            target: AUDIT,
            user = record.name().as_str(),
            account = %record.id(),
            into = %account_id(&into.key),
            "one person has two accounts; they are merged"
        );
        record.delete(time::unix_us(), Some(self.registry.site()), None, DeletionCause::Merged { into });
        Ok(self.commit([record.into()].into_iter().chain(also).collect()).await?)
    }
}
