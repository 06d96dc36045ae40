//! Case-insensitive substring search in headers and bodies (RFC 3501 §6.4.4).
//!
//! The needle and the text are both folded with [`collation`](crate::collation), and each run of white space
//! counts as one space. In headers, encoded words are decoded. Of text parts, the [text] that a
//! reader sees is searched. The bodies of other parts are not.
//!
//! A match may span chunks and lines within one field or part. Memory use does not grow with the size of the
//! part.

use memchr::memmem::Finder;

use crate::collation::{Accents, fold, folded};
use crate::decode::{TransferDecoder, TransferEncoding};
use crate::header::{self, Field};
use crate::html::WordFilter;
use crate::source::Source;
use crate::{Content, Limits, MimePart, addresses, text, words};

/// Fields whose addresses are also searched in their parsed envelope form (RFC 3501 §6.4.4).
const ADDRESS_FIELDS: [&[u8]; 4] = [b"from", b"to", b"cc", b"bcc"];

/// A search string, prepared once for use on many messages.
#[derive(Clone, Debug)]
pub struct Needle {
    finder: Finder<'static>,
    accents: Accents,
    /// If false, the white space in a text cannot change the result.
    has_space: bool,
    filter: Option<WordFilter>,
}

impl Needle {
    pub fn new(text: &str, accents: Accents) -> Self {
        let mut folded = Vec::new();
        fold(text, &mut folded, |letter| accents.searched(letter));
        collapse_spaces(&mut folded);
        Self {
            finder: Finder::new(&folded).into_owned(),
            accents,
            has_space: folded.contains(&b' '),
            filter: WordFilter::new(&String::from_utf8_lossy(&folded), accents),
        }
    }

    fn is_empty(&self) -> bool {
        self.finder.needle().is_empty()
    }

    /// Implements IMAP's `HEADER name text`. An empty needle matches if the field exists.
    pub fn is_in_field(&self, header: &[u8], name: &[u8]) -> bool {
        header::fields_named(header, name).any(|field| {
            self.is_in_value(field.value) || plain_addresses(&field).iter().any(|text| self.is_in_value(text))
        })
    }

    fn is_in_value(&self, value: &[u8]) -> bool {
        let mut window = Window::new(self);
        words::decode_into(value.trim_ascii(), &mut |piece| {
            window.push(piece);
        });
        window.found
    }

    /// Searches every field in this part's header, including the field names.
    fn is_in_header(&self, part: &MimePart, source: &mut dyn Source) -> bool {
        let header = source.copy(part.header, Limits::default().header_bytes_max);
        header::fields(&header).any(|field| self.is_in_value(field.raw))
    }

    /// Implements IMAP's `TEXT`: searches all headers and the body of the message at `root`.
    pub fn is_in_message(&self, root: &MimePart, source: &mut dyn Source) -> bool {
        self.is_empty()
            || root.walk().any(|part| self.is_in_header(part, source))
            || self.is_in_body(root, source)
    }

    /// Implements IMAP's `BODY`, which matches no header field of any part (RFC 9051 §6.4.4).
    pub fn is_in_body(&self, root: &MimePart, source: &mut dyn Source) -> bool {
        self.is_empty() || root.walk().any(|part| has_text(part) && self.is_in_text(part, source))
    }

    /// Searches text that is decoded already.
    pub fn is_in_str(&self, text: &str) -> bool {
        Window::new(self).push(text)
    }

    fn is_in_text(&self, part: &MimePart, source: &mut dyn Source) -> bool {
        if self.filter.as_ref().is_some_and(|filter| text::is_ruled_out(part, source, filter)) {
            return false;
        }

        let mut window = Window::new(self);
        text::read(part, source, &mut |_, piece| !window.push(piece));
        window.found
    }
}

/// Where in a message a text is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Region {
    Header,
    Body,
}

/// Passes all text in which a needle can match to `take`, folded and in pieces. An index relies on this
/// being complete. A line feed ends each field and part.
pub fn searchable_text(root: &MimePart, source: &mut dyn Source, take: &mut dyn FnMut(Region, &str)) {
    for part in root.walk() {
        let mut take_field = |text: &[u8]| {
            words::decode_into(text.trim_ascii(), &mut |piece| take(Region::Header, &folded(piece)));
            take(Region::Header, "\n");
        };
        for field in header::fields(&source.copy(part.header, usize::MAX)) {
            take_field(field.raw);
            // HEADER decodes the value alone, which can give another text.
            if !field.raw.is_ascii() || field.raw.contains(&b'?') || field.raw.contains(&0x1b) {
                take_field(field.value);
            }
            for text in plain_addresses(&field) {
                take_field(&text);
            }
        }

        if has_text(part) {
            text::read(part, source, &mut |_, piece| {
                take(Region::Body, &folded(piece));
                true
            });
            take(Region::Body, "\n");
        }
    }
}

