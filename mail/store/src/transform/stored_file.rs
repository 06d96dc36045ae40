//! Takes a message from the file of another store, which may be compressed or encrypted, into the spool.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use nfs_compat::{Error, Result};

use super::{COPY_BYTES, DecodedBody, Encoding, Magic, StoredForm};
use crate::body::Body;
use crate::read_only::ReadOnlyFile;
use crate::spool::{Incoming, Spooled};

/// The start of an mdbox file, an sdbox file or an object.
const DBOX_MAGIC: &[u8] = b"2 M1e C";
/// More than the longest magic.
const START_BYTES: usize = 64;

impl Incoming {
    /// Spools a whole stored message.
    pub fn finish_with(mut self, body: &Body) -> Result<Spooled> {
        let mut offset = 0;
        loop {
            let piece = body.read_stored(offset, COPY_BYTES)?;
            if piece.is_empty() {
                return self.set_aside();
            }
            self.write(&piece)?;
            offset += piece.len() as u64;
        }
    }
}

impl Encoding {
    /// Returns the message in a compressed or encrypted Maildir file, or `None` if `input` is plain.
    pub fn decode_file(&self, input: &Arc<Spooled>) -> Result<Option<Body>> {
        let path = Path::new("the input");
        let invalid = |why| Error::new("decode", path, io::Error::new(io::ErrorKind::InvalidData, why));
        let start = input.read(0, START_BYTES)?;
        if start.starts_with(DBOX_MAGIC) {
            return Err(invalid("it is a dbox file; restore from its home with `roost dsync sync`"));
        }
        if Magic::sniff_start(&start) == Magic::Plain {
            return Ok(None);
        }

        let spooled = Arc::clone(input);
        let file = ReadOnlyFile::new(path, input.size, move |buffer, offset| {
            let piece = spooled.read(offset, buffer.len())?;
            buffer[..piece.len()].copy_from_slice(&piece);
            Ok(piece.len())
        });
        let message = DecodedBody::of_encoded(Arc::new(file), (0, input.size), None, self)?;
        if message.form() == StoredForm::default() {
            return Err(invalid("the compressed data is damaged"));
        }
        Ok(Some(message.into_body(false, SystemTime::UNIX_EPOCH)))
    }
}
