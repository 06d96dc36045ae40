//! Reads the original bytes of a message from a Dovecot store, undoing encryption, compression and attachment extraction.
//!
//! Invariants:
//! - A range of an uncompressed body is read directly from its file.
//! - Reading a range of a compressed body also decompresses everything before it, unless the read continues
//!   the previous one. Memory use is bounded by the compression window.

use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use nfs_compat::{Error, ErrorKind, File, Fs, Result};
use parking_lot::Mutex;

use super::dbox::metadata::MAGIC;
use super::dbox::{HEADER_BYTES, read_at};
use super::extent::{Attachment, BodyExtent};
use super::legacy::Location;
use crate::read_only::ReadOnlyFile;
use crate::transform::{Encoding, StoredForm};
use attachment::AttachmentReader;
use compression::{CompressionFormat, MAGIC_BYTES_MAX};

mod attachment;
pub(super) mod compression;
mod decrypt;
mod lz4;

const SKIP_BYTES: usize = 64 * 1024;
/// A body that looks compressed and has no known decoded size is decompressed once to measure it. If it
/// exceeds this size, it is treated as uncompressed.
const UNKNOWN_BYTES_MAX: u64 = 1 << 30;

/// A message that is open for reading.
pub struct DecodedMessage {
    body: Body,
    /// Contiguous ranges that cover the whole message, in order.
    parts: Vec<DecodedRange>,
    size: u64,
    form: StoredForm,
}

struct DecodedRange {
    start: u64,
    length: u64,
    source: Source,
}

enum Source {
    /// The stored body, starting at this offset in it.
    Body(u64),
    Attached(AttachmentReader),
}

impl DecodedMessage {
    /// Opens a message of the store at `at`.
    pub fn open(fs: &dyn Fs, at: &Location, extent: &BodyExtent, encoding: &Encoding) -> Result<Self> {
        let stored =
            StoredRange { file: open_file(fs, at, extent)?, offset: extent.offset, length: extent.stored };
        stored.check_not_purged()?;
        let attached = extent.attachments.iter().fold(0, |sum: u64, part| sum.saturating_add(part.length));
        // If the store records the stored length as the size, it may not know the decoded one.
        let recorded = Some(extent.plain.saturating_sub(attached)).filter(|size| *size != extent.stored);
        let body = Self::of_encoded(stored.file, (stored.offset, stored.length), recorded, encoding)?;
        let size = body.size.saturating_add(attached);
        Ok(Self { parts: lay_out(fs, at, &extent.attachments, body.size, size)?, size, ..body })
    }

    /// Returns whether the file starts with the magic of encryption, and whether with that of compression.
    pub(crate) fn sniff(file: &dyn File) -> Result<(bool, bool)> {
        Ok(Self::sniff_start(&read_at(file, 0, MAGIC_BYTES_MAX)?))
    }

    /// Like [`Self::sniff`], for the first bytes of a file.
    pub(crate) fn sniff_start(start: &[u8]) -> (bool, bool) {
        (start.starts_with(crypt::MAGIC), CompressionFormat::of(start).is_some())
    }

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
        Ok(Self::whole(Body::Plain(StoredRange { file, offset, length }), size, StoredForm::default()))
    }

    /// Opens a range by its magic. Without a `size`, it is decompressed once to measure it, and is taken verbatim if that fails.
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
            let (plain, key) = decrypt::decrypt(&stored, &encoding.private_keys)?;
            (filled, stored, form.key) = (plain.fill(&mut first, 0)?, plain, Some(key));
        }
        let length = stored.length;
        if let Some(packing) = CompressionFormat::of(&first[..filled])
            && let Some(size) = match size {
                // Dovecot may write a stream that is exactly as long as its message.
                Some(size) if size == length => {
                    unpacked_size(&stored, packing, size).filter(|found| *found == size)
                }
                Some(size) => Some(size),
                None => unpacked_size(&stored, packing, UNKNOWN_BYTES_MAX),
            }
        {
            form.compression = Some(packing);
            return Ok(Self::whole(
                Body::Packed { unpacked: unpack(&stored, packing)?, stored, packing },
                size,
                form,
            ));
        }
        Ok(Self::whole(Body::Plain(stored), length, form))
    }

    fn whole(body: Body, size: u64, form: StoredForm) -> Self {
        Self {
            body,
            parts: vec![DecodedRange { start: 0, length: size, source: Source::Body(0) }],
            size,
            form,
        }
    }

    pub(crate) fn form(&self) -> StoredForm {
        self.form
    }

    /// `modified` is the modification time that the body's file will report.
    pub fn into_body(self, is_wire: bool, modified: SystemTime) -> crate::body::Body {
        let path = self.body.path().to_owned();
        let size = self.size;
        let form = self.form;
        let message = Mutex::new(self);
        let mut file =
            ReadOnlyFile::new(&path, size, move |buffer, offset| message.lock().read_at(buffer, offset));
        file.modified = modified;
        crate::body::Body::new(Box::new(file), is_wire).with_form(form)
    }

    /// Returns the decoded size in bytes, with the stored line endings.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Fails if the file ends before the message does, so that the error does not occur midway through
    /// reading.
    pub(crate) fn check_length(&self) -> Result<()> {
        let (Body::Plain(stored) | Body::Packed { stored, .. }) = &self.body;
        if stored.file.metadata()?.length < stored.offset.saturating_add(stored.length) {
            return Err(invalid(stored.file.path(), "the message is truncated"));
        }
        Ok(())
    }

    /// Reads up to the buffer's length and returns 0 only at the end. A truncated message is an error.
    pub fn read_at(&mut self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        let number = self.parts.partition_point(|part| part.start.saturating_add(part.length) <= offset);
        let Some(part) = self.parts.get(number) else { return Ok(0) };
        let skip = offset.saturating_sub(part.start);
        let rest = usize::try_from(part.length - skip).unwrap_or(usize::MAX).min(buffer.len());
        let buffer = &mut buffer[..rest];
        let count = match &part.source {
            Source::Body(start) => self.body.read_at(buffer, start + skip)?,
            Source::Attached(attached) => attached.read_at(buffer, skip)?,
        };
        if count == 0 && !buffer.is_empty() {
            return Err(invalid(self.body.path(), "the message is truncated"));
        }
        Ok(count)
    }
}

