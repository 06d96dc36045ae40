//! Creates the mdbox or sdbox that a user's `mail` field names.
//!
//! Every release looks for such a store at `HOME/mdbox` or `HOME/sdbox`, so that name becomes a symbolic link.
//!
//! Invariant: only a directory that was empty is linked, and it gets a marker. All that is in it is the account's.

use std::path::{Path, PathBuf};

use model::{AccountId, MailboxId};
use nfs_compat::{Fs, Result, publish};
use store::dovecot::StoreKind;
use store::format::maildir;
use store::location::ConfiguredLocation;

use super::files::{ROOST_DIRS, names};
use crate::accounts::homes::account_files::AccountFiles;

/// The names in a home that can link to a store.
pub(super) const STORE_LINKS: [&str; 2] = ["mdbox", "sdbox"];
const MARKER: &str = "roost-store";

impl AccountFiles<'_> {
    /// Does nothing if the home or the location already has a store, or if new accounts use the bucket.
    pub(super) fn create_dbox(&self, configured: &ConfiguredLocation) -> Result<()> {
        let fs = &**self.fs;
        let home = &self.location.home;
        let link = match configured.kind {
            StoreKind::Maildir => return Ok(()),
            StoreKind::Mdbox => home.join("mdbox"),
            StoreKind::Sdbox => home.join("sdbox"),
        };

        let root = &configured.root;
        let is_store = |name: &String| match name.as_str() {
            ".roost" => false,
            "mail" => home.join(name) != *root,
            other => ROOST_DIRS.contains(&other) || ["cur", "mailboxes"].contains(&other),
        };
        if self.shared.storage.prefers_objects
            || names(fs, home)?.iter().any(is_store)
            || configured.find(fs)?.is_some()
        {
            return Ok(());
        }
        if !self.can_link_to(root)? {
            return fs.create_dir_all(&link);
        }

        fs.create_dir_all(home)?;
        fs.create_dir_all(root)?;
        publish(fs, root, MARKER, b"")?;
        // A relative link stays valid in a moved or restored home.
        let target = root.strip_prefix(home).unwrap_or(root);
        fs.symlink(target, &link)?;
        fs.sync_dir(home)
    }

    fn can_link_to(&self, root: &Path) -> Result<bool> {
        let fs = &**self.fs;
        let home = &self.location.home;
        let is_reserved =
            home.starts_with(root) || ROOST_DIRS.iter().any(|name| root.starts_with(home.join(name)));
        if is_reserved || names(fs, root)?.iter().any(|name| name != MARKER) {
            return Ok(false);
        }
        Ok(root.starts_with(home) || self.claimant().claim(root)?)
    }
}

/// The store that `path` links to, if [`AccountFiles::create_dbox`] has created it.
pub(super) fn target(fs: &dyn Fs, path: &Path) -> Option<PathBuf> {
    let root = path.with_file_name(fs.read_link(path).ok()?);
    fs.exists(&root.join(MARKER)).ok()?.then_some(root)
}

/// The stores that a home links to.
pub(super) fn in_home(fs: &dyn Fs, home: &Path) -> impl Iterator<Item = PathBuf> {
    STORE_LINKS.iter().filter_map(move |name| target(fs, &home.join(name)))
}

/// The links that an operator has put in the place of the home's stores. A Maildir counts only with the account's id.
pub(super) fn by_operator(fs: &dyn Fs, home: &Path, account: AccountId) -> Vec<PathBuf> {
    let inbox = MailboxId::derive(account, None, "INBOX", 0);
    let is_own = |link: &PathBuf| {
        if link.ends_with("Maildir") {
            matches!(maildir::read_id(fs, link), Ok(Some(id)) if id == inbox)
        } else {
            ["storage", "mailboxes"].iter().any(|name| matches!(fs.exists(&link.join(name)), Ok(true)))
        }
    };

    let links = ["Maildir"].iter().chain(&STORE_LINKS).map(|name| home.join(name));
    links.filter(|link| fs.read_link(link).is_ok() && target(fs, link).is_none()).filter(is_own).collect()
}
