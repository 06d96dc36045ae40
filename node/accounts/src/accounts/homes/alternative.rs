//! Finds an account's directories on the alternative volume.
//!
//! The first move puts them below a path that mirrors the home. The home can move, and pass to another account, so
//! afterwards only the store's own record counts. A claim says whose the path is once the home is gone.

use std::path::{Path, PathBuf};

use nfs_compat::Result;

use super::directory::AccountDirectory;
use super::files::names;
use super::places::recorded_alternatives;
use crate::accounts::error::AccountError;
use crate::accounts::homes::account_files::AccountFiles;

impl AccountDirectory {
    /// The directory on `mail.alternative` that mirrors a home.
    pub(super) fn mirror_of(&self, home: &Path) -> Option<PathBuf> {
        let volume = std::path::absolute(self.alternative.as_ref()?).ok()?;
        self.homes.home_below(&volume, home, "").ok()
    }
}

/// All methods block.
impl AccountFiles<'_> {
    /// The directory on `volume` that the account's files move to.
    pub fn alternative_home(&self, volume: &Path) -> std::result::Result<PathBuf, AccountError> {
        let recorded = recorded_alternatives(self.fs, self.home())?;
        if let Some(home) =
            recorded.iter().filter_map(|store| store.parent()).find(|home| home.starts_with(volume))
        {
            return Ok(home.to_owned());
        }

        Ok(self.shared.directory.homes.home_below(volume, self.home(), self.user)?)
    }

    pub fn claim_alternatives(&self) -> Result<()> {
        for store in recorded_alternatives(self.fs, self.home())? {
            self.claimant().claim(&store)?;
        }
        Ok(())
    }

    /// The account's directories on the alternative volume, as far as they can be found without its home.
    pub(in crate::accounts) fn claimed_alternatives(&self) -> Result<Vec<PathBuf>> {
        let directory = &self.shared.directory;
        let Some(mirror) = directory.mirror_of(self.home()) else { return Ok(Vec::new()) };

        let mut stores = Vec::new();
        for store in names(&**self.fs, &mirror)?.iter().map(|name| mirror.join(name)) {
            if directory.claimant_of(&store)? == Some(self.id) {
                stores.push(store);
            }
        }
        Ok(stores)
    }
}
