//! Reads the content that a client sends after DATA, with the tolerance of an MTA.
//!
//! An LF ends a line, together with any CRs before it. Libraries such as Python's `smtplib` stuff a dot after a bare LF, so
//! every line loses its leading dot. Any other CR becomes a space, as in Postfix.
//!
//! Invariants:
//! - The output has CR and LF only as CRLF.
//! - Only a dot between two CRLFs ends the content. A dot next to a bare LF is text, so a message cannot contain a second one.

use bytes::BytesMut;

/// How many CRs can belong to one line end. This bounds the output of a single byte.
const CARRIAGE_RETURNS_MAX: usize = 998;

#[derive(Default)]
pub struct ContentReader {
    line: LineSoFar,
    /// The CRs that have been read but not written.
    carriage_returns: usize,
    last_end: LineEnd,
    has_misplaced_end: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum LineSoFar {
    #[default]
    Empty,
    /// The dot has not been written.
    Dot,
    Text,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum LineEnd {
    #[default]
    Crlf,
    BareLf,
}

impl ContentReader {
    /// Appends the text of `input` to `out`. Once the content ends, returns how many bytes of `input` belong to it.
    pub fn push(&mut self, input: &[u8], out: &mut BytesMut) -> Option<usize> {
        for (index, &byte) in input.iter().enumerate() {
            match byte {
                b'\n' if self.is_at_final_dot() => return Some(index + 1),
                b'\n' => self.end_line(out),
                b'\r' if self.carriage_returns < CARRIAGE_RETURNS_MAX => self.carriage_returns += 1,
                b'\r' => self.write(b' ', out),
                b'.' if self.line == LineSoFar::Empty && self.carriage_returns == 0 => {
                    self.line = LineSoFar::Dot
                }
                _ => {
                    out.resize(out.len() + std::mem::take(&mut self.carriage_returns), b' ');
                    self.write(byte, out);
                }
            }
        }
        None
    }

    /// Whether a dot and CRLF have followed a bare LF. The client takes that for the end, or is hiding a second message.
    pub fn has_misplaced_end(&self) -> bool {
        self.has_misplaced_end
    }

    fn is_at_final_dot(&self) -> bool {
        self.last_end == LineEnd::Crlf && self.line == LineSoFar::Dot && self.carriage_returns > 0
    }

    fn write(&mut self, byte: u8, out: &mut BytesMut) {
        out.extend_from_slice(&[byte]);
        self.line = LineSoFar::Text;
    }

    fn end_line(&mut self, out: &mut BytesMut) {
        if self.line == LineSoFar::Dot {
            out.extend_from_slice(b".");
        }
        out.extend_from_slice(b"\r\n");

        let last_end = if self.carriage_returns > 0 { LineEnd::Crlf } else { LineEnd::BareLf };
        let has_misplaced_end =
            self.has_misplaced_end || (self.line == LineSoFar::Dot && last_end == LineEnd::Crlf);
        *self = Self { last_end, has_misplaced_end, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the text and the input after the content.
    fn read(input: &str, chunk_size: usize) -> (BytesMut, &str) {
        let mut reader = ContentReader::default();
        let mut text = BytesMut::new();
        for (index, chunk) in input.as_bytes().chunks(chunk_size).enumerate() {
            if let Some(end) = reader.push(chunk, &mut text) {
                return (text, &input[index * chunk_size + end..]);
            }
        }
        panic!("{input:?} has no end");
    }

    #[test]
    fn line_ends_and_dots_are_read_alike_in_chunks_of_any_size() {
        for (content, text) in [
            ("", ""),
            ("a\r\n..b\r\n.c\r\n", "a\r\n.b\r\nc\r\n"),
            ("a\n..profile\n\r\n", "a\r\n.profile\r\n\r\n"),
            ("A: b\r\r\nC: d\r\r\n\r\r\n", "A: b\r\nC: d\r\n\r\n"),
            ("a\n.\r\nb\r\n.\nc\n.\nd\r\n", "a\r\n.\r\nb\r\n.\r\nc\r\n.\r\nd\r\n"),
            ("a\r.\r\n\r.\r\nb\r\rc\r\n", "a .\r\n .\r\nb  c\r\n"),
        ] {
            let input = format!("{content}.\r\nQUIT\r\n");
            for chunk_size in 1..=input.len() {
                assert_eq!(read(&input, chunk_size), (text.into(), "QUIT\r\n"), "{content:?}");
            }
        }
    }

    #[test]
    fn endless_carriage_returns_count_as_text() {
        let mut text = BytesMut::new();
        assert_eq!(ContentReader::default().push(&[b'\r'; 5000], &mut text), None);
        assert_eq!(text.len(), 5000 - CARRIAGE_RETURNS_MAX);
    }
}
