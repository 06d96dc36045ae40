//! Incremental writer for one FETCH response. Items from the snapshot and the parsed fields are written
//! immediately, and message bytes as they are read.

use std::sync::Arc;

use account::{Fields, ThreadId};
use bytes::{Bytes, BytesMut};
use codec::imap::date::DateTime;
use codec::imap::{FetchItem, FetchWriter, Partial, Section, SectionText};
use message::binary::DecodedLayout;
use message::{SectionKind, Span, section};

use super::fetch::Message;
use super::fetch_binary::BinaryRead;
use super::fetch_marks::MarksPlan;
use super::updates::flag_names;
use crate::Description;

/// Maximum bytes of an uncached header to read for HEADER.FIELDS, HEADER.FIELDS.NOT and THREADID. The rest is ignored.
const FILTERED_HEADER_MAX: u64 = 4 << 20;

/// The items in every response of one FETCH command.
pub(super) struct FetchPlan {
    items: Vec<Item>,
    condstore: bool,
    pub(super) uid_only: bool,
    /// The parsed fields needed for each message.
    pub(super) fields: Fields,
    /// The fast path, if only UID, FLAGS and MODSEQ are requested.
    pub(super) marks: Option<MarksPlan>,
}

struct Item {
    requested: FetchItem,
    /// The section and byte range, if the item requests message bytes.
    octets: Option<(Section, Option<Partial>)>,
    fields: Fields,
    thread_rule: account::ThreadRule,
}

impl Item {
    /// The section of a BINARY item that can contain encoded parts. A header is sent as it is.
    fn decoded_section(&self) -> Option<&Section> {
        let (FetchItem::Binary { section, .. } | FetchItem::BinarySize(section)) = &self.requested else {
            return None;
        };
        matches!(section.text, SectionText::Whole | SectionText::Text).then_some(section)
    }

    fn is_size(&self) -> bool {
        matches!(self.requested, FetchItem::BinarySize(_))
    }
}

impl FetchPlan {
    /// Adds the implicit items: UID for UID FETCH (RFC 3501 §6.4.8) and MODSEQ for CHANGEDSINCE (RFC 7162
    /// §3.1.4.1).
    pub(super) fn new(
        mut items: Vec<FetchItem>,
        uid: bool,
        changed_since: bool,
        condstore: bool,
        uid_only: bool,
        thread_rule: account::ThreadRule,
    ) -> Self {
        if uid && !uid_only && !items.contains(&FetchItem::Uid) {
            items.insert(0, FetchItem::Uid);
        }
        if changed_since && !items.contains(&FetchItem::ModSeq) {
            items.push(FetchItem::ModSeq);
        }

        let marks = MarksPlan::new(&items, condstore);
        let item = |requested: FetchItem| Item {
            octets: requested.octets(),
            fields: fields_of(&requested),
            thread_rule,
            requested,
        };
        let items: Vec<Item> = items.into_iter().map(item).collect();
        let fields = items.iter().fold(Fields::NONE, |all, item| all | item.fields);
        Self { items, condstore, uid_only, fields, marks }
    }

    /// Whether an item requests the entire message.
    pub(super) fn sends_whole(&self) -> bool {
        let octets = self.items.iter().filter_map(|item| item.octets.as_ref());
        octets.into_iter().any(|(section, partial)| partial.is_none() && is_whole(section))
    }

    pub(super) fn sends_origin(&self) -> bool {
        self.items.iter().any(|item| matches!(item.requested, FetchItem::Mailbox | FetchItem::RealUid))
    }

    /// Whether FLAGS or MODSEQ is requested.
    pub(super) fn sends_state(&self) -> bool {
        self.items.iter().any(|item| matches!(item.requested, FetchItem::Flags | FetchItem::ModSeq))
    }

    pub(super) fn sends_flags(&self, seen_now: bool) -> bool {
        seen_now || self.items.iter().any(|item| item.requested == FetchItem::Flags)
    }
}

/// The parsed fields that the item requires.
fn fields_of(item: &FetchItem) -> Fields {
    match item {
        FetchItem::Envelope => Fields::ENVELOPE,
        FetchItem::ThreadId => ThreadId::fields(),
        FetchItem::BodyStructure => Fields::STRUCTURE,
        FetchItem::Body | FetchItem::Binary { .. } | FetchItem::BinarySize(_) => Fields::PARTS,
        FetchItem::Preview | FetchItem::Snippet => Fields::PREVIEW,
        FetchItem::Section { .. } | FetchItem::Rfc822 | FetchItem::Rfc822Header | FetchItem::Rfc822Text => {
            item.octets().map_or(Fields::NONE, |(section, _)| fields_of_section(&section))
        }
        FetchItem::Uid
        | FetchItem::Flags
        | FetchItem::InternalDate
        | FetchItem::SaveDate
        | FetchItem::Rfc822Size
        | FetchItem::ModSeq
        | FetchItem::EmailId
        | FetchItem::Mailbox
        | FetchItem::RealUid => Fields::NONE,
    }
}

