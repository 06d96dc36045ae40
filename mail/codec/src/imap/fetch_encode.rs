//! Encodes FETCH responses one item at a time, so that message data is streamed rather than buffered.

use std::fmt;

use bytes::BytesMut;
use model::{MessageId, ModSeq, Uid};

use super::date::DateTime;
use super::encode::{astring, list, number, octets, put, string};
use super::fetch::{FetchItem, Section, SectionText};

/// Writes one `* n FETCH (...)` response. The caller may flush the buffer between any two calls.
///
/// Call [`begin`](Self::begin), write each item once, then call [`end`](Self::end).
#[derive(Debug)]
#[must_use = "an unfinished FETCH response corrupts the protocol stream"]
pub struct FetchWriter {
    items: usize,
    /// Octets of the current literal that remain to be written.
    remaining: u64,
    /// Whether the current literal may contain NUL.
    is_binary: bool,
}

impl FetchWriter {
    /// Starts the response for the message with this sequence number.
    pub fn begin(out: &mut BytesMut, sequence: u32) -> Self {
        Self::start(out, sequence, b" FETCH (")
    }

    /// Starts a UIDFETCH response (RFC 9586).
    pub fn begin_by_uid(out: &mut BytesMut, uid: Uid) -> Self {
        Self::start(out, uid.get(), b" UIDFETCH (")
    }

    fn start(out: &mut BytesMut, message: u32, name: &[u8]) -> Self {
        out.extend_from_slice(b"* ");
        number(out, message.into());
        out.extend_from_slice(name);
        Self { items: 0, remaining: 0, is_binary: false }
    }

    /// Ends the response. Returns `false` if a literal is incomplete. The caller must then close the
    /// connection, or the client would read later responses as literal data.
    pub fn end(self, out: &mut BytesMut) -> bool {
        out.extend_from_slice(b")\r\n");
        self.remaining == 0
    }

    pub fn uid(&mut self, out: &mut BytesMut, uid: Uid) {
        self.item(out, "UID ");
        number(out, uid.get().into());
    }

    /// Writes FLAGS from the flag names, adding `\Recent` if `recent` is set.
    pub fn flags<'f>(&mut self, out: &mut BytesMut, flags: impl Iterator<Item = &'f str>, recent: bool) {
        self.item(out, "FLAGS ");
        list(out, flags.chain(recent.then_some("\\Recent")), |out, name| {
            out.extend_from_slice(name.as_bytes())
        });
    }

    pub fn internal_date(&mut self, out: &mut BytesMut, date: DateTime) {
        self.item(out, "INTERNALDATE ");
        put(out, format_args!("\"{date}\""));
    }

    pub fn save_date(&mut self, out: &mut BytesMut, date: DateTime) {
        self.item(out, "SAVEDATE ");
        put(out, format_args!("\"{date}\""));
    }

    pub fn rfc822_size(&mut self, out: &mut BytesMut, size: u64) {
        self.item(out, "RFC822.SIZE ");
        number(out, size);
    }

    pub fn modseq(&mut self, out: &mut BytesMut, modseq: ModSeq) {
        self.item(out, "MODSEQ (");
        number(out, modseq.0);
        out.extend_from_slice(b")");
    }

    pub fn email_id(&mut self, out: &mut BytesMut, id: MessageId) {
        self.item(out, "EMAILID ");
        put(out, format_args!("({id})"));
    }

    /// Writes THREADID. `None` becomes NIL, which means that threading is not supported (RFC 8474 §5.2).
    pub fn thread_id(&mut self, out: &mut BytesMut, id: Option<&str>) {
        self.item(out, "THREADID ");
        match id {
            Some(id) => put(out, format_args!("({id})")),
            None => put(out, "NIL"),
        }
    }

    pub fn preview(&mut self, out: &mut BytesMut, text: &[u8]) {
        self.item(out, "PREVIEW ");
        string(out, text);
    }

    /// `name` is in its wire form.
    pub fn mailbox(&mut self, out: &mut BytesMut, name: &str) {
        self.item(out, "X-MAILBOX ");
        put(out, astring(name));
    }

    pub fn real_uid(&mut self, out: &mut BytesMut, uid: Uid) {
        self.item(out, "X-REAL-UID ");
        number(out, uid.get().into());
    }

    pub fn snippet(&mut self, out: &mut BytesMut, text: &[u8]) {
        self.item(out, "SNIPPET (FUZZY ");
        string(out, text);
        put(out, ")");
    }

    pub fn binary_size(&mut self, out: &mut BytesMut, item: &FetchItem, size: u64) {
        self.item(out, "");
        put(out, format_args!("{} {size}", ResponseName(item)));
    }

    /// Like [`Self::octets_begin`], for data that contains NUL (RFC 3516 §4.3).
    pub fn binary_begin(&mut self, out: &mut BytesMut, item: &FetchItem, length: u64) {
        self.item(out, "");
        put(out, format_args!("{} ~{{{length}}}\r\n", ResponseName(item)));
        self.remaining = length;
        self.is_binary = true;
    }

    /// Writes NIL for a section that the message does not have.
    pub fn octets_nil(&mut self, out: &mut BytesMut, item: &FetchItem) {
        self.item(out, "");
        put(out, format_args!("{} NIL", ResponseName(item)));
    }

    /// Starts a literal of `length` octets for `item`. The caller must write all of them with `octets` before
    /// writing anything else.
    pub fn octets_begin(&mut self, out: &mut BytesMut, item: &FetchItem, length: u64) {
        self.item(out, "");
        put(out, format_args!("{} {{{length}}}\r\n", ResponseName(item)));
        self.remaining = length;
        self.is_binary = false;
    }

    /// Writes a chunk of the current literal. Data beyond the announced length is dropped.
    pub fn octets(&mut self, out: &mut BytesMut, chunk: &[u8]) {
        let count = usize::try_from(self.remaining).map_or(chunk.len(), |owed| chunk.len().min(owed));
        let chunk = chunk.get(..count).unwrap_or_default();
        if self.is_binary {
            out.extend_from_slice(chunk);
        } else {
            octets(out, chunk);
        }
        self.remaining = self.remaining.saturating_sub(count as u64);
    }

    /// Returns how many octets of the current literal remain to be written.
    pub fn remaining_octets(&self) -> u64 {
        self.remaining
    }

    /// Starts an item: writes a separating space if needed, then `begin`.
    pub(super) fn item(&mut self, out: &mut BytesMut, begin: &str) {
        debug_assert!(self.remaining == 0, "the previous literal is incomplete");
        if self.items > 0 {
            out.extend_from_slice(b" ");
        }
        self.items += 1;
        out.extend_from_slice(begin.as_bytes());
    }
}

