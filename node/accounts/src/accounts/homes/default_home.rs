//! The home of an account whose user's entry names none: `mail.account_dir` for the account's present name.
//!
//! Release 0.3.0 used the account's key, which is its first name. Such a home stays in use until it is relocated. The
//! key's home also serves a name's next user while the former user's account has not left yet.
//!
//! Invariant: an account is served from the home that the catalog has, as long as its journal is there.

use std::path::{Path, PathBuf};

use auth::UserName;
use auth::passdb::PassdbEntry;
use catalog::{AccountRecord, Entry};
use model::user::KEPT_MARK;

use super::directory::AccountDirectory;
use super::relocation::is_vacant;
use crate::accounts::error::AccountError;

impl AccountDirectory {
    /// `mail.account_dir` for a name, whatever account that leads to.
    pub fn default_home(&self, name: &UserName) -> Option<PathBuf> {
        self.homes.home_of(name, name, None).ok()
    }

    /// The default home of an account whose name is not its key.
    fn renamed_home(&self, record: &AccountRecord) -> Option<PathBuf> {
        if *record.name() == record.key { None } else { self.default_home(record.name()) }
    }

    /// The `home` field that an entry without one stands for, if [`super::Homes`] would not arrive at that home.
    pub(super) fn implied_home(&self, key: &UserName) -> Option<PathBuf> {
        let record = self.catalog.read().entry(key).record;
        self.renamed_home(&record).map(|home| self.homes.field_for(&home))
    }

    pub(super) fn with_implied_home(&self, entry: PassdbEntry) -> PassdbEntry {
        PassdbEntry { home: entry.home.clone().or_else(|| self.implied_home(&entry.account)), ..entry }
    }

    /// The home of an entry that is not resolved yet, without a look at the volume.
    pub(super) fn presumed_home(&self, user: &PassdbEntry) -> Option<PathBuf> {
        if user.home.is_none() {
            let entry = self.catalog.read().entry(&user.account);
            if let Some(placement) = entry.stored().filter(|_| self.renamed_home(&entry.record).is_some()) {
                return Some(self.absolute(&placement.home));
            }
        }
        self.homes.home_of(&user.user, &user.account, user.home.as_deref()).ok()
    }

    /// Whether `mail.account_dir` gives this home for the account's name or for its key.
    pub fn is_default_home_of(&self, record: &AccountRecord, home: &Path) -> bool {
        [record.name(), &record.key].into_iter().any(|name| self.default_home(name).as_deref() == Some(home))
    }

    /// Where the account belongs, if it lies in a default home that is not its name's.
    pub fn due_home(&self, entry: &Entry) -> Option<PathBuf> {
        let placement = entry.stored().filter(|placement| placement.is_default_home)?;
        let name = entry.record.name();
        if entry.record.named_at_us() == 0 || entry.is_deletion_pending() || name.local().contains(KEPT_MARK)
        {
            return None;
        }
        self.default_home(name).filter(|home| self.relative(home) != placement.home)
    }

    /// The key's home, if an account that this site has not stored yet must begin there and not in its name's. Blocking.
    pub(super) fn interim_home(&self, own: &Entry) -> Result<Option<PathBuf>, AccountError> {
        let record = &own.record;
        let Some((by_name, by_key)) = self.renamed_home(record).zip(self.default_home(&record.key)) else {
            return Ok(None);
        };
        if self.journal_in(&by_key)? == Some(record.id()) || self.has_unadopted_store(own)? {
            return Ok(Some(by_key));
        }

        let first_of_name = self.catalog.read().entry(record.name());
        let is_blocked = self.is_occupied(&by_name)?
            || self.other_holder(&by_name, record.id())?.is_some()
            || self.has_unadopted_store(&first_of_name)?;
        Ok((is_blocked && !self.is_occupied(&by_key)?).then_some(by_key))
    }

    fn is_occupied(&self, home: &Path) -> Result<bool, AccountError> {
        Ok(!self.in_home(home).is_empty() || self.journal_in(home)?.is_some())
    }

    /// Whether another server has left files in the key's home of an account that this site has never opened.
    fn has_unadopted_store(&self, entry: &Entry) -> Result<bool, AccountError> {
        let is_unopened = entry.placement.is_none() && entry.applied == 0;
        let Some(home) = self.default_home(&entry.record.key).filter(|_| is_unopened) else {
            return Ok(false);
        };
        Ok(!self.is_occupied(&home)? && !is_vacant(&*self.fs_in(&home)?, &home)?)
    }
}
