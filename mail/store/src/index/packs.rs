//! Stores the pages of a large account on the shared volume, so that a node taking over can read pages on
//! demand instead of loading a checkpoint.
//!
//! A pack holds the pages that one checkpoint added to the owner's [spill file](super::spill), plus the
//! complete page table. A page has the same offset on every node, and the next owner's spill file starts with
//! a hole as long as the packs.
//!
//! Invariants:
//! - A pack is named after its checkpoint, so it is written once, by one owner (L-FN1).
//! - A pack is only a copy, and readers know each page's checksum. A page that is missing, corrupt or not yet
//!   visible affects only performance.
//! - An owner removes only packs that are older than its checkpoint and not needed by it. This is safe even
//!   for a stale owner.
//!
//! The layout is that of a spill file.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::Epoch;
use nfs_compat::{Error, Fs, Result};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::checkpoint;
use super::spill::{HEAD_BYTES, SpillFile};

const SUFFIX: &str = ".pages";
/// Octets that are copied at a time.
const PIECE_BYTES: u64 = 1 << 20;

/// Epoch and position of a checkpoint.
pub type PackName = (Epoch, u64);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pack {
    pub name: PackName,
    /// The range of spill file offsets in this pack.
    pub octets: Range<u64>,
}

/// The directory of an account's packs.
pub struct Packs {
    fs: Arc<dyn Fs>,
    directory: PathBuf,
    /// Open packs, cached because opening one takes a round trip to the file server.
    open: Mutex<BTreeMap<PackName, Arc<SpillFile>>>,
}

impl Packs {
    pub fn new(fs: Arc<dyn Fs>, directory: PathBuf) -> Self {
        Self { fs, directory, open: Mutex::default() }
    }

    pub fn path(&self, (epoch, lsn): PackName) -> PathBuf {
        self.directory.join(checkpoint::name(epoch, lsn) + SUFFIX)
    }

    /// Durably writes a pack. Removes the partial file on failure.
    pub fn write(&self, pack: &Pack, pages: &SpillFile, table: &[u8]) -> Result<()> {
        self.fs.create_dir_all(&self.directory)?;
        let path = self.path(pack.name);
        let filled = fill(&*self.fs, &path, pack.octets.clone(), pages, table);
        if filled.is_err() {
            self.remove(pack.name);
        }
        filled
    }

    /// Returns a checkpoint's page table, or `None` if it is missing or unreadable.
    pub fn table(&self, name: PackName) -> Option<Vec<u8>> {
        self.file(name)?.table().filter(|table| !table.is_empty())
    }

    /// Reads a range of spill file offsets from the pack that contains it, without verifying checksums.
    pub fn read(&self, pack: &Pack, octets: Range<u64>) -> Option<Vec<u8>> {
        let offset = octets.start.checked_sub(pack.octets.start)?.checked_add(HEAD_BYTES as u64)?;
        self.file(pack.name)?.octets(offset, usize::try_from(octets.end.checked_sub(octets.start)?).ok()?)
    }

    fn file(&self, name: PackName) -> Option<Arc<SpillFile>> {
        if let Some(file) = self.open.lock().get(&name) {
            return Some(Arc::clone(file));
        }
        // Do not hold the lock during volume I/O.
        let file = Arc::new(SpillFile::open_to_read(&*self.fs, &self.path(name)).ok()?);
        self.open.lock().insert(name, Arc::clone(&file));
        Some(file)
    }

    /// Closes all open packs.
    pub fn close_all(&self) {
        let open = std::mem::take(&mut *self.open.lock());
        drop(open);
    }

    fn remove(&self, name: PackName) {
        if let Err(error) = self.fs.unlink_auxiliary(&self.path(name)) {
            tracing::debug!(%error, "cannot remove a page pack");
        }
    }

    /// Removes packs that are older than the `newest` checkpoint and not in `needed`.
    pub fn trim(&self, newest: PackName, needed: &[Pack]) {
        self.close_all();
        let files = self.fs.read_dir(&self.directory).unwrap_or_default();
        let names =
            files.iter().filter_map(|file| checkpoint::parse_name(file.name.to_str()?.strip_suffix(SUFFIX)?));
        let is_spare = |name: &PackName| *name < newest && needed.iter().all(|pack| pack.name != *name);
        for name in names.filter(is_spare) {
            self.remove(name);
        }
    }
}

fn fill(fs: &dyn Fs, path: &Path, octets: Range<u64>, pages: &SpillFile, table: &[u8]) -> Result<()> {
    let pack = SpillFile::create(fs, path)?;
    for offset in octets.clone().step_by(PIECE_BYTES as usize) {
        let piece = pages.octets(offset, PIECE_BYTES.min(octets.end - offset) as usize);
        let cut = || Error::new("read", pages.path(), std::io::ErrorKind::UnexpectedEof.into());
        pack.append(&piece.ok_or_else(cut)?)?;
    }
    pack.set_table(table)?;
    pack.sync()
}