/// Formats an item's name for the response: `BODY.PEEK[1]<10.20>` becomes `BODY[1]<10>`.
pub(super) struct ResponseName<'a>(pub(super) &'a FetchItem);

impl fmt::Display for ResponseName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            FetchItem::Section { section, partial, .. } => match partial {
                Some(partial) => write!(f, "BODY[{section}]<{}>", partial.offset),
                None => write!(f, "BODY[{section}]"),
            },
            FetchItem::Binary { section, partial, .. } => match partial {
                Some(partial) => write!(f, "BINARY[{section}]<{}>", partial.offset),
                None => write!(f, "BINARY[{section}]"),
            },
            FetchItem::BinarySize(section) => write!(f, "BINARY.SIZE[{section}]"),
            FetchItem::Preview => f.write_str("PREVIEW"),
            FetchItem::Snippet => f.write_str("SNIPPET"),
            FetchItem::Uid => f.write_str("UID"),
            FetchItem::Flags => f.write_str("FLAGS"),
            FetchItem::InternalDate => f.write_str("INTERNALDATE"),
            FetchItem::SaveDate => f.write_str("SAVEDATE"),
            FetchItem::Rfc822Size => f.write_str("RFC822.SIZE"),
            FetchItem::Envelope => f.write_str("ENVELOPE"),
            FetchItem::Body => f.write_str("BODY"),
            FetchItem::BodyStructure => f.write_str("BODYSTRUCTURE"),
            FetchItem::ModSeq => f.write_str("MODSEQ"),
            FetchItem::EmailId => f.write_str("EMAILID"),
            FetchItem::ThreadId => f.write_str("THREADID"),
            FetchItem::Mailbox => f.write_str("X-MAILBOX"),
            FetchItem::RealUid => f.write_str("X-REAL-UID"),
            FetchItem::Rfc822 => f.write_str("RFC822"),
            FetchItem::Rfc822Header => f.write_str("RFC822.HEADER"),
            FetchItem::Rfc822Text => f.write_str("RFC822.TEXT"),
        }
    }
}

/// Formats the specifier without its brackets.
impl fmt::Display for Section {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, number) in self.part.iter().enumerate() {
            let dot = if index == 0 { "" } else { "." };
            write!(f, "{dot}{number}")?;
        }
        if !self.part.is_empty() && self.text != SectionText::Whole {
            f.write_str(".")?;
        }
        match &self.text {
            SectionText::Whole => Ok(()),
            SectionText::Header => f.write_str("HEADER"),
            SectionText::Text => f.write_str("TEXT"),
            SectionText::Mime => f.write_str("MIME"),
            SectionText::HeaderFields(names) => write!(f, "HEADER.FIELDS {}", FieldNames(names)),
            SectionText::HeaderFieldsNot(names) => write!(f, "HEADER.FIELDS.NOT {}", FieldNames(names)),
        }
    }
}

struct FieldNames<'a>(&'a [String]);

impl fmt::Display for FieldNames<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, name) in self.0.iter().enumerate() {
            let before = if index == 0 { "(" } else { " " };
            write!(f, "{before}{}", astring(name))?;
        }
        f.write_str(")")
    }
}
