//! Splits a header into fields without interpreting their values.
//!
//! A field is one line and its continuation lines. A line without a colon is a field with no name or value.
//! Every octet of a header thus belongs to exactly one field or to the final blank line.

use memchr::{memchr, memchr3};

/// One raw header field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Field<'a> {
    /// The name, without the colon or white space before it. Empty if there is no colon.
    pub name: &'a [u8],
    /// The text after the colon, still folded and including the line ending.
    pub value: &'a [u8],
    /// The whole field, including its line endings.
    pub raw: &'a [u8],
}

impl<'a> Field<'a> {
    fn new(raw: &'a [u8]) -> Self {
        let (name, value) = match memchr(b':', raw) {
            // A colon in a continuation line does not end a field name.
            Some(at) if raw.get(..at).is_some_and(|name| memchr(b'\n', name).is_none()) => {
                (raw.get(..at).unwrap_or_default(), raw.get(at + 1..).unwrap_or_default())
            }
            Some(_) | None => (&b""[..], &b""[..]),
        };
        Self { name: name.trim_ascii_end(), value, raw }
    }

    pub fn is(&self, name: &[u8]) -> bool {
        self.name.eq_ignore_ascii_case(name)
    }

    /// Returns the value unfolded, trimmed and truncated to `bytes_max`.
    pub fn unfolded(&self, bytes_max: usize) -> Vec<u8> {
        unfold(self.value, bytes_max)
    }
}

/// Removes line endings and surrounding white space from a value.
///
/// NUL becomes 0x80, because the protocols cannot carry it. A bare CR becomes a space, so that it still
/// separates words.
pub fn unfold(value: &[u8], bytes_max: usize) -> Vec<u8> {
    let value = value.trim_ascii();
    if value.len() <= bytes_max && memchr3(b'\n', b'\r', 0, value).is_none() {
        return value.to_vec();
    }

    let nexts = value.iter().skip(1).copied().map(Some).chain([None]);
    let mut text: Vec<u8> = value
        .iter()
        .zip(nexts)
        .filter_map(|(&byte, next)| match byte {
            b'\n' => None,
            b'\r' if next == Some(b'\n') => None,
            b'\r' => Some(b' '),
            0 => Some(0x80),
            _ => Some(byte),
        })
        .take(bytes_max)
        .collect();
    text.truncate(text.trim_ascii_end().len());
    text
}

/// Iterates over the fields of a header; stops at the empty line.
pub fn fields(header: &[u8]) -> Fields<'_> {
    Fields { rest: header }
}

/// Iterates over the fields with this name. Most other fields are skipped without being parsed, because
/// skipping dominates the cost of a search.
pub fn fields_named<'a>(header: &'a [u8], name: &'a [u8]) -> impl Iterator<Item = Field<'a>> {
    let mut fields = fields(header);
    let may_be =
        move |raw: &&[u8]| raw.get(..name.len()).is_some_and(|start| start.eq_ignore_ascii_case(name));
    std::iter::from_fn(move || fields.next_raw())
        .filter(may_be)
        .map(Field::new)
        .filter(move |field| field.is(name))
}

#[derive(Clone, Debug)]
pub struct Fields<'a> {
    rest: &'a [u8],
}

impl<'a> Fields<'a> {
    /// Returns the unread input. Once the iterator is exhausted, it starts at the blank line.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    fn next_raw(&mut self) -> Option<&'a [u8]> {
        let first = line(self.rest);
        if first.is_empty() || is_blank(first) {
            return None;
        }
        let mut end = first.len();
        while let Some(next) = self.rest.get(end..).filter(|next| matches!(next.first(), Some(b' ' | b'\t')))
        {
            end += line(next).len();
        }
        let (raw, rest) = self.rest.split_at_checked(end)?;
        self.rest = rest;
        Some(raw)
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = Field<'a>;

    fn next(&mut self) -> Option<Field<'a>> {
        self.next_raw().map(Field::new)
    }
}

/// The first line of `bytes`, with its line end if it has one.
pub(crate) fn line(bytes: &[u8]) -> &[u8] {
    let end = memchr(b'\n', bytes).map_or(bytes.len(), |at| at + 1);
    bytes.get(..end).unwrap_or(bytes)
}

pub(crate) fn is_blank(line: &[u8]) -> bool {
    line == b"\r\n" || line == b"\n"
}

/// Returns the length of the header, including the blank line. Without a blank line, all of `wire` is header.
pub fn header_len(wire: &[u8]) -> usize {
    let mut at = 0;
    while let Some(rest) = wire.get(at..).filter(|rest| !rest.is_empty()) {
        let line = line(rest);
        at += line.len();
        if is_blank(line) {
            break;
        }
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folded_fields_stay_together() {
        let header = b"Subject : one\r\n two\r\nno colon here\r\nX:y\r\n\r\nbody";
        let all: Vec<_> = fields(header).collect();
        assert_eq!(all.len(), 3);
        assert!(all[0].is(b"SUBJECT"));
        assert_eq!(all[0].unfolded(100), b"one two");
        assert_eq!(all[0].raw, b"Subject : one\r\n two\r\n");
        assert_eq!((all[1].name, all[1].raw), (&b""[..], &b"no colon here\r\n"[..]));
        assert_eq!(header_len(header), header.len() - 4);
    }

    #[test]
    fn a_header_line_of_ten_mebibytes_is_one_field() {
        let mut header = b"Subject: ".to_vec();
        header.extend(vec![b'x'; 10 << 20]);
        header.extend_from_slice(b"\r\n\r\n");
        let field = fields(&header).next().unwrap();
        assert_eq!(field.unfolded(1000).len(), 1000);
        assert_eq!(field.raw.len(), header.len() - 2);
    }

    #[test]
    fn a_line_without_a_colon_has_no_field_name() {
        let header = b"Subject\r\nSubject\r\n : folded\r\nSubject: x\r\n\r\n";
        let named: Vec<_> = fields(header).filter(|field| field.is(b"subject")).collect();
        assert_eq!(named.len(), 1);
        assert_eq!(named[0].unfolded(100), b"x");
    }

    #[test]
    fn fields_named_equals_filtering_all_fields() {
        let header = b"Subject-X: 0\r\nsubject : 1\r\nSubject\r\nSUBJECT: 2\r\n Subject: 3\r\nX: y\r\n\r\nSubject: 4\r\n";
        for name in [&b"subject"[..], b"x", b"", b"subject-x", b"none"] {
            let all: Vec<_> = fields(header).filter(|field| field.is(name)).collect();
            assert_eq!(fields_named(header, name).collect::<Vec<_>>(), all, "{name:?}");
        }
        assert_eq!(fields_named(header, b"subject").count(), 2);
    }

    #[test]
    fn a_bare_cr_becomes_a_space() {
        assert_eq!(unfold(b" a@b.org\rc@d\r\r\n e\r\n", 100), b"a@b.org c@d  e");
        assert_eq!(unfold(b"\ra\r", 100), b"a");
    }

    #[test]
    fn nul_never_reaches_a_protocol() {
        assert_eq!(unfold(b" a\0b \r\n", 100), b"a\x80b");
    }
}
