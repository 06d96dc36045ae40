//! Reads a stored body, undoing encryption and then compression.
//!
//! Invariants:
//! - A range of an uncompressed body is read directly from its file.
//! - Reading a range of a compressed body also decompresses everything before it, unless the read continues
//!   the previous one. Memory use is bounded by the compression window.

use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use nfs_compat::{Error, File, Result};
use parking_lot::Mutex;

use super::decompress::{CompressionFormat, MAGIC_BYTES_MAX};
use super::decrypt::decrypt;
use super::{Encoding, StoredForm};
use crate::body::Body;
use crate::dovecot::dbox::read_at;
use crate::read_only::ReadOnlyFile;

pub(super) const SKIP_BYTES: usize = 64 * 1024;
/// A body that looks compressed and has no known decoded size is decompressed once to measure it. If it
/// exceeds this size, it is treated as uncompressed.
const UNKNOWN_BYTES_MAX: u64 = 1 << 30;

/// What the first bytes of a file look like. A plain message can start with any magic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Magic {
    Plain,
    Compressed,
    Encrypted,
}

impl Magic {
    pub(crate) fn sniff(file: &dyn File) -> Result<Self> {
        Ok(Self::sniff_start(&read_at(file, 0, MAGIC_BYTES_MAX)?))
    }

    /// Like [`Self::sniff`], for the first bytes of a file.
    pub(crate) fn sniff_start(start: &[u8]) -> Self {
        if start.starts_with(crypt::MAGIC) {
            Self::Encrypted
        } else if CompressionFormat::of(start).is_some() {
            Self::Compressed
        } else {
            Self::Plain
        }
    }
}

/// A stored body that is open for reading.
pub(crate) struct DecodedBody {
    reader: Reader,
    size: u64,
    form: StoredForm,
}

impl DecodedBody {
    /// Returns up to `limit` bytes from the start of a compressed file, or nothing if it is not compressed.
    pub(crate) fn decompress_start(file: Arc<dyn File>, limit: usize) -> Result<Vec<u8>> {
        let mut start = Vec::new();
        if let Some(packing) = CompressionFormat::of(&read_at(&*file, 0, MAGIC_BYTES_MAX)?) {
            let stored = StoredRange { length: file.metadata()?.length, file, offset: 0 };
            let read = unpack(&stored, packing)?.stream.take(limit as u64).read_to_end(&mut start);
            read.map_err(|error| Error::new("decompress", stored.file.path(), error))?;
        }
        Ok(start)
    }

    /// Opens a range in which Roost stored a message of `size` bytes.
    pub(crate) fn of_range(
        file: Arc<dyn File>,
        (offset, length): (u64, u64),
        size: u64,
        encoding: &Encoding,
    ) -> Result<Self> {
        if length != size {
            return Self::of_encoded(file, (offset, length), Some(size), encoding);
        }
        Ok(Self {
            reader: Reader::Plain(StoredRange { file, offset, length }),
            size,
            form: StoredForm::default(),
        })
    }

    /// Opens a range by its magic. Without a `size`, it is decompressed once to measure it, and is taken verbatim if it is no valid stream.
    pub(crate) fn of_encoded(
        file: Arc<dyn File>,
        (offset, length): (u64, u64),
        size: Option<u64>,
        encoding: &Encoding,
    ) -> Result<Self> {
        let mut stored = StoredRange { file, offset, length };
        let mut form = StoredForm::default();
        let mut first = [0; MAGIC_BYTES_MAX];
        let mut filled = stored.fill(&mut first, 0)?;

        if first.starts_with(crypt::MAGIC) {
            let (plain, key) = decrypt(&stored, &encoding.private_keys)?;
            filled = plain.fill(&mut first, 0)?;
            stored = plain;
            form.key = Some(key);
        }

        let length = stored.length;
        if let Some(packing) = CompressionFormat::of(&first[..filled])
            && let Some(size) = match size {
                // Dovecot may write a stream that is exactly as long as its message.
                Some(size) if size == length => {
                    unpacked_size(&stored, packing, size)?.filter(|found| *found == size)
                }
                Some(size) => Some(size),
                None => unpacked_size(&stored, packing, UNKNOWN_BYTES_MAX)?,
            }
        {
            form.compression = Some(packing);
            let reader = Reader::Packed { unpacked: unpack(&stored, packing)?, stored, packing };
            return Ok(Self { reader, size, form });
        }
        Ok(Self { reader: Reader::Plain(stored), size: length, form })
    }

    pub(crate) fn path(&self) -> &Path {
        self.reader.path()
    }

    pub(crate) fn form(&self) -> StoredForm {
        self.form
    }

    /// `modified` is the modification time that the body's file will report.
    pub(crate) fn into_body(self, is_wire: bool, modified: SystemTime) -> Body {
        let path = self.path().to_owned();
        let size = self.size;
        let form = self.form;

        let message = Mutex::new(self);
        let mut file =
            ReadOnlyFile::new(&path, size, move |buffer, offset| message.lock().read_at(buffer, offset));
        file.modified = modified;
        Body::new(Box::new(file), is_wire).with_form(form)
    }