fn fields_of_section(section: &Section) -> Fields {
    match &section.text {
        _ if !section.part.is_empty() => Fields::PARTS,
        SectionText::Whole => Fields::NONE,
        SectionText::HeaderFields(names) if !names.is_empty() => Fields::named(names),
        SectionText::Header | SectionText::HeaderFields(_) | SectionText::HeaderFieldsNot(_) => {
            Fields::HEADER
        }
        SectionText::Text | SectionText::Mime => Fields::PARTS,
    }
}

fn is_whole(section: &Section) -> bool {
    section.part.is_empty() && section.text == SectionText::Whole
}

/// Whether the section is the top-level header or a subset of its fields.
fn is_header(section: &Section) -> bool {
    section.part.is_empty()
        && matches!(
            section.text,
            SectionText::Header | SectionText::HeaderFields(_) | SectionText::HeaderFieldsNot(_)
        )
}

/// The data that a response needs in order to continue.
pub(super) enum FetchNeed {
    /// The response is complete.
    Nothing,
    Layout(Arc<message::MimePart>, Span),
    Octets {
        offset: u64,
        length: u64,
    },
}

pub(super) struct FetchLine {
    message: Message,
    recent: bool,
    writer: Option<FetchWriter>,
    text: BytesMut,
    /// True once part of the response has been queued for sending.
    started: bool,
    /// Index of the next item to write.
    next: usize,
    reading: Option<SectionRead>,
    decoding: Option<BinaryRead>,
    /// The layouts of the BINARY sections.
    pub(super) layouts: Vec<(Span, Arc<DecodedLayout>)>,
    flags_sent: bool,
    modseq_sent: bool,
}

/// A byte range that is being read.
struct SectionRead {
    next: u64,
    left: u64,
    /// The item's index and the bytes collected so far, if this is a header to filter. Otherwise bytes are
    /// sent as they arrive.
    picking: Option<(usize, BytesMut)>,
}

impl SectionRead {
    /// Collects a header for the item at `place`.
    fn of_header(place: usize, span: Span) -> Self {
        Self {
            next: span.offset,
            left: span.len.min(FILTERED_HEADER_MAX),
            picking: Some((place, BytesMut::new())),
        }
    }
}

/// Where the octets of an item come from.
enum Source {
    Missing,
    Inline(Bytes),
    At(Span),
    /// The header at this span must be read and filtered.
    PickFrom(Span),
}

impl FetchLine {
    /// Starts a response in `text`, which must be empty.
    pub(super) fn begin(message: Message, recent: bool, uid_only: bool, mut text: BytesMut) -> Self {
        Self {
            recent,
            writer: Some(super::updates::begin_fetch(&mut text, message.rank, message.view.uid, uid_only)),
            message,
            text,
            started: false,
            next: 0,
            reading: None,
            decoding: None,
            layouts: Vec::new(),
            flags_sent: false,
            modseq_sent: false,
        }
    }

    pub(super) fn message(&self) -> &Message {
        &self.message
    }

    pub(super) fn is_begun(&self) -> bool {
        self.started
    }

    /// Whether a header is being collected for filtering. Its literal has not been announced yet.
    pub(super) fn is_filtering(&self) -> bool {
        self.reading.as_ref().is_some_and(|reading| reading.picking.is_some())
    }

    /// Returns the text written so far, which the caller must take and send.
    pub(super) fn text(&mut self) -> &mut BytesMut {
        self.started |= !self.text.is_empty();
        &mut self.text
    }

    /// Supplies bytes that `advance` requested.
    pub(super) fn push_octets(&mut self, octets: &[u8]) {
        if let (Some(decoding), Some(writer)) = (&mut self.decoding, &mut self.writer) {
            return writer.octets(&mut self.text, &decoding.push(octets));
        }
        let Some(reading) = &mut self.reading else { return };
        let count = usize::try_from(reading.left).map_or(octets.len(), |left| left.min(octets.len()));
        let octets = octets.get(..count).unwrap_or_default();
        reading.next += count as u64;
        reading.left -= count as u64;
        match (&mut reading.picking, &mut self.writer) {
            (Some((_, header)), _) => header.extend_from_slice(octets),
            (None, Some(writer)) => writer.octets(&mut self.text, octets),
            (None, None) => {}
        }
    }

