//! Keeps a recent mark of each node's Raft store on the mail volume, in the JSON file `ROOT/.roost/marks/NODE` (L-RS2).
//!
//! Suppose that all machines go back to snapshots, while the volume stays. No voter remembers anything newer, so the site
//! would take its old witnesses for the truth. The volume, however, has marks that the snapshots lack.
//!
//! Invariants:
//! - A node writes only its own file: before it serves, at a clean stop, and soon after its Raft state has changed.
//! - A file that is missing, corrupt or out of date refuses nobody. Releases that write none can therefore run in between.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Result, ensure};
use locking::marks::MarkRecord;
use locking::{Locking, StartError};
use nfs_compat::{Fs, IfPresent as _, publish};
use parking_lot::Mutex;

use super::claim::{EXIT_CODE, RENEW_EVERY};
use super::copies::CopyCheck;

const BYTES_MAX: u64 = 4096;

fn directory(root: &Path) -> PathBuf {
    super::directory(root).join("marks")
}

fn read(fs: &dyn Fs, root: &Path, node: u8) -> nfs_compat::Result<Option<MarkRecord>> {
    let Some(bytes) = fs.read(&directory(root).join(node.to_string()), BYTES_MAX).if_present()? else {
        return Ok(None);
    };
    Ok(serde_json::from_slice(&bytes).ok())
}

/// The records of all nodes that have served the tree. Blocking.
pub fn read_all(fs: &dyn Fs, root: &Path) -> nfs_compat::Result<Vec<MarkRecord>> {
    let directory = directory(root);
    fs.revalidate(&directory)?;
    let entries = match fs.read_dir(&directory) {
        Err(error) if error.is_not_found() => Vec::new(),
        entries => entries?,
    };

    let mut records = Vec::new();
    for node in entries.iter().filter_map(|entry| entry.name.to_str()?.parse().ok()) {
        records.extend(read(fs, root, node)?);
    }
    Ok(records)
}

/// Writes the file of this node, and renews the seals with it.
pub struct MarkWriter {
    fs: Arc<dyn Fs>,
    root: PathBuf,
    node: u8,
    locking: Locking,
    copies: Option<CopyCheck>,
    /// The applied log index of each Raft group when the file was last written. Locked during a write.
    written_at: Mutex<Vec<Option<u64>>>,
}

impl MarkWriter {
    pub fn new(
        fs: Arc<dyn Fs>,
        config: &config::Config,
        locking: Locking,
        copies: Option<CopyCheck>,
    ) -> Arc<Self> {
        let root = config.mail.root.clone();
        Arc::new(Self { fs, root, node: config.node.id, locking, copies, written_at: Mutex::default() })
    }

    /// Makes all copies of this node's state so far useless. Mail stays readable on a volume that refuses it. Blocking.
    pub fn write(&self) {
        let mut written_at = self.written_at.lock();
        let applied = self.applied();
        match self.try_write() {
            Ok(()) => *written_at = applied,
            // The volume's monitor reports that.
            Err(error) if error.downcast_ref().is_some_and(nfs_compat::Error::is_unwritable) => {}
            Err(error) => {
                tracing::warn!("cannot leave a mark on the mail volume; will retry: {error:#}");
            }
        }
    }

    fn try_write(&self) -> Result<()> {
        ensure!(!self.is_behind()?, "it has a newer one of this node");

        let directory = directory(&self.root);
        if !self.fs.exists(&directory)? {
            // Unlike `create_dir_all`, this fails below a bare mount point.
            match self.fs.create_dir(&directory) {
                Err(error) if !error.is_exists() => return Err(error.into()),
                Ok(()) | Err(_) => self.fs.sync_dir(&super::directory(&self.root))?,
            }
        }

        let record = serde_json::to_vec(&self.locking.voter().new_mark_record()?)?;
        publish(&*self.fs, &directory, &self.node.to_string(), &record)?;
        Ok(self.copies.as_ref().map_or(Ok(()), CopyCheck::renew_seals)?)
    }

    fn is_behind(&self) -> nfs_compat::Result<bool> {
        let found = read(&*self.fs, &self.root, self.node)?;
        Ok(found.is_some_and(|record| self.locking.voter().is_behind(&record)))
    }

    fn applied(&self) -> Vec<Option<u64>> {
        self.locking.voters().iter().map(|voter| *voter.reader().applied().borrow()).collect()
    }

    /// Follows the Raft state for as long as the process lives. Ends the process if the volume has a newer mark, as after a
    /// machine was resumed from a snapshot with its memory.
    pub fn keep(self: Arc<Self>) -> std::io::Result<()> {
        let follow = move || {
            loop {
                std::thread::sleep(RENEW_EVERY);
                if matches!(self.is_behind(), Ok(true)) {
                    tracing::error!("ALARM: this node exits: {}", StartError::OldState { node: self.node });
                    std::process::exit(EXIT_CODE);
                }

                let has_changed = *self.written_at.lock() != self.applied();
                if has_changed {
                    self.write();
                }
            }
        };
        std::thread::Builder::new().name("volume-marks".to_owned()).spawn(follow).map(drop)
    }
}
