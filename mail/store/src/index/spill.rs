//! The file in which a node keeps the pages of a large account that are not in memory.
//!
//! It lies in the node's own `state_dir`, and is only ever a copy of what a checkpoint says. Its parts go to other nodes as [packs](super::packs).
//!
//! Invariants
//! - What is read is what was written: whoever asks knows the checksum, and anything else is as if absent.
//! - Nothing in it is written over by anything else but its head. One that has too much that nobody needs gives way to a new one, and who has it open reads on.
//! - The node's own is never synced: a crash may lose any part of it.
//!
//! Layout, little-endian: a magic with the version; for each [`Root`] offset (8), length (4) and CRC32 (4); pages.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, BufMut};
use model::spill::Extent;
use nfs_compat::{File, Fs, Result};

const MAGIC: &[u8; 8] = b"RoostPg1";
const ROOT_BYTES: usize = 8 + 4 + 4;
pub(super) const HEAD_BYTES: usize = MAGIC.len() + 2 * ROOT_BYTES;

/// What is found without anything else being known.
#[derive(Clone, Copy)]
pub enum Root {
    /// Says where the pages are.
    Table,
    /// What an owner knew of the directories when it left.
    Glances,
}

impl Root {
    fn offset(self) -> u64 {
        (MAGIC.len() + self as usize * ROOT_BYTES) as u64
    }
}

pub struct SpillFile {
    pub(super) file: Box<dyn File>,
    end: AtomicU64,
}

impl SpillFile {
    /// An empty one, in the place of what was there.
    pub fn create(fs: &dyn Fs, path: &Path) -> Result<Self> {
        fs.unlink(path).or_else(|error| if error.is_not_found() { Ok(()) } else { Err(error) })?;
        let file = fs.create(path)?;
        file.write_at(&[&MAGIC[..], &[0; 2 * ROOT_BYTES]].concat(), 0)?;
        Ok(Self { file, end: AtomicU64::new(HEAD_BYTES as u64) })
    }

    pub fn open(fs: &dyn Fs, path: &Path) -> Result<Self> {
        Self::of(fs.open_write(path)?)
    }

    /// Has whoever opens the account next read its checkpoint, and believe no pages.
    pub fn spoil(fs: &dyn Fs, path: &Path) {
        if fs.open_write(path).and_then(|file| file.write_at(&[0; MAGIC.len()], 0)).is_err() {
            drop(fs.unlink(path));
        }
    }

    /// One that another node may have written.
    pub fn open_to_read(fs: &dyn Fs, path: &Path) -> Result<Self> {
        Self::of(fs.open(path)?)
    }

    fn of(file: Box<dyn File>) -> Result<Self> {
        Ok(Self { end: AtomicU64::new(file.metadata()?.length), file })
    }

    /// Leaves a hole up to here, for pages that come later.
    pub fn skip_to(&self, offset: u64) {
        self.end.fetch_max(offset, Ordering::Relaxed);
    }

    /// Puts octets into that hole.
    pub fn fill(&self, octets: &[u8], offset: u64) -> Result<()> {
        self.file.write_at(octets, offset)
    }

    /// In octets.
    pub fn length(&self) -> u64 {
        self.end.load(Ordering::Relaxed)
    }

    pub fn append(&self, octets: &[u8]) -> Result<Extent> {
        let offset = self.end.fetch_add(octets.len() as u64, Ordering::Relaxed);
        self.file.write_at(octets, offset)?;
        // One that is longer is never read.
        Ok(Extent {
            offset,
            length: u32::try_from(octets.len()).unwrap_or(0),
            checksum: crc32fast::hash(octets),
        })
    }

    /// `None`: it cannot be read, or is not what was written.
    pub fn read(&self, at: Extent) -> Option<Vec<u8>> {
        self.octets(at.offset, at.length as usize).filter(|octets| is_at(octets, at))
    }

    pub fn set_root(&self, root: Root, octets: &[u8]) -> Result<()> {
        let (Extent { offset, length, checksum }, mut head) =
            (self.append(octets)?, Vec::with_capacity(ROOT_BYTES));
        head.put_u64_le(offset);
        head.put_u32_le(length);
        head.put_u32_le(checksum);
        self.file.write_at(&head, root.offset())
    }

    /// Empty, if it was never set. `None`: the file is garbled.
    pub fn root(&self, root: Root) -> Option<Vec<u8>> {
        let head = self.octets(0, HEAD_BYTES).filter(|head| head.starts_with(MAGIC))?;
        let mut head = &head[root.offset() as usize..];
        self.read(Extent {
            offset: head.get_u64_le(),
            length: head.get_u32_le(),
            checksum: head.get_u32_le(),
        })
    }

    pub(super) fn octets(&self, offset: u64, length: usize) -> Option<Vec<u8>> {
        // Before room is made for it.
        if offset.checked_add(length as u64)? > self.length() {
            return None;
        }
        let (mut octets, mut filled) = (vec![0; length], 0);
        while filled < length {
            filled += self
                .file
                .read_at(&mut octets[filled..], offset + filled as u64)
                .ok()
                .filter(|count| *count > 0)?;
        }
        Some(octets)
    }
}

/// Whether these are the octets that were written there.
pub fn is_at(octets: &[u8], at: Extent) -> bool {
    octets.len() == at.length as usize && crc32fast::hash(octets) == at.checksum
}
