//! Encodes the content that follows DATA.
//!
//! Invariant: every CR and LF goes out as part of a CRLF, and dots are stuffed after that. So no MTA can find an end, or
//! a second message, within the content.

use bytes::BytesMut;

use crate::pop3::DotStuffer;

#[derive(Default)]
pub struct ContentEncoder {
    is_after_cr: bool,
    stuffer: DotStuffer,
}

impl ContentEncoder {
    pub fn push(&mut self, chunk: &[u8]) -> BytesMut {
        let mut out = BytesMut::new();
        for piece in chunk.split_inclusive(|byte| matches!(byte, b'\r' | b'\n')) {
            match piece {
                b"\n" if self.is_after_cr => {}
                [text @ .., b'\r' | b'\n'] => {
                    self.stuffer.push(text, &mut out);
                    self.stuffer.push(b"\r\n", &mut out);
                }
                text => self.stuffer.push(text, &mut out),
            }
            self.is_after_cr = piece.ends_with(b"\r");
        }
        out
    }

    /// The final dot.
    pub fn finish(self) -> BytesMut {
        let mut out = BytesMut::new();
        self.stuffer.finish(&mut out);
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_kind_of_line_end_makes_a_dot_final_in_chunks_of_any_size() {
        for size in 1..8 {
            let mut encoder = ContentEncoder::default();
            let mut out: Vec<u8> =
                b"a\r\n.\r\nb\n.\nc\r.\r\r\nd".chunks(size).flat_map(|chunk| encoder.push(chunk)).collect();
            out.extend(encoder.finish());
            assert_eq!(out, b"a\r\n..\r\nb\r\n..\r\nc\r\n..\r\n\r\nd\r\n.\r\n");
        }
    }
}
