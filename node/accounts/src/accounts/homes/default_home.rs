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
use model::AccountId;
use model::user::KEPT_MARK;
use nfs_compat::EntryKind;

use super::directory::AccountDirectory;
use super::relocation::is_vacant;
use crate::accounts::error::AccountError;
use crate::volume::tree_copy;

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
    ///
    /// Another request may be opening the account meanwhile, so its own files do not count as an obstacle.
    pub(super) fn interim_home(&self, own: &Entry) -> Result<Option<PathBuf>, AccountError> {
        let record = &own.record;
        let Some((by_name, by_key)) = self.renamed_home(record).zip(self.default_home(&record.key)) else {
            return Ok(None);
        };
        if self.journal_in(&by_key)? == Some(record.id()) || self.has_unadopted_store(own)? {
            return Ok(Some(by_key));
        }

        let first_of_name = self.catalog.read().entry(record.name());
        let is_blocked = self.has_other_account(&by_name, record.id())?
            || self.other_holder(&by_name, record.id())?.is_some()
            // After a hand-back, that store is the account's own.
            || (!record.follows_hand_back() && self.has_unadopted_store(&first_of_name)?);
        Ok((is_blocked && !self.has_other_account(&by_key, record.id())?).then_some(by_key))
    }

    fn has_other_account(&self, home: &Path, own: AccountId) -> Result<bool, AccountError> {
        Ok(self.in_home(home).iter().any(|entry| entry.record.id() != own)
            || self.journal_in(home)?.is_some_and(|found| found != own))
    }

    /// Whether another server has left files in the key's home of an account that this site has never opened.
    fn has_unadopted_store(&self, entry: &Entry) -> Result<bool, AccountError> {
        let is_unopened = entry.placement.is_none() && entry.applied == 0;
        let Some(home) = self.default_home(&entry.record.key).filter(|_| is_unopened) else {
            return Ok(false);
        };
        if !self.in_home(&home).is_empty() || self.journal_in(&home)?.is_some() {
            return Ok(false);
        }

        let fs = self.fs_in(&home)?;
        for found in tree_copy::list(&*fs, &home)?.iter().filter(|found| found.name != ".roost") {
            if found.kind != EntryKind::Directory || !is_vacant(&*fs, &home.join(&found.name))? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use catalog::home_copy;
    use nfs_compat::DiskFs;
    use store::paths::Home;

    use super::*;
    use crate::volume::site_volumes::SiteVolumes;

    const ADA: &str = "ada@example.org";
    const LOVELACE: &str = "lovelace@example.org";

    fn name(text: &str) -> UserName {
        UserName::parse(text, None).unwrap()
    }

    /// Also returns the entry of a renamed account that the site has not stored.
    fn site_after_rename(root: &Path) -> (AccountDirectory, Entry) {
        let text = format!("[node]\nstate_dir = {root:?}\n[mail]\nroot = {root:?}\n");
        let config = config::parse(&text, &root.join("roost.toml")).unwrap();
        let volumes = SiteVolumes::on_disk(&config).unwrap();
        let directory = AccountDirectory::open(&config, Arc::new(DiskFs::new()), volumes).unwrap();

        let [from, to] = [ADA, LOVELACE].map(name);
        let successor = AccountRecord::new(from.clone()).successor_key(&from).unwrap();
        let record = directory.catalog.read().rename(&from, [&from, &to], successor, 1);
        directory.commit(vec![record.clone().into()]).unwrap();
        (directory, record.into())
    }

    fn place(directory: &AccountDirectory, mut entry: Entry, home: &Path) {
        entry.record.create(2);
        let placement =
            directory.placement(&entry, None, &Home::recognise(&*directory.fs, home).unwrap(), None);
        directory.place(entry, placement).unwrap();
    }

    #[test]
    fn an_account_that_is_placed_during_a_lookup_is_not_in_its_own_way() {
        let root = tempfile::tempdir().unwrap();
        let (directory, own) = site_after_rename(root.path());
        let home = directory.default_home(&name(LOVELACE)).unwrap();

        home_copy::write(&*directory.fs, &home, &own).unwrap();
        assert_eq!(directory.interim_home(&own).unwrap(), None, "the catalog is written after the copy");

        place(&directory, own.clone(), &home);
        assert_eq!(directory.interim_home(&own).unwrap(), None);
    }

    #[test]
    fn another_account_in_the_home_is_in_the_way() {
        let root = tempfile::tempdir().unwrap();
        let (directory, own) = site_after_rename(root.path());
        let home = directory.default_home(&name(LOVELACE)).unwrap();

        place(&directory, AccountRecord::new(name("grace@example.org")).into(), &home);
        assert_eq!(directory.interim_home(&own).unwrap(), directory.default_home(&name(ADA)));
    }

    #[test]
    fn another_servers_store_in_the_home_is_in_the_way() {
        let root = tempfile::tempdir().unwrap();
        let (directory, own) = site_after_rename(root.path());
        let folder = directory.default_home(&name(LOVELACE)).unwrap().join("Maildir/cur");

        directory.fs.create_dir_all(&folder).unwrap();
        nfs_compat::publish(&*directory.fs, &folder, "1.old:2,", b"Subject: old\n\n").unwrap();
        assert_eq!(directory.interim_home(&own).unwrap(), directory.default_home(&name(ADA)));
    }
}
