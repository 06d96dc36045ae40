//! Splits a byte stream into lines of bounded length.
//!
//! A line ends in CRLF, or in the bare LF that some clients send. An overlong line is reported once, as soon
//! as it exceeds the limit. The rest of it is discarded without being buffered.

use bytes::BytesMut;
use memchr::memchr;

/// One line of input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Line {
    /// The line without its line ending.
    Complete(BytesMut),
    TooLong,
}

/// Buffers input until it is read as lines.
#[derive(Debug)]
pub struct LineReader {
    buffer: BytesMut,
    /// Length of the prefix of `buffer` that is known to contain no line feed.
    scanned: usize,
    discarding: bool,
    line_bytes_max: usize,
}

impl LineReader {
    /// `line_bytes_max` excludes the line ending.
    pub fn new(line_bytes_max: usize) -> Self {
        Self { buffer: BytesMut::new(), scanned: 0, discarding: false, line_bytes_max }
    }

    /// Appends input. Pipelined lines stay in the buffer until they are read, so the caller must stop reading
    /// its socket while [`buffered`](Self::buffered) is large.
    pub fn feed(&mut self, mut bytes: &[u8]) {
        if self.discarding {
            let Some(end) = memchr(b'\n', bytes) else { return };
            self.discarding = false;
            bytes = bytes.get(end + 1..).unwrap_or_default();
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next line, or `None` until more is fed.
    pub fn next_line(&mut self) -> Option<Line> {
        let unscanned = self.buffer.get(self.scanned..).unwrap_or_default();
        let Some(end) = memchr(b'\n', unscanned).map(|at| at + self.scanned) else {
            self.scanned = self.buffer.len();
            // One byte over the limit may be the CR of the line ending.
            let long = self.buffer.len() > self.line_bytes_max.saturating_add(1)
                || self.buffer.len() > self.line_bytes_max && self.buffer.last() != Some(&b'\r');
            if !long {
                return None;
            }

            self.discarding = true;
            self.scanned = 0;
            self.buffer = BytesMut::new();
            return Some(Line::TooLong);
        };

        self.scanned = 0;
        let mut line = self.buffer.split_to(end + 1);
        line.truncate(end);
        if line.last() == Some(&b'\r') {
            line.truncate(end - 1);
        }
        Some(if line.len() > self.line_bytes_max { Line::TooLong } else { Line::Complete(line) })
    }

    /// Returns whether the reader is still discarding an overlong line.
    pub fn is_discarding(&self) -> bool {
        self.discarding
    }

    /// Returns the number of unconsumed input bytes.
    pub fn buffered(&self) -> usize {
        self.buffer.len()
    }

    /// Returns the unconsumed input.
    pub fn unread(&self) -> &[u8] {
        &self.buffer
    }

    /// Removes and returns the buffered input, for commands that are followed by data rather than lines.
    pub fn take_rest(&mut self) -> BytesMut {
        self.scanned = 0;
        self.buffer.split()
    }

    /// Discards the buffered input. Plaintext sent before the TLS handshake must not be used after it (RFC
    /// 3207 §4.2).
    pub fn clear(&mut self) {
        self.scanned = 0;
        self.discarding = false;
        self.buffer = BytesMut::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn lines(reader: &mut LineReader) -> Vec<Option<Vec<u8>>> {
        std::iter::from_fn(|| reader.next_line())
            .map(|line| match line {
                Line::Complete(line) => Some(line.to_vec()),
                Line::TooLong => None,
            })
            .collect()
    }

    #[test]
    fn an_endless_line_is_reported_once_and_not_kept() {
        let mut reader = LineReader::new(10);
        let mut reports = 0;
        for _ in 0..1000 {
            reader.feed(&[b'x'; 1000]);
            reports += lines(&mut reader).len();
            assert!(reader.buffered() <= 1000);
        }
        assert_eq!(reports, 1);
        reader.feed(b"tail\r\nNOOP\r\n");
        assert_eq!(lines(&mut reader), [Some(b"NOOP".to_vec())]);
    }

    #[test]
    fn take_rest_returns_the_input_after_a_line() {
        let mut reader = LineReader::new(10);
        reader.feed(b"DATA\r\nmail");
        assert_eq!(reader.next_line(), Some(Line::Complete(BytesMut::from("DATA"))));
        assert_eq!(&reader.take_rest()[..], b"mail");
        assert_eq!(reader.next_line(), None);
    }

    proptest! {
        #[test]
        fn lines_do_not_depend_on_chunks(text in "[ab\r\n]{0,40}", cuts in proptest::collection::vec(0usize..40, 0..5)) {
            let mut naive: Vec<_> = text.split('\n').collect();
            naive.pop();
            let naive: Vec<_> = naive
                .into_iter()
                .map(|line| line.strip_suffix('\r').unwrap_or(line))
                .map(|line| (line.len() <= 4).then(|| line.as_bytes().to_vec()))
                .collect();
            let mut reader = LineReader::new(4);
            let mut found = Vec::new();
            let mut cuts: Vec<_> = cuts.into_iter().map(|cut| cut.min(text.len())).collect();
            cuts.sort_unstable();
            let mut from = 0;
            for to in cuts.into_iter().chain([text.len()]) {
                reader.feed(&text.as_bytes()[from..to]);
                found.extend(lines(&mut reader));
                from = to;
            }
            // An unterminated last line may already have been reported as too long.
            prop_assert!(found == naive || found.len() == naive.len() + 1 && found.last() == Some(&None));
            prop_assert_eq!(&found[..naive.len()], &naive[..]);
        }
    }
}
