//! Prunes one account's backups under the rules that protect its mail.
//!
//! Invariant: the stricter of the live rule and the newest backup's applies. A site that was rolled back may have
//! forgotten a hold, so a release counts once it has been saved, or once the account is deleted.

use std::sync::Arc;
use std::time::Duration;

use backup::{AccountKey, Keep, Protection, PruneRules, Pruned, Repository};
use catalog::Entry;

use super::BackupError;
use crate::accounts::error::AccountError;
use crate::accounts::homes::notes::read_note;
use crate::services::Services;
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

impl Services {
    /// This node must own the account's bucket.
    pub async fn prune_backups(
        &self,
        repository: &Repository,
        account: AccountKey,
        keep: Keep,
    ) -> Result<Pruned, BackupError> {
        let known = self.directory.catalog.read().get(account.id);
        let load = known.map(|entry| self.directory.load_of(&entry)).unwrap_or_default();
        let lock = super::save::unless_stuck(&load, self.backups.lock(account.id)).await?;

        let entry = self.directory.catalog.read().get(account.id);
        let deletions = entry.iter().flat_map(|entry| &entry.record.deletions);
        let deleted_at_us =
            deletions.map(|deletion| deletion.at_us).find(|at_us| *at_us > account.generation);

        let mut live = Protection::default();
        if let Some(entry) = entry.filter(|entry| entry.applied == account.generation) {
            let fs = Arc::clone(&self.directory.fs);
            let file = self.registry.storage().holds.join(account.id.to_string());
            let hold =
                self.threads.run(Whose::Node, IoClass::Background, move || read_note(&*fs, &file)).await?;
            live.is_held = !hold.map_err(AccountError::from)?.is_empty();
            live.retention = self.retention_of(&entry);
        }

        let now_us = time::trusted::limit(time::wall()).unix_us;
        let prune = move |repository: &Repository| {
            let _lock = lock;
            let saved = saved_protection(repository, account)?;
            let protection = Some(Protection {
                is_held: live.is_held || (saved.is_held && deleted_at_us.is_none()),
                retention: live.retention.max(saved.retention),
            });
            repository.prune(account, &PruneRules { keep, now_us, deleted_at_us, protection })
        };
        self.backups.with(repository, prune).await
    }

    pub(super) fn retention_of(&self, entry: &Entry) -> Duration {
        self.registry.storage().retention_of(&self.directory.catalog.read().names_of(entry))
    }
}

fn saved_protection(repository: &Repository, account: AccountKey) -> backup::Result<Protection> {
    let Some(newest) = repository.backups(account)?.pop() else { return Ok(Protection::default()) };
    match repository.summary(account, newest) {
        // The prune reports this, and removes nothing.
        Err(error) if error.is_unreadable() => Ok(Protection { is_held: true, ..Protection::default() }),
        summary => Ok(summary?.description.protection),
    }
}
