//! Blocks, of which all files consist. Each is compressed, encrypted and checksummed by itself.
//!
//! ```text
//! magic (4), kind (1), length of the payload (4), checksum (16), payload
//! ```
//!
//! The checksum also covers the file's path and the block's offset. So a file in another account's directory is
//! damaged, and no text in a message can pass for a block. It needs no key, which tells damage from a missing key.

use std::io::{self, Write};

use bincode::Options;
use crypt::{CryptError, KeyId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cipher::Cipher;
use crate::names::StoredFile;
use crate::{Error, Repository, Result};

/// The most data in a block. Bodies are cut into parts of this size, so it is part of the format.
pub(crate) const BLOCK_BYTES: usize = 256 << 10;
/// Leaves room for a list of parts, and for what compression and encryption can add.
const PAYLOAD_BYTES_MAX: usize = 2 * BLOCK_BYTES;
const MAGIC: &[u8] = b"\x89RBK";
const CHECKSUM_AT: usize = 9;
const HEADER_BYTES: usize = 25;
const ZSTD_LEVEL: i32 = 3;
/// Reads that follow each other grow from the first size to the second.
const READ_BYTES_MIN: usize = 32 << 10;
const READ_BYTES_MAX: usize = 4 << 20;
const EIO: i32 = 5;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Bodies = 0,
    /// A piece of a value that continues in the next block.
    Continued = 1,
    /// A value, or its last piece.
    Value = 2,
}

fn checksum(path: &str, offset: u64, start: &[u8], payload: &[u8]) -> [u8; HEADER_BYTES - CHECKSUM_AT] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(payload).update(start).update(&offset.to_le_bytes()).update(path.as_bytes());
    let hash = hasher.finalize();
    std::array::from_fn(|at| hash.as_bytes()[at])
}

pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>> {
    bincode::options().serialize(value).map_err(Error::encoding)
}

/// Builds a file in memory.
pub(crate) struct BlockWriter<'a> {
    repository: &'a Repository,
    path: String,
    compressor: zstd::bulk::Compressor<'static>,
    bytes: Vec<u8>,
    /// The part of a value that is not in a block yet.
    pending: Vec<u8>,
}

impl<'a> BlockWriter<'a> {
    pub(crate) fn new(repository: &'a Repository, directory: &str, name: &str) -> Result<Self> {
        let compressor = zstd::bulk::Compressor::new(ZSTD_LEVEL).map_err(Error::encoding)?;
        let path = format!("{directory}/{name}");
        Ok(Self { repository, path, compressor, bytes: Vec::new(), pending: Vec::new() })
    }

    pub(crate) fn offset(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn block(&mut self, kind: Kind, data: &[u8]) -> Result<()> {
        let compressed = self.compressor.compress(data).map_err(Error::encoding)?;
        self.frame(kind, &self.repository.cipher.seal(compressed));
        Ok(())
    }

    pub(crate) fn value(&mut self, value: &impl Serialize) -> Result<()> {
        bincode::options().serialize_into(&mut *self, value).map_err(Error::encoding)?;
        let rest = std::mem::take(&mut self.pending);
        self.block(Kind::Value, &rest)
    }

    /// Writes a small value that can be read without a key.
    pub(crate) fn clear_value(&mut self, value: &impl Serialize) -> Result<()> {
        let compressed = self.compressor.compress(&encode(value)?).map_err(Error::encoding)?;
        self.frame(Kind::Value, &Cipher::clear(&compressed));
        Ok(())
    }

    fn frame(&mut self, kind: Kind, payload: &[u8]) {
        let start = [MAGIC, &[kind as u8], &(payload.len() as u32).to_le_bytes()].concat();
        let checksum = checksum(&self.path, self.bytes.len() as u64, &start, payload);
        for field in [&start[..], &checksum, payload] {
            self.bytes.extend_from_slice(field);
        }
    }

    /// Writes a value, and then its offset, for [`BlockReader::last_value`].
    pub(crate) fn last_value(&mut self, value: &impl Serialize) -> Result<()> {
        let offset = self.offset() as u64;
        self.value(value)?;
        self.bytes.extend(offset.to_le_bytes());
        Ok(())
    }

    /// Makes the file durable, and returns its size.
    pub(crate) fn finish(self) -> Result<u64> {
        let size = self.bytes.len() as u64;
        let (directory, name) = self.path.rsplit_once('/').unwrap_or_default();
        self.repository.tree.write(directory, name, self.bytes)?;
        Ok(size)
    }
}

impl Write for BlockWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.pending.len() == BLOCK_BYTES {
            let full = std::mem::take(&mut self.pending);
            self.block(Kind::Continued, &full).map_err(io::Error::other)?;
        }
        let count = bytes.len().min(BLOCK_BYTES - self.pending.len());
        self.pending.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) struct BlockReader {
    repository: Repository,
    pub file: StoredFile,
    /// Where the next block starts.
    pub offset: u64,
    /// The key that the last block was encrypted for.
    pub key: Option<KeyId>,
    window: Vec<u8>,
    window_at: u64,
}

