//! The pages of a large account on a shared volume, so that a node which takes it over reads those that it needs, and no checkpoint.
//!
//! A pack is what one checkpoint has added to its owner's [file of pages](super::spill), with the table of all. So a page has one offset at every
//! node, and the next owner's file begins as a hole that is as long as the packs are.
//!
//! Invariants
//! - A pack has the name of its checkpoint, so one owner alone writes it (L-FN1), once.
//! - It is only a copy. Whoever reads a page knows its checksum: one that is gone, garbled or not seen yet costs time and nothing else.
//! - An owner removes only packs that are older than its own checkpoint, and of which that needs nothing: harmless, however late.
//!
//! Layout: that of a file of pages.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use model::Epoch;
use nfs_compat::{Error, Fs, Result};
use serde::{Deserialize, Serialize};

use super::checkpoint;
use super::spill::{HEAD_BYTES, Root, SpillFile};
use crate::format::lock;

const SUFFIX: &str = ".pages";
/// Octets that are copied at a time.
const PIECE_BYTES: u64 = 1 << 20;

/// Epoch and position of a checkpoint.
pub type Name = (Epoch, u64);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pack {
    pub name: Name,
    /// The offsets that it has.
    pub octets: Range<u64>,
}

/// The directory of an account's packs.
pub struct Packs {
    fs: Arc<dyn Fs>,
    directory: PathBuf,
    /// To open one is a question to the file server.
    open: Mutex<BTreeMap<Name, Arc<SpillFile>>>,
}

impl Packs {
    pub fn new(fs: Arc<dyn Fs>, directory: PathBuf) -> Self {
        Self { fs, directory, open: Mutex::default() }
    }

    pub fn path(&self, (epoch, lsn): Name) -> PathBuf {
        self.directory.join(checkpoint::name(epoch, lsn) + SUFFIX)
    }

    /// Writes a pack, durably; or nothing of it stays.
    pub fn write(&self, pack: &Pack, pages: &SpillFile, table: &[u8]) -> Result<()> {
        self.fs.create_dir_all(&self.directory)?;
        let path = self.path(pack.name);
        fill(&*self.fs, &path, pack.octets.clone(), pages, table).inspect_err(|_| self.remove(pack.name))
    }

    /// That of this checkpoint. `None`: there is none that can be read.
    pub fn table(&self, name: Name) -> Option<Vec<u8>> {
        self.file(name)?.root(Root::Table).filter(|table| !table.is_empty())
    }

    /// What stands at these offsets, which the pack has. Nothing is checked.
    pub fn read(&self, pack: &Pack, octets: Range<u64>) -> Option<Vec<u8>> {
        let offset = octets.start.checked_sub(pack.octets.start)?.checked_add(HEAD_BYTES as u64)?;
        self.file(pack.name)?.octets(offset, usize::try_from(octets.end.checked_sub(octets.start)?).ok()?)
    }

    fn file(&self, name: Name) -> Option<Arc<SpillFile>> {
        if let Some(file) = lock(&self.open).get(&name) {
            return Some(Arc::clone(file));
        }
        // Nobody waits for the lock while the volume is waited for.
        let file = Arc::new(SpillFile::open_to_read(&*self.fs, &self.path(name)).ok()?);
        lock(&self.open).insert(name, Arc::clone(&file));
        Some(file)
    }

    /// Closes those that are open.
    pub fn let_go(&self) {
        let open = std::mem::take(&mut *lock(&self.open));
        drop(open);
    }

    fn remove(&self, name: Name) {
        if let Err(error) = self.fs.unlink(&self.path(name)) {
            tracing::debug!(%error, "a pack of pages stays");
        }
    }

    /// Removes those that are older than the `newest` checkpoint, but for what that has `needed`.
    pub fn trim(&self, newest: Name, needed: &[Pack]) {
        self.let_go();
        let files = self.fs.read_dir(&self.directory).unwrap_or_default();
        let names =
            files.iter().filter_map(|file| checkpoint::parse_name(file.name.to_str()?.strip_suffix(SUFFIX)?));
        let is_spare = |name: &Name| *name < newest && needed.iter().all(|pack| pack.name != *name);
        names.filter(is_spare).for_each(|name| self.remove(name));
    }
}

fn fill(fs: &dyn Fs, path: &Path, octets: Range<u64>, pages: &SpillFile, table: &[u8]) -> Result<()> {
    let pack = SpillFile::create(fs, path)?;
    for offset in octets.clone().step_by(PIECE_BYTES as usize) {
        let piece = pages.octets(offset, PIECE_BYTES.min(octets.end - offset) as usize);
        let cut = || Error::new("read", pages.file.path(), std::io::ErrorKind::UnexpectedEof.into());
        pack.append(&piece.ok_or_else(cut)?)?;
    }
    pack.set_root(Root::Table, table)?;
    pack.file.sync()
}
