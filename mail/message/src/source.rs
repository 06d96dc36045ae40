//! Chunked access to a message's wire octets, so that parsing and searching need not load all of it.

use crate::Span;

/// Minimum size of a chunk, except at the end of the message.
pub const PIECE_BYTES_MIN: usize = 4096;

/// The wire octets of one message.
pub trait Source {
    /// Returns the octets starting at `offset`: at least [`PIECE_BYTES_MIN`], or all that remain.
    ///
    /// On a read error, a source returns an empty slice and reports the error separately to the code that
    /// created it.
    fn piece(&mut self, offset: u64) -> &[u8];

    /// Returns the first chunk of `span`.
    fn piece_of(&mut self, span: Span) -> &[u8] {
        if span.len == 0 { b"" } else { Span { offset: 0, ..span }.of(self.piece(span.offset)) }
    }

    /// Copies the octets of `span`, but at most `bytes_max`.
    fn copy(&mut self, span: Span, bytes_max: usize) -> Vec<u8> {
        let mut octets = Vec::new();
        let mut rest = Span { len: span.len.min(bytes_max as u64), ..span };
        while let piece @ [_, ..] = self.piece_of(rest) {
            octets.extend_from_slice(piece);
            rest = rest.after(piece.len());
        }
        octets
    }
}

impl Source for &[u8] {
    fn piece(&mut self, offset: u64) -> &[u8] {
        Span { offset, len: u64::MAX }.of(self)
    }
}
