//! Finds an account's directories on the alternative volume.
//!
//! The first move puts them below a path that mirrors the home. The home can move, and pass to another account, so
//! afterwards only the store's own record counts. A claim says whose the path is once the home is gone.

use std::path::{Path, PathBuf};

use nfs_compat::Result;
use store::format::dbox::altmove::{marker, recorded_alternative};
use store::location::claim_name;

use super::files::names;
use super::notes::read_note;
use crate::accounts::Account;
use crate::accounts::error::AccountError;

/// The stores in a home whose files can move.
const STORES: [&str; 4] = ["mdbox", "sdbox", "mdbox.roost", "sdbox.roost"];

/// All methods block.
impl Account {
    /// The directory on `volume` that the account's files move to.
    pub fn alternative_home(&self, volume: &Path) -> std::result::Result<PathBuf, AccountError> {
        let recorded = self.recorded_alternatives()?;
        if let Some(home) =
            recorded.iter().filter_map(|store| store.parent()).find(|home| home.starts_with(volume))
        {
            return Ok(home.to_owned());
        }

        Ok(self.shared.directory.homes.home_below(volume, self.home(), &self.user)?)
    }

    pub fn claim_alternatives(&self) -> Result<()> {
        for store in self.recorded_alternatives()? {
            self.claimant().claim(&store)?;
        }
        Ok(())
    }

    /// The account's directories on the alternative volume, as far as they can be found without its home.
    pub(in crate::accounts) fn claimed_alternatives(&self) -> Result<Vec<PathBuf>> {
        let directory = &self.shared.directory;
        let volume = directory.alternative.as_ref().and_then(|volume| std::path::absolute(volume).ok());
        let mirror =
            volume.and_then(|volume| directory.homes.home_below(&volume, self.home(), &self.user).ok());
        let Some(mirror) = mirror else { return Ok(Vec::new()) };

        let mut stores = Vec::new();
        for store in names(&*self.fs, &mirror)?.iter().map(|name| mirror.join(name)) {
            if self.has_claimed(&store)? {
                stores.push(store);
            }
        }
        Ok(stores)
    }

    /// The directories that the stores in the home have recorded, unless they have another store's marker.
    pub(in crate::accounts) fn recorded_alternatives(&self) -> Result<Vec<PathBuf>> {
        let fs = &self.fs;
        let mut stores = Vec::new();
        for root in STORES.map(|name| self.home().join(name)) {
            if let Some(own) = marker(&**fs, &root)?
                && let Some(store) = recorded_alternative(fs, &root)?
                && marker(&**fs, &store)? == Some(own)
            {
                stores.push(store);
            }
        }
        Ok(stores)
    }

    fn has_claimed(&self, path: &Path) -> Result<bool> {
        Ok(read_note(&*self.shared.fs, &self.shared.claims.join(claim_name(path)))? == [self.id.to_string()])
    }

    pub(in crate::accounts) fn release_claim(&self, path: &Path) -> Result<()> {
        if self.has_claimed(path)? {
            self.shared.fs.unlink(&self.shared.claims.join(claim_name(path)))?;
        }
        Ok(())
    }
}
