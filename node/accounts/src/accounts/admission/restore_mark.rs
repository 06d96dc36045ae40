//! Defers the logins and deliveries of an account until a restore or an undelete has put all of it back.
//!
//! A client that saw it empty or partial would discard its cache. The mark is a file in `ROOT/.roost/restoring`, so it
//! binds all nodes and outlasts a crash.

use std::path::PathBuf;
use std::sync::Arc;

use account::api::reinstate::PendingBodies;
use backup::AccountKey;
use model::VersionVector;

use crate::accounts::Account;
use crate::accounts::error::AccountError;
use crate::accounts::homes::directory::AccountDirectory;
use crate::accounts::homes::notes::{list_notes, write_note};
use crate::volume::io_pool::{IoClass, Whose};

const MARK_BYTES_MAX: u64 = 256;
const ONLY_COPY: &str = "no peer site has this account";
const PEERS_UNHEARD: &str = "a peer site may have this account";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RestoreMark {
    Queued,
    /// The backup's state may be in the account, without all its bodies.
    Begun(PendingBodies),
}

impl AccountDirectory {
    fn restore_marks(&self) -> PathBuf {
        self.root().join(".roost/restoring")
    }

    /// Blocking.
    pub fn is_restoring(&self, account: AccountKey) -> nfs_compat::Result<bool> {
        let mark = self.restore_marks().join(account.to_string());
        self.fs.revalidate(&mark)?;
        self.fs.exists(&mark)
    }

    /// The accounts whose clients are deferred by a mark. Blocking.
    pub fn awaiting_restore(&self) -> nfs_compat::Result<Vec<AccountKey>> {
        let marks = list_notes(&*self.fs, &self.restore_marks())?;
        let keys = marks.iter().filter_map(|mark| AccountKey::parse(mark.file_name()?.to_str()?));
        let is_current = |key: &AccountKey| {
            let generation = self.catalog.read().get(key.id).map_or(0, |entry| entry.record.generation());
            generation == key.generation && (self.has_backups || generation > 0)
        };
        Ok(keys.filter(is_current).collect())
    }

    /// Marks accounts that this site does not have yet. Blocking.
    pub fn queue_restores(&self, accounts: &[AccountKey]) -> nfs_compat::Result<()> {
        let directory = self.restore_marks();
        self.fs.create_dir_all(&directory)?;
        for account in accounts {
            match self.fs.create(&directory.join(account.to_string())) {
                Err(error) if !error.is_exists() => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
        self.fs.sync_dir(&directory)
    }
}

impl Account {
    /// Reads the mark only until it has been found absent once.
    pub async fn check_not_restoring(&self) -> Result<(), AccountError> {
        if !self.shared.directory.has_backups && self.generation() == 0 {
            return Ok(());
        }

        let mut is_unmarked = self.locks.is_unmarked.lock().await;
        // Boxed, because every session has a place for this future.
        if !*is_unmarked && Box::pin(self.restore_mark()).await?.is_some() {
            return Err(AccountError::Restoring);
        }
        *is_unmarked = true;
        Ok(())
    }

    pub async fn restore_mark(&self) -> Result<Option<RestoreMark>, AccountError> {
        self.on_mark(|directory, name| {
            let marks = directory.restore_marks();
            let path = marks.join(name);
            directory.fs.revalidate(&marks)?;
            directory.fs.revalidate(&path)?;
            match directory.fs.read(&path, MARK_BYTES_MAX) {
                Ok(text) if text.is_empty() => Ok(Some(RestoreMark::Queued)),
                Ok(text) if text.starts_with(ONLY_COPY.as_bytes()) => {
                    Ok(Some(RestoreMark::Begun(PendingBodies::Expunge)))
                }
                Ok(_) => Ok(Some(RestoreMark::Begun(PendingBodies::Await))),
                Err(error) if error.is_not_found() => Ok(None),
                Err(error) => Err(error),
            }
        })
        .await
    }

    pub async fn set_restore_mark(&self, mark: RestoreMark) -> Result<(), AccountError> {
        let mut is_unmarked = self.locks.is_unmarked.lock().await;
        *is_unmarked = false;

        let key = self.mark_key();
        self.on_mark(move |directory, name| {
            let text = match mark {
                RestoreMark::Queued => return directory.queue_restores(&[key]),
                RestoreMark::Begun(PendingBodies::Expunge) => ONLY_COPY,
                RestoreMark::Begun(PendingBodies::Await) => PEERS_UNHEARD,
            };
            write_note(&*directory.fs, &directory.restore_marks(), name, &[text])
        })
        .await
    }

    pub async fn remove_restore_mark(&self) -> Result<(), AccountError> {
        self.on_mark(|directory, name| {
            match directory.fs.unlink_auxiliary(&directory.restore_marks().join(name)) {
                Ok(()) => directory.fs.sync_dir(&directory.restore_marks()),
                Err(error) if error.is_not_found() => Ok(()),
                Err(error) => Err(error),
            }
        })
        .await
    }

    /// Keeps an account that is about to be created from reusing the operation numbers of its backup.
    pub fn avoid_history(&self, saved: &VersionVector) {
        if let Some(last) = saved.last_of(self.shared.site) {
            self.rollback_check.known.exceed_incarnation(last.rid().incarnation());
        }
    }

    fn mark_key(&self) -> AccountKey {
        AccountKey { id: self.id, generation: self.generation() }
    }

    async fn on_mark<T: Send + 'static>(
        &self,
        work: impl FnOnce(&AccountDirectory, &str) -> nfs_compat::Result<T> + Send + 'static,
    ) -> Result<T, AccountError> {
        let directory = Arc::clone(&self.shared.directory);
        let name = self.mark_key().to_string();
        Ok(self.shared.threads.run(Whose::Node, IoClass::Session, move || work(&directory, &name)).await??)
    }
}
