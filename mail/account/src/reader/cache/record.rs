//! The field cache's record for one message.
//!
//! Frequently fetched values are stored in wire form, so serving them requires no parsing. The MIME tree is
//! decoded only for requests that address a part of the message.
//!
//! Invariants:
//! - Reading a record allocates nothing except for the MIME tree.
//! - A record that is corrupt or belongs to another message is treated as absent.
//!
//! The layout is little-endian:
//!
//! ```text
//! u64       wire size of the message
//! u64       set of extracted fields
//! u32       day on which the message was read
//! u32       length of the message's header block
//! 4 x u32   end offsets of header, envelope, structure and preview in the record
//! bytes     header, envelope, structure and preview
//! bytes     MIME tree, in bincode
//! ```
//!
//! The header is either the whole block or only the extracted fields. A value that was not extracted, or is
//! too long, is empty.

use std::sync::Arc;

use bincode::Options;
use bytes::{Buf, BufMut, Bytes};
use message::{Limits, Message, MimePart, Span};

use crate::reader::cache::Day;
use crate::reader::cache::fields::Fields;

/// Longer headers are not cached, and are read from the message instead.
pub const HEADER_BYTES_MAX: usize = 32 * 1024;
/// Version of the record format. It also covers how `message` parses and how `codec` encodes envelopes and
/// structures. Raise it with any change to these, so that existing caches are discarded.
pub(crate) const VERSION: u8 = 7;

const HEAD_BYTES: usize = 40;

/// The cached [`Fields`] of one message, for FETCH, SEARCH, SORT and THREAD.
#[derive(Clone, Debug)]
pub struct CachedFields {
    record: Bytes,
    head: Head,
    /// The root of the MIME tree, if requested. Offsets refer to the wire form.
    pub parts: Option<Arc<MimePart>>,
}

/// The fixed-size start of a record.
#[derive(Clone, Copy, Debug)]
struct Head {
    wire_size: u64,
    fields: Fields,
    read: Day,
    header_len: usize,
    /// Where header, envelope, structure and preview end.
    ends: [usize; 4],
}

impl Head {
    fn of(record: &[u8]) -> Option<Self> {
        let mut head = record.get(..HEAD_BYTES)?;
        let wire_size = head.get_u64_le();
        let fields = Fields(head.get_u64_le());
        let read = head.get_u32_le();
        let [header_len, ends @ ..] = [(); 5].map(|()| head.get_u32_le() as usize);
        let is_whole = HEAD_BYTES <= ends[0] && ends.is_sorted() && ends[3] <= record.len();
        is_whole.then_some(Self { wire_size, fields, read, header_len, ends })
    }

    /// Encodes a record from the header, envelope, structure, preview and MIME tree.
    fn encode(mut self, texts: [&[u8]; 5]) -> (Self, Bytes) {
        let mut end = HEAD_BYTES;
        for (ends, text) in self.ends.iter_mut().zip(texts) {
            end += text.len();
            *ends = end;
        }

        let mut record = Vec::with_capacity(end + texts[4].len());
        record.put_u64_le(self.wire_size);
        record.put_u64_le(self.fields.0);
        record.put_u32_le(self.read);
        for place in [self.header_len].into_iter().chain(self.ends) {
            // A record that overflows this is too long to be cached anyway.
            record.put_u32_le(u32::try_from(place).unwrap_or(u32::MAX));
        }
        for text in texts {
            record.put_slice(text);
        }
        (self, record.into())
    }
}

impl CachedFields {
    /// Extracts `fields` from the message `wire`, which is read on the given day. The header alone is enough
    /// if no field needs the body.
    pub fn new(wire: &[u8], wire_size: u64, fields: Fields, read: Day) -> Self {
        let block = wire.get(..message::header::header_len(wire)).unwrap_or(wire);
        let parsed = fields.intersects(Fields::OF_BODY).then(|| message::parse(wire, &Limits::default()));
        let preview = preview_if_wanted(parsed.as_ref(), fields, &mut &*wire);
        Self::from_parsed(block, parsed, &preview, wire_size, fields, read)
    }