    /// Writes items until the response is complete or an item needs bytes that have not been read.
    pub(super) fn advance(&mut self, shape: &FetchPlan) -> FetchNeed {
        // A layout can fail, so all are needed before the response starts.
        if self.next == 0
            && let Some(need) = shape.items.iter().find_map(|item| self.missing_layout(item))
        {
            return need;
        }

        loop {
            match self.decoding.as_ref().and_then(BinaryRead::next_read) {
                Some(span) => return FetchNeed::Octets { offset: span.offset, length: span.len },
                None => self.decoding = None,
            }

            let done = self.reading.take_if(|reading| reading.left == 0);
            if let Some((place, header)) = done.and_then(|reading| reading.picking)
                && let Some(item) = shape.items.get(place)
            {
                self.write_from_header(item, &header);
            }
            if let Some(reading) = &self.reading {
                return FetchNeed::Octets { offset: reading.next, length: reading.left };
            }

            let place = self.next;
            let Some(item) = shape.items.get(place) else {
                self.end(shape);
                return FetchNeed::Nothing;
            };
            self.next += 1;
            self.item(place, item);
        }
    }

    fn layout(&self, span: Span) -> Option<Arc<DecodedLayout>> {
        self.layouts.iter().find(|(known, _)| *known == span).map(|(_, layout)| Arc::clone(layout))
    }

    fn missing_layout(&self, item: &Item) -> Option<FetchNeed> {
        let Source::At(span) = self.source(item.decoded_section()?, item.fields) else { return None };
        let parts = self.message.description.as_ref()?.parts.clone()?;
        self.layout(span).is_none().then_some(FetchNeed::Layout(parts, span))
    }

    fn end(&mut self, shape: &FetchPlan) {
        let Some(mut writer) = self.writer.take() else { return };
        // "The \Seen flag is implicitly set; if this causes the flags to change, they SHOULD be included as part of the
        // FETCH responses" (RFC 3501 §6.4.5).
        if self.message.seen_now && !self.flags_sent {
            writer.flags(&mut self.text, flag_names(&self.message.view.flag_state()), self.recent);
            self.flags_sent = true;
        }
        if shape.condstore && self.flags_sent && !self.modseq_sent {
            writer.modseq(&mut self.text, self.message.view.modseq);
        }
        writer.end(&mut self.text);
    }

    fn item(&mut self, place: usize, item: &Item) {
        let Some(writer) = &mut self.writer else { return };
        let out = &mut self.text;
        let view = &self.message.view;
        let description = self.message.description.as_ref();

        match &item.requested {
            FetchItem::Uid => writer.uid(out, view.uid),
            FetchItem::Flags => {
                writer.flags(out, flag_names(&view.flag_state()), self.recent);
                self.flags_sent = true;
            }
            FetchItem::InternalDate => writer.internal_date(out, DateTime::utc(view.internal_date)),
            FetchItem::SaveDate => writer.save_date(out, DateTime::utc(view.save_date)),
            FetchItem::Rfc822Size => writer.rfc822_size(out, view.wire_size),
            FetchItem::ModSeq => {
                writer.modseq(out, view.modseq);
                self.modseq_sent = true;
            }
            FetchItem::EmailId => writer.email_id(out, view.message),
            // The stored mailbox may have been deleted meanwhile.
            FetchItem::Mailbox => {
                writer.mailbox(out, self.message.origin.as_ref().map_or("", |origin| &origin.mailbox))
            }
            FetchItem::RealUid => {
                writer.real_uid(out, self.message.origin.as_ref().map_or(view.uid, |origin| origin.uid))
            }
            FetchItem::ThreadId => {
                let Some(description) = description else { return writer.thread_id(out, None) };
                match description.header(item.fields) {
                    Some(header) => self.write_from_header(item, &header),
                    None => self.reading = Some(SectionRead::of_header(place, description.header_span())),
                }
            }
            FetchItem::Preview => writer.preview(out, description.map_or(b"", Description::preview)),
            FetchItem::Snippet => writer.snippet(out, description.map_or(b"", Description::preview)),
            FetchItem::Envelope => {
                if let Some(description) = description {
                    writer.envelope(out, description.envelope());
                }
            }
            FetchItem::Body => {
                if let Some(parts) = description.and_then(|description| description.parts.as_deref()) {
                    writer.body(out, &codec::imap::body(parts));
                }
            }
            FetchItem::BodyStructure => {
                if let Some(description) = description {
                    writer.body_structure(out, description.body_structure());
                }
            }
            FetchItem::Section { .. }
            | FetchItem::Rfc822
            | FetchItem::Rfc822Header
            | FetchItem::Rfc822Text
            | FetchItem::Binary { .. }
            | FetchItem::BinarySize(_) => {
                self.octets_item(place, item);
            }
        }
    }

