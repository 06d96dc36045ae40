//! Access to a message's wire octets in pieces, so that parsing and searching do not need all of it in memory.

use crate::Span;

/// A piece has at least this many octets, unless the message ends before.
pub const PIECE_BYTES_MIN: usize = 4096;

/// The wire octets of one message.
pub trait Source {
    /// Returns the octets from `offset` on: at least [`PIECE_BYTES_MIN`], or all that remain.
    ///
    /// A source that cannot be read returns nothing, and reports the failure to its owner.
    fn piece(&mut self, offset: u64) -> &[u8];

    /// Returns the first piece of `span`.
    fn piece_of(&mut self, span: Span) -> &[u8] {
        if span.len == 0 { b"" } else { Span { offset: 0, ..span }.of(self.piece(span.offset)) }
    }

    /// Copies the octets of `span`, but at most `bytes_max`.
    fn copy(&mut self, span: Span, bytes_max: usize) -> Vec<u8> {
        let (mut octets, mut rest) = (Vec::new(), Span { len: span.len.min(bytes_max as u64), ..span });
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
