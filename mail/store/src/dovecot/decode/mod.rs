//! Reads the original bytes of a message from a Dovecot store: finds its file, and puts its external attachments
//! back. [`crate::transform`] undoes encryption and compression.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use nfs_compat::{Error, ErrorKind, File, Fs, Result};
use parking_lot::Mutex;

use super::dbox::metadata::MAGIC;
use super::dbox::{HEADER_BYTES, read_at};
use super::extent::{Attachment, BodyExtent};
use super::legacy::Location;
use crate::body::Body;
use crate::read_only::ReadOnlyFile;
use crate::transform::{DecodedBody, Encoding, invalid};
use attachment::AttachmentReader;

mod attachment;

/// A message that is open for reading.
pub struct DecodedMessage {
    body: DecodedBody,
    /// Contiguous ranges that cover the whole message, in order.
    parts: Vec<DecodedRange>,
    size: u64,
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
        let file = open_file(fs, at, extent)?;
        check_not_purged(&*file, extent)?;

        let attached = extent.attachments.iter().fold(0, |sum: u64, part| sum.saturating_add(part.length));
        // If the store records the stored length as the size, it may not know the decoded one.
        let recorded = Some(extent.plain.saturating_sub(attached)).filter(|size| *size != extent.stored);
        let body = DecodedBody::of_encoded(file, (extent.offset, extent.stored), recorded, encoding)?;

        let size = body.size().saturating_add(attached);
        let parts = lay_out(fs, at, &extent.attachments, body.size(), size)?;
        Ok(Self { body, parts, size })
    }

    /// `modified` is the modification time that the body's file will report.
    pub fn into_body(self, is_wire: bool, modified: SystemTime) -> Body {
        let path = self.body.path().to_owned();
        let size = self.size;
        let form = self.body.form();

        let message = Mutex::new(self);
        let mut file =
            ReadOnlyFile::new(&path, size, move |buffer, offset| message.lock().read_at(buffer, offset));
        file.modified = modified;
        Body::new(Box::new(file), is_wire).with_form(form)
    }

    /// Returns the decoded size in bytes, with the stored line endings.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Fails if the file ends before the message does, so that the error does not occur midway through
    /// reading.
    pub(crate) fn check_length(&self) -> Result<()> {
        self.body.check_length()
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

/// Fails if Roost has purged the message. A purge zeroes its header, body and metadata, and the zeros
/// must not be served as the message.
fn check_not_purged(file: &dyn File, extent: &BodyExtent) -> Result<()> {
    let is_hole = |at| Ok(read_at(file, at, MAGIC.len())? == [0; MAGIC.len()]);
    let Some(header) = extent.offset.checked_sub(HEADER_BYTES) else { return Ok(()) };
    if is_hole(header)? && is_hole(extent.offset.saturating_add(extent.stored))? {
        let source = std::io::Error::new(std::io::ErrorKind::NotFound, "the message has been purged");
        return Err(Error {
            kind: ErrorKind::NotFound,
            ..Error::new("find message in", file.path(), source)
        });
    }
    Ok(())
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

#[cfg(test)]
mod tests;
