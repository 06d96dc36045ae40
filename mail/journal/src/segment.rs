//! Segments: the files in which one owner writes one account's operations.
//!
//! A segment has its `Epoch` in its name and only ever has one writer at a time (L-FN1). The next epoch starts a new
//! segment, whose header pins this one by name, length and hash (L-FN2).
//!
//! Invariants:
//! - LSNs increase by one, within a segment and across segments. None is used twice.
//! - A [`Mark`] is returned only after the bytes and the file's directory entry are synced.
//! - A writer that has closed its file continues only if the file still ends at its last mark.
//! - A failed write or sync disables the writer permanently (L-FS2). Its unsynced records are definitely
//!   excluded once a successor that pins the last mark is synced.
//!
//! ```text
//! magic   [u8; 8]   "roostjnl"
//! version u8
//! length  u16       of the body
//! crc     u32       CRC-32 of version, length and body
//! body              `Header`, bincode
//! records           as `record.rs` describes them
//! ```

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bincode::Options;
use model::{AccountId, Epoch, Position, Record};
use nfs_compat::{File, Fs};
use serde::{Deserialize, Serialize};

use crate::name::{CheckpointName, LSN_MAX, SegmentName};
use crate::record::{self, EncodeError};

/// Maximum segment size, which bounds a reader's memory. Owners rotate much earlier.
pub const SEGMENT_BYTES_MAX: u32 = 64 << 20;
const _: () = assert!(SEGMENT_BYTES_MAX > 2 * record::RECORD_BYTES_MAX);

/// Disk space is allocated in steps of this size before writing.
const PREALLOCATE_BYTES: u64 = 16 << 10;

pub(crate) const MAGIC: [u8; 8] = *b"roostjnl";
const VERSION: u8 = 1;
/// Magic, version, length, checksum.
const PREFIX_BYTES: usize = 15;
const HEADER_BODY_BYTES_MAX: u16 = 1024;

/// The hash used in pins and marks: the first 64 bits of BLAKE3.
pub fn content_hash(bytes: &[u8]) -> u64 {
    truncate_hash(&blake3::hash(bytes))
}

fn truncate_hash(hash: &blake3::Hash) -> u64 {
    let (first, _) = hash.as_bytes().split_first_chunk::<8>().unwrap_or_else(|| unreachable!("32 bytes"));
    u64::from_le_bytes(*first)
}

/// Identifies a prefix of a segment. Bytes after the prefix are not part of the chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentPin {
    pub name: SegmentName,
    pub length: u32,
    pub hash: u64,
}

/// Identifies a checkpoint file in `c/` by name, length and hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointPin {
    pub name: CheckpointName,
    pub length: u64,
    pub hash: u64,
}

/// An end position of the journal, as stored in a witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    pub epoch: Epoch,
    pub segment: u16,
    pub length: u32,
    /// The hash of the segment up to `length`. Through the pins in the header, it covers the whole chain.
    pub hash: u64,
    /// The LSN of the last record.
    pub lsn: u64,
}

impl Mark {
    pub fn name(&self) -> SegmentName {
        SegmentName { epoch: self.epoch, segment: self.segment }
    }

    pub fn pin(&self) -> SegmentPin {
        SegmentPin { name: self.name(), length: self.length, hash: self.hash }
    }
}

/// The header at the start of a segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    pub account: AccountId,
    pub name: SegmentName,
    pub node: u8,
    /// The newest checkpoint when this segment was begun.
    pub checkpoint: Option<CheckpointPin>,
    /// `None` in an account's first segment only.
    pub previous: Option<SegmentPin>,
    /// The LSN of the segment's first record.
    pub first_lsn: u64,
}

/// Why a segment header cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeaderDamage {
    Unreadable,
    Foreign { version: u8 },
}

impl Header {
    /// The header of an account's first segment.
    pub fn first(account: AccountId, epoch: Epoch, node: u8) -> Self {
        Self {
            account,
            name: SegmentName::first(epoch),
            node,
            checkpoint: None,
            previous: None,
            first_lsn: 1,
        }
    }

    /// The header of the segment `name`, which continues from `mark`.
    pub fn after(
        account: AccountId,
        name: SegmentName,
        node: u8,
        mark: &Mark,
        checkpoint: Option<CheckpointPin>,
    ) -> Self {
        let first_lsn = mark.lsn.saturating_add(1);
        Self { account, name, node, checkpoint, previous: Some(mark.pin()), first_lsn }
    }

