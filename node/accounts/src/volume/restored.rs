//! The mark on a mail tree that was restored while its site was stopped.
//!
//! The mark is the directory `ROOT/.roost/restored`. An account that has no file in it skips its UIDs when it is
//! next opened, and gets one before it is served. The site can therefore start with all its listeners.

use std::path::{Path, PathBuf};

use model::AccountId;
use nfs_compat::{Fs, Result, publish};

fn directory(root: &Path) -> PathBuf {
    super::directory(root).join("restored")
}

/// A marked tree. All methods block.
pub struct RestoredTree {
    directory: PathBuf,
}

impl RestoredTree {
    /// Marks the tree. No node may be running.
    pub fn mark(fs: &dyn Fs, root: &Path) -> Result<()> {
        let directory = directory(root);
        fs.create_dir_all(&directory)?;

        // The backup may have the files of an earlier restore.
        for entry in fs.read_dir(&directory)? {
            fs.unlink_auxiliary(&directory.join(entry.name))?;
        }
        fs.sync_dir(&directory)?;
        fs.sync_dir(&super::directory(root))
    }

    pub fn find(fs: &dyn Fs, root: &Path) -> Result<Option<Self>> {
        let directory = directory(root);
        fs.revalidate(&directory)?;
        Ok(fs.exists(&directory)?.then_some(Self { directory }))
    }

    /// Whether the account has not been opened since the restore.
    pub fn is_pending(&self, fs: &dyn Fs, account: AccountId) -> Result<bool> {
        let file = self.directory.join(account.to_string());
        fs.revalidate(&file)?;
        Ok(!fs.exists(&file)? && fs.exists(&self.directory)?)
    }

    pub fn finish(&self, fs: &dyn Fs, account: AccountId) -> Result<()> {
        publish(fs, &self.directory, &account.to_string(), b"")
    }
}
