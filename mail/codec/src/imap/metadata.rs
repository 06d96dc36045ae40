//! Types and response encoding for METADATA (RFC 5464) and LIST-METADATA (RFC 9590).
//!
//! Entry names are kept and echoed as the client wrote them. The session validates them.

use bytes::BytesMut;
use model::MailboxName;

use super::encode::{Encoder, astring, crlf, put, string};
use super::mailbox::WireMailbox;

/// GETMETADATA (RFC 5464 §4.2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GetMetadata {
    /// Empty for server metadata.
    pub mailbox: WireMailbox,
    /// Longer values are omitted and reported with LONGENTRIES (RFC 5464 §4.2.1).
    pub max_size: Option<u32>,
    pub depth: Depth,
    /// Never empty.
    pub entries: Vec<String>,
}

/// How many levels below each requested entry to return (RFC 5464 §4.2.2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Depth {
    #[default]
    Zero,
    One,
    Infinity,
}

impl Depth {
    pub const ALL: [Self; 3] = [Self::Zero, Self::One, Self::Infinity];

    /// Returns the IMAP keyword.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Zero => "0",
            Self::One => "1",
            Self::Infinity => "infinity",
        }
    }

    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|depth| depth.as_str().eq_ignore_ascii_case(text))
    }
}

/// SETMETADATA (RFC 5464 §4.3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetMetadata {
    /// Empty for server metadata.
    pub mailbox: WireMailbox,
    /// Entry names and their new values; never empty. `None` removes the entry.
    pub values: Vec<(String, Option<Vec<u8>>)>,
}

/// One entry in a METADATA response. A response has at least one entry.
#[derive(Clone, Copy, Debug)]
pub struct MetadataValue<'a> {
    pub entry: &'a str,
    pub value: Option<&'a [u8]>,
    pub is_first: bool,
    pub is_last: bool,
}

impl Encoder<'_> {
    /// Writes the next entry of `* METADATA mailbox (entry value ...)`. `mailbox` is `None` for server
    /// metadata.
    pub fn metadata(&mut self, mailbox: Option<&MailboxName>, value: MetadataValue<'_>) {
        if value.is_first {
            put(self.buffer(), "* METADATA ");
            match mailbox {
                Some(name) => self.mailbox(name),
                None => put(self.buffer(), "\"\""),
            }
            put(self.buffer(), " (");
        } else {
            put(self.buffer(), " ");
        }

        let out = self.buffer();
        put(out, astring(value.entry));
        put(out, " ");
        match value.value {
            Some(value) => string8(out, value),
            None => put(out, "NIL"),
        }

        if value.is_last {
            put(out, ")");
            crlf(out);
        }
    }
}

/// Writes a string, or a `literal8` if the value contains NUL (RFC 3516 §4.4).
fn string8(out: &mut BytesMut, bytes: &[u8]) {
    if memchr::memchr(0, bytes).is_some() {
        put(out, format_args!("~{{{}}}\r\n", bytes.len()));
        out.extend_from_slice(bytes);
    } else {
        string(out, bytes);
    }
}