    fn encode(&self) -> Result<Vec<u8>, bincode::Error> {
        let body = options().serialize(self)?;
        let length = u16::try_from(body.len()).map_err(|_| bincode::ErrorKind::SizeLimit)?;
        let mut bytes = MAGIC.to_vec();
        bytes.push(VERSION);
        bytes.extend_from_slice(&length.to_le_bytes());
        bytes.extend_from_slice(&checksum(VERSION, length, &body).to_le_bytes());
        bytes.extend_from_slice(&body);
        Ok(bytes)
    }

    /// Decodes a header, and returns it with its encoded length.
    pub(crate) fn decode(bytes: &[u8]) -> Result<(Self, u32), HeaderDamage> {
        let parts = || {
            let (magic, rest) = bytes.split_first_chunk::<8>()?;
            let (version, rest) = rest.split_first()?;
            let (length, rest) = rest.split_first_chunk::<2>()?;
            let (crc, rest) = rest.split_first_chunk::<4>()?;
            let length = u16::from_le_bytes(*length);
            let body = rest.get(..usize::from(length))?;
            let whole = *magic == MAGIC && checksum(*version, length, body) == u32::from_le_bytes(*crc);
            whole.then_some((*version, length, body))
        };

        let (version, length, body) = parts().ok_or(HeaderDamage::Unreadable)?;
        if version != VERSION {
            return Err(HeaderDamage::Foreign { version });
        }
        let header: Self = options().deserialize(body).map_err(|_| HeaderDamage::Foreign { version })?;
        Ok((header, PREFIX_BYTES as u32 + u32::from(length)))
    }
}

pub(crate) fn options() -> impl Options {
    bincode::DefaultOptions::new().with_limit(u64::from(HEADER_BODY_BYTES_MAX))
}

fn checksum(version: u8, length: u16, body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&[version]);
    hasher.update(&length.to_le_bytes());
    hasher.update(body);
    hasher.finalize()
}

