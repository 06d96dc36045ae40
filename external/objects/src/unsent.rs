//! The objects that a copy of a site has made. They wait on the mail volume, in `ACCOUNT/NAME` below one directory, until
//! the site is live. So a rehearsed restore and a moved site store mail, and write nothing to the bucket. All functions block.
//!
//! Invariant: a file goes only after its upload. Whoever looks here first, and then in the bucket, finds every object.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use nfs_compat::publish::is_temporary;
use nfs_compat::{File, Fs, IfPresent as _, Result, publish};

use crate::SiteBucket;

/// Those of one account.
pub(crate) struct UnsentObjects {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) directory: PathBuf,
}

impl UnsentObjects {
    pub(crate) fn put(&self, name: &str, bytes: &[u8]) -> Result<()> {
        self.fs.create_dir_all(&self.directory)?;
        publish(&*self.fs, &self.directory, name, bytes)
    }

    pub(crate) fn open(&self, name: &str) -> Result<Option<Box<dyn File>>> {
        self.fs.open(&self.directory.join(name)).if_present()
    }

    /// For an object that another node may just have made.
    pub(crate) fn open_fresh(&self, name: &str) -> Result<Option<Box<dyn File>>> {
        self.fs.revalidate(&self.directory.join(name))?;
        self.open(name)
    }

    /// The names and sizes.
    pub(crate) fn list(&self) -> Result<Vec<(String, u64)>> {
        let mut all = Vec::new();
        for name in names(&*self.fs, &self.directory)? {
            let found = self.fs.metadata(&self.directory.join(&name)).if_present()?;
            all.extend(found.map(|found| (name, found.length)));
        }
        Ok(all)
    }

    /// Returns whether the object was here.
    pub(crate) fn remove(&self, name: &str) -> Result<bool> {
        Ok(self.fs.unlink_auxiliary(&self.directory.join(name)).if_present()?.is_some())
    }
}

impl SiteBucket {
    pub(crate) fn unsent(&self, account: &str) -> UnsentObjects {
        UnsentObjects { fs: Arc::clone(&self.fs), directory: self.unsent_directory.join(account) }
    }

    /// Uploads what the site has stored while it was a copy. Does nothing if it still is one.
    pub fn send_unsent(&self) -> Result<()> {
        if self.site_claim.is_copy() {
            return Ok(());
        }

        for account in names(&*self.fs, &self.unsent_directory)? {
            let unsent = self.unsent(&account);
            for (name, length) in unsent.list()? {
                let Some(bytes) = self.fs.read(&unsent.directory.join(&name), length).if_present()? else {
                    continue;
                };
                self.connection.upload(&format!("{}/{account}/{name}", self.prefix).into(), bytes.into())?()?;
                unsent.remove(&name)?;
            }
        }
        Ok(())
    }
}

fn names(fs: &dyn Fs, directory: &Path) -> Result<Vec<String>> {
    fs.revalidate(directory)?;
    let entries = fs.read_dir(directory).if_present()?.unwrap_or_default();
    let names = entries.into_iter().filter_map(|entry| entry.name.into_string().ok());
    Ok(names.filter(|name| !is_temporary(name)).collect())
}
