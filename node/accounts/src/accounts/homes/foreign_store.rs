//! Finds the store that another server has left for a user, and decides whether the account may take it over.
//!
//! Invariant: with `mail.adopt = "manual"`, nothing is written to such a store or its home before `roost adopt`.

use std::sync::atomic::Ordering;

use config::{Adoption, MailLocation};
use nfs_compat::Fs;
use store::dovecot::{Location, MboxStore, StoreKind, stores_in};
use store::paths::Home;

use super::AccountLocation;
use super::side_files::{self, SideFiles};
use crate::accounts::error::AccountError;
use crate::accounts::homes::account_files::AccountFiles;

pub enum ForeignStore {
    InPlace(Location),
    Mbox(MboxStore),
}

impl AccountLocation {
    /// Drops what this host has cached about the places where a store can be. An NFS client believes for a minute that a
    /// name is missing, and the account would start for good without a store that another host has just created. Blocking.
    pub(super) fn revalidate_stores(&self, fs: &dyn Fs, configured: Option<&MailLocation>, user: &str) {
        let root = self.configured_store(configured, user).ok().flatten().map(|store| store.root.join("cur"));
        let mbox = self.mbox(configured, user);
        let mbox_paths = mbox.into_iter().flat_map(|mbox| mbox.inbox.into_iter().chain([mbox.root]));

        for path in [self.home.join(".roost")].into_iter().chain(root).chain(mbox_paths) {
            side_files::revalidate(fs, &path);
        }
    }

    /// The store that the account would adopt if it had no journal. Blocking.
    pub fn foreign_store(
        &self,
        fs: &dyn Fs,
        configured: Option<&MailLocation>,
        user: &str,
    ) -> Result<Option<ForeignStore>, AccountError> {
        if let Some(mbox) = self.mbox(configured, user) {
            for path in mbox.inbox.iter().chain([&mbox.root]) {
                if fs.exists(path)? {
                    return Ok(Some(ForeignStore::Mbox(mbox.clone())));
                }
            }
        }
        if let Some(named) = self.configured_store(configured, user)?
            && let Some(found) = named.find(fs)?
        {
            return Ok(Some(ForeignStore::InPlace(found)));
        }

        Ok(stores_in(fs, &self.home)?.into_iter().next().map(ForeignStore::InPlace))
    }

    /// The files of `store` that the user's location puts elsewhere. Blocking.
    pub fn side_files(
        &self,
        fs: &dyn Fs,
        configured: Option<&MailLocation>,
        user: &str,
        store: &Location,
    ) -> Result<SideFiles, AccountError> {
        let location = self.effective(configured, user)?;
        let location = location.filter(|at| at.root.expand(&self.home, user).as_ref() == Some(&store.root));
        let Some(location) = location else { return Ok(SideFiles::default()) };

        let path = |path: &Option<config::UserPath>| path.as_ref()?.expand(&self.home, user);
        let directories = side_files::Directories {
            index: path(&location.index),
            control: path(&location.control),
            list_index: path(&location.list_index),
            inbox: location.inbox_directory.map(|name| store.root.join(name)),
        };
        Ok(SideFiles::find(fs, store, &directories)?)
    }
}

impl AccountFiles<'_> {
    /// For an account without a journal: the store that may need [`Self::attach_side_files`]. Fails if the account has
    /// to wait for `roost adopt`.
    pub(super) fn store_to_adopt(&self) -> Result<Option<Location>, AccountError> {
        let shared = self.shared;
        let must_wait =
            shared.storage.adoption == Adoption::Manual && !self.facts.may_adopt.load(Ordering::Acquire);
        let location = self.location.effective(shared.location.as_ref(), self.user)?;
        let has_side_files = shared.storage.attachment_dir.is_some()
            || location.is_some_and(|at| {
                at.index.is_some()
                    || at.control.is_some()
                    || at.list_index.is_some()
                    || at.inbox_directory.is_some()
            });
        if !must_wait && !has_side_files {
            return Ok(None);
        }

        match self.location.foreign_store(&**self.fs, shared.location.as_ref(), self.user)? {
            Some(_) if must_wait => Err(AccountError::NotAdopted),
            Some(ForeignStore::InPlace(store)) => Ok(Some(store)),
            Some(ForeignStore::Mbox(_)) | None => Ok(None),
        }
    }

    /// Makes the store's indexes, lists and attachments appear where every release looks for them.
    pub(super) fn attach_side_files(&self, store: &Location, home: &Home) -> Result<(), AccountError> {
        let shared = self.shared;
        let fs = &**self.fs;
        let is_claimed = home.configured_store().is_some_and(|own| own.root == store.root);
        if !is_claimed && !store.root.starts_with(home.home()) {
            return Ok(());
        }
        self.location.side_files(fs, shared.location.as_ref(), self.user, store)?.install(fs)?;

        let attachments =
            shared.storage.attachment_dir.as_ref().and_then(|path| path.expand(home.home(), self.user));
        let link = home.home().join("attachments");
        if let Some(directory) = attachments.filter(|_| store.kind != StoreKind::Maildir)
            && fs.exists(&directory)?
            && !fs.exists(&link)?
        {
            fs.create_dir_all(home.home())?;
            side_files::link(fs, &directory, &link)?;
            fs.sync_dir(home.home())?;
        }
        Ok(())
    }
}
