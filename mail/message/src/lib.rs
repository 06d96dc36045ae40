//! Parses RFC 5322 and MIME messages into byte offsets.
//!
//! A message is parsed once into a tree of `MimePart`s that record their positions. Any section, header field or
//! text that a client requests later is then an exact range of the original octets.
//!
//! This crate implements no protocol and does no I/O. Parsing never fails, because real mail is often
//! malformed. Any input is a message, and broken parts are interpreted the way clients have come to expect.
//!
//! Invariants:
//! - Offsets refer to the wire form, in which every line ends in CRLF. `wire.rs` converts stored octets to
//!   it.
//! - Every span lies within the message, and a child's span lies within its parent's body.
//! - Recursion is bounded by [`Limits::depth_max`]. Memory is bounded by the other limits and the input size.

mod address;
pub mod binary;
pub mod binary_encode;
mod charset;
pub mod collation;
pub mod date;
pub mod decode;
mod envelope;
mod footprint;
#[doc(hidden)]
pub mod fuzz;
pub mod header;
pub mod html;
mod ids;
mod mime;
mod parse;
pub mod preview;
pub mod received;
pub mod search;
pub mod section;
pub mod source;
mod subject;
mod text;
mod token;
pub mod wire;
pub mod words;

pub use address::{Address, addresses, author};
pub use envelope::Envelope;
pub use ids::ids;
pub use mime::{ContentType, Disposition, Mime, Param, decoded_param};
pub use parse::{parse, parse_source};
pub use section::SectionKind;
pub use subject::Subject;

use serde::{Deserialize, Serialize};

/// Limits on the cost of parsing one message. Content beyond a limit is still served, but not interpreted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum nesting of multiparts and embedded messages. A part at the last level is a leaf regardless of
    /// its type.
    pub depth_max: usize,
    /// Maximum total number of parts. Later boundary delimiters are treated as text.
    pub parts_max: usize,
    /// The memory of the parts from which on no further part is begun.
    pub tree_bytes_max: usize,
    /// Maximum number of octets scanned for fields in each header.
    pub header_bytes_max: usize,
    /// Maximum number of octets interpreted in each field value.
    pub value_bytes_max: usize,
    /// Maximum number of addresses kept for each envelope field.
    pub addresses_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            depth_max: 100,
            parts_max: 10_000,
            tree_bytes_max: 8 << 20,
            header_bytes_max: 16 << 20,
            value_bytes_max: 256 << 10,
            addresses_max: 10_000,
        }
    }
}

/// A range of wire octets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    pub offset: u64,
    pub len: u64,
}

impl Span {
    pub fn end(self) -> u64 {
        self.offset.saturating_add(self.len)
    }

    /// The span without its first `count` octets.
    pub fn after(self, count: usize) -> Self {
        Self { offset: self.offset.saturating_add(count as u64), len: self.len.saturating_sub(count as u64) }
    }

    /// Returns the octets of this span, truncated if `wire` is too short.
    pub fn of(self, wire: &[u8]) -> &[u8] {
        let start = usize::try_from(self.offset).unwrap_or(usize::MAX).min(wire.len());
        let end = usize::try_from(self.end()).unwrap_or(usize::MAX).min(wire.len());
        wire.get(start..end).unwrap_or_default()
    }
}

/// A whole message: the stored one, or one embedded in a `message/rfc822` part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    pub envelope: Envelope,
    pub root: MimePart,
}

/// One node of the MIME tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MimePart {
    pub mime: Mime,
    /// The header, including its final blank line.
    pub header: Span,
    /// Starts directly after the header. Excludes the CRLF before the next delimiter (RFC 2046 §5.1.1).
    pub body: Span,
    /// Number of line endings in the body.
    pub lines: u64,
    pub content: Content,
}

impl MimePart {
    /// This part and all parts in it, in the order of the message. Embedded messages are included.
    pub(crate) fn walk(&self) -> impl Iterator<Item = &Self> {
        let mut todo = vec![self];
        std::iter::from_fn(move || {
            let part = todo.pop()?;
            match &part.content {
                Content::Leaf => {}
                Content::Multipart(children) => todo.extend(children.iter().rev()),
                Content::Message(inner) => todo.push(&inner.root),
            }
            Some(part)
        })
    }

    /// Returns the span that covers the header and the body.
    pub fn span(&self) -> Span {
        Span { offset: self.header.offset, len: self.header.len + self.body.len }
    }
}

/// The structure of a part's body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    Leaf,
    /// Never empty. A multipart without delimiters has its whole body as one text part with no header.
    Multipart(Vec<MimePart>),
    Message(Box<Message>),
}
