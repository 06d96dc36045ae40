//! Applies the site's storage and retention settings to one account.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use account::Owner;
use model::user_pattern::AccountNames;
use nfs_compat::{Fs, Result};
use store::format::maildir::NameEscape;
use store::paths::StorageOptions;
use store::prepared::PreparedFile;
use store::transform::Encoding;

use crate::accounts::Account;
use crate::accounts::homes::notes;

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
    /// Has a file for each legal hold, so that holds can be listed without opening all accounts. The journal decides.
    pub holds: PathBuf,
}

impl SiteStorage {
    pub fn retention_of(&self, names: &AccountNames) -> Duration {
        config::Retention::longest(&self.retention, names)
    }
}

impl Account {
    /// Blocking.
    pub fn storage_options(&self) -> Result<StorageOptions> {
        let shared = &self.shared;
        let storage = &self.shared.storage;

        // Users of different domains can have the same `/var/mail/%n`.
        let is_own = |path: &Path| -> Result<bool> {
            Ok(path.starts_with(&self.location.home) || self.claimant().claim(path)?)
        };
        let mbox = match self.location.mbox(shared.location.as_ref(), &self.user) {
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
            generation: shared.directory.catalog.read().entry(&self.key).applied,
            prefers_objects: storage.prefers_objects,
            mbox,
            name_escape: storage.name_escape,
            prepared: Some(PreparedFile::new(Arc::clone(&shared.fs), shared.directory.root(), self.id)),
            attributes: storage.attribute_file.as_ref().and_then(|path| path.expand(self.home(), &self.user)),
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
        self.shared.storage.retention_of(&self.names())
    }

    /// The account's file in the list of holds.
    pub fn hold_file(&self) -> PathBuf {
        self.shared.storage.holds.join(self.id.to_string())
    }

    /// Whether the open account is under a legal hold.
    pub async fn is_held(self: &Arc<Self>) -> std::result::Result<bool, account::Refused> {
        // The owner replies after it has published its state.
        self.replica().sync_status().await?;
        Ok(self.is_held.load(Ordering::Acquire))
    }

    /// Updates the list if the hold has changed, here or at another site.
    pub(in crate::accounts) fn list_hold(&self, owner: &Owner) {
        let mut listed = self.listed_hold.lock();
        let hold = owner.legal_hold();
        self.is_held.store(hold.is_some(), Ordering::Release);

        let fs = &*self.shared.fs;
        if listed.as_deref() == hold || !owner.is_healthy() {
            return;
        }

        let updated = match hold {
            Some(hold) => notes::write_note(
                fs,
                &self.shared.storage.holds,
                &self.id.to_string(),
                &[&self.user, &String::from_utf8_lossy(hold)],
            ),
            None => fs.unlink(&self.hold_file()),
        };
        match updated {
            Err(error) if !error.is_not_found() => {
                tracing::warn!(user = self.user, %error, "cannot update the list of legal holds; will retry")
            }
            Ok(()) | Err(_) => *listed = hold.map(<[u8]>::to_vec),
        }
    }
}
