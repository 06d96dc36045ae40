//! Which copy of a site is the live one. All functions block, except [`SiteClaim::is_copy`].
//!
//! A test copy has the live site's name, keys and settings, so nothing outside can tell the two apart. Each mail tree
//! therefore finds out by itself:
//!
//! - A copy of the files has a broken [seal]. It records that in `ROOT/.roost/copy`, and then keeps away from all that
//!   the live site uses.
//! - A snapshot has an intact one. But the bucket and the backups each hold a [claim](ClaimedPlace), which the live site
//!   renews.
//!
//! Invariant: only an operator makes a copy live.

mod places;
pub mod seal;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nfs_compat::{Fs, Result, publish};

pub use places::{Claim, ClaimedPlace, StoredClaim};

const COPY: &str = "copy";
const COPY_TEXT: &[u8] =
    b"This tree is a copy of a site, until `roost site claim --yes` renames this file.\n";
const CLAIMED: &str = "claimed";

pub struct SiteClaim {
    fs: Arc<dyn Fs>,
    /// `ROOT/.roost`.
    directory: PathBuf,
    is_copy: Arc<AtomicBool>,
}

impl SiteClaim {
    /// The site counts as live until [`Self::refresh`].
    pub fn new(fs: Arc<dyn Fs>, root: &Path) -> Arc<Self> {
        Arc::new(Self { fs, directory: root.join(".roost"), is_copy: Arc::default() })
    }

    pub fn is_copy(&self) -> bool {
        self.is_copy.load(Ordering::Acquire)
    }

    /// Follows [`Self::is_copy`], for code that knows no mail tree.
    pub fn copy_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.is_copy)
    }

    /// Reads what any node of the site has recorded.
    pub fn refresh(&self) -> Result<()> {
        let file = self.directory.join(COPY);
        self.fs.revalidate(&file)?;
        self.is_copy.store(self.fs.exists(&file)?, Ordering::Release);
        Ok(())
    }

    /// Like [`Self::is_copy`], but notices at once that another node has made the site live.
    pub fn is_still_copy(&self) -> Result<bool> {
        if self.is_copy() {
            self.refresh()?;
        }
        Ok(self.is_copy())
    }

    pub fn mark_as_copy(&self) -> Result<()> {
        self.is_copy.store(true, Ordering::Release);
        publish(&*self.fs, &self.directory, COPY, COPY_TEXT)
    }

    /// The operator's decision. The claims to the bucket and the backups are [taken](Self::take) afterwards.
    pub fn make_live(&self) -> Result<()> {
        match self.fs.rename(&self.directory.join(COPY), &self.directory.join(CLAIMED)) {
            Err(error) if !error.is_not_found() => return Err(error),
            Ok(()) | Err(_) => self.fs.sync_dir(&self.directory)?,
        }
        self.is_copy.store(false, Ordering::Release);
        Ok(())
    }
}
