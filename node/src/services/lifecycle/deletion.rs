//! Carries out a recorded deletion at this site: removes the account's files, its caches and its witness.

use std::sync::Arc;

use account::handle::AccountHandle;
use auth::UserName;
use replication::AUDIT;
use store::paths::StorageOptions;

use super::{AccountAdminError, on_volume};
use crate::accounts::Account;
use crate::accounts::homes::files::{self, SetAside};
use crate::accounts::homes::notes::read_note;
use crate::services::Services;
use crate::time;

const DELETED: &str = "the account was deleted";

impl Services {
    pub(super) async fn finish_deletion(&self, key: &UserName) -> Result<(), AccountAdminError> {
        let _one = self.registry.changing.lock().await;
        let mut entry = self.directory.catalog.read().entry(key);
        if !entry.is_deletion_pending() {
            return Ok(());
        }

        let record = self.user_of(&entry).await?;
        let account = self.registered(&record).await?;
        let directory = Arc::clone(&self.directory);
        let alternative =
            directory.alternative.as_ref().and_then(|root| self.homes.home_below(root, &record).ok());
        self.sessions.kick(&account.user, DELETED);

        let closed = Arc::clone(&account);
        let work = self.threads.run_to_completion(move || {
            let fs = &*directory.fs;
            entry.record.uid_validity = closed.greatest_uid_validity()?;
            entry.applied = entry.record.generation();
            // List first, so that an outage stops the deletion before it has changed anything.
            let StorageOptions { bucket, mbox, .. } = closed.storage_options()?;
            let listed = bucket.as_ref().map(|bucket| bucket.list()).transpose()?;
            let objects: Vec<String> = listed.into_iter().flatten().map(|(name, _)| name).collect();
            let mboxes = mbox.map(|store| store.mailbox_paths(fs)).transpose()?.unwrap_or_default();

            let epoch = closed.granted_epoch()?;
            let roots = files::roots(&closed.home_for_removal()?, alternative);
            let paths = [files::of_account(fs, &roots)?, mboxes].concat();
            let aside = SetAside::of(fs, &paths, &format!("roost-deleted-{}", time::unix_us()))?;
            if let Err(why) = closed.forget_witness(epoch) {
                aside.restore(fs);
                return Err(why.into());
            }
            if let Some(bucket) = bucket {
                bucket.delete(&objects)?;
            }

            directory.commit(vec![entry])?;
            aside.remove(fs).map_err(|error| AccountAdminError::FilesRemain { error })?;
            // `remove_dir` leaves a directory that still holds other files.
            for root in &roots {
                let _ = fs.remove_dir(root);
            }
            Ok::<(), AccountAdminError>(())
        });

        self.registry.retire(&account, work).await???;
        self.sessions.kick(&account.user, DELETED);
        tracing::info!(target: AUDIT, user = account.user, account = %account.id, "account deleted");
        Ok(())
    }
}

/// An account without a listed hold or a retention rule is not opened, so that a damaged one can be deleted.
pub(crate) async fn check_unprotected(
    services: &Services,
    account: &Account,
) -> Result<(), AccountAdminError> {
    let fs = Arc::clone(&services.directory.fs);
    let file = account.hold_file();
    let is_listed = !on_volume(&services.threads, move || read_note(&*fs, &file)).await?.is_empty();
    if !is_listed && account.retention().is_zero() && account.snapshot().is_none() {
        return Ok(());
    }
    match account.deletion_obstacle().await {
        Ok(None) => Ok(()),
        Ok(Some(why)) => Err(AccountAdminError::Protected(why)),
        Err(_) => Err(AccountAdminError::Protected(
            "it cannot be opened to check its legal hold and retention period",
        )),
    }
}
