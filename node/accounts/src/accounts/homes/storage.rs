//! Applies the site's storage and retention settings to one account.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use model::user_pattern::AccountNames;
use nfs_compat::{Fs, Result};
use parking_lot::RwLock;
use store::format::maildir::NameEscape;
use store::paths::StorageOptions;
use store::prepared::PreparedFile;
use store::transform::Encoding;

use crate::accounts::homes::account_files::AccountFiles;

pub struct SiteStorage {
    pub encoding: Encoding,
    /// Encrypts the field caches, if mail is encrypted.
    pub cache_fs: Arc<dyn Fs>,
    pub bucket: Option<Arc<objects::SiteBucket>>,
    pub prefers_objects: bool,
    pub deletes_missing_homes: bool,
    /// `mail.keep_deleted`.
    pub keep_deleted: Duration,
    pub adoption: config::Adoption,
    pub attachment_dir: Option<config::UserPath>,
    pub attribute_file: Option<config::UserPath>,
    pub name_escape: NameEscape,
    pub retention: Vec<config::Retention>,
    /// The aliases that these rules name, each with the user to whom it has led.
    pub retention_aliases: RwLock<BTreeSet<(String, String)>>,
    /// Set once the aliases have been looked up.
    pub has_retention_aliases: tokio::sync::OnceCell<()>,
    /// Has a file for each legal hold, so that holds can be listed without opening all accounts. The journal decides.
    pub holds: PathBuf,
}

impl SiteStorage {
    pub fn retention_of(&self, names: &AccountNames) -> Duration {
        let mut with_aliases = names.clone();
        for (alias, _) in self.retention_aliases.read().iter().filter(|(_, user)| names.contains(user)) {
            with_aliases.add(alias);
        }

        // An exclusion that names only the alias does not take the account out of a rule.
        let longest = |names| config::Retention::longest(&self.retention, names);
        longest(names).max(longest(&with_aliases))
    }
}

impl AccountFiles<'_> {
    /// Blocking.
    pub fn storage_options(&self) -> Result<StorageOptions> {
        let shared = self.shared;
        let storage = &self.shared.storage;

        // Users of different domains can have the same `/var/mail/%n`.
        let is_own = |path: &Path| -> Result<bool> {
            Ok(path.starts_with(&self.location.home) || self.claimant().claim(path)?)
        };
        let mbox = match self.location.mbox(shared.location.as_ref(), self.user) {
            Some(mut store) if is_own(&store.root)? => {
                if let Some(inbox) = &store.inbox
                    && !is_own(inbox)?
                {
                    store.inbox = None;
                }
                Some(store)
            }
            Some(_) | None => None,
        };

        Ok(StorageOptions {
            encoding: storage.encoding.clone(),
            bucket: self.own_bucket(),
            generation: shared.directory.catalog.read().entry(self.key).applied,
            prefers_objects: storage.prefers_objects,
            mbox,
            name_escape: storage.name_escape,
            prepared: Some(PreparedFile::new(Arc::clone(&shared.fs), shared.directory.root(), self.id)),
            attributes: storage.attribute_file.as_ref().and_then(|path| path.expand(self.home(), self.user)),
        })
    }

    /// The settings with which a copy of a home is read. `id` is the account in that copy.
    pub fn storage_of_copy(&self, id: model::AccountId) -> StorageOptions {
        let storage = &self.shared.storage;
        // A user who owns the copy could make it name any account.
        let is_credible = id == self.id || !self.shared.directory.owners.is_per_user();
        let bucket = storage.bucket.as_ref().filter(|_| is_credible).map(|bucket| bucket.of_account(id));
        StorageOptions {
            encoding: storage.encoding.clone(),
            bucket,
            name_escape: storage.name_escape,
            ..StorageOptions::default()
        }
    }

    pub fn retention(&self) -> Duration {
        let names = self.shared.directory.names_of(self.key, self.generation, self.user);
        self.shared.storage.retention_of(&names)
    }

    /// The account's file in the list of holds.
    pub fn hold_file(&self) -> PathBuf {
        self.shared.storage.holds.join(self.id.to_string())
    }
}
