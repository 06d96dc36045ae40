//! Carries out a recorded rename at this site, and settles names that lead to two accounts.
//!
//! The account keeps its id, so its journal, UIDs and replication are unaffected. A rename stays pending until the
//! user database has the new name, because only then is it known whether the home has to move.

use std::path::Path;
use std::sync::Arc;

use account::handle::AccountHandle as _;
use auth::{UserName, UserRecord};
use catalog::{AccountRef, DeletionCause, Entry, NameConflict, NamingCause, Placement};
use model::user::account_id;
use nfs_compat::{EntryKind, Fs};
use replication::AUDIT;

use super::AccountAdminError;
use crate::accounts::Account;
use crate::accounts::error::AccountError;
use crate::accounts::homes::directory::AccountDirectory;
use crate::services::{RENAMED, Services};
use crate::time;

/// For this long after a rename, the user database is polled for the new name. Later, the next use finds it.
const POLLED_FOR_US: u64 = 24 * 3600 * 1_000_000;

pub(super) fn is_recent(entry: &Entry) -> bool {
    time::unix_us().saturating_sub(entry.record.named_at_us()) < POLLED_FOR_US
}

impl Services {
    /// Ends the sessions under the old name, and moves the home if the new name's entry names another.
    pub(super) async fn finish_rename(&self, key: &UserName) -> Result<(), AccountAdminError> {
        let _one = self.registry.changing.lock().await;
        let entry = self.directory.catalog.read().entry(key);
        if !entry.is_rename_pending() || entry.is_deletion_pending() {
            return Ok(());
        }

        let account = self.registered(&self.user_of(&entry).await?).await?;
        let named = self.auth.unresolved(entry.record.name()).await?.filter(|named| named.account == *key);
        self.merge_interim_mail(&entry, named.as_ref()).await?;

        let directory = Arc::clone(&self.directory);
        let Some(named) = named else {
            let copy = move || directory.update_copy(&entry, account.home());
            return Ok(self.threads.run_for_site(copy).await??);
        };

        let wanted = named.home.as_ref().map(|home| directory.absolute(home));
        let has_to_move = wanted.as_ref().is_some_and(|wanted| wanted != account.home());
        let owned = Arc::clone(&account);
        let work = self.threads.run_to_completion(move || relocate(&directory, &owned, wanted.as_deref()));
        if !has_to_move {
            return Ok(work.await??);
        }

        self.sessions.kick(&account.user, RENAMED);
        Ok(self.registry.retire(&account, work).await???)
    }

    /// Mail for the old name that arrived between the command and the change of the user database is the renamed
    /// user's. That is certain only if this node has seen the database in both states.
    async fn merge_interim_mail(
        &self,
        entry: &Entry,
        named: Option<&UserRecord>,
    ) -> Result<(), AccountAdminError> {
        let last = entry.record.namings.last().map(|naming| &naming.cause);
        let Some(NamingCause::Renamed { from, successor, .. }) = last else { return Ok(()) };
        let has_old_name = self.auth.unresolved(from).await?.is_some_and(|old| old.user == *from);
        if named.is_none() {
            if has_old_name {
                self.lifecycle.interim.lock().insert(successor.clone());
            }
            return Ok(());
        }

        let was_interim = self.lifecycle.interim.lock().remove(successor);
        if was_interim && !has_old_name && is_recent(entry) {
            self.refresh_catalog().await?;
            if self.directory.catalog.read().renamed(from) == Some(successor) {
                let interim = AccountRef { key: successor.clone(), generation: 0 };
                self.record_merge(&interim, entry.record.current(), None).await?;
            }
        }
        Ok(())
    }

    /// Resolves the conflicts whose losers this node owns.
    pub(crate) async fn resolve_name_conflicts(&self) -> Result<(), AccountAdminError> {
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
    pub(crate) async fn join_aliases(
        &self,
        arriving: &Entry,
        local: &UserRecord,
    ) -> Result<(), AccountAdminError> {
        let own = self.directory.catalog.read().entry(&local.account);
        let age =
            |entry: &Entry| (entry.record.created.map(|created| created.at_us), entry.record.key.clone());
        let Some(placement) = own.stored().cloned() else { return Ok(()) };
        if !arriving.record.exists() || arriving.stored().is_some() || age(&own) <= age(arriving) {
            return Ok(());
        }

        // A wrong user database at this site must not merge accounts that the other sites keep apart.
        let status = self.open_replica(local).await?.sync_status().await.map_err(AccountError::from)?;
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

/// Moves the home to `wanted` if that is possible, and records the rename as done. After a crash in between, a
/// lookup finds the account in either place. Blocking.
fn relocate(
    directory: &AccountDirectory,
    account: &Account,
    wanted: Option<&Path>,
) -> Result<(), AccountError> {
    account.granted_epoch()?;
    let entry = directory.catalog.read().entry(&account.key);
    let mut home = account.home();
    let Some(placement) = entry.stored().cloned() else { return Ok(()) };
    if directory.journal_in(home)? != Some(account.id) {
        return Ok(());
    }

    if let Some(wanted) = wanted.filter(|wanted| !home.starts_with(wanted)) {
        // An account that was opened for the new name is about to leave.
        let is_leaving = |other: &Entry| other.record.key != account.key && other.user() == entry.user();
        if directory.in_home(wanted).iter().any(is_leaving) {
            return Ok(());
        }

        match move_home(directory, home, wanted) {
            Ok(()) => home = wanted,
            Err(error) => tracing::warn!(
                user = account.user,
                %error,
                "the home of a renamed account cannot move; it is served from the old one until you move it"
            ),
        }
    }

    // A move can fail after the rename, and the old home must not be created again.
    if directory.journal_in(home)? != Some(account.id) {
        return Ok(());
    }
    let named_at_us = entry.record.named_at_us();
    directory
        .place(entry, Placement { named_at_us, alias: None, home: directory.relative(home), ..placement })
}

fn move_home(directory: &AccountDirectory, from: &Path, to: &Path) -> nfs_compat::Result<()> {
    let fs = &*directory.fs;
    let relative = directory.relative(from);
    let is_inside = |other: &Placement| other.home.starts_with(&relative) && other.home != relative;
    if directory.catalog.read().entries().any(|entry| entry.stored().is_some_and(is_inside)) {
        return Err(nfs_compat::Error::new("move", from, std::io::Error::other("it holds other accounts")));
    }

    if is_vacant(fs, to)? && fs.exists(to)? {
        remove_empty_tree(fs, to)?;
    }
    let parent = to.parent().unwrap_or(to);
    fs.create_dir_all(parent)?;
    fs.rename(from, to)?;
    fs.sync_dir(parent)?;
    fs.sync_dir(from.parent().unwrap_or(from))
}

/// Whether a home is absent, or has only the empty directories that a panel creates. Blocking.
pub(crate) fn is_vacant(fs: &dyn Fs, home: &Path) -> nfs_compat::Result<bool> {
    let entries = match fs.read_dir(home) {
        Err(error) if error.is_not_found() => return Ok(true),
        entries => entries?,
    };
    for entry in entries {
        if entry.kind != EntryKind::Directory || !is_vacant(fs, &home.join(entry.name))? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Fails at a file, so that one which has just appeared is safe.
fn remove_empty_tree(fs: &dyn Fs, directory: &Path) -> nfs_compat::Result<()> {
    for entry in fs.read_dir(directory)? {
        remove_empty_tree(fs, &directory.join(entry.name))?;
    }
    fs.remove_dir(directory)
}
