//! The parts of a message, in the order in which scripts go through them: each before those that lie in it (RFC 5703 §3).

use std::sync::Arc;

use memchr::memmem;
use message::decode::{Text as Charset, Transfer, charset};
use message::{Content, Limits, Mime, Span, parse};

use crate::run::Run;
use crate::{Mistake, html, text};

/// Octets of one part that scripts see, decoded.
pub(crate) const PART_BYTES_MAX: usize = 4 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Leaf,
    Multipart,
    /// The next part is the message that it holds.
    Message,
}

pub(crate) struct Part {
    pub(crate) mime: Mime,
    pub(crate) kind: Kind,
    pub(crate) header: Span,
    pub(crate) body: Span,
    /// Of a multipart: its body before the first part and after the last, delimiter lines included.
    margins: [Span; 2],
    /// The first part behind this one that does not lie in it.
    pub(crate) end: usize,
}

impl Part {
    /// False if the header is not followed by an empty line. An empty body is a body (RFC 5173 §4).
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

    /// Transfer encoding and charset undone.
    pub(crate) fn decoded(&self, octets: &[u8]) -> String {
        let declared = self.mime.content_type.param("charset");
        let mut charset = Charset::new(charset(declared.unwrap_or(b"utf-8")));
        let mut value = String::new();
        Transfer::named(self.mime.encoding.as_deref()).decode(self.body.of(octets), &mut |piece| {
            value.push_str(charset.push(piece, false));
            value.len() < PART_BYTES_MAX
        });
        value.push_str(charset.push(b"", true));
        text::cut(&value, PART_BYTES_MAX).to_owned()
    }

    /// What a reader sees of a text.
    pub(crate) fn shown(&self, octets: &[u8]) -> String {
        let value = self.decoded(octets);
        if self.mime.content_type.is("text", "html") { html::shown(&value) } else { value }
    }
}

impl Run<'_> {
    /// All parts; the first is the message itself. They are found once.
    pub(crate) fn parts(&mut self) -> Result<Arc<[Part]>, Mistake> {
        if let Some(parts) = &self.parts {
            return Ok(Arc::clone(parts));
        }
        self.pass(4 * self.mail.octets.len())?;
        let mut parts = Vec::new();
        flatten(parse(self.mail.octets, &Limits::default()).root, &mut parts);
        let parts: Arc<[Part]> = parts.into();
        self.parts = Some(Arc::clone(&parts));
        Ok(parts)
    }
}

/// Depth is bounded by what `parse` allows.
fn flatten(part: message::Part, parts: &mut Vec<Part>) {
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
    parts.push(Part { mime: part.mime, kind, header: part.header, body: part.body, margins, end: at });
    children.into_iter().for_each(|child| flatten(child, parts));
    let end = parts.len();
    if let Some(part) = parts.get_mut(at) {
        part.end = end;
    }
}
