//! Watches the recorded renames until [`super::relocation`] has carried them out at this site, and settles names that lead to two accounts.
//!
//! The account keeps its id, so its journal, UIDs and replication are unaffected. A rename stays pending until the
//! user database has the new name, because only then is it known whether its places have to move.

use std::collections::HashMap;

use account::handle::AccountHandle as _;
use auth::{UserName, UserRecord};
use catalog::{
    AccountRecord, AccountRef, DeletionCause, Entry, InterimMail, NameConflict, NamingCause, Placement,
};
use futures::future::BoxFuture;
use model::user::account_id;
use replication::AUDIT;

use super::door::Purpose;
use super::interim::is_recent;
use super::{AccountAdminError, Lifecycle};
use crate::accounts::error::AccountError;
use crate::accounts::homes::relocation::Move;
use crate::time;

/// The user database is polled for a new name after this fraction of the rename's age.
const POLL_FRACTION: u64 = 10;

/// What this node has seen since each unfinished rename, by the account's key.
pub(super) type WatchedRenames = HashMap<UserName, WatchedRename>;

#[derive(Default)]
pub(super) struct WatchedRename {
    named_at_us: u64,
    polled_us: u64,
    /// Moves that have failed. Each attempt ends the user's sessions, so only an operator makes a second one.
    pub(super) refused: Vec<Move>,
}

impl Lifecycle {
    pub(super) fn watched<T>(
        &self,
        record: &AccountRecord,
        access: impl FnOnce(&mut WatchedRename) -> T,
    ) -> T {
        let mut renames = self.state.renames.lock();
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
                && !self.router.is_moving_or_remote(account_id(&replaces.key))
            {
                self.resolve_name_conflicts().await?;
                self.settle(&replaces.key).await?;
            }
            self.settle(key).await
        })
    }

    /// Whether a place that has not followed its rename needs an operator. Until then, the user database may lack the name.
    pub(super) fn is_move_overdue(&self, entry: &Entry) -> bool {
        // The former name's next user may need that place.
        let mark_of = |key| self.directory.catalog.read().entry(key).record.interim_mail();
        let has_next_user = entry.record.successor_keys().any(|key| mark_of(key) == Some(InterimMail::Mixed));

        let renames = self.state.renames.lock();
        has_next_user
            || !entry.is_rename_pending()
            || renames.get(&entry.record.key).is_some_and(|watched| !watched.refused.is_empty())
            || !is_recent(&entry.record)
    }

    /// Forgets the renames that need no more attention.
    pub(super) fn forget_finished_renames(&self) {
        let table = self.directory.catalog.read();
        self.state.renames.lock().retain(|key, _| {
            let entry = table.entry(key);
            entry.is_rename_pending() || entry.record.interim_mail().is_some()
        });
    }

    /// Resolves the conflicts whose losers this node owns.
    pub(super) async fn resolve_name_conflicts(&self) -> Result<(), AccountAdminError> {
        let conflicts = self.directory.catalog.read().name_conflicts();
        for conflict in conflicts {
            match conflict {
                NameConflict::Merge { from, into }
                    if !self.router.is_moving_or_remote(account_id(&from.key)) =>
                {
                    self.record_merge(&from, into, None).await?;
                }
                NameConflict::Displace(record) if !self.router.is_moving_or_remote(record.id()) => {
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
        let account = self.open(local, Purpose::Generation(own.applied)).await?;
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
    pub(super) async fn record_merge(
        &self,
        from: &AccountRef,
        into: AccountRef,
        also: Option<Entry>,
    ) -> Result<(), AccountAdminError> {
        let mut record = self.directory.catalog.read().entry(&from.key).record;
        if !record.exists() || record.current() != *from {
            return Ok(());
        }

        // A standby leaves it to an active site, which only knows the replicated accounts.
        let names = self.directory.names_of(&from.key, from.generation, record.name().as_str());
        if self.standby.reason().is_some() && self.registry.replicator().replicates(&names) {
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