/// The parts whose bodies [`Needle::is_in_body`] does not read.
pub fn opaque_parts(root: &MimePart) -> impl Iterator<Item = &MimePart> {
    root.walk().filter(|part| matches!(part.content, Content::Leaf) && !has_text(part))
}

/// A part's body without its transfer encoding. `None` if that is longer than `bytes_max`.
pub fn decoded_body(part: &MimePart, source: &mut dyn Source, bytes_max: usize) -> Option<Vec<u8>> {
    let mut decoder = TransferDecoder::new(TransferEncoding::named(part.mime.encoding.as_deref()), part.body);
    let mut body = Vec::new();
    while let Some(piece) = decoder.next(source) {
        if body.len() + piece.len() > bytes_max {
            return None;
        }
        body.extend_from_slice(piece);
    }
    Some(body)
}

fn has_text(part: &MimePart) -> bool {
    let kind = &part.mime.content_type;
    matches!(part.content, Content::Leaf) && (kind.is_kind("text") || kind.is_kind("message"))
}

/// Each address as `name <local@domain>`, if comments, quotes or spaces may break one up in this field.
fn plain_addresses(field: &Field<'_>) -> Vec<Vec<u8>> {
    let is_filler = |byte: &u8| byte.is_ascii_whitespace() || *byte == b'"';
    let value = field.value;
    let is_broken_up = || {
        memchr::memchr2(b'(', b'\\', value).is_some()
            || memchr::memchr2_iter(b'@', b'.', value).any(|at| {
                value[..at].last().is_some_and(is_filler) || value.get(at + 1).is_some_and(is_filler)
            })
    };
    if !ADDRESS_FIELDS.iter().any(|name| field.is(name)) || !is_broken_up() {
        return Vec::new();
    }

    let limits = Limits::default();
    let written = |address: &crate::Address| {
        let (local, domain) = address.parts()?;
        Some([address.name.as_deref().unwrap_or_default(), b" <", local, b"@", domain, b">"].concat())
    };
    addresses(&field.unfolded(limits.value_bytes_max), limits.addresses_max)
        .iter()
        .filter_map(written)
        .collect()
}

fn collapse_spaces(text: &mut Vec<u8>) {
    let mut len = 0;
    let mut is_after_space = false;
    // This loop has no branch that depends on the text, which makes it several times faster.
    for at in 0..text.len() {
        let is_space = text[at].is_ascii_whitespace();
        text[len] = if is_space { b' ' } else { text[at] };
        len += usize::from(!(is_space & is_after_space));
        is_after_space = is_space;
    }
    text.truncate(len);
}

/// A sliding window over folded text. It keeps the suffix in which a match could still start.
struct Window<'n> {
    needle: &'n Needle,
    text: Vec<u8>,
    found: bool,
}

impl<'n> Window<'n> {
    fn new(needle: &'n Needle) -> Self {
        Self { needle, text: Vec::new(), found: needle.is_empty() }
    }

    /// Searches the next chunk. Returns whether the needle has been found so far.
    fn push(&mut self, piece: &str) -> bool {
        if self.found {
            return true;
        }

        let Needle { finder, accents, has_space, .. } = self.needle;
        fold(piece, &mut self.text, |letter| accents.searched(letter));
        if *has_space {
            collapse_spaces(&mut self.text);
        }
        self.found = finder.find(&self.text).is_some();

        let keep = finder.needle().len().saturating_sub(1);
        let drop = self.text.len().saturating_sub(keep);
        self.text.drain(..drop);
        self.found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Limits, parse};

    fn needle(text: &str) -> Needle {
        Needle::new(text, Accents::Matter)
    }

    fn is_in(needle: &str, text: &str, accents: Accents) -> bool {
        Needle::new(needle, accents).is_in_value(text.as_bytes())
    }

    fn in_message(wire: &[u8], text: &str) -> bool {
        needle(text).is_in_message(&parse(wire, &Limits::default()).root, &mut &*wire)
    }

    fn in_body(wire: &[u8], text: &str) -> bool {
        needle(text).is_in_body(&parse(wire, &Limits::default()).root, &mut &*wire)
    }

    #[test]
    fn case_does_not_matter_in_any_script() {
        assert!(is_in("JÜRGEN", "xjürgeny", Accents::Matter));
        assert!(is_in("οδος", "ΟΔΟΣ", Accents::Matter));
        assert!(is_in("", "x", Accents::Matter));
        assert!(!is_in("a b", "ab", Accents::Matter));
    }

