//! Resolves the section specifiers of `BODY[...]` (RFC 3501 §6.4.5).
//!
//! Every section except HEADER.FIELDS is a range of wire octets. For HEADER.FIELDS, read the `SectionKind::Header`
//! section and filter it with [`header_fields`].

use crate::{Content, MimePart, Span, header};

/// Which portion of a message or part a section selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SectionKind {
    /// `[]` or `[1.2]`: the whole message, or a part's body.
    Whole,
    /// `[HEADER]`, and the header that HEADER.FIELDS picks from.
    Header,
    /// `[TEXT]`
    Text,
    /// `[1.MIME]`
    Mime,
}

/// Returns the span of a section, or `None` if the part does not exist or has no such section.
pub fn span(root: &MimePart, path: &[u32], kind: SectionKind) -> Option<Span> {
    let Some(part) = part(root, path)? else {
        return match kind {
            SectionKind::Whole => Some(root.span()),
            SectionKind::Header => Some(root.header),
            SectionKind::Text => Some(root.body),
            SectionKind::Mime => None,
        };
    };
    match kind {
        SectionKind::Whole => Some(part.body),
        SectionKind::Mime => Some(part.header),
        // "[HEADER and TEXT] refer to the [RFC-2822] header [or text] of the message or of an encapsulated
        // [MIME-IMT] MESSAGE/RFC822 message."
        SectionKind::Header | SectionKind::Text => match &part.content {
            Content::Message(inner) if kind == SectionKind::Header => Some(inner.root.header),
            Content::Message(inner) => Some(inner.root.body),
            Content::Leaf | Content::Multipart(_) => None,
        },
    }
}

/// Looks up a part by number. Returns `None` if it does not exist, and `Some(None)` for the empty path, which
/// means the message itself.
pub fn part<'a>(root: &'a MimePart, path: &[u32]) -> Option<Option<&'a MimePart>> {
    let mut numbers = path.iter();
    let Some(&first) = numbers.next() else { return Some(None) };
    let mut part = part_of_message(root, first)?;
    for &number in numbers {
        part = match &part.content {
            Content::Multipart(children) => child(children, number)?,
            Content::Message(inner) => part_of_message(&inner.root, number)?,
            Content::Leaf => return None,
        };
    }
    Some(Some(part))
}

/// "Non-multipart messages [...] only have a part 1", which is their body.
fn part_of_message(root: &MimePart, number: u32) -> Option<&MimePart> {
    match &root.content {
        Content::Multipart(children) => child(children, number),
        Content::Leaf | Content::Message(_) => (number == 1).then_some(root),
    }
}

fn child(children: &[MimePart], number: u32) -> Option<&MimePart> {
    children.get(usize::try_from(number).ok()?.checked_sub(1)?)
}

/// Returns the named header fields, or all other fields if `not` is set.
///
/// "Subsetting does not exclude the delimiting blank line" (RFC 3501 §6.4.5). The RFC allows omitting it if
/// the header has none, but it is always added here because clients read up to it.
pub fn header_fields<N: AsRef<[u8]>>(header: &[u8], names: &[N], not: bool) -> Vec<u8> {
    /// A client may name thousands of fields, and a header may have millions.
    const COMPARED_MAX: usize = 64;

    if names.len() > COMPARED_MAX {
        let names: std::collections::HashSet<_> =
            names.iter().map(|name| name.as_ref().to_ascii_lowercase()).collect();
        return fields_where(header, |found| names.contains(&found.to_ascii_lowercase()) != not);
    }
    fields_where(header, |found| names.iter().any(|name| found.eq_ignore_ascii_case(name.as_ref())) != not)
}

