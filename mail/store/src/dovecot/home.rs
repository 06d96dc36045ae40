//! Where a home has its stores if no mail location says so.

use std::path::{Path, PathBuf};

use nfs_compat::{ErrorKind, Fs, Result};

use super::{LegacyStore, Location};

/// The roots, relative to the home, in the order in which adoption prefers them. The last is the home itself.
pub const HOME_STORES: [&str; 5] = ["mdbox", "sdbox", "mail", "Maildir", ""];

/// The store in the home at this root, if there is one.
pub fn store_in(fs: &dyn Fs, home: &Path, name: &str) -> Result<Option<Location>> {
    let root: PathBuf = home.join(name).components().collect();
    match Location::recognise(fs, &root) {
        // A file or an ordinary directory with this name is the user's own data.
        Err(error) if error.is_not_found() || error.kind == ErrorKind::NotADirectory => Ok(None),
        found => found,
    }
}

/// All stores of a home. The home itself counts only without another, because it then looks like their parent folder.
pub fn stores_in(fs: &dyn Fs, home: &Path) -> Result<Vec<Location>> {
    let mut stores = Vec::new();
    for name in HOME_STORES {
        if !name.is_empty() || stores.is_empty() {
            stores.extend(store_in(fs, home, name)?);
        }
    }
    Ok(stores)
}

impl LegacyStore {
    pub fn has_messages(&self) -> bool {
        self.mailboxes.iter().any(|mailbox| !mailbox.messages.is_empty())
    }
}
