//! Reads a compressed mbox like a plain one, as Dovecot's zlib plugin does.
//!
//! Going back in a compressed stream means starting over. The parser goes back by about one message, so the most recent
//! output is kept in a window.

use std::sync::Arc;

use nfs_compat::{Error, File, Result};
use parking_lot::Mutex;

use crate::dovecot::dbox::read_at;
use crate::read_only::ReadOnlyFile;
use crate::transform::{DecodedBody, Encoding, Magic};

/// The window holds between this much and twice as much.
const WINDOW_BYTES: usize = 16 << 20;
const BLOCK_BYTES: usize = 64 << 10;

pub(super) fn is_compressed(file: &dyn File) -> Result<bool> {
    Ok(Magic::sniff(file)? == Magic::Compressed)
}

/// The first bytes of a file, decompressed if necessary.
pub(super) fn plain_start(file: &Arc<dyn File>) -> Result<Vec<u8>> {
    if !is_compressed(&**file)? {
        return read_at(&**file, 0, BLOCK_BYTES);
    }
    DecodedBody::decompress_start(Arc::clone(file), BLOCK_BYTES)
}

/// Returns the contents of a compressed file, which is read once to check and measure it.
pub(super) fn decompress(file: &Arc<dyn File>) -> Result<Arc<dyn File>> {
    let whole = (0, file.metadata()?.length);
    let source = DecodedBody::of_encoded(Arc::clone(file), whole, None, &Encoding::default())?;
    if source.form().compression.is_none() {
        let why = std::io::Error::other("it is damaged, or holds more than 1 GiB");
        return Err(Error::new("decompress", file.path(), why));
    }

    let size = source.size();
    let window = Mutex::new(Window { source, start: 0, bytes: Vec::new() });
    Ok(Arc::new(ReadOnlyFile::new(file.path(), size, move |buffer, offset| {
        window.lock().read_at(buffer, offset)
    })))
}

struct Window {
    source: DecodedBody,
    /// The offset of `bytes` in the decompressed file.
    start: u64,
    bytes: Vec<u8>,
}

impl Window {
    fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    fn read_at(&mut self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        let end = offset.saturating_add(buffer.len().min(WINDOW_BYTES) as u64).min(self.source.size());
        if offset >= end {
            return Ok(0);
        }
        if offset < self.start {
            self.start = offset;
            self.bytes.clear();
        }
        while self.end() < end {
            self.extend()?;
        }

        let wanted = &self.bytes[(offset - self.start) as usize..(end - self.start) as usize];
        buffer[..wanted.len()].copy_from_slice(wanted);
        Ok(wanted.len())
    }

    fn extend(&mut self) -> Result<()> {
        if self.bytes.len() >= 2 * WINDOW_BYTES {
            self.bytes.drain(..WINDOW_BYTES);
            self.start += WINDOW_BYTES as u64;
        }

        let mut block = vec![0; BLOCK_BYTES];
        let count = self.source.read_at(&mut block, self.end())?;
        self.bytes.extend_from_slice(&block[..count]);
        Ok(())
    }
}
