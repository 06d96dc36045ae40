//! Reads a stored message in wire format, in which every line ends in CRLF, regardless of the line endings in
//! the file.
//!
//! Invariants:
//! - Offsets and lengths count wire bytes.
//! - A sequential read costs time in proportion to the bytes returned. Seeking backwards in a file that needs
//!   conversion restarts the conversion from the beginning.

use std::sync::OnceLock;

use message::header::header_len;
use message::wire;
use nfs_compat::{File, Result};

use crate::transform::StoredForm;

/// Maximum size of a read when converting line endings.
const CHUNK: usize = 64 * 1024;
/// Minimum size of a read when converting line endings.
const CHUNK_MIN: usize = 4 * 1024;
/// Size of the first read when only the header is needed. Few headers are longer.
const HEADER_BYTES: usize = 8 * 1024;

/// An open message.
pub struct Body {
    file: Box<dyn File>,
    /// True if the file is already in wire format.
    is_wire: bool,
    /// The file size, cached because a message is immutable.
    size: OnceLock<u64>,
    /// The entire stored message, if it was already read while opening.
    stored: Option<Vec<u8>>,
    converted: ConversionState,
    form: StoredForm,
}

/// Progress of the line ending conversion.
#[derive(Default)]
struct ConversionState {
    /// Octets of the file already converted.
    stored: u64,
    /// Wire offset of the first octet in `ready`.
    wire: u64,
    ready: Vec<u8>,
    state: wire::Converter,
}

impl Body {
    /// `is_wire`: the file is known to have no bare LF (its size is its wire size).
    pub fn new(file: Box<dyn File>, is_wire: bool) -> Self {
        Self {
            file,
            is_wire,
            size: OnceLock::new(),
            stored: None,
            converted: ConversionState::default(),
            form: StoredForm::default(),
        }
    }

    /// Supplies the file size, if the caller already knows it.
    pub(crate) fn with_size(self, size: u64) -> Self {
        Self { size: size.into(), ..self }
    }

    /// Supplies the stored bytes, if the caller has already read all of them.
    pub(crate) fn with_stored(self, stored: Option<Vec<u8>>) -> Self {
        Self { stored, ..self }
    }

    pub(crate) fn with_form(self, form: StoredForm) -> Self {
        Self { form, ..self }
    }

    /// How the message is encoded in its file. All reads return decoded bytes.
    pub fn form(&self) -> StoredForm {
        self.form
    }

    /// Returns the stored size in bytes.
    pub fn size(&self) -> Result<u64> {
        if let Some(size) = self.size.get() {
            return Ok(*size);
        }
        let size = self.file.metadata()?.length;
        Ok(*self.size.get_or_init(|| size))
    }

    pub fn file(&self) -> &dyn File {
        &*self.file
    }

    /// Reads `length` wire bytes at `offset`. Returns fewer only at the end of the message.
    pub fn read_wire(&mut self, offset: u64, length: usize) -> Result<Vec<u8>> {
        if self.is_wire { self.read_stored(offset, length) } else { self.read_converted(offset, length) }
    }

    /// Reads the whole message in wire format, up to `limit` bytes.
    pub fn read_all(&mut self, limit: usize) -> Result<Vec<u8>> {
        self.read_wire(0, limit)
    }

    /// Reads the header block in wire format, up to `limit` bytes. Stops reading once it finds the end of the
    /// header.
    pub fn read_header(&self, limit: usize) -> Result<Vec<u8>> {
        let mut read = Vec::new();
        let stored = loop {
            if let Some(stored) = &self.stored {
                break stored;
            }

            let more = read.len().max(HEADER_BYTES).min(limit - read.len());
            let more = self.read_stored(read.len() as u64, more)?;
            let is_all = more.is_empty();
            if read.is_empty() {
                read = more
            } else {
                read.extend(more)
            }
            if is_all || header_len(&read) < read.len() {
                break &read;
            }
        };

        let header = &stored[..header_len(stored)];
        let mut wire = if self.is_wire { header.to_vec() } else { wire::convert(header) };
        wire.truncate(limit);
        Ok(wire)
    }

    /// Reads bytes without converting line endings.
    pub fn read_stored(&self, offset: u64, length: usize) -> Result<Vec<u8>> {
        let size = self.size()?;
        let rest = usize::try_from(size.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut octets = vec![0; length.min(rest)];
        let mut filled = 0;
        while filled < octets.len() {
            match self.read_at(&mut octets[filled..], offset + filled as u64)? {
                0 => break,
                count => filled += count,
            }
        }
        octets.truncate(filled);
        Ok(octets)
    }

    pub(crate) fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        let Some(stored) = &self.stored else { return self.file.read_at(buffer, offset) };
        let rest = usize::try_from(offset).ok().and_then(|offset| stored.get(offset..)).unwrap_or_default();
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }

    fn read_converted(&mut self, offset: u64, length: usize) -> Result<Vec<u8>> {
        if offset < self.converted.wire {
            self.converted = ConversionState::default();
        }

        let mut octets = Vec::new();
        loop {
            let ready = &self.converted.ready;
            let skip =
                usize::try_from(offset + octets.len() as u64 - self.converted.wire).unwrap_or(usize::MAX);
            if skip < ready.len() {
                let take = (length - octets.len()).min(ready.len() - skip);
                octets.extend_from_slice(&ready[skip..skip + take]);
            }

            // Each stored byte produces at least one wire byte.
            let lacking = skip.saturating_sub(ready.len()).saturating_add(length - octets.len());
            if octets.len() == length || !self.convert_more(lacking.clamp(CHUNK_MIN, CHUNK))? {
                return Ok(octets);
            }
        }
    }

    /// Replaces `ready` by the next chunk. False at the end of the file.
    fn convert_more(&mut self, limit: usize) -> Result<bool> {
        let chunk = self.read_stored(self.converted.stored, limit)?;
        if chunk.is_empty() {
            return Ok(false);
        }
        self.converted.stored += chunk.len() as u64;
        self.converted.wire += self.converted.ready.len() as u64;
        self.converted.ready.clear();
        self.converted.state.push(&chunk, &mut self.converted.ready);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use nfs_compat::{Fs, SimFs};

    use super::*;

    #[test]
    fn read_header_matches_wire_format_for_any_length_and_line_ending() {
        let lengths = [0, 5].into_iter().chain(HEADER_BYTES - 6..HEADER_BYTES + 2).chain([3 * HEADER_BYTES]);
        for (length, end) in lengths.flat_map(|length| ["\n", "\r\n"].map(|end| (length, end))) {
            for stored in [format!("{}{end}{end}body{end}", "x".repeat(length)), "x".repeat(length)] {
                let file = SimFs::new(0).create(Path::new("/message")).unwrap();
                file.write_at(stored.as_bytes(), 0).unwrap();
                let (body, wire) = (Body::new(file, end == "\r\n"), wire::convert(stored.as_bytes()));
                let header = &wire[..header_len(&wire)];
                assert_eq!(body.read_header(wire.len()).unwrap(), header, "{length} {end:?}");
                assert_eq!(body.read_header(3).unwrap(), header[..header.len().min(3)]);
            }
        }
    }
}