    /// Returns the decoded size in bytes, with the stored line endings.
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Fails if the file ends before the stored body does.
    pub(crate) fn check_length(&self) -> Result<()> {
        let (Reader::Plain(stored) | Reader::Packed { stored, .. }) = &self.reader;
        if stored.file.metadata()?.length < stored.offset.saturating_add(stored.length) {
            return Err(invalid(stored.file.path(), "the message is truncated"));
        }
        Ok(())
    }

    /// Reads up to the buffer's length and returns 0 only at the end. A truncated message is an error.
    pub(crate) fn read_at(&mut self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        if offset >= self.size {
            return Ok(0);
        }

        let rest = usize::try_from(self.size - offset).unwrap_or(usize::MAX).min(buffer.len());
        let count = self.reader.read_at(&mut buffer[..rest], offset)?;
        if count == 0 && !buffer.is_empty() {
            return Err(invalid(self.path(), "the message is truncated"));
        }
        Ok(count)
    }
}

/// A range of a file.
#[derive(Clone)]
pub(super) struct StoredRange {
    pub(super) file: Arc<dyn File>,
    pub(super) offset: u64,
    pub(super) length: u64,
}

impl StoredRange {
    pub(super) fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        let rest = usize::try_from(self.length.saturating_sub(offset)).unwrap_or(usize::MAX);
        let length = buffer.len().min(rest);
        self.file.read_at(&mut buffer[..length], self.offset.saturating_add(offset))
    }

    /// Reads until the buffer is full or the range ends.
    pub(super) fn fill(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.read_at(&mut buffer[filled..], offset + filled as u64)? {
                0 => break,
                count => filled += count,
            }
        }
        Ok(filled)
    }
}

/// Reads a file range sequentially.
struct Stream {
    stored: StoredRange,
    at: u64,
}

impl std::io::Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let count = self
            .stored
            .read_at(buffer, self.at)
            .map_err(|error| std::io::Error::new(error.source.kind(), error))?;
        self.at += count as u64;
        Ok(count)
    }
}

/// A stored body, read either verbatim or through a decompressor.
enum Reader {
    Plain(StoredRange),
    Packed { stored: StoredRange, packing: CompressionFormat, unpacked: Decompressor },
}

/// A decompression stream and its output position.
struct Decompressor {
    stream: Box<dyn std::io::Read + Send>,
    at: u64,
}

impl Reader {
    fn path(&self) -> &Path {
        match self {
            Self::Plain(stored) | Self::Packed { stored, .. } => stored.file.path(),
        }
    }

    fn read_at(&mut self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        match self {
            Self::Plain(stored) => stored.read_at(buffer, offset),
            Self::Packed { stored, packing, unpacked } => {
                if offset < unpacked.at {
                    *unpacked = unpack(stored, *packing)?;
                }

                let mut skipped =
                    vec![0; SKIP_BYTES.min(usize::try_from(offset - unpacked.at).unwrap_or(SKIP_BYTES))];
                while unpacked.at < offset {
                    let rest = usize::try_from(offset - unpacked.at).unwrap_or(SKIP_BYTES).min(skipped.len());
                    if unpacked.read(&mut skipped[..rest], stored)? == 0 {
                        return Ok(0);
                    }
                }
                unpacked.read(buffer, stored)
            }
        }
    }
}

impl Decompressor {
    fn read(&mut self, buffer: &mut [u8], stored: &StoredRange) -> Result<usize> {
        let read = self.stream.read(buffer);
        let count = read.map_err(|error| Error::new("unpack message in", stored.file.path(), error))?;
        self.at += count as u64;
        Ok(count)
    }
}

fn unpack(stored: &StoredRange, packing: CompressionFormat) -> Result<Decompressor> {
    let stream = packing.decompress(Stream { stored: stored.clone(), at: 0 });
    let stream = stream.map_err(|error| Error::new("unpack message in", stored.file.path(), error))?;
    Ok(Decompressor { stream, at: 0 })
}

/// Returns the decompressed size, or `None` if the body does not decompress within `limit` bytes.
fn unpacked_size(stored: &StoredRange, packing: CompressionFormat, limit: u64) -> Result<Option<u64>> {
    let measured = packing
        .decompress(Stream { stored: stored.clone(), at: 0 })
        .and_then(|stream| std::io::copy(&mut stream.take(limit.saturating_add(1)), &mut std::io::sink()));

    match measured {
        Ok(size) => Ok((size <= limit).then_some(size)),
        // `Stream` wraps the errors of the file, which say nothing about its contents.
        Err(error) => match error.downcast::<Error>() {
            Ok(unreadable) => Err(unreadable),
            Err(_) => Ok(None),
        },
    }
}

/// The error for stored bytes that do not form the message.
pub(crate) fn invalid(path: &Path, what: &'static str) -> Error {
    Error::new("read message in", path, std::io::Error::new(std::io::ErrorKind::InvalidData, what))
}