    fn octets_item(&mut self, place: usize, item: &Item) {
        let Some((section, partial)) = &item.octets else { return };
        match self.source(section, item.fields) {
            Source::Missing if item.is_size() => self.write_literal(item, None, b""),
            Source::Missing => {
                if let Some(writer) = &mut self.writer {
                    writer.octets_nil(&mut self.text, &item.requested);
                }
            }
            Source::Inline(octets) => self.write_literal(item, *partial, &octets),
            Source::At(span) => self.begin_read(item, span, *partial),
            Source::PickFrom(span) => self.reading = Some(SectionRead::of_header(place, span)),
        }
    }

    fn begin_read(&mut self, item: &Item, span: Span, partial: Option<Partial>) {
        let layout = item.decoded_section().and_then(|_| self.layout(span));
        let Some(writer) = &mut self.writer else { return };
        let span = clip(layout.as_ref().map_or(span, |layout| Span { offset: 0, len: layout.size }), partial);
        if item.is_size() {
            return writer.binary_size(&mut self.text, &item.requested, span.len);
        }

        if layout.as_ref().is_some_and(|layout| layout.has_nul) {
            writer.binary_begin(&mut self.text, &item.requested, span.len);
        } else {
            writer.octets_begin(&mut self.text, &item.requested, span.len);
        }

        match layout {
            Some(layout) => self.decoding = Some(BinaryRead::new(layout, span)),
            None => self.reading = Some(SectionRead { next: span.offset, left: span.len, picking: None }),
        }
    }

    fn source(&self, wanted: &Section, fields: Fields) -> Source {
        if is_whole(wanted) {
            return Source::At(Span { offset: 0, len: self.message.view.wire_size });
        }
        let Some(description) = &self.message.description else { return Source::Missing };
        if is_header(wanted)
            && fields != Fields::PARTS
            && let Some(header) = description.header(fields)
        {
            return Source::Inline(if is_filtered(wanted) { filter_header(wanted, &header) } else { header });
        }

        let span = match &description.parts {
            _ if is_header(wanted) => Some(description.header_span()),
            Some(parts) => section::span(parts, &wanted.part, section_kind(wanted)),
            None => None,
        };
        match span {
            Some(span) if is_filtered(wanted) => Source::PickFrom(span),
            Some(span) => Source::At(span),
            None => Source::Missing,
        }
    }

    fn write_from_header(&mut self, item: &Item, header: &[u8]) {
        if let Some((section, partial)) = &item.octets {
            let octets = filter_header(section, header);
            self.write_literal(item, *partial, &octets);
        } else if let (FetchItem::ThreadId, Some(writer)) = (&item.requested, &mut self.writer) {
            let view = &self.message.view;
            let id = item.thread_rule.thread_of(view.message, view.internal_date, header);
            writer.thread_id(&mut self.text, Some(&id.to_string()));
        }
    }

    fn write_literal(&mut self, item: &Item, partial: Option<Partial>, octets: &[u8]) {
        let span = clip(Span { offset: 0, len: octets.len() as u64 }, partial);
        if let Some(writer) = &mut self.writer {
            if item.is_size() {
                return writer.binary_size(&mut self.text, &item.requested, span.len);
            }
            writer.octets_begin(&mut self.text, &item.requested, span.len);
            writer.octets(&mut self.text, span.of(octets));
        }
    }
}

pub(super) fn section_kind(section: &Section) -> SectionKind {
    match section.text {
        SectionText::Whole => SectionKind::Whole,
        SectionText::Header | SectionText::HeaderFields(_) | SectionText::HeaderFieldsNot(_) => {
            SectionKind::Header
        }
        SectionText::Text => SectionKind::Text,
        SectionText::Mime => SectionKind::Mime,
    }
}

pub(super) fn is_filtered(section: &Section) -> bool {
    matches!(section.text, SectionText::HeaderFields(_) | SectionText::HeaderFieldsNot(_))
}

fn filter_header(section: &Section, header: &[u8]) -> Bytes {
    match &section.text {
        SectionText::HeaderFields(names) => section::header_fields(header, names, false).into(),
        SectionText::HeaderFieldsNot(names) => section::header_fields(header, names, true).into(),
        SectionText::Whole | SectionText::Header | SectionText::Text | SectionText::Mime => {
            Bytes::copy_from_slice(header)
        }
    }
}

/// "If the starting octet is beyond the end of the text, an empty string is returned" (RFC 3501 §6.4.5).
pub(super) fn clip(span: Span, partial: Option<Partial>) -> Span {
    let Some(Partial { offset, length }) = partial else { return span };
    let skipped = offset.min(span.len);
    Span { offset: span.offset + skipped, len: length.min(span.len - skipped) }
}