impl BlockReader {
    pub(crate) fn new(repository: &Repository, file: &StoredFile) -> Self {
        Self {
            repository: repository.clone(),
            file: file.clone(),
            offset: 0,
            key: None,
            window: Vec::new(),
            window_at: 0,
        }
    }

    pub(crate) fn damaged(&self) -> Error {
        Error::Damaged(self.file.path.clone())
    }

    fn bytes(&mut self, offset: u64, length: usize) -> Result<&[u8]> {
        let end = offset.saturating_add(length as u64);
        if end > self.file.size {
            return Err(self.damaged());
        }

        let window = self.window_at..=self.window_at + self.window.len() as u64;
        if !window.contains(&offset) || !window.contains(&end) {
            let ahead = if window.contains(&offset) { 2 * self.window.len() } else { 0 };
            let wanted = ahead.clamp(READ_BYTES_MIN, READ_BYTES_MAX).max(length);
            let read = |length| self.repository.tree.read(&self.file.path, offset, length);
            let is_bad_sector = |error: &nfs_compat::Error| error.source.raw_os_error() == Some(EIO);

            self.window = match read(wanted) {
                Err(error) if error.is_not_found() => return Err(Error::Missing(self.file.path.clone())),
                Err(error) if is_bad_sector(&error) => read(length).map_err(|_| self.damaged())?,
                result => result?,
            };
            self.window_at = offset;
        }

        let start = (offset - self.window_at) as usize;
        self.window.get(start..start + length).ok_or_else(|| self.damaged())
    }

    pub(crate) fn block(&mut self) -> Result<(Kind, Vec<u8>)> {
        let header = self.bytes(self.offset, HEADER_BYTES)?.to_vec();
        let kind = [Kind::Bodies, Kind::Continued, Kind::Value].get(usize::from(header[4])).copied();
        let kind = kind.ok_or_else(|| self.damaged())?;
        let length = u32::from_le_bytes([header[5], header[6], header[7], header[8]]) as usize;
        if length > PAYLOAD_BYTES_MAX {
            return Err(self.damaged());
        }

        let payload = self.bytes(self.offset + HEADER_BYTES as u64, length)?.to_vec();
        if header[CHECKSUM_AT..] != checksum(&self.file.path, self.offset, &header[..CHECKSUM_AT], &payload) {
            return Err(self.damaged());
        }

        let (compressed, key) = self.repository.cipher.open(&payload).map_err(|error| match error {
            CryptError::NoKey(key) => Error::NoKey(key),
            CryptError::Unsupported | CryptError::Damaged => self.damaged(),
        })?;
        let data = zstd::bulk::decompress(&compressed, PAYLOAD_BYTES_MAX).map_err(|_| self.damaged())?;

        self.key = key;
        self.offset += (HEADER_BYTES + length) as u64;
        Ok((kind, data))
    }

    fn pieces(&mut self, mut take: impl FnMut(Vec<u8>)) -> Result<()> {
        loop {
            let (kind, piece) = self.block()?;
            take(piece);
            match kind {
                Kind::Continued => {}
                Kind::Value => return Ok(()),
                Kind::Bodies => return Err(self.damaged()),
            }
        }
    }

    pub(crate) fn value<T: DeserializeOwned>(&mut self) -> Result<T> {
        let mut bytes = Vec::new();
        self.pieces(|piece| bytes.extend(piece))?;
        bincode::options().deserialize(&bytes).map_err(|_| self.damaged())
    }

    /// Verifies a value without decoding it.
    pub(crate) fn skip_value(&mut self) -> Result<()> {
        self.pieces(drop)
    }

    /// Verifies the remaining values, which a later release may have added.
    pub(crate) fn skip_rest(&mut self) -> Result<()> {
        while self.offset < self.file.size {
            self.skip_value()?;
        }
        Ok(())
    }

    pub(crate) fn last_value<T: DeserializeOwned>(&mut self) -> Result<T> {
        // One read usually has both the offset and the value.
        let length = self.file.size.min(READ_BYTES_MIN as u64);
        let trailer = self.bytes(self.file.size - length, length as usize)?.last_chunk().copied();
        self.offset = u64::from_le_bytes(trailer.ok_or_else(|| self.damaged())?);
        self.value()
    }

    /// Moves from a damaged block to the next place where one may start, or to the end.
    pub(crate) fn skip_damage(&mut self) -> Result<()> {
        self.offset += 1;
        while self.offset + HEADER_BYTES as u64 <= self.file.size {
            let length = (self.file.size - self.offset).min(READ_BYTES_MIN as u64) as usize;
            let bytes = crate::error::if_readable(self.bytes(self.offset, length))?;
            if let Some(at) = memchr::memmem::find(bytes.unwrap_or_default(), MAGIC) {
                self.offset += at as u64;
                return Ok(());
            }
            self.offset += (length - MAGIC.len()) as u64;
        }
        self.offset = self.file.size;
        Ok(())
    }
}