/// Why a journal write failed.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The record was rejected, and the writer is still usable. The issuer must split the operation.
    #[error(transparent)]
    Record(#[from] EncodeError),
    /// The record does not fit. The owner must sync and start the next segment.
    #[error("segment {0} is full")]
    Full(SegmentName),
    /// An earlier write or sync failed. The owner must start the next segment (L-FS2).
    #[error("segment {0} was abandoned after a failed write")]
    Dead(SegmentName),
    /// The disk failed. Unless the writer is dead, nothing since the last mark was written.
    #[error(transparent)]
    Fs(#[from] nfs_compat::Error),
}

/// The only writer of one segment.
pub struct Writer {
    fs: Arc<dyn Fs>,
    path: PathBuf,
    /// `None` between [`Self::close_file`] and [`Self::reopen`].
    file: Option<Box<dyn File>>,
    header: Header,
    /// Header and records that are not written yet.
    buffer: Vec<u8>,
    hasher: blake3::Hasher,
    synced: u32,
    mark: Option<Mark>,
    lsn: u64,
    records: u32,
    dead: bool,
    /// The offset of the last record in `buffer`.
    last: Option<usize>,
    /// Bytes preallocated on disk.
    preallocated: u64,
}

impl Writer {
    /// Creates the file (O_EXCL). Nothing of it is durable before the first [`sync`](Self::sync).
    pub fn create(fs: Arc<dyn Fs>, directory: &Path, header: Header) -> Result<Self, WriteError> {
        let buffer = header.encode().map_err(EncodeError::Encoding)?;
        // The writer of the first segment has made the directory durable.
        if header.previous.is_none() || !fs.exists(directory)? {
            fs.create_dir_all(directory)?;
        }
        let path = directory.join(header.name.to_string());
        let file = Some(fs.create(&path)?);
        let lsn = header.first_lsn.saturating_sub(1);
        Ok(Self {
            fs,
            path,
            file,
            header,
            buffer,
            hasher: blake3::Hasher::new(),
            synced: 0,
            mark: None,
            lsn,
            records: 0,
            dead: false,
            last: None,
            preallocated: 0,
        })
    }

    /// Continues the segment of an earlier writer with the same epoch, whose last sync has returned `mark`. Returns
    /// `None` if the file does not end there, so that the owner must start the next segment.
    pub fn resume(fs: Arc<dyn Fs>, directory: &Path, mark: Mark) -> Option<Self> {
        let path = directory.join(mark.name().to_string());
        let file = fs.open_write(&path).ok()?;

        // The spare byte shows a longer file.
        let mut bytes = vec![0; mark.length as usize + 1];
        let length = file.read_at(&mut bytes, 0).ok().filter(|length| *length == mark.length as usize)?;

        let mut hasher = blake3::Hasher::new();
        hasher.update(&bytes[..length]);
        let (header, _) =
            Header::decode(&bytes).ok().filter(|_| truncate_hash(&hasher.finalize()) == mark.hash)?;

        Some(Self {
            records: u32::try_from((mark.lsn + 1).checked_sub(header.first_lsn)?).ok()?,
            fs,
            path,
            file: Some(file),
            header,
            buffer: Vec::new(),
            hasher,
            synced: mark.length,
            mark: Some(mark),
            lsn: mark.lsn,
            dead: false,
            last: None,
            preallocated: u64::from(mark.length).next_multiple_of(PREALLOCATE_BYTES),
        })
    }

    pub fn header(&self) -> &Header {
        &self.header
    }

    pub fn name(&self) -> SegmentName {
        self.header.name
    }

    /// The segment's length, including buffered bytes.
    pub fn len(&self) -> u64 {
        u64::from(self.synced) + self.buffer.len() as u64
    }

    /// Whether the segment has no records.
    pub fn is_empty(&self) -> bool {
        self.records == 0
    }

    /// The number of records, including buffered ones.
    pub fn records(&self) -> u32 {
        self.records
    }

    /// The LSN of the last record, which may still be buffered.
    pub fn lsn(&self) -> u64 {
        self.lsn
    }

    /// The mark of the last successful sync.
    pub fn mark(&self) -> Option<Mark> {
        self.mark
    }

    pub fn is_dead(&self) -> bool {
        self.dead
    }

    /// Releases the descriptor until [`Self::reopen`].
    pub fn close_file(&mut self) {
        self.file = None;
    }

    /// Opens the file again if it was closed. Returns false if the owner must start the next segment instead.
    pub fn reopen(&mut self) -> bool {
        if self.file.is_some() {
            return true;
        }
        if self.dead || self.mark.is_none() || !self.buffer.is_empty() {
            return false;
        }

        let Ok(file) = self.fs.open_write(&self.path) else { return false };
        if file.metadata().is_ok_and(|found| found.length == u64::from(self.synced)) {
            self.file = Some(file);
        }
        self.file.is_some()
    }

    /// Buffers a record for the next sync, and returns its position.
    pub fn append(&mut self, record: &Record) -> Result<Position, WriteError> {
        if self.dead {
            return Err(WriteError::Dead(self.name()));
        }
        let lsn = self.lsn.saturating_add(1);
        if lsn > LSN_MAX {
            return Err(WriteError::Full(self.name()));
        }

        let before = self.buffer.len();
        record::encode(&mut self.buffer, lsn, self.synced, record)?;
        if self.len() > u64::from(SEGMENT_BYTES_MAX) {
            self.buffer.truncate(before);
            return Err(WriteError::Full(self.name()));
        }

        if let Some(last) = self.last.replace(before) {
            record::set_more_flag(&mut self.buffer, last);
        }
        self.lsn = lsn;
        self.records += 1;
        Ok(Position { lsn })
    }

    /// Flushes the buffer with one write and one sync. The first call also makes the name durable. A reader
    /// finds all records of one sync, or none.
    pub fn sync(&mut self) -> Result<Mark, WriteError> {
        if self.dead {
            return Err(WriteError::Dead(self.name()));
        }
        if self.buffer.is_empty()
            && let Some(mark) = self.mark
        {
            return Ok(mark);
        }

        let Some(file) = &self.file else { return Err(WriteError::Dead(self.name())) };

        // Allocate first, so that a full disk fails before any write and leaves the writer usable.
        if self.len() > self.preallocated {
            let space = self.len().next_multiple_of(PREALLOCATE_BYTES);
            file.allocate(space)?;
            self.preallocated = space;
        }

        // The flag is cleared only if every step succeeds (L-FS2).
        self.dead = true;
        file.write_at(&self.buffer, u64::from(self.synced))?;
        match self.mark {
            None => self.fs.sync_new(&**file)?,
            Some(_) => file.sync()?,
        }

        self.hasher.update(&self.buffer);
        self.synced = u32::try_from(self.len()).map_err(|_| WriteError::Full(self.header.name))?;
        self.buffer.clear();
        self.last = None;
        self.dead = false;

        let mark = Mark {
            epoch: self.header.name.epoch,
            segment: self.header.name.segment,
            length: self.synced,
            hash: truncate_hash(&self.hasher.finalize()),
            lsn: self.lsn,
        };
        self.mark = Some(mark);
        Ok(mark)
    }

    /// The header for the next segment, with the same checkpoint. It continues from this writer's last mark,
    /// or from its predecessor if nothing was synced.
    pub fn successor(&self, name: SegmentName) -> Header {
        let (previous, first_lsn) = match self.mark {
            Some(mark) => (Some(mark.pin()), mark.lsn.saturating_add(1)),
            None => (self.header.previous, self.header.first_lsn),
        };
        Header { name, previous, first_lsn, ..self.header.clone() }
    }
}
