//! Says whose a directory or file is. All functions block.
//!
//! A path is no proof, because a name's home can be the store of an account that had the name before. An account holds
//! the home that has its journal, the stores in that home, and each other place for which `ROOT/.roost/stores` has its
//! claim. A claim prevails over a home.
//!
//! Invariant: no account adopts, moves or removes what another holds.

use std::path::{Path, PathBuf};

use catalog::Placement;
use model::AccountId;
use nfs_compat::{ErrorKind, Fs};
use store::location::{Claimant, claim_name};

use super::directory::AccountDirectory;
use super::files::{self, ROOST_DIRS};
use super::notes::read_note;
use crate::accounts::error::AccountError;

/// The mail files in some directories, by whose they are.
#[derive(Default)]
pub struct SortedFiles {
    /// No other account holds these. None lies inside another.
    pub free: Vec<PathBuf>,
    pub held: Vec<HeldPlace>,
}

pub struct HeldPlace {
    pub path: PathBuf,
    pub holder: AccountId,
}

impl AccountDirectory {
    pub fn claimant(&self, account: AccountId) -> Claimant<'_> {
        Claimant { account, fs: &*self.fs, claims: &self.claims }
    }

    /// The files that may have a claim to `path`. A user database can reach `mail.root` by its real path.
    fn claim_files(&self, path: &Path) -> Vec<PathBuf> {
        let below = self.relative(path);
        let mut spellings = vec![path.to_owned(), self.root().join(&below), self.real_root.join(&below)];
        spellings.sort();
        spellings.dedup();
        spellings.iter().map(|spelling| self.claims.join(claim_name(spelling))).collect()
    }

    fn claimant_in(&self, file: &Path) -> nfs_compat::Result<Option<AccountId>> {
        Ok(read_note(&*self.fs, file)?.first().and_then(|line| AccountId::parse_hex(line)))
    }

    pub(in crate::accounts) fn claimant_of(&self, path: &Path) -> nfs_compat::Result<Option<AccountId>> {
        for file in self.claim_files(path) {
            if let Some(account) = self.claimant_in(&file)? {
                return Ok(Some(account));
            }
        }
        Ok(None)
    }

    /// Does nothing unless the account has claimed the path.
    pub(in crate::accounts) fn release_claim(
        &self,
        path: &Path,
        account: AccountId,
    ) -> nfs_compat::Result<()> {
        for file in self.claim_files(path) {
            if self.claimant_in(&file)? == Some(account) {
                self.fs.unlink_auxiliary(&file)?;
            }
        }
        Ok(())
    }

    /// The account that holds `path`, unless that is `own`.
    pub fn other_holder(&self, path: &Path, own: AccountId) -> Result<Option<AccountId>, AccountError> {
        if let Some(claimant) = self.claimant_of(path)? {
            return Ok((claimant != own).then_some(claimant));
        }

        for home in path.ancestors() {
            for entry in self.in_home(home) {
                let account = entry.record.id();
                let is_its_place = entry.stored().is_some_and(|placement| is_in_use(path, home, placement));
                // The catalog does not know of a home that was moved by hand.
                if is_its_place && self.journal_in(home)? == Some(account) {
                    return Ok((account != own).then_some(account));
                }
            }
        }
        Ok(None)
    }

    /// What another account holds: the directory, or something directly in it for which `counts` is true.
    pub(in crate::accounts) fn held_in(
        &self,
        fs: &dyn Fs,
        directory: &Path,
        own: AccountId,
        counts: &dyn Fn(&str) -> bool,
    ) -> Result<Option<HeldPlace>, AccountError> {
        let names = match files::names(fs, directory) {
            Err(error) if error.kind == ErrorKind::NotADirectory => return Ok(None),
            names => names?,
        };
        if names.is_empty() {
            return Ok(None);
        }

        let inside = names.iter().filter(|name| counts(name)).map(|name| directory.join(name));
        for path in std::iter::once(directory.to_owned()).chain(inside) {
            if let Some(holder) = self.other_holder(&path, own)? {
                return Ok(Some(HeldPlace { path, holder }));
            }
        }
        Ok(None)
    }

    /// Fails if [`Self::held_in`] finds anything.
    pub(in crate::accounts) fn check_unheld(
        &self,
        fs: &dyn Fs,
        directory: &Path,
        own: AccountId,
        counts: &dyn Fn(&str) -> bool,
    ) -> Result<(), AccountError> {
        self.held_in(fs, directory, own, counts)?.map_or(Ok(()), |held| Err(self.place_taken(held)))
    }

    pub(in crate::accounts) fn place_taken(&self, HeldPlace { path, holder }: HeldPlace) -> AccountError {
        AccountError::PlaceTaken { place: path, holder: self.holder_name(holder) }
    }

    /// The user of an account, or else its id.
    pub fn holder_name(&self, holder: AccountId) -> String {
        let entry = self.catalog.read().get(holder);
        entry.map_or_else(|| holder.to_string(), |entry| entry.user().to_string())
    }

    /// Sorts the result of [`files::of_account`] for the account `own`.
    pub fn sort_files(
        &self,
        fs: &dyn Fs,
        roots: &[PathBuf],
        own: AccountId,
    ) -> Result<SortedFiles, AccountError> {
        let mut sorted = SortedFiles::default();
        let found = files::of_account(fs, roots)?;
        for root in roots.iter().filter(|root| found.iter().any(|path| path.parent() == Some(root))) {
            if let Some(holder) = self.other_holder(root, own)? {
                sorted.held.push(HeldPlace { path: root.clone(), holder });
            }
        }

        for path in found {
            let parent = path.parent().unwrap_or(&path);
            if sorted.held.iter().any(|held| held.path == parent) {
                // An earlier release may have put the account's journal into another account's store.
                if path.ends_with(".roost") && self.journal_in(parent)? == Some(own) {
                    sorted.free.push(path);
                }
            } else if let Some(holder) = self.other_holder(&path, own)? {
                sorted.held.push(HeldPlace { path, holder });
            } else {
                sorted.free.push(path);
            }
        }
        Ok(sorted)
    }
}

/// Whether `path` is the home or the store of the account that has this placement in `home`.
fn is_in_use(path: &Path, home: &Path, placement: &Placement) -> bool {
    path == home
        || match &placement.store {
            Some(store) => path == home.join(store),
            None => ROOST_DIRS.iter().any(|name| path == home.join(name)),
        }
}
