//! Certificates, keys and database credentials that only root may read.
//!
//! A node that starts as root reads them before it becomes `node.run_as`, and uses those copies where that user is denied. `roost config reload`,
//! run as root, hands it new copies. Credentials take effect only at the next start, and a reload says so.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use anyhow::{Result, bail};
use config::{Config, ReadBy};
use nfs_compat::{DiskFs, ErrorKind, Fs};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};

use super::certificate_directory;

/// Certificate chains and keys are small.
pub(super) const PEM_BYTES_MAX: u64 = 1 << 20;

#[derive(Default)]
pub struct KeyFiles {
    copies: RwLock<Copies>,
    renewals: AtomicU64,
}

/// The contents of files, by path.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Copies(HashMap<PathBuf, FileCopy>);

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct FileCopy {
    bytes: Vec<u8>,
    modified: SystemTime,
}

impl Copies {
    /// Leaves out a file that cannot be read, which is reported when it is needed.
    pub fn of<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> Self {
        let fs = DiskFs::new();
        let copy = |path: &PathBuf| {
            let modified = fs.metadata(path).ok()?.modified;
            Some((path.clone(), FileCopy { bytes: fs.read(path, PEM_BYTES_MAX).ok()?, modified }))
        };
        Self(paths.into_iter().filter_map(copy).collect())
    }

    /// Adds `tls.directory`, which is copied as a whole.
    #[must_use]
    pub fn with_directory(mut self, config: &Config) -> Self {
        let copy = |directory: &PathBuf| {
            let bytes = certificate_directory::copy(directory)?;
            Some((directory.clone(), FileCopy { bytes, modified: SystemTime::UNIX_EPOCH }))
        };
        self.0.extend(config.tls.directory.as_ref().and_then(copy));
        self
    }

    pub fn has(&self, path: &Path) -> bool {
        self.0.contains_key(path)
    }
}

impl From<Copies> for KeyFiles {
    fn from(copies: Copies) -> Self {
        Self { copies: copies.into(), renewals: AtomicU64::new(0) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StaleFile {
    Changed(PathBuf),
    /// The node cannot see whether the file has changed.
    Hidden(PathBuf),
}

impl StaleFile {
    pub fn path(&self) -> &Path {
        let (Self::Changed(path) | Self::Hidden(path)) = self;
        path
    }
}

impl std::fmt::Display for StaleFile {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let what = match self {
            Self::Changed(_) => "changed; takes effect when the node is restarted",
            Self::Hidden(_) => {
                "not reloaded, because node.run_as cannot read it; if it has changed, run `roost config reload` as root"
            }
        };
        write!(formatter, "{}: {what}", self.path().display())
    }
}

/// The files that root reads for the node.
pub fn configured(config: &Config) -> BTreeSet<&PathBuf> {
    let files = config.named_files().into_iter();
    files.filter(|file| file.read_by == ReadBy::NodeOrRoot).map(|file| file.path).collect()
}

impl KeyFiles {
    /// Copies the configured files into memory.
    pub fn copy(config: &Config) -> Self {
        Copies::of(configured(config)).with_directory(config).into()
    }

    pub(super) fn copy_of(&self, path: &Path) -> Option<Vec<u8>> {
        self.copies.read().0.get(path).map(|copy| copy.bytes.clone())
    }

    /// Those of the `handed` files that this node needs, and that a reload applies.
    pub fn renewals(&self, config: &Config, handed: &Copies) -> Copies {
        let read_once: BTreeSet<&PathBuf> = config.secret_files_read_once().collect();
        let copies = self.copies.read();

        let mut renewed = handed.clone();
        renewed.0.retain(|path, copy| {
            let is_needed =
                || config.tls.directory.as_ref() == Some(path) || DiskFs::new().open(path).is_err();
            !read_once.contains(path) && copies.0.get(path) != Some(copy) && is_needed()
        });
        renewed
    }

    /// The files as they would be after [`Self::renew`].
    pub fn with(&self, renewals: &Copies) -> Self {
        let mut copies = self.copies.read().clone();
        copies.0.extend(renewals.0.clone());
        copies.into()
    }

    pub fn renew(&self, renewals: Copies) {
        if !renewals.0.is_empty() {
            self.copies.write().0.extend(renewals.0);
            self.renewals.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// Changes with each renewal.
    pub fn version(&self) -> u64 {
        self.renewals.load(Ordering::Acquire)
    }

    /// The files whose current contents a reload does not apply.
    pub fn stale(&self, config: &Config, handed: &Copies) -> Vec<StaleFile> {
        let fs = DiskFs::new();
        let copies = self.copies.read().clone();
        let read_once: BTreeSet<&PathBuf> = config.secret_files_read_once().collect();

        let mut stale = Vec::new();
        for path in configured(config) {
            let Some(FileCopy { bytes, modified }) = copies.0.get(path) else { continue };
            let handed = handed.0.get(path).map(|copy| copy.bytes.clone());
            let is_changed = match (handed.or_else(|| fs.read(path, PEM_BYTES_MAX).ok()), fs.metadata(path)) {
                (Some(current), _) => current != *bytes && read_once.contains(path),
                (None, Ok(current)) => current.modified != *modified,
                (None, Err(error)) if error.is_not_found() => true,
                (None, Err(_)) => {
                    stale.push(StaleFile::Hidden(path.clone()));
                    continue;
                }
            };

            if is_changed {
                stale.push(StaleFile::Changed(path.clone()));
            }
        }

        let is_hidden =
            |directory: &&PathBuf| !handed.has(directory) && certificate_directory::is_hidden(directory);
        stale.extend(config.tls.directory.iter().filter(is_hidden).cloned().map(StaleFile::Hidden));
        stale
    }

    /// Reads a file, or its copy if this user is denied and the file is not known to have changed.
    pub fn read(&self, fs: &dyn Fs, path: &Path) -> Result<Vec<u8>> {
        let error = match fs.read(path, PEM_BYTES_MAX) {
            Err(error) if error.kind == ErrorKind::NotPermitted => error,
            read => return Ok(read?),
        };

        let copy = self.copies.read().0.get(path).cloned();
        match copy {
            Some(copy) if fs.metadata(path).ok().is_none_or(|now| now.modified == copy.modified) => {
                Ok(copy.bytes)
            }
            Some(_) => bail!(
                "{error}. It has changed: run `roost config reload` as root, or let the user of node.run_as read it"
            ),
            None => bail!("{error}. Let the user that the node runs as read it"),
        }
    }

    /// Like [`Self::read`], for a file whose old contents are better than none.
    pub fn read_or_last_copy(&self, fs: &dyn Fs, path: &Path) -> Result<Vec<u8>> {
        self.read(fs, path).or_else(|error| self.copy_of(path).ok_or(error))
    }

    /// Logs the files that this node cannot read again by itself.
    pub fn log_unreadable(&self, fs: &dyn Fs) {
        const NAMED_MAX: usize = 10;

        let is_hidden = |path: &&PathBuf| {
            if path.is_dir() { certificate_directory::is_hidden(path) } else { fs.open(path).is_err() }
        };
        let hidden: BTreeSet<PathBuf> = self.copies.read().0.keys().filter(is_hidden).cloned().collect();
        for path in hidden.iter().take(NAMED_MAX) {
            tracing::info!(
                file = %path.display(),
                "node.run_as cannot read this file, so its renewal needs `roost config reload` as root"
            );
        }
        if hidden.len() > NAMED_MAX {
            tracing::info!(files = hidden.len() - NAMED_MAX, "node.run_as cannot read further files either");
        }
    }
}
