//! Properties of the message parser that must hold for any input. Used by the fuzzer and the tests.

use crate::collation::Accents;
use crate::source::{PIECE_BYTES_MIN, Source};
use crate::{
    Content, Limits, Message, MimePart, SectionKind, Span, Subject, header, ids, parse, parse_source,
    received, search, section, wire,
};

/// Treats `data` as a stored message and checks parsing, section lookup, header access and search.
///
/// # Panics
/// If this crate violates an invariant.
pub fn message(data: &[u8]) {
    let wire = wire::convert(data);
    assert!(wire::is_wire(&wire));
    assert_eq!(wire::wire_size(data), wire.len() as u64);
    check_wire(&wire, &Limits::default());
    let tight = Limits {
        depth_max: 3,
        parts_max: 5,
        tree_bytes_max: 3000,
        header_bytes_max: 200,
        value_bytes_max: 20,
        addresses_max: 2,
    };
    check_wire(&wire, &tight);
    // The invariants must also hold for input that is not in wire form.
    check_wire(data, &Limits::default());
    crate::html::visible_text(&String::from_utf8_lossy(data));
}

/// A source that always returns the smallest chunk allowed.
struct ShortPieces<'a>(&'a [u8]);

impl Source for ShortPieces<'_> {
    fn piece(&mut self, offset: u64) -> &[u8] {
        Span { offset, len: PIECE_BYTES_MIN as u64 }.of(self.0)
    }
}

fn check_wire(wire: &[u8], limits: &Limits) {
    let message = parse(wire, limits);
    assert_eq!(message.root.span(), Span { offset: 0, len: wire.len() as u64 });
    let mut parts = 0;
    check_message(&message, wire, limits, 1, &mut parts);
    assert!(parts <= limits.parts_max);
    check_sections(&message, wire);
    check_header(wire);

    let needle = search::Needle::new("Ä needle", Accents::Matter);
    let found = needle.is_in_message(&message.root, &mut &*wire);
    assert_eq!(parse_source(&mut ShortPieces(wire), limits), message);
    assert_eq!(needle.is_in_message(&message.root, &mut ShortPieces(wire)), found);

    received::queue_id(wire);
    for field in header::fields(message.root.header.of(wire)) {
        let value = field.unfolded(limits.value_bytes_max);
        check_subject(&value);
        assert!(ids(&value).all(|id| !id.is_empty() && id.len() < value.len()));
    }
}

fn check_subject(value: &[u8]) {
    let subject = Subject::of(value);
    assert_eq!(subject.base.trim(), subject.base);
}

fn check_message(message: &Message, wire: &[u8], limits: &Limits, depth: usize, parts: &mut usize) {
    let envelope = &message.envelope;
    for list in [&envelope.from, &envelope.to, &envelope.cc, &envelope.bcc] {
        // A group's end marker may exceed the limit by one.
        assert!(list.len() <= limits.addresses_max + 1);
    }
    check_part(&message.root, wire, limits, depth, parts);
}

fn check_part(part: &MimePart, wire: &[u8], limits: &Limits, depth: usize, parts: &mut usize) {
    *parts += 1;
    assert!(depth <= limits.depth_max);
    assert_eq!(part.header.end(), part.body.offset);
    assert!(part.body.end() <= wire.len() as u64);
    let line_ends = part.body.of(wire).iter().filter(|&&byte| byte == b'\n').count();
    assert_eq!(part.lines, line_ends as u64);

    match &part.content {
        Content::Leaf => {}
        Content::Message(inner) => {
            assert_eq!(inner.root.span(), part.body);
            check_message(inner, wire, limits, depth + 1, parts);
        }
        Content::Multipart(children) => {
            assert!(!children.is_empty());
            let mut from = part.body.offset;
            for child in children {
                assert!(child.header.offset >= from);
                from = child.body.end();
                assert!(from <= part.body.end());
                check_part(child, wire, limits, depth + 1, parts);
            }
        }
    }
}

fn check_sections(message: &Message, wire: &[u8]) {
    let whole = section::span(&message.root, &[], SectionKind::Whole);
    assert_eq!(whole.map(|span| span.of(wire)), Some(wire));
    for path in [&[1][..], &[2], &[1, 1], &[1, 2], &[2, 1, 1], &[0], &[1, 0]] {
        for kind in [SectionKind::Whole, SectionKind::Header, SectionKind::Text, SectionKind::Mime] {
            let span = section::span(&message.root, path, kind);
            assert!(span.is_none_or(|span| span.end() <= wire.len() as u64));
        }
    }
}

fn check_header(wire: &[u8]) {
    let header = wire.get(..header::header_len(wire)).unwrap_or_default();
    let mut fields = header::fields(header);
    let raw: usize = fields.by_ref().map(|field| field.raw.len()).sum();
    assert_eq!(raw + fields.rest().len(), header.len());
    let all = section::header_fields::<&[u8]>(header, &[], true);
    assert!(all.starts_with(header.strip_suffix(b"\r\n").or(header.strip_suffix(b"\n")).unwrap_or(header)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_do_not_depend_on_where_pieces_end() {
        for length in PIECE_BYTES_MIN - 24..PIECE_BYTES_MIN + 4 {
            let pad = "A".repeat(length);
            let blanks = " ".repeat(length);
            for (encoding, body) in [
                ("quoted-printable", format!("{pad}=C3=84 nee= \r\ndle")),
                ("base64", format!("{blanks}w4QgbmVlZGxl")),
                ("8bit", format!("{pad}Ä needle")),
            ] {
                let wire = format!(
                    "Subject: {pad}\r\nContent-Type: multipart/mixed; boundary=b\r\n\r\n--b\r\n\r\n{pad}\r\n\
                     --b\r\nContent-Transfer-Encoding: {encoding}\r\n\r\n{body}\r\n--b--\r\n"
                );
                let mut pieces = ShortPieces(wire.as_bytes());
                let parsed = parse_source(&mut pieces, &Limits::default());
                assert_eq!(parsed, parse(wire.as_bytes(), &Limits::default()));
                assert!(
                    search::Needle::new("ä needle", Accents::Matter).is_in_body(&parsed.root, &mut pieces),
                    "{encoding} {length}"
                );
            }
        }
    }
}