    /// Extracts `fields` from the header block, and from the parsed message if they need the body.
    pub(crate) fn from_parsed(
        block: &[u8],
        parsed: Option<Message>,
        preview: &str,
        wire_size: u64,
        fields: Fields,
        read: Day,
    ) -> Self {
        let picked = (!fields.intersects(Fields::HEADER)).then(|| filter_header(block, fields));
        let header =
            Some(picked.as_deref().unwrap_or(block)).filter(|header| header.len() <= HEADER_BYTES_MAX);
        let header_len = parsed.as_ref().map_or(block.len(), |parsed| parsed.root.header.len as usize);

        let parsed = parsed.or_else(|| {
            fields.intersects(Fields::ENVELOPE).then(|| message::parse(block, &Limits::default()))
        });
        let of = |field| if fields.intersects(field) { parsed.as_ref() } else { None };
        let envelope = of(Fields::ENVELOPE).map(|parsed| codec::imap::envelope(&parsed.envelope));
        let structure = of(Fields::STRUCTURE).map(|parsed| codec::imap::body_structure(&parsed.root));
        // If the tree cannot be encoded, decoding fails later and the message is parsed again.
        let parts = of(Fields::PARTS).and_then(|parsed| options().serialize(&parsed.root).ok());

        let texts =
            [header, envelope.as_deref(), structure.as_deref(), Some(preview.as_bytes()), parts.as_deref()];
        let head = Head { wire_size, fields, read, header_len, ends: [0; 4] };
        let (head, record) = head.encode(texts.map(Option::unwrap_or_default));
        let parts =
            if fields.intersects(Fields::PARTS) { parsed.map(|parsed| Arc::new(parsed.root)) } else { None };
        Self { record, head, parts }
    }

    /// Decodes a record, or returns `None` if it is malformed or has another `wire_size`. The MIME tree is
    /// decoded only if `parts` is true.
    pub(crate) fn read(record: Bytes, wire_size: u64, parts: bool) -> Option<Self> {
        let head = Head::of(&record).filter(|head| head.wire_size == wire_size)?;
        let parts = match parts && head.fields.intersects(Fields::PARTS) {
            true => Some(Arc::new(options().deserialize(record.get(head.ends[3]..)?).ok()?)),
            false => None,
        };
        Some(Self { record, head, parts })
    }

    /// Reduces a record to the fields that the callback returns for the day on which it was read. Returns
    /// `None` if no field remains.
    pub(crate) fn pruned(record: Bytes, kept: impl Fn(Day) -> Fields) -> Option<Bytes> {
        let head = Head::of(&record)?;
        let had = head.fields.with_implied();
        let all = Self { record, head, parts: None };
        let fields = had & kept(head.read).with_implied();
        if fields == had || fields == Fields::NONE {
            return (fields == had).then_some(all.record);
        }

        let header = all.header(fields & (Fields::HEADER | Fields::NAMED)).unwrap_or_default();
        let is_whole = fields.intersects(Fields::HEADER) || header.is_empty();
        let header = if is_whole { header } else { filter_header(&header, fields).into() };

        let of = |field, text| if fields.intersects(field) { text } else { &[][..] };
        let envelope = of(Fields::ENVELOPE, all.envelope());
        let structure = of(Fields::STRUCTURE, all.body_structure());
        let parts = of(Fields::PARTS, all.text(head.ends[3], all.record.len()));
        Some(
            Head { fields, ..head }
                .encode([&header, envelope, structure, of(Fields::PREVIEW, all.preview()), parts])
                .1,
        )
    }

    /// Adds the body fields of an older record, when only the header was read this time.
    pub(crate) fn with_body_of(self, older: &Self) -> Self {
        let fields = self.head.fields | older.head.fields & Fields::OF_BODY;
        let ends = older.head.ends;
        let header = self.text(HEAD_BYTES, self.head.ends[0]);
        let parts = older.text(ends[3], older.record.len());
        let (head, record) = Head { fields, ..self.head }.encode([
            header,
            self.envelope(),
            older.body_structure(),
            older.preview(),
            parts,
        ]);
        Self { record, head, parts: older.parts.clone() }
    }

