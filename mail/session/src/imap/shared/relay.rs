//! Relays the responses of a shared-mailbox session to a forwarded command.
//!
//! Invariants:
//! - Responses are streamed byte for byte. The tagged response ends the relay and is returned to the caller.
//! - BYE is dropped, because it ends only the shared-mailbox session.

use bytes::{Bytes, BytesMut};
use codec::imap::Tag;

use crate::imap::boundary::Boundary;

const BYE: &[u8] = b"* BYE ";
/// Limit for the tagged response, which is buffered in full. Only a list of UIDs can make it long.
const TAGGED_BYTES_MAX: usize = 1 << 20;

/// Relay state for the responses to one command.
pub(in crate::imap) struct ResponseRelay {
    /// The command's tag, followed by a space.
    tag: Vec<u8>,
    boundary: Boundary,
    /// The start of the current response, buffered until it can be classified.
    head: BytesMut,
    at: RelayPhase,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RelayPhase {
    Head,
    Passing,
    Dropping,
    Tagged,
}

/// The tagged response to a forwarded command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::imap) struct Tagged {
    /// The whole line, including the tag and CRLF.
    pub(in crate::imap) line: Bytes,
    /// The text after the tag.
    pub(in crate::imap) text: String,
}

impl Tagged {
    pub(in crate::imap) fn is_ok(&self) -> bool {
        self.text.starts_with("OK")
    }

    /// The metric label for the status.
    pub(in crate::imap) fn result(&self) -> &'static str {
        match self.text.split(' ').next() {
            Some("OK") => "ok",
            Some("NO") => "no",
            Some(_) | None => "bad",
        }
    }
}

impl ResponseRelay {
    pub(in crate::imap) fn new(tag: &Tag) -> Self {
        let tag = format!("{} ", tag.as_str()).into_bytes();
        Self { tag, boundary: Boundary::default(), head: BytesMut::new(), at: RelayPhase::Head }
    }

    /// Whether every response relayed so far is complete.
    pub(in crate::imap) fn is_between_responses(&self) -> bool {
        self.at != RelayPhase::Passing
    }

    /// Relays `octets` to `out`. Returns the tagged response once it is complete, and ignores any bytes after
    /// it.
    pub(in crate::imap) fn feed(&mut self, mut octets: &[u8], out: &mut BytesMut) -> Option<Tagged> {
        while !octets.is_empty() {
            let count = match self.at {
                RelayPhase::Passing => {
                    let count = self.boundary.feed_response(octets);
                    out.extend_from_slice(octets.get(..count)?);
                    if self.boundary.is_between_responses() {
                        self.at = RelayPhase::Head;
                    }
                    count
                }
                RelayPhase::Head | RelayPhase::Dropping | RelayPhase::Tagged => {
                    let end = memchr::memchr(b'\n', octets).map_or(octets.len(), |end| end + 1);
                    let wanted = if self.at == RelayPhase::Head { self.bytes_needed().min(end) } else { end };
                    self.head.extend_from_slice(octets.get(..wanted)?);
                    if let Some(tagged) = self.process_head(out) {
                        return Some(tagged);
                    }
                    wanted
                }
            };

            octets = octets.get(count..)?;
        }
        None
    }

    /// The number of bytes still needed to classify the current response.
    fn bytes_needed(&self) -> usize {
        self.tag.len().max(BYE.len()).saturating_sub(self.head.len()).max(1)
    }

    /// Classifies the buffered response, then relays, drops or returns it.
    fn process_head(&mut self, out: &mut BytesMut) -> Option<Tagged> {
        let is_whole = self.head.ends_with(b"\n");
        if self.at == RelayPhase::Head && (is_whole || self.head.len() >= self.tag.len().max(BYE.len())) {
            self.at = if self.head.starts_with(&self.tag) {
                RelayPhase::Tagged
            } else if self.head.starts_with(BYE) {
                RelayPhase::Dropping
            } else {
                RelayPhase::Passing
            };
        }

        match self.at {
            RelayPhase::Passing => {
                let head = std::mem::take(&mut self.head);
                self.boundary.feed(&head);
                out.extend_from_slice(&head);
                if self.boundary.is_between_responses() {
                    self.at = RelayPhase::Head;
                }
            }
            RelayPhase::Dropping if is_whole => {
                self.head.clear();
                self.at = RelayPhase::Head;
            }
            RelayPhase::Tagged if is_whole || self.head.len() > TAGGED_BYTES_MAX => {
                let line = std::mem::take(&mut self.head).freeze();
                let text = String::from_utf8_lossy(line.get(self.tag.len()..).unwrap_or_default());
                return Some(Tagged { text: text.trim_end().to_owned(), line });
            }
            RelayPhase::Head | RelayPhase::Dropping | RelayPhase::Tagged => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the relayed output and the tagged text, and checks that they do not depend on chunk size.
    fn relayed(tag: &str, output: &str) -> (String, Option<String>) {
        let of = |size: usize| {
            let mut relayed = ResponseRelay::new(&Tag::new(tag.as_bytes()).unwrap());
            let mut out = BytesMut::new();
            let tagged = output.as_bytes().chunks(size).find_map(|piece| relayed.feed(piece, &mut out));
            (String::from_utf8(out.to_vec()).unwrap(), tagged.map(|tagged| tagged.text))
        };
        let whole = of(output.len());
        for size in 1..output.len() {
            assert_eq!(of(size), whole, "in pieces of {size}");
        }
        whole
    }

    #[test]
    fn output_is_relayed_up_to_the_tagged_response() {
        let output = "* 1 EXISTS\r\n* 1 FETCH (BODY[] {9}\r\na1 OK no\r UID 3)\r\n+ idling\r\na1 OK [READ-WRITE] done\r\n";
        let (passed, tagged) = relayed("a1", output);
        assert_eq!(passed, output.split_inclusive("idling\r\n").next().unwrap());
        assert_eq!(tagged.as_deref(), Some("OK [READ-WRITE] done"));
    }

    #[test]
    fn a_long_tag_and_short_responses_are_told_apart() {
        let (passed, tagged) =
            relayed("a-very-long-tag", "* X\r\n* Y\r\na-very-long NO x\r\na-very-long-tag NO y\r\n");
        assert_eq!(passed, "* X\r\n* Y\r\na-very-long NO x\r\n");
        assert_eq!(tagged.as_deref(), Some("NO y"));
    }

    #[test]
    fn bye_is_not_relayed() {
        assert_eq!(relayed("a", "* 1 EXISTS\r\n* BYE moved\r\n"), ("* 1 EXISTS\r\n".to_owned(), None));
    }
}
