//! Finds response boundaries in a relayed IMAP stream.
//!
//! A node that proxies a session to the account's owner does not parse the responses. If the owner dies, the
//! proxy must know whether it can send its own BYE, or whether the client would read that as part of a
//! message.

use memchr::memchr;

/// Longest line suffix that can announce a literal: `{18446744073709551615}` plus CRLF.
const TAIL_BYTES_MAX: usize = 24;

/// Tracks response boundaries in the output of an IMAP server.
#[derive(Debug, Default)]
pub struct Boundary {
    /// The last bytes of the current line.
    tail: Vec<u8>,
    /// Bytes remaining in the current literal.
    literal: u64,
    /// True if a response has started and not ended.
    within: bool,
}

impl Boundary {
    /// Consumes server output.
    pub fn feed(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let count = self.feed_response(bytes);
            bytes = bytes.get(count..).unwrap_or_default();
        }
    }

    /// Consumes bytes up to the end of one response, and returns how many it consumed.
    pub(super) fn feed_response(&mut self, bytes: &[u8]) -> usize {
        let mut taken = 0;
        while let Some(rest) = bytes.get(taken..).filter(|rest| !rest.is_empty()) {
            if self.literal > 0 {
                let count = usize::try_from(self.literal).unwrap_or(usize::MAX).min(rest.len());
                self.literal -= count as u64;
                taken += count;
                continue;
            }

            let end = memchr(b'\n', rest);
            let line = rest.get(..end.map_or(rest.len(), |end| end + 1)).unwrap_or_default();
            self.update_tail(line);
            self.within = true;
            taken += line.len();

            if end.is_some() {
                self.literal = literal_len(&self.tail).unwrap_or(0);
                self.within = literal_len(&self.tail).is_some();
                self.tail.clear();
                if !self.within {
                    break;
                }
            }
        }
        taken
    }

    /// Whether a response may begin here.
    pub fn is_between_responses(&self) -> bool {
        !self.within
    }

    /// Remembers the last octets of the line.
    fn update_tail(&mut self, line: &[u8]) {
        let from = line.len().saturating_sub(TAIL_BYTES_MAX);
        self.tail.extend_from_slice(line.get(from..).unwrap_or_default());
        let surplus = self.tail.len().saturating_sub(TAIL_BYTES_MAX);
        self.tail.drain(..surplus);
    }
}

/// The length in `{123}` at the end of a line (RFC 3501 §4.3).
fn literal_len(line: &[u8]) -> Option<u64> {
    let line = line.strip_suffix(b"}\r\n")?;
    let open = line.iter().rposition(|byte| *byte == b'{')?;
    let digits = std::str::from_utf8(line.get(open + 1..)?).ok()?;
    digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the offsets of all boundaries, and checks that they do not depend on chunk size.
    fn boundaries(text: &str) -> Vec<usize> {
        let all = |step: usize| {
            let mut boundary = Boundary::default();
            let mut found = Vec::new();
            for (index, piece) in text.as_bytes().chunks(step).enumerate() {
                boundary.feed(piece);
                if boundary.is_between_responses() {
                    found.push(index * step + piece.len());
                }
            }
            found
        };
        let found = all(1);
        for step in 2..9 {
            let coarse: Vec<_> =
                found.iter().copied().filter(|at| at % step == 0 || *at == text.len()).collect();
            assert_eq!(all(step), coarse, "in pieces of {step}");
        }
        found
    }

    #[test]
    fn responses_end_with_their_lines_and_not_within_a_literal() {
        assert_eq!(boundaries("* 1 EXISTS\r\na OK done\r\n"), [12, 23]);
        let fetch = "* 1 FETCH (BODY[] {8}\r\nab\r\ncd\r\n UID 3)\r\n* 2 EXISTS\r\n";
        assert_eq!(boundaries(fetch), [fetch.len() - 12, fetch.len()]);
        let nested = "* 1 FETCH (A {3}\r\n{1} B {0}\r\n)\r\n";
        assert_eq!(boundaries(nested), [nested.len()]);
    }

    #[test]
    fn braces_without_a_valid_length_are_not_literals() {
        assert_eq!(boundaries("* OK {x}\r\n* OK {}\r\n* OK }\r\n").len(), 3);
        assert_eq!(boundaries("* OK {99999999999999999999999}\r\n").len(), 1);
    }

    #[test]
    fn the_start_of_the_stream_is_a_boundary() {
        assert!(Boundary::default().is_between_responses());
    }
}
