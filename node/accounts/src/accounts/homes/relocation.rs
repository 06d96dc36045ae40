//! Moves the home of a renamed account. All functions block.
//!
//! Invariant: the move is one rename. If a crash keeps it from being recorded, a lookup finds the account in either
//! place.

use std::path::{Path, PathBuf};

use auth::UserRecord;
use catalog::{Entry, Placement};
use nfs_compat::{EntryKind, Error, Fs};

use super::directory::AccountDirectory;
use super::files::ROOST_DIRS;
use crate::accounts::Account;
use crate::accounts::error::AccountError;

/// How far below a home other users' stores are looked for.
const STORE_DEPTH: u32 = 4;

impl AccountDirectory {
    /// Where an account that is in `home` belongs, according to its new name's entry.
    pub fn wanted_home(&self, named: &UserRecord, home: &Path) -> Result<PathBuf, AccountError> {
        let field = named.home.clone().or_else(|| self.implied_home(&named.account));
        let location = self.homes.location(&UserRecord { home: field, ..named.clone() })?;
        if !home.starts_with(&location.home) || home == location.home {
            return Ok(location.home);
        }
        // This is one of several stores below a home.
        let store = location.configured_store(self.location.as_ref(), named.user.as_str())?;
        Ok(store.map_or_else(|| home.to_owned(), |store| store.root))
    }

    pub fn move_home(&self, account: &Account, from: &Path, to: &Path) -> Result<(), AccountError> {
        let fs = &*account.fs;
        account.granted_epoch()?;
        if self.journal_in(from)? != Some(account.id) {
            return Ok(());
        }

        let store = self.catalog.read().entry(&account.key).placement.and_then(|placement| placement.store);
        if let Some(store) = store
            && has_other_store(fs, from, &from.join(store), STORE_DEPTH)?
        {
            return Err(Error::new("move", from, std::io::Error::other("it also holds other stores")).into());
        }

        if !is_vacant(fs, to)? {
            return Err(AccountError::HomeExists { from: from.to_owned(), to: to.to_owned() });
        }
        if fs.exists(to)? {
            remove_empty_tree(fs, to)?;
        }
        let parent = to.parent().unwrap_or(to);
        fs.create_dir_all(parent)?;
        fs.rename(from, to)?;
        fs.sync_dir(parent)?;
        Ok(fs.sync_dir(from.parent().unwrap_or(from))?)
    }

    /// Records the entry's rename as carried out, if the account is in `home`. `named` is its new name's entry.
    pub fn confirm_home(&self, entry: &Entry, named: &UserRecord, home: &Path) -> Result<(), AccountError> {
        let current = self.catalog.read().entry(&entry.record.key);
        let Some(mut placement) = current.stored().cloned() else { return Ok(()) };
        if self.journal_in(home)? != Some(entry.record.id()) {
            return Ok(());
        }

        let home = self.relative(home);
        placement.is_default_home = named.home.is_none();
        self.place(
            current,
            Placement { named_at_us: entry.record.named_at_us(), alias: None, home, ..placement },
        )
    }
}

fn has_other_store(fs: &dyn Fs, directory: &Path, own: &Path, depth: u32) -> nfs_compat::Result<bool> {
    if directory == own || depth == 0 {
        return Ok(false);
    }

    for entry in fs.read_dir(directory)? {
        let is_own = depth == STORE_DEPTH && ROOST_DIRS.iter().any(|name| entry.name == *name);
        if entry.kind != EntryKind::Directory || is_own {
            continue;
        }
        if ["cur", "mailboxes", ".roost"].iter().any(|name| entry.name == *name)
            || has_other_store(fs, &directory.join(entry.name), own, depth - 1)?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a home is absent, or has only the empty directories that a panel creates.
pub fn is_vacant(fs: &dyn Fs, home: &Path) -> nfs_compat::Result<bool> {
    let entries = match fs.read_dir(home) {
        Err(error) if error.is_not_found() => return Ok(true),
        entries => entries?,
    };
    for entry in entries {
        if entry.kind != EntryKind::Directory || !is_vacant(fs, &home.join(entry.name))? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Fails at a file, so that one which has just appeared is safe.
fn remove_empty_tree(fs: &dyn Fs, directory: &Path) -> nfs_compat::Result<()> {
    for entry in fs.read_dir(directory)? {
        remove_empty_tree(fs, &directory.join(entry.name))?;
    }
    fs.remove_dir(directory)
}
