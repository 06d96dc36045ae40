//! The change mark, which tells without opening an account whether it may differ from its last backup.
//!
//! It is a hash of all that a backup depends on:
//! - the witness, which is exact on a shared volume, where this host's view of the journal may be stale;
//! - the journal's files, which are exact on a private volume, where the witness may lag;
//! - the times of the Maildir folders and mbox files, which other programs write to;
//! - the catalog entry and the retention period.
//!
//! Invariant: a mark is taken before the capture that it stands for, so any later change alters it.

use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use catalog::Entry;
use config::MailLocation;
use locking::Locking;
use model::ContentId;
use nfs_compat::{EntryKind, ErrorKind, Fs, Metadata, Result};
use store::paths::Home;

use crate::accounts::error::AccountError;
use crate::accounts::witness;
use crate::services::Services;
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

/// Longer than the tick of a file system's clock.
const FINE_TICK: Duration = Duration::from_millis(12);
/// The same for a file system that stores whole seconds.
const COARSE_TICK: Duration = Duration::from_secs(2);

pub struct ChangeMark {
    pub hash: ContentId,
    /// The latest time of the files that other programs write to, since the UNIX epoch.
    newest: Duration,
}

impl ChangeMark {
    /// If a file has just changed, how long a further change could leave its time as it is.
    pub(super) fn blind_time(&self) -> Option<Duration> {
        let is_recent = self.newest + COARSE_TICK > Duration::from_micros(time::unix_us());
        is_recent.then_some(if self.newest.subsec_nanos() == 0 { COARSE_TICK } else { FINE_TICK })
    }
}

/// Takes the marks of this node's accounts.
#[derive(Clone)]
pub struct MarkReader {
    pub services: Arc<Services>,
    pub locking: Locking,
    /// `mail.location`.
    pub location: Option<MailLocation>,
}

impl MarkReader {
    pub async fn read(&self, entry: Entry) -> Result<ChangeMark, AccountError> {
        let load = self.services.directory.load_of(&entry);
        let this = self.clone();
        self.services
            .threads
            .run(Whose::Account(&load), IoClass::Background, move || this.read_blocking(&entry))
            .await?
    }

    fn read_blocking(&self, entry: &Entry) -> Result<ChangeMark, AccountError> {
        let services = &self.services;
        let fs = &*services.directory.owners.fs_of(entry.record.id());
        let mut facts = Facts { fs, bytes: Vec::new(), newest: Duration::ZERO };

        let (bucket, subkey) = witness::key(entry.record.id());
        if let Some(witness) = self.locking.known_witness(bucket, &subkey) {
            facts.bytes.extend(witness.value.as_bytes());
        }
        // An entry that cannot be encoded is never saved.
        facts.bytes.extend(catalog::coding::encode(entry).unwrap_or_default());
        facts.bytes.extend(services.retention_of(entry).as_secs().to_le_bytes());

        if entry.stored().is_some() {
            let user = entry.user().as_str();
            let location = services.homes.location(&services.directory.recorded_user(entry))?;
            let home = Home::recognise(fs, &location.home)?;
            facts.add_journal(&home.journal())?;
            facts.add_maildir(home.maildir())?;

            // An account that has never had mail switches to a store that appears there.
            if let Ok(Some(store)) = location.configured_store(self.location.as_ref(), user) {
                facts.bytes.push(fs.exists(&store.root).unwrap_or(false).into());
            }
            if let Some(store) = location.mbox(self.location.as_ref(), user) {
                for file in store.files(fs)? {
                    facts.add_name(file.name.as_str().as_bytes());
                    facts.add_external(fs.revalidate(&file.path).and_then(|()| fs.metadata(&file.path)))?;
                }
            }
        }
        Ok(ChangeMark { hash: ContentId::of(&facts.bytes), newest: facts.newest })
    }
}

/// They include no absolute path, because the nodes may mount the volume in different places.
struct Facts<'a> {
    fs: &'a dyn Fs,
    bytes: Vec<u8>,
    newest: Duration,
}

impl Facts<'_> {
    fn add_journal(&mut self, journal: &Path) -> Result<()> {
        for name in self.names(journal, |_| true)? {
            self.add_name(name.as_encoded_bytes());
            if let Some(segment) = if_present(self.fs.metadata(&journal.join(name)))? {
                self.add_file(&segment);
            }
        }
        Ok(())
    }

    /// The time of the root does not count, because closing the account writes lists there.
    fn add_maildir(&mut self, root: &Path) -> Result<()> {
        let mut folders = self.names(root, |kind| kind != EntryKind::File)?;
        folders.retain(|name| name.as_encoded_bytes().starts_with(b"."));
        folders.push(OsString::new());

        for folder in folders {
            self.add_name(folder.as_encoded_bytes());
            for part in ["new", "cur"] {
                self.add_external(self.fs.fresh_dir_metadata(&root.join(&folder).join(part)))?;
            }
        }
        Ok(())
    }

    fn add_external(&mut self, found: Result<Metadata>) -> Result<()> {
        match if_present(found) {
            Ok(Some(file)) => {
                self.add_file(&file);
                self.newest = self.newest.max(since_epoch(file.modified));
            }
            Ok(None) => self.bytes.push(0),
            // A home that is itself a Maildir can have private directories.
            Err(error) if error.kind == ErrorKind::NotPermitted => self.bytes.push(1),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// A program can set the modification time back, but not the change time.
    fn add_file(&mut self, file: &Metadata) {
        self.bytes.extend(file.length.to_le_bytes());
        for time in [file.modified, file.changed] {
            self.bytes.extend(since_epoch(time).as_nanos().to_le_bytes());
        }
    }

    fn add_name(&mut self, name: &[u8]) {
        self.bytes.extend(name);
        self.bytes.push(0);
    }

    fn names(&self, directory: &Path, is_wanted: fn(EntryKind) -> bool) -> Result<Vec<OsString>> {
        let entries = if_present(self.fs.read_dir(directory))?.into_iter().flatten();
        let mut names: Vec<_> =
            entries.filter(|entry| is_wanted(entry.kind)).map(|entry| entry.name).collect();
        names.sort();
        Ok(names)
    }
}

fn since_epoch(time: SystemTime) -> Duration {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

fn if_present<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_not_found() || error.kind == ErrorKind::NotADirectory => Ok(None),
        result => result.map(Some),
    }
}