    /// The encoded record.
    pub(crate) fn record(&self) -> &[u8] {
        &self.record
    }

    /// The approximate memory of the record and its decoded MIME tree.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.record.len() + self.parts.as_deref().map_or(0, MimePart::memory_bytes)
    }

    /// The fields that were extracted.
    pub(crate) fn fields(&self) -> Fields {
        self.head.fields
    }

    /// Whether all the wanted fields were extracted, so that rereading the message would add nothing.
    pub(crate) fn has(&self, wanted: Fields) -> bool {
        self.head.fields.covers(wanted) && (self.parts.is_some() || !wanted.intersects(Fields::PARTS))
    }

    /// The span of the header block in the message, including its empty line.
    pub fn header_span(&self) -> Span {
        Span { offset: 0, len: self.head.header_len as u64 }
    }

    /// A wire-form header with at least the wanted fields, or the complete header for [`Fields::HEADER`].
    /// Returns `None` if it is not cached.
    pub fn header(&self, wanted: Fields) -> Option<Bytes> {
        let Head { fields, header_len, ends, .. } = self.head;
        let is_kept = fields.covers(wanted) && (ends[0] > HEAD_BYTES || header_len == 0);
        is_kept.then(|| self.record.slice(HEAD_BYTES..ends[0]))
    }

    /// The IMAP ENVELOPE. Empty unless it was extracted.
    pub fn envelope(&self) -> &[u8] {
        self.text(self.head.ends[0], self.head.ends[1])
    }

    /// The IMAP BODYSTRUCTURE. Empty unless it was extracted.
    pub fn body_structure(&self) -> &[u8] {
        self.text(self.head.ends[1], self.head.ends[2])
    }

    /// The IMAP PREVIEW in UTF-8. Empty unless it was extracted.
    pub fn preview(&self) -> &[u8] {
        self.text(self.head.ends[2], self.head.ends[3])
    }

    fn text(&self, from: usize, to: usize) -> &[u8] {
        self.record.get(from..to).unwrap_or_default()
    }
}

pub(crate) fn preview_if_wanted(
    parsed: Option<&Message>,
    fields: Fields,
    source: &mut dyn message::source::Source,
) -> String {
    match parsed {
        Some(parsed) if fields.intersects(Fields::PREVIEW) => message::preview::preview(&parsed.root, source),
        _ => String::new(),
    }
}

/// Filters a header to the named header fields in `fields`. Empty if there are none.
fn filter_header(header: &[u8], fields: Fields) -> Vec<u8> {
    if !fields.intersects(Fields::NAMED) {
        return Vec::new();
    }
    message::section::fields_where(header, |name| {
        Fields::from_name(name).is_some_and(|field| fields.intersects(field))
    })
}

