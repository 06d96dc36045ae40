//! Removes Dovecot's caches, which have header fields in clear. Dovecot rebuilds them if it serves the store again.

use std::path::PathBuf;

use nfs_compat::auxiliary::is_in_hold;
use nfs_compat::{EntryKind, IfPresent as _};
use store::paths::Home;

use crate::accounts::error::AccountError;
use crate::accounts::homes::account_files::AccountFiles;

const CACHE: &str = "dovecot.index.cache";

impl AccountFiles<'_> {
    /// Blocking. The adoption reads save dates from these files, so it must be over. The cache of a deleted mailbox
    /// expires with it.
    pub fn remove_dovecots_caches(&self) -> Result<(), AccountError> {
        let home = Home::recognise(&**self.fs, self.home())?;
        let Some(store) = self.dovecot_store(&home)? else { return Ok(()) };
        if !self.is_own_place(&home, &store)? {
            return Ok(());
        }

        let mut directories: Vec<PathBuf> = store.index.into_iter().chain([store.at.root]).collect();
        while let Some(directory) = directories.pop() {
            for entry in self.fs.read_dir(&directory).if_present()?.unwrap_or_default() {
                let path = directory.join(&entry.name);
                if entry.kind == EntryKind::Directory {
                    directories.push(path);
                } else if entry.name == CACHE && !is_in_hold(&path) {
                    self.fs.unlink_auxiliary(&path).if_present()?;
                }
            }
        }
        Ok(())
    }
}
