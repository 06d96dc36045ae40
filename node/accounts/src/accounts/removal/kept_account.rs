//! A deleted account that `mail.keep_deleted` keeps, and reads it back. All functions block.
//!
//! The deletion only renames the files into [`Remains`], so it needs no space and takes no longer for a large account.
//! The objects stay in the bucket, where the name's next account must neither see nor purge them.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;

use account::inspect::offline::OfflineAccount;
use auth::UserName;
use catalog::AccountRecord;
use nfs_compat::{File, Fs, IfPresent as _, Result};
use serde::{Deserialize, Serialize};
use store::bucket::{Bucket, Upload};
use store::dovecot::Guids;
use store::format::dbox::is_unmounted;

use super::aside::{Remains, RemainsKind};
use super::moved_files::MovedFiles;
use crate::accounts::error::AccountError;
use crate::accounts::homes::account_files::AccountFiles;
use crate::accounts::homes::directory::AccountDirectory;

const DESCRIPTION: &str = "account";

/// It is written once all files have been set aside.
#[derive(Serialize, Deserialize)]
pub(super) struct KeptAccount {
    pub(super) home: PathBuf,
    pub(super) objects: Vec<String>,
}

/// A deleted account as it was.
pub struct DeletedAccount {
    pub mail: OfflineAccount,
    /// As [`Guids::read_lines`] returns them.
    pub guids: Arc<[u8]>,
}

impl DeletedAccount {
    /// Fails if a key or a volume is missing. A conversion skips deleted accounts, so they can need a former key.
    pub fn check_available(&self) -> Result<()> {
        for (_, view) in self.mail.snapshot.mailboxes.views() {
            let oldest = view.iter().next().map(|message| self.mail.open(view.id, &message));
            if let Some(error) = oldest.and_then(Result::err).filter(is_unmounted) {
                return Err(error);
            }
        }
        Ok(())
    }
}

impl Remains {
    pub(super) fn describe(&self, fs: &dyn Fs, kept: &KeptAccount) -> Result<()> {
        self.write(fs, DESCRIPTION, kept)
    }

    pub(super) fn description(&self, fs: &dyn Fs) -> Result<Option<KeptAccount>> {
        self.read(fs, DESCRIPTION).if_present()
    }
}

impl AccountDirectory {
    /// The record's deleted generations that can be brought back, starting with the last.
    pub fn kept_accounts(&self, record: &AccountRecord) -> Result<Vec<Remains>> {
        let mut kept = self.remains_of(record)?;
        kept.retain(|remains| remains.kind == RemainsKind::Account);
        Ok(kept)
    }

    /// The names of the objects that belong to the kept accounts of earlier generations. Blocking.
    pub fn kept_objects(&self, entry: &catalog::Entry) -> Result<HashSet<String>> {
        let mut kept = HashSet::new();
        for remains in self.kept_accounts(&entry.record)? {
            // A deletion that is repeated after a crash must find its own objects again.
            if remains.account.is_some_and(|account| account.generation < entry.applied) {
                kept.extend(remains.description(&*self.fs)?.into_iter().flat_map(|kept| kept.objects));
            }
        }
        Ok(kept)
    }
}

impl AccountFiles<'_> {
    /// Returns `None` if the remains have no journal of this account.
    pub fn read_deleted(
        &self,
        remains: &Remains,
    ) -> std::result::Result<Option<DeletedAccount>, AccountError> {
        let site_fs = &self.shared.fs;
        let Some(KeptAccount { home, .. }) = remains.description(&**site_fs)? else { return Ok(None) };
        let files: Arc<dyn Fs> =
            Arc::new(MovedFiles::new(remains.owner_fs(site_fs)?, remains.bins(&**site_fs)?)?);

        let found = OfflineAccount::read(&files, &home, &|id| self.storage_of_copy(id))?;
        let Some(mail) = found.filter(|found| found.snapshot.account == self.id) else { return Ok(None) };
        Ok(Some(DeletedAccount { mail, guids: Guids::read_lines(&*files, &home)?.into() }))
    }

    /// The account's part of the site's bucket.
    pub(in crate::accounts) fn own_bucket(&self) -> Option<Arc<dyn Bucket>> {
        let bucket = self.shared.storage.bucket.as_ref()?.of_account(self.id);
        let directory = Arc::clone(&self.shared.directory);
        Some(Arc::new(WithoutKeptObjects { bucket, directory, key: self.key.clone() }))
    }
}

struct WithoutKeptObjects {
    bucket: Arc<dyn Bucket>,
    directory: Arc<AccountDirectory>,
    key: UserName,
}

impl Bucket for WithoutKeptObjects {
    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<Upload> {
        self.bucket.put(name, bytes)
    }

    fn open(&self, name: &str, use_cache: bool) -> Result<Box<dyn File>> {
        self.bucket.open(name, use_cache)
    }

    fn list(&self) -> Result<Vec<(String, u64)>> {
        let entry = self.directory.catalog.read().entry(&self.key);
        let kept = self.directory.kept_objects(&entry)?;

        let mut objects = self.bucket.list()?;
        objects.retain(|(name, _)| !kept.contains(name));
        Ok(objects)
    }

    fn delete(&self, names: &[String]) -> Result<()> {
        self.bucket.delete(names)
    }
}
