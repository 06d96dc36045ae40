//! Compresses and then encrypts new messages, as Dovecot's plugins do. `decode` reverses both.
//!
//! Invariants:
//! - Each step changes the length of a message. Bytes with the length that the journal records are therefore the
//!   message itself, even if a sender starts them with the magic of some format.
//! - Sizes and content ids describe the decoded message, so two sites may encode differently.

mod compress;
mod decode;
mod decompress;
mod decrypt;
mod lz4;
mod sealed;
mod stored_file;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;

use crypt::{Encryptor, Header, KeyId, MessageKey, PrivateKey, PublicKey, TAG_BYTES};
use nfs_compat::{Error, File, Result};

use crate::body::Body;
use compress::Compressor;
pub(crate) use decode::{DecodedBody, Magic, invalid};
pub use decompress::CompressionFormat;

const COPY_BYTES: usize = 1 << 20;

/// How new messages are encoded, and the keys that read stored ones.
#[derive(Clone, Default)]
pub struct Encoding {
    pub compression: Option<CompressionFormat>,
    pub public_key: Option<Arc<PublicKey>>,
    pub private_keys: Arc<[PrivateKey]>,
}

/// How one message is encoded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoredForm {
    pub compression: Option<CompressionFormat>,
    pub key: Option<KeyId>,
}

impl Encoding {
    /// The form of new messages.
    pub fn form(&self) -> StoredForm {
        StoredForm { compression: self.compression, key: self.public_key.as_ref().map(|key| key.id()) }
    }

    pub(crate) fn is_plain(&self) -> bool {
        self.form() == StoredForm::default()
    }

    /// Whether a private key opens new messages.
    pub fn can_read_back(&self) -> bool {
        self.form().key.is_none_or(|id| self.private_keys.iter().any(|key| key.public().id() == id))
    }

    /// Starts a message. A known `size` lets the compressor use less memory.
    pub(crate) fn encoder(&self, size: Option<u64>) -> io::Result<Encoder> {
        let compressor = self.compression.map(|format| Compressor::new(format, size)).transpose()?;
        let mut encoder = Encoder { compressor, ..Encoder::default() };
        if let Some(recipient) = &self.public_key {
            let key = MessageKey::random();
            encoder.header = Header::write(&key, recipient).map_err(io::Error::other)?;
            encoder.overhead = (encoder.header.len() + TAG_BYTES) as u64;
            encoder.encryptor = Some(Encryptor::new(key));
        }
        Ok(encoder)
    }

    pub(crate) fn encode(&self, message: &[u8]) -> io::Result<Vec<u8>> {
        self.encoder(Some(message.len() as u64))?.finish(message)
    }

    /// Encodes a message into memory.
    pub(crate) fn encode_body(&self, body: &Body) -> Result<Vec<u8>> {
        let mut all = Vec::new();
        self.stream(body, |piece, _| {
            all.extend_from_slice(piece);
            Ok(())
        })?;
        Ok(all)
    }

    /// Encodes a message into a file at offset `at`, and returns the number of bytes written.
    pub(crate) fn write(&self, body: &Body, to: &dyn File, at: u64) -> Result<u64> {
        self.stream(body, |piece, offset| to.write_at(piece, at + offset))
    }

    fn stream(&self, body: &Body, mut write: impl FnMut(&[u8], u64) -> Result<()>) -> Result<u64> {
        let failed = |error| Error::new("copy the message in", body.file().path(), error);
        let size = body.size()?;
        let mut written = 0;
        let mut encoder = self.encoder(Some(size)).map_err(failed)?;

        loop {
            let piece = body.read_stored(encoder.consumed, COPY_BYTES)?;
            if encoder.consumed + piece.len() as u64 == size {
                let last = encoder.finish(&piece).map_err(failed)?;
                return write(&last, written).map(|()| written + last.len() as u64);
            }
            if piece.is_empty() {
                return Err(failed(io::ErrorKind::UnexpectedEof.into()));
            }

            let piece = encoder.push(&piece).map_err(failed)?;
            write(&piece, written)?;
            written += piece.len() as u64;
        }
    }
}

/// Encodes one message in pieces.
#[derive(Default)]
pub(crate) struct Encoder {
    compressor: Option<Compressor>,
    encryptor: Option<Encryptor>,
    /// The encryption header, until it is output.
    header: Vec<u8>,
    /// The bytes that encryption adds.
    overhead: u64,
    consumed: u64,
    compressed: u64,
}

impl Encoder {
    pub(crate) fn push(&mut self, piece: &[u8]) -> io::Result<Vec<u8>> {
        self.consumed += piece.len() as u64;
        let output = match &mut self.compressor {
            Some(compressor) => compressor.push(piece)?,
            None => piece.to_vec(),
        };
        Ok(self.encrypt(output))
    }

    pub(crate) fn finish(mut self, last: &[u8]) -> io::Result<Vec<u8>> {
        let mut output = self.push(last)?;
        if let Some(compressor) = self.compressor.take() {
            let is_ambiguous = |rest: usize| {
                [0, self.overhead].iter().any(|more| self.compressed + rest as u64 + more == self.consumed)
            };
            let rest = compressor.finish(is_ambiguous)?;
            output.extend(self.encrypt(rest));
        }
        if let Some(encryptor) = self.encryptor {
            output.extend(encryptor.finish());
        }
        Ok(output)
    }

    fn encrypt(&mut self, mut piece: Vec<u8>) -> Vec<u8> {
        self.compressed += piece.len() as u64;
        if let Some(encryptor) = &mut self.encryptor {
            encryptor.encrypt(&mut piece);
        }
        piece.splice(..0, std::mem::take(&mut self.header));
        piece
    }
}
