//! Flattens a message's MIME tree into the order in which scripts visit it, with each part before its
//! descendants (RFC 5703 §3).

use std::sync::Arc;

use memchr::memmem;
use message::decode::{CharsetDecoder as Charset, TransferEncoding, charset};
use message::{Content, Limits, Mime, Span, html, parse};

use crate::run::Run;
use crate::{MESSAGE_BYTES_MAX, SieveError};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Leaf,
    Multipart,
    /// The next entry in the list is the embedded message.
    Message,
}

pub(crate) struct FlatPart {
    pub(crate) mime: Mime,
    pub(crate) kind: Kind,
    pub(crate) header: Span,
    pub(crate) body: Span,
    /// For a multipart, the text before the first child and after the last, including the delimiter lines.
    margins: [Span; 2],
    /// The index just past this part's last descendant.
    pub(crate) end: usize,
}

impl FlatPart {
    /// Returns `false` if no blank line follows the header. An empty body still counts as a body (RFC 5173
    /// §4).
    pub(crate) fn has_body(&self, octets: &[u8]) -> bool {
        let header = self.header.of(octets);
        self.body.len > 0 || header == b"\r\n" || header.ends_with(b"\n\r\n")
    }

    /// The prologue and the epilogue of a multipart (RFC 2046 §5.1.1). Without delimiters, all of it is prologue.
    pub(crate) fn prologue_and_epilogue<'a>(&self, octets: &'a [u8]) -> [&'a [u8]; 2] {
        let [before, after] = self.margins.map(|margin| margin.of(octets));
        let Some(before) = before.strip_suffix(b"\r\n") else { return [self.body.of(octets), b""] };
        let after = after.strip_prefix(b"\r\n").unwrap_or(after);
        [
            memmem::rfind(before, b"\r\n").map_or(b"", |at| &before[..at]),
            memmem::find(after, b"\r\n").map_or(b"", |at| &after[at + 2..]),
        ]
    }

    /// Returns the body with its transfer encoding and charset decoded.
    pub(crate) fn decoded(&self, octets: &[u8]) -> String {
        let declared = self.mime.content_type.param("charset");
        let mut charset = Charset::new(charset(declared.unwrap_or(b"utf-8")));
        let mut value = String::new();
        TransferEncoding::named(self.mime.encoding.as_deref()).decode(self.body.of(octets), &mut |piece| {
            value.push_str(charset.push(piece, false));
            true
        });
        value.push_str(charset.push(b"", true));
        value
    }

    /// Returns the decoded body, with markup removed if it is HTML.
    pub(crate) fn visible_text(&self, octets: &[u8]) -> String {
        let value = self.decoded(octets);
        if self.mime.content_type.is("text", "html") { html::visible_text(&value) } else { value }
    }
}

impl Run<'_> {
    /// Returns all parts, starting with the message itself. The message is parsed on the first call.
    pub(crate) fn parts(&mut self) -> Result<Arc<[FlatPart]>, SieveError> {
        if let Some(parts) = &self.parts {
            return Ok(Arc::clone(parts));
        }
        if self.mail.octets.len() >= MESSAGE_BYTES_MAX {
            return Err(self.failure("the message is too large for a test of its body"));
        }

        self.charge_scan(4 * self.mail.octets.len())?;
        let mut parts = Vec::new();
        flatten(parse(self.mail.octets, &Limits::default()).root, &mut parts);
        let parts: Arc<[FlatPart]> = parts.into();
        self.parts = Some(Arc::clone(&parts));
        Ok(parts)
    }
}

/// Appends `part` and its descendants. The parser's depth limit bounds the recursion.
fn flatten(part: message::MimePart, parts: &mut Vec<FlatPart>) {
    let (kind, children) = match part.content {
        Content::Leaf => (Kind::Leaf, Vec::new()),
        Content::Multipart(children) => (Kind::Multipart, children),
        Content::Message(inner) => (Kind::Message, vec![inner.root]),
    };
    let between = |offset: u64, end: u64| Span { offset, len: end.saturating_sub(offset) };
    let margins = children.first().zip(children.last()).map_or_else(Default::default, |(first, last)| {
        [between(part.body.offset, first.header.offset), between(last.body.end(), part.body.end())]
    });

    let at = parts.len();
    parts.push(FlatPart { mime: part.mime, kind, header: part.header, body: part.body, margins, end: at });
    for child in children {
        flatten(child, parts);
    }

    let end = parts.len();
    if let Some(part) = parts.get_mut(at) {
        part.end = end;
    }
}
