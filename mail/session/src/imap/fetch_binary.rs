//! Streams a decoded section for BINARY (RFC 3516), one piece of its layout at a time.

use std::sync::Arc;

use message::Span;
use message::binary::DecodedLayout;
use model::EntryId;

/// The layout of a range of a message.
pub(super) struct KnownLayout {
    pub(super) of: (EntryId, Span),
    pub(super) layout: Arc<DecodedLayout>,
}

pub(super) struct BinaryRead {
    layout: Arc<DecodedLayout>,
    /// The decoded range that remains to be sent.
    wanted: Span,
    /// The start of the current piece.
    encoded: Vec<u8>,
}

impl BinaryRead {
    pub(super) fn new(layout: Arc<DecodedLayout>, wanted: Span) -> Self {
        Self { layout, wanted, encoded: Vec::new() }
    }

    /// The range of the message to read next, or `None` at the end.
    pub(super) fn next_read(&self) -> Option<Span> {
        if self.wanted.len == 0 {
            return None;
        }
        let piece = self.layout.piece_at(self.wanted.offset)?;
        Some(piece.encoded.after(self.encoded.len()))
    }

    /// Takes bytes of that range, and returns the data to send.
    pub(super) fn push(&mut self, octets: &[u8]) -> Vec<u8> {
        self.encoded.extend_from_slice(octets);
        let Some(piece) = self
            .layout
            .piece_at(self.wanted.offset)
            .filter(|piece| self.encoded.len() as u64 >= piece.encoded.len)
        else {
            return Vec::new();
        };

        let mut decoded = piece.decode(&std::mem::take(&mut self.encoded));
        // The literal keeps its announced length even if another program has changed the file.
        decoded.resize(piece.decoded.len as usize, 0);
        let data = Span { offset: self.wanted.offset - piece.decoded.offset, ..self.wanted }.of(&decoded);
        self.wanted = self.wanted.after(data.len());
        data.to_vec()
    }
}
