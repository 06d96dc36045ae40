//! The spill file, in which a node keeps the pages of an account that are not in memory.
//!
//! The file is in the node's `state_dir` and is only a copy of checkpoint data. Its contents reach other
//! nodes as [packs](super::packs).
//!
//! Invariants:
//! - Readers supply the checksum, and data that does not match is treated as absent.
//! - Only the header is ever overwritten with different data. A file with too much dead data is replaced, and
//!   current readers continue in the old one.
//! - The node's own file is never synced, so a crash may lose any part of it.
//!
//! Layout, little-endian: a magic with the version; the page table's offset (8 bytes), length (4) and CRC32 (4);
//! 16 unused bytes; then the pages.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, BufMut};
use model::spill::Extent;
use nfs_compat::{Error, File, Fs, Result};
use parking_lot::RwLock;

const MAGIC: &[u8; 8] = b"RoostPg1";
const ROOT_BYTES: usize = 8 + 4 + 4;
pub(super) const HEAD_BYTES: usize = MAGIC.len() + 2 * ROOT_BYTES;

pub struct SpillFile {
    path: PathBuf,
    contents: RwLock<Contents>,
    end: AtomicU64,
}

enum Contents {
    Open(Box<dyn File>),
    /// A copy of the closed file, which can only be read.
    InMemory(Vec<u8>),
}

impl SpillFile {
    /// Creates an empty file, replacing any existing one.
    pub fn create(fs: &dyn Fs, path: &Path) -> Result<Self> {
        fs.unlink_auxiliary(path).or_else(|error| if error.is_not_found() { Ok(()) } else { Err(error) })?;
        let file = fs.create(path)?;
        file.write_at(&[&MAGIC[..], &[0; 2 * ROOT_BYTES]].concat(), 0)?;
        Ok(Self::with_length(file, HEAD_BYTES as u64))
    }

    pub fn open(fs: &dyn Fs, path: &Path) -> Result<Self> {
        Self::of(fs.open_write(path)?)
    }

    /// Invalidates the file, so that the next open ignores the pages and reads the checkpoint.
    pub fn invalidate(fs: &dyn Fs, path: &Path) {
        if fs.open_write(path).and_then(|file| file.write_at(&[0; MAGIC.len()], 0)).is_err() {
            drop(fs.unlink_auxiliary(path));
        }
    }

    /// Opens a file read-only. Another node may have written it.
    pub fn open_to_read(fs: &dyn Fs, path: &Path) -> Result<Self> {
        Self::of(fs.open(path)?)
    }

    fn of(file: Box<dyn File>) -> Result<Self> {
        let length = file.metadata()?.length;
        Ok(Self::with_length(file, length))
    }

    fn with_length(file: Box<dyn File>, length: u64) -> Self {
        Self { path: file.path().to_owned(), contents: Contents::Open(file).into(), end: length.into() }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the whole file and closes it. Later writes fail. A file that cannot be read stays open.
    pub fn move_to_memory(&self) {
        if self.is_open()
            && let Ok(length) = usize::try_from(self.length())
            && let Some(octets) = self.octets(0, length)
        {
            *self.contents.write() = Contents::InMemory(octets);
        }
    }

    pub fn is_open(&self) -> bool {
        matches!(*self.contents.read(), Contents::Open(_))
    }

    fn with_file(&self, write: impl FnOnce(&dyn File) -> Result<()>) -> Result<()> {
        match &*self.contents.read() {
            Contents::Open(file) => write(&**file),
            Contents::InMemory(_) => {
                Err(Error::new("write", &self.path, std::io::Error::other("the file is closed")))
            }
        }
    }

    pub(super) fn sync(&self) -> Result<()> {
        self.with_file(|file| file.sync())
    }

    /// Reserves a hole up to `offset` for pages that are fetched later.
    pub fn skip_to(&self, offset: u64) {
        self.end.fetch_max(offset, Ordering::Relaxed);
    }

    /// Writes bytes into the reserved hole.
    pub fn fill(&self, octets: &[u8], offset: u64) -> Result<()> {
        self.with_file(|file| file.write_at(octets, offset))
    }

    /// Returns the length in bytes.
    pub fn length(&self) -> u64 {
        self.end.load(Ordering::Relaxed)
    }

    pub fn append(&self, octets: &[u8]) -> Result<Extent> {
        let offset = self.end.fetch_add(octets.len() as u64, Ordering::Relaxed);
        self.fill(octets, offset)?;
        // A length that overflows u32 is stored as 0, so the data is never read back.
        Ok(Extent {
            offset,
            length: u32::try_from(octets.len()).unwrap_or(0),
            checksum: crc32fast::hash(octets),
        })
    }

    /// Returns `None` if the read fails or the checksum does not match.
    pub fn read(&self, at: Extent) -> Option<Vec<u8>> {
        self.octets(at.offset, at.length as usize).filter(|octets| matches_extent(octets, at))
    }

    pub fn set_table(&self, octets: &[u8]) -> Result<()> {
        let Extent { offset, length, checksum } = self.append(octets)?;
        let mut head = Vec::with_capacity(ROOT_BYTES);
        head.put_u64_le(offset);
        head.put_u32_le(length);
        head.put_u32_le(checksum);
        self.fill(&head, MAGIC.len() as u64)
    }

    /// Reads the page table, which is empty if it was never set. Returns `None` if the file is corrupt.
    pub fn table(&self) -> Option<Vec<u8>> {
        let head = self.octets(0, HEAD_BYTES).filter(|head| head.starts_with(MAGIC))?;
        let mut head = &head[MAGIC.len()..];
        self.read(Extent {
            offset: head.get_u64_le(),
            length: head.get_u32_le(),
            checksum: head.get_u32_le(),
        })
    }

    pub(super) fn octets(&self, offset: u64, length: usize) -> Option<Vec<u8>> {
        // Check the bounds before allocating.
        if offset.checked_add(length as u64)? > self.length() {
            return None;
        }

        let contents = self.contents.read();
        let file = match &*contents {
            Contents::Open(file) => file,
            Contents::InMemory(all) => {
                return all.get(usize::try_from(offset).ok()?..)?.get(..length).map(Vec::from);
            }
        };

        let mut octets = vec![0; length];
        let mut filled = 0;
        while filled < length {
            filled += file
                .read_at(&mut octets[filled..], offset + filled as u64)
                .ok()
                .filter(|count| *count > 0)?;
        }
        Some(octets)
    }
}

/// True if `octets` has the extent's length and checksum.
pub fn matches_extent(octets: &[u8], at: Extent) -> bool {
    octets.len() == at.length as usize && crc32fast::hash(octets) == at.checksum
}