fn options() -> impl Options {
    bincode::DefaultOptions::new()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const WIRE: &[u8] = b"Subject: caf\xe9\r\nFrom: Ada <ada@example.org>\r\nContent-Type: multipart/mixed; boundary=b\r\n\r\n\
        --b\r\n\r\nhello\r\n--b\r\nContent-Type: message/rfc822\r\n\r\nSubject: in\r\n\r\nx\r\n--b--\r\n";

    const ALL: Fields = Fields(Fields::ENVELOPE.0 | Fields::OF_BODY.0 | Fields::HEADER.0);

    fn cached_fields(fields: Fields) -> CachedFields {
        CachedFields::new(WIRE, WIRE.len() as u64, fields, 20_000)
    }

    fn read(record: &[u8], parts: bool) -> Option<CachedFields> {
        CachedFields::read(Bytes::copy_from_slice(record), WIRE.len() as u64, parts)
    }

    #[test]
    fn a_record_matches_the_parsed_message() {
        let (new, parsed) = (cached_fields(ALL), message::parse(WIRE, &Limits::default()));
        for parts in [false, true] {
            let known = read(new.record(), parts).unwrap();
            assert_eq!(known.header(Fields::HEADER).as_deref(), Some(parsed.root.header.of(WIRE)));
            assert_eq!(known.header_span(), parsed.root.header);
            assert_eq!(known.envelope(), &codec::imap::envelope(&parsed.envelope)[..]);
            assert_eq!(known.body_structure(), &codec::imap::body_structure(&parsed.root)[..]);
            assert_eq!(known.parts.as_deref(), parts.then_some(&parsed.root));
            assert_eq!(known.has(ALL), parts);
        }
        assert!(CachedFields::read(new.record, WIRE.len() as u64 + 1, false).is_none(), "another message");
    }

    #[test]
    fn a_record_provides_only_the_extracted_fields() {
        let wanted = Fields::named(["From", "Cc"]);
        let known = cached_fields(wanted);
        assert_eq!(known.header(wanted).as_deref(), Some(&b"From: Ada <ada@example.org>\r\n\r\n"[..]));
        for other in [Fields::named(["Subject"]), Fields::HEADER, Fields::ENVELOPE, Fields::STRUCTURE] {
            assert!(!known.has(other) && known.header(other).is_none());
        }
        let of_header = cached_fields(ALL.without(Fields::OF_BODY));
        assert_eq!(
            of_header.with_body_of(&cached_fields(Fields::OF_BODY | wanted)).record,
            cached_fields(ALL).record
        );
    }

    #[test]
    fn a_pruned_record_equals_a_record_of_the_remaining_fields() {
        let some =
            [Fields::ENVELOPE, Fields::STRUCTURE, Fields::PARTS, Fields::HEADER, Fields::named(["From"])];
        for choice in 1..1 << some.len() {
            let chosen = some.iter().enumerate().filter(|(at, _)| choice >> at & 1 == 1);
            let kept = chosen.fold(Fields::NONE, |all, (_, field)| all | *field).with_implied();
            let pruned = CachedFields::pruned(cached_fields(ALL.with_implied()).record, |_| kept);
            assert_eq!(pruned, Some(cached_fields(kept).record), "{kept:?}");
        }
        assert_eq!(CachedFields::pruned(cached_fields(Fields::ENVELOPE).record, |_| Fields::HEADER), None);
    }

    #[test]
    fn an_uncached_header_is_not_mistaken_for_an_empty_one() {
        let long = format!("Subject: {}\r\n\r\n", "x".repeat(HEADER_BYTES_MAX));
        for fields in [Fields::HEADER, Fields::named(["Subject"])] {
            let known = CachedFields::new(long.as_bytes(), 9, fields, 0);
            assert!(known.has(fields) && known.header(fields).is_none());
        }
        assert_eq!(
            CachedFields::new(b"", 0, Fields::HEADER, 0).header(Fields::HEADER).as_deref(),
            Some(&b""[..])
        );
    }

    /// Caches survive upgrades. If this fails, raise [`VERSION`] and update the expected hash.
    #[test]
    fn the_record_format_matches_its_version() {
        let hash = blake3::hash(
            &[cached_fields(ALL).record, cached_fields(Fields::named(["From"])).record].concat(),
        )
        .to_hex();
        assert_eq!((VERSION, &hash.as_str()[..16]), (7, "bed8d2bf5b5f7dd2"));
    }

    proptest! {
        #[test]
        fn a_corrupt_record_does_not_panic(
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..9),
            length in any::<prop::sample::Index>(),
        ) {
            let mut record = cached_fields(ALL).record().to_vec();
            for (at, byte) in changes {
                let at = at.index(record.len());
                record[at] = byte;
            }
            record.truncate(length.index(record.len() + 1));
            for parts in [false, true] {
                if let Some(known) = read(&record, parts) {
                    let texts = known.envelope().len() + known.body_structure().len();
                    prop_assert!(known.header(Fields::NONE).unwrap_or_default().len() + texts <= record.len());
                    drop(CachedFields::pruned(known.record, |_| Fields::ENVELOPE | Fields::NAMED));
                }
            }
        }
    }
}