/// Like `header_fields`, but selects field names with a predicate.
pub fn fields_where(header: &[u8], is_wanted: impl Fn(&[u8]) -> bool) -> Vec<u8> {
    let mut picked = Vec::new();
    for field in header::fields(header) {
        if is_wanted(field.name) {
            picked.extend_from_slice(field.raw);
            if !field.raw.ends_with(b"\n") {
                picked.extend_from_slice(b"\r\n");
            }
        }
    }
    picked.extend_from_slice(b"\r\n");
    picked
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Limits, parse};

    #[test]
    fn thousands_of_names_select_fields_as_a_few_do() {
        let names: Vec<_> = (0..9000).map(|number| format!("Ab{number}")).collect();
        let header = b"aB7: x\r\nC: y\r\n\r\n";
        assert_eq!(header_fields(header, &names, false), b"aB7: x\r\n\r\n");
        assert_eq!(header_fields(header, &names, true), b"C: y\r\n\r\n");
    }

    /// The example of RFC 3501 §6.4.5:
    /// 1 TEXT/PLAIN, 2 APPLICATION/OCTET-STREAM, 3 MESSAGE/RFC822 (3.1 TEXT/PLAIN, 3.2 APPLICATION/OCTET-STREAM),
    /// 4 MULTIPART/MIXED (4.1 IMAGE/GIF, 4.2 MESSAGE/RFC822 (4.2.1 TEXT/PLAIN, 4.2.2 MULTIPART/ALTERNATIVE (4.2.2.1, 4.2.2.2))).
    fn example() -> String {
        let leaf = |kind: &str, text: &str| format!("Content-Type: {kind}\r\n\r\n{text}\r\n");
        let multi = |kind: &str, boundary: &str, extra: &str, parts: &[String]| {
            let parts: String = parts.iter().map(|part| format!("--{boundary}\r\n{part}")).collect();
            format!(
                "{extra}Content-Type: multipart/{kind}; boundary={boundary}\r\n\r\n{parts}--{boundary}--\r\n"
            )
        };
        let three = multi(
            "mixed",
            "m3",
            "Subject: three\r\n",
            &[leaf("text/plain", "3.1"), leaf("application/octet-stream", "3.2")],
        );
        let alternative =
            multi("alternative", "a", "", &[leaf("text/plain", "4.2.2.1"), leaf("text/richtext", "4.2.2.2")]);
        let four_two =
            multi("mixed", "m42", "Subject: four two\r\n", &[leaf("text/plain", "4.2.1"), alternative]);
        let embed = |message: &str| format!("Content-Type: message/rfc822\r\n\r\n{message}");
        let four = multi("mixed", "m4", "", &[leaf("image/gif", "4.1"), embed(&four_two)]);
        multi(
            "mixed",
            "m",
            "Subject: top\r\n",
            &[leaf("text/plain", "1"), leaf("application/octet-stream", "2"), embed(&three), four],
        )
    }

    fn section(wire: &str, path: &[u32], kind: SectionKind) -> Option<String> {
        let message = parse(wire.as_bytes(), &Limits::default());
        let span = span(&message.root, path, kind)?;
        Some(String::from_utf8_lossy(span.of(wire.as_bytes())).into_owned())
    }

    #[test]
    fn part_numbers_follow_the_example_of_rfc_3501() {
        let wire = example();
        for path in ["1", "2", "3.1", "3.2", "4.1", "4.2.1", "4.2.2.1", "4.2.2.2"] {
            let numbers: Vec<u32> = path.split('.').map(|number| number.parse().unwrap()).collect();
            assert_eq!(section(&wire, &numbers, SectionKind::Whole).as_deref(), Some(path));
        }
        assert!(section(&wire, &[3, 3], SectionKind::Whole).is_none());
        assert!(section(&wire, &[1, 1], SectionKind::Whole).is_none());
        assert!(section(&wire, &[0], SectionKind::Whole).is_none());
        assert!(section(&wire, &[5], SectionKind::Whole).is_none());
    }

    #[test]
    fn header_text_and_mime_belong_to_messages_and_parts() {
        let wire = example();
        let starts = |path: &[u32], kind, start: &str| {
            section(&wire, path, kind).is_some_and(|text| text.starts_with(start))
        };
        assert!(starts(&[], SectionKind::Header, "Subject: top\r\n"));
        assert!(starts(&[], SectionKind::Text, "--m\r\n"));
        assert!(starts(&[3], SectionKind::Header, "Subject: three\r\n"));
        assert!(starts(&[3], SectionKind::Text, "--m3\r\n"));
        assert!(starts(&[3], SectionKind::Mime, "Content-Type: message/rfc822\r\n"));
        assert!(starts(&[4, 2], SectionKind::Header, "Subject: four two\r\n"));
        assert!(starts(&[4, 2, 2, 1], SectionKind::Mime, "Content-Type: text/plain\r\n"));
        assert_eq!(section(&wire, &[], SectionKind::Whole).as_deref(), Some(wire.as_str()));
        for kind in [SectionKind::Header, SectionKind::Text] {
            assert_eq!(section(&wire, &[1], kind), None);
            assert_eq!(section(&wire, &[4], kind), None);
        }
        assert_eq!(section(&wire, &[], SectionKind::Mime), None);
    }

    #[test]
    fn a_message_without_parts_has_part_one() {
        let wire = "Subject: x\r\n\r\nbody";
        assert_eq!(section(wire, &[1], SectionKind::Whole).as_deref(), Some("body"));
        assert_eq!(section(wire, &[1], SectionKind::Mime).as_deref(), Some("Subject: x\r\n\r\n"));
        assert_eq!(section(wire, &[1, 1], SectionKind::Whole), None);
        assert_eq!(section(wire, &[2], SectionKind::Whole), None);
    }

    #[test]
    fn a_top_level_embedded_message_is_part_one() {
        let wire = "Content-Type: message/rfc822\r\n\r\nSubject: in\r\n\r\nbody";
        assert_eq!(section(wire, &[1], SectionKind::Whole).as_deref(), Some("Subject: in\r\n\r\nbody"));
        assert_eq!(section(wire, &[1], SectionKind::Header).as_deref(), Some("Subject: in\r\n\r\n"));
        assert_eq!(section(wire, &[1, 1], SectionKind::Whole).as_deref(), Some("body"));
    }

    #[test]
    fn header_fields_are_picked_byte_for_byte() {
        let header = b"A: 1\r\nb:  2\r\n\tfolded\r\nA: 3\r\nnonsense\r\n\r\n";
        assert_eq!(header_fields(header, &["a"], false), b"A: 1\r\nA: 3\r\n\r\n");
        assert_eq!(header_fields(header, &["a"], true), b"b:  2\r\n\tfolded\r\nnonsense\r\n\r\n");
        assert_eq!(header_fields(header, &["none"], false), b"\r\n");
        assert_eq!(header_fields(b"A: 1", &["a"], false), b"A: 1\r\n\r\n");
    }
}
