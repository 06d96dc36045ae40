//! A buffered window into a file, for sequential scans.

use nfs_compat::{File, Result};

/// Minimum read size. One read covers a message's metadata, the next header and often the next message.
const READ_BYTES: usize = 16 * 1024;

pub(crate) struct Window<'a> {
    file: &'a dyn File,
    start: u64,
    bytes: Vec<u8>,
    pub(crate) length: u64,
}

impl<'a> Window<'a> {
    pub(crate) fn new(file: &'a dyn File) -> Result<Self> {
        Ok(Self { file, start: 0, bytes: Vec::new(), length: file.metadata()?.length })
    }

    /// Returns at least `length` bytes starting at `offset`, or fewer at the end of the file.
    pub(crate) fn at(&mut self, offset: u64, length: usize) -> Result<&[u8]> {
        let skip = offset.checked_sub(self.start).and_then(|skip| usize::try_from(skip).ok());
        if let Some(skip) = skip.filter(|skip| self.bytes.len().saturating_sub(*skip) >= length) {
            return Ok(&self.bytes[skip..]);
        }

        self.start = offset;
        let rest = usize::try_from(self.length.saturating_sub(offset)).unwrap_or(usize::MAX);
        self.bytes.resize(length.max(READ_BYTES).min(rest), 0);

        let mut filled = 0;
        while filled < self.bytes.len() {
            match self.file.read_at(&mut self.bytes[filled..], offset + filled as u64)? {
                0 => break,
                count => filled += count,
            }
        }
        self.bytes.truncate(filled);
        Ok(&self.bytes)
    }
}