/// Tries the storage in which the file was seen, then the other one, because whole files move between them.
fn open_file(fs: &dyn Fs, at: &Location, extent: &BodyExtent) -> Result<Arc<dyn File>> {
    let primary = Some(at.root.as_path());
    let alternative = at.alternative.as_deref();
    let roots = if extent.is_alternative { [alternative, primary] } else { [primary, alternative] };
    let mut missing = None;
    for root in roots.into_iter().flatten() {
        match fs.open(&root.join(&*extent.file)) {
            Ok(file) => return Ok(file.into()),
            Err(error) if error.is_not_found() => missing = missing.or(Some(error)),
            Err(error) => return Err(error),
        }
    }
    // Do not report the file as missing if the alternative storage is unmounted.
    super::dbox::check_mounted(fs, alternative)?;
    Err(missing
        .unwrap_or_else(|| invalid(Path::new(&*extent.file), "there is no storage directory to search")))
}

/// Interleaves ranges of the stored body with the external attachments.
fn lay_out(
    fs: &dyn Fs,
    at: &Location,
    attachments: &[Attachment],
    body_size: u64,
    size: u64,
) -> Result<Vec<DecodedRange>> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut taken = 0;
    for attachment in attachments {
        let before = attachment.start.checked_sub(start).filter(|before| *before <= body_size - taken);
        let before =
            before.ok_or_else(|| invalid(Path::new(&*attachment.file), "invalid attachment offset"))?;
        parts.push(DecodedRange { start, length: before, source: Source::Body(taken) });
        taken += before;
        let attached = AttachmentReader::open(fs, at, attachment)?;
        parts.push(DecodedRange {
            start: attachment.start,
            length: attachment.length,
            source: Source::Attached(attached),
        });
        start = attachment.start.saturating_add(attachment.length);
    }
    parts.push(DecodedRange { start, length: size.saturating_sub(start), source: Source::Body(taken) });
    parts.retain(|part| part.length > 0);
    Ok(parts)
}

/// A range of a file.
#[derive(Clone)]
struct StoredRange {
    file: Arc<dyn File>,
    offset: u64,
    length: u64,
}

impl StoredRange {
    /// Fails if Roost has purged the message. A purge zeroes its header, body and metadata, and the zeros
    /// must not be served as the message.
    fn check_not_purged(&self) -> Result<()> {
        let is_hole = |at| Ok(read_at(&*self.file, at, MAGIC.len())? == [0; MAGIC.len()]);
        let Some(header) = self.offset.checked_sub(HEADER_BYTES) else { return Ok(()) };
        if is_hole(header)? && is_hole(self.offset.saturating_add(self.length))? {
            let source = std::io::Error::new(std::io::ErrorKind::NotFound, "the message has been purged");
            return Err(Error {
                kind: ErrorKind::NotFound,
                ..Error::new("find message in", self.file.path(), source)
            });
        }
        Ok(())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        let rest = usize::try_from(self.length.saturating_sub(offset)).unwrap_or(usize::MAX);
        let length = buffer.len().min(rest);
        self.file.read_at(&mut buffer[..length], self.offset.saturating_add(offset))
    }

    /// Reads until the buffer is full or the range ends.
    fn fill(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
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
enum Body {
    Plain(StoredRange),
    Packed { stored: StoredRange, packing: CompressionFormat, unpacked: Decompressor },
}

/// A decompression stream and its output position.
struct Decompressor {
    stream: Box<dyn std::io::Read + Send>,
    at: u64,
}

impl Body {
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

/// Returns the decompressed size, or `None` if the body does not decompress.
fn unpacked_size(stored: &StoredRange, packing: CompressionFormat, limit: u64) -> Option<u64> {
    let mut unpacked = unpack(stored, packing).ok()?;
    let mut skipped = vec![0; SKIP_BYTES];
    while unpacked.read(&mut skipped, stored).ok()? > 0 {
        if unpacked.at > limit {
            return None;
        }
    }
    Some(unpacked.at)
}

fn invalid(path: &Path, what: &'static str) -> Error {
    Error::new("read message in", path, std::io::Error::new(std::io::ErrorKind::InvalidData, what))
}

#[cfg(test)]
mod tests;