    #[test]
    fn header_fields_are_searched_decoded() {
        let header = b"Subject: =?utf-8?Q?Gr=C3=BC=C3=9Fe?= aus\r\n Wien\r\nX: y\r\n\r\nSubject: body\r\n";
        let is_in = |text: &str, name: &[u8]| needle(text).is_in_field(header, name);
        assert!(is_in("grüße AUS wien", b"subject"));
        assert!(is_in("", b"x"));
        assert!(!is_in("", b"z"));
        assert!(!is_in("body", b"subject"));
    }

    #[test]
    fn a_subject_folded_with_a_tab_is_found_with_a_space() {
        let header = b"Subject: Report of\r\n\tMarch\r\n\r\n";
        assert!(needle("report of march").is_in_field(header, b"subject"));
        assert!(needle("of\tmarch").is_in_field(header, b"subject"));
    }

    #[test]
    fn a_run_of_white_space_in_a_header_is_one_space() {
        let header = b"Subject: tax \r\n \t  return =?utf-8?Q?_due?=\r\n\r\n";
        for text in ["tax return due", "tax   return"] {
            assert!(needle(text).is_in_field(header, b"subject") && in_message(header, text), "{text}");
        }
    }

    #[test]
    fn a_phrase_is_found_across_line_ends_and_tags() {
        assert!(in_body(b"\r\nthe quarterly \r\n  report", "quarterly report"));
        assert!(!in_body(b"\r\nquarterly\r\nreport", "quarterlyreport"));

        let html = b"Content-Type: text/html\r\n\r\n<style>p { color: red }</style><p>Ihre &Uuml;ber&shy;weisung,\r\n\
            <a href=\"https://bank.example/pay?a&amp;b\">order</a>&nbsp;<b>481</b>51</p><p>due</p>";
        for text in ["Überweisung, order 48151 due", "bank.example/pay?a&b"] {
            assert!(in_body(html, text), "{text}");
        }
        assert!(in_body(b"Content-Type: text/html\r\n\r\n<img src=x ALT=\"Winter sale\">", "winter sale"));
        for text in ["color", "href", "Uuml", "51due"] {
            assert!(!in_body(html, text), "{text}");
        }
    }

    #[test]
    fn accents_are_ignored_on_request() {
        for (plain, accented) in
            [("Jerome", "Jérôme"), ("Lodz", "Łódź"), ("soren", "Søren"), ("αθηνα", "Αθήνα")]
        {
            assert!(is_in(plain, accented, Accents::Ignored) && is_in(accented, plain, Accents::Ignored));
            assert!(!is_in(plain, accented, Accents::Matter) && !is_in(accented, plain, Accents::Matter));
        }
        assert!(!is_in("ガス", "カス", Accents::Ignored));
    }

    #[test]
    fn addresses_are_found_as_written_and_as_the_envelope_shows_them() {
        for (value, text) in [
            ("kim(home)@(x)example.net", "kim@example.net"),
            ("kim(home)@example.net", "(home)"),
            ("a@b, <kim @\r\n example . net>", "kim@example.net"),
            ("\"kim\"@example.net", "kim@example.net"),
            ("\"Kim \\\"K\\\" Lee\" <k@x>", "kim \"k\" lee"),
            ("Kim (Dr) Lee <k@x>", "kim lee <k@x>"),
            ("Shop [1] <kim@example.net>", "kim@example.net"),
        ] {
            assert!(needle(text).is_in_field(format!("Cc: {value}\r\n").as_bytes(), b"CC"), "{value}");
        }
        assert!(!needle("missing").is_in_field(b"To: root (x)\r\n", b"to"));
    }

    #[test]
    fn bodies_are_searched_decoded() {
        let wire = b"Subject: top\r\nContent-Type: multipart/mixed; boundary=b\r\n\r\n--b\r\nContent-Type: text/plain; charset=iso-8859-1\r\nContent-Transfer-Encoding: quoted-printable\r\n\r\ncaf=\r\n=E9 noir\r\n--b\r\nContent-Type: application/x\r\n\r\nsecret\r\n--b\r\nContent-Type: text/html; name=\"Report\"\r\nContent-Transfer-Encoding: base64\r\n\r\nPGI+aGVs\r\nbG88L2I+\r\n--b--\r\n";
        assert!(in_body(wire, "CAFÉ NOIR"));
        assert!(in_body(wire, "hello") && !in_body(wire, "<b>"));
        assert!(!in_body(wire, "report") && in_message(wire, "report"));
        assert!(!in_body(wire, "secret"));
        assert!(!in_body(wire, "top"));
        assert!(in_message(wire, "TOP"));
        assert!(in_message(wire, "subject: top"));
    }

    #[test]
    fn matches_are_found_across_pieces() {
        for pad in 8_180..8_200 {
            let mut wire = b"\r\n".to_vec();
            wire.extend(vec![b'x'; pad]);
            wire.extend_from_slice("Straße".as_bytes());
            assert!(in_body(&wire, "straße"), "{pad}");
        }
    }
}
