//! Parses the MIME header fields of a part (RFC 2045, 2183, 2231, 3282, 2557).
//!
//! Parameters are stored as BODYSTRUCTURE reports them. Continuations are joined, so `name*0` and `name*1`
//! become `name`. An encoded value keeps its charset and percent encoding under `name*`, and
//! [`decoded_param`] decodes it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use crate::header::Field;
use crate::token::{Cursor, is_mime_token};
use crate::{Limits, decode};

/// Maximum number of parameters kept for each field.
const PARAMS_MAX: usize = 256;
const LANGUAGES_MAX: usize = 64;
/// Parameters whose unquoted value is one word.
const WORD_PARAMS: [&str; 7] = ["boundary", "charset", "format", "delsp", "method", "protocol", "micalg"];
/// If the semicolon is missing, one of these names or of [`WORD_PARAMS`] ends the preceding unquoted value.
const OTHER_PARAMS: [&str; 7] =
    ["name", "filename", "size", "type", "report-type", "creation-date", "modification-date"];

/// The name and value of a parameter.
pub type Param = (Vec<u8>, Vec<u8>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContentType {
    /// The top-level media type, in its original case.
    pub kind: Vec<u8>,
    pub subtype: Vec<u8>,
    pub params: Vec<Param>,
}

impl ContentType {
    /// The default for a part without Content-Type (RFC 2045 §5.2).
    pub fn text_plain() -> Self {
        let params = vec![(b"charset".to_vec(), b"us-ascii".to_vec())];
        Self { kind: b"text".to_vec(), subtype: b"plain".to_vec(), params }
    }

    /// The default for a part of a digest (RFC 2046 §5.1.5).
    pub(crate) fn message_rfc822() -> Self {
        Self { kind: b"message".to_vec(), subtype: b"rfc822".to_vec(), params: Vec::new() }
    }

    /// The type given to a container that the parser does not descend into.
    pub(crate) fn opaque() -> Self {
        Self { kind: b"application".to_vec(), subtype: b"octet-stream".to_vec(), params: Vec::new() }
    }

    pub fn is(&self, kind: &str, subtype: &str) -> bool {
        self.is_kind(kind) && self.subtype.eq_ignore_ascii_case(subtype.as_bytes())
    }

    pub fn is_kind(&self, kind: &str) -> bool {
        self.kind.eq_ignore_ascii_case(kind.as_bytes())
    }

    pub fn param(&self, name: &str) -> Option<&[u8]> {
        let named = |param: &&Param| param.0.eq_ignore_ascii_case(name.as_bytes());
        self.params.iter().find(named).map(|(_, value)| value.as_slice())
    }

    /// Parses an unfolded Content-Type value.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(value);
        cursor.skip_cfws();
        let kind = cursor.mime_token()?.to_vec();
        if !cursor.eat(b'/') {
            return None;
        }
        cursor.skip_cfws();
        let subtype = cursor.mime_token()?.to_vec();
        Some(Self { kind, subtype, params: params(&mut cursor) })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disposition {
    pub kind: Vec<u8>,
    pub params: Vec<Param>,
}

impl Disposition {
    /// Parses an unfolded Content-Disposition value, or any other value that is a token with parameters.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(value);
        cursor.skip_cfws();
        let kind = cursor.mime_token()?.to_vec();
        Some(Self { kind, params: params(&mut cursor) })
    }
}

/// The `Content-*` fields of a part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mime {
    pub content_type: ContentType,
    /// Content-Transfer-Encoding, in its original case. `None` means 7bit.
    pub encoding: Option<Vec<u8>>,
    pub id: Option<Vec<u8>>,
    pub description: Option<Vec<u8>>,
    pub md5: Option<Vec<u8>>,
    pub disposition: Option<Disposition>,
    pub language: Vec<Vec<u8>>,
    pub location: Option<Vec<u8>>,
}

/// Collects the MIME fields of one header. If a field is repeated, the first wins.
#[derive(Default)]
pub(crate) struct MimeBuilder {
    /// `Some(None)` if the field is present but invalid. The type is then `text/plain`.
    content_type: Option<Option<ContentType>>,
    encoding: Option<Vec<u8>>,
    id: Option<Vec<u8>>,
    description: Option<Vec<u8>>,
    md5: Option<Vec<u8>>,
    disposition: Option<Disposition>,
    language: Vec<Vec<u8>>,
    location: Option<Vec<u8>>,
}

impl MimeBuilder {
    pub(crate) fn add_field(&mut self, field: &Field<'_>, limits: &Limits) {
        let Some((prefix, name)) = field.name.split_at_checked(8) else { return };
        if !prefix.eq_ignore_ascii_case(b"content-") {
            return;
        }

        let value = || field.unfolded(limits.value_bytes_max);
        match name.to_ascii_lowercase().as_slice() {
            b"type" => {
                self.content_type.get_or_insert_with(|| ContentType::parse(&value()));
            }
            b"transfer-encoding" => self.encoding = self.encoding.take().or_else(|| encoding_name(&value())),
            b"id" => {
                self.id.get_or_insert_with(value);
            }
            b"description" => {
                self.description.get_or_insert_with(value);
            }
            b"md5" => {
                self.md5.get_or_insert_with(value);
            }
            b"location" => {
                self.location.get_or_insert_with(value);
            }
            b"disposition" => {
                self.disposition = self.disposition.take().or_else(|| Disposition::parse(&value()));
            }
            b"language" if self.language.is_empty() => self.language = languages(&value()),
            _ => {}
        }
    }

    pub(crate) fn finish(self, default: ContentType) -> Mime {
        let content_type = match self.content_type {
            Some(Some(content_type)) => content_type,
            Some(None) => ContentType::text_plain(),
            None => default,
        };
        Mime {
            content_type,
            encoding: self.encoding,
            id: self.id,
            description: self.description,
            md5: self.md5,
            disposition: self.disposition,
            language: self.language,
            location: self.location,
        }
    }
}

/// Some programs quote the name.
fn encoding_name(value: &[u8]) -> Option<Vec<u8>> {
    let mut cursor = Cursor::new(value);
    cursor.skip_cfws();
    if cursor.eat(b'"') {
        cursor.skip_cfws();
    }
    cursor.mime_token().map(<[u8]>::to_vec)
}

fn languages(value: &[u8]) -> Vec<Vec<u8>> {
    let mut cursor = Cursor::new(value);
    let mut languages = Vec::new();
    loop {
        cursor.skip_cfws();
        let Some(language) = cursor.mime_token() else { break };
        languages.push(language.to_vec());
        if languages.len() >= LANGUAGES_MAX || !cursor.eat(b',') {
            break;
        }
    }
    languages
}

/// Parses `; name=value` pairs to the end of the field. Semicolons are optional, and invalid text is skipped
/// up to the next one.
fn params(cursor: &mut Cursor<'_>) -> Vec<Param> {
    let mut raw = Vec::new();
    while raw.len() < PARAMS_MAX && cursor.peek().is_some() {
        cursor.skip_cfws();
        cursor.eat(b';');
        cursor.skip_cfws();

        if let Some(name) = cursor.mime_token()
            && cursor.eat(b'=')
        {
            cursor.skip_cfws();
            let value = match cursor.quoted_string() {
                Some(value) => value,
                None if is_among(&WORD_PARAMS, name) => word_value(cursor),
                None => loose_value(cursor),
            };
            raw.push((name.to_vec(), value));
        } else {
            cursor.skip_to(b";");
        }
    }
    join_continuations(raw)
}

/// Whether `name` is one of `names`, or an RFC 2231 form of one.
fn is_among(names: &[&str], name: &[u8]) -> bool {
    let name = name.split(|&byte| byte == b'*').next().unwrap_or_default();
    names.iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}

/// An unquoted value that ends where a token does (RFC 2045 §5.1), but may contain `=`, `/` and the like.
fn word_value(cursor: &mut Cursor<'_>) -> Vec<u8> {
    cursor.run(|byte| !b"; \t(".contains(&byte)).unwrap_or_default().to_vec()
}

/// An unquoted value with spaces, as mailers write file names. It ends at a semicolon, at a well-known parameter, or
/// at a final comment (RFC 2045 §5.1).
fn loose_value(cursor: &mut Cursor<'_>) -> Vec<u8> {
    let start = cursor.rest();
    loop {
        cursor.run(|byte| !b"; \t".contains(&byte));
        let value = &start[..start.len() - cursor.rest().len()];
        cursor.skip_cfws();
        let mut ahead = Cursor::new(cursor.rest());
        let is_known = |name| is_among(&WORD_PARAMS, name) || is_among(&OTHER_PARAMS, name);
        let is_param = ahead.run(is_mime_token).is_some_and(is_known) && ahead.eat(b'=');
        if is_param || matches!(cursor.peek(), None | Some(b';')) {
            return value.to_vec();
        }
    }
}

/// Parses the name of a parameter continuation (RFC 2231 §3). Returns the base name, the section number and
/// whether the value is percent-encoded.
fn continuation(name: &[u8]) -> Option<(Vec<u8>, u16, bool)> {
    let (name, encoded) = match name.strip_suffix(b"*") {
        Some(name) => (name, true),
        None => (name, false),
    };

    let star = name.iter().rposition(|&byte| byte == b'*')?;
    let digits = std::str::from_utf8(name.get(star + 1..)?).ok()?;
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some((name.get(..star)?.to_vec(), digits.parse().ok()?, encoded))
}

/// The sections of one parameter, by number. Each has its text and whether it is percent-encoded.
type ParamSections = BTreeMap<u16, (Vec<u8>, bool)>;

fn join_continuations(raw: Vec<Param>) -> Vec<Param> {
    let mut params = Vec::new();
    let mut pieces: BTreeMap<Vec<u8>, ParamSections> = BTreeMap::new();
    for (name, value) in raw {
        match continuation(&name) {
            Some((base, number, encoded)) => {
                let base = base.to_ascii_lowercase();
                pieces.entry(base).or_default().entry(number).or_insert((value, encoded));
            }
            None => params.push((name, value)),
        }
    }

    for (mut name, pieces) in pieces {
        let any_encoded = pieces.values().any(|(_, encoded)| *encoded);
        let mut joined = Vec::new();
        // RFC 2231 §3 numbers sections from 0 without gaps, but RFC 2184 started at 1. Accept any numbering.
        for (index, (value, encoded)) in pieces.into_values().enumerate() {
            if index == 0 && any_encoded && !encoded {
                joined.extend_from_slice(b"''");
            }
            if any_encoded && !encoded {
                joined.extend(percent_encode(&value, ESCAPED).flat_map(str::bytes));
            } else {
                joined.extend_from_slice(&value);
            }
        }

        if any_encoded {
            name.push(b'*');
        }
        params.push((name, joined));
    }
    params
}

/// The octets that are escaped when a plain section joins encoded ones.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// Returns a parameter as text. Decodes the RFC 2231 form if present, and otherwise the encoded words that
/// some mailers use.
pub fn decoded_param(params: &[Param], name: &str) -> Option<String> {
    let star = format!("{name}*");
    let find = |wanted: &str| params.iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted.as_bytes()));
    if let Some((_, value)) = find(&star) {
        let mut pieces = value.splitn(3, |&byte| byte == b'\'');
        if let (Some(charset), Some(_language), Some(text)) = (pieces.next(), pieces.next(), pieces.next()) {
            return Some(decode::to_text(charset, &decode::percent(text)));
        }
    }
    find(name).map(|(_, value)| crate::words::decode(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content_type(value: &str) -> Option<ContentType> {
        ContentType::parse(value.as_bytes())
    }

    #[test]
    fn parameters_are_read_with_and_without_quotes() {
        let ct = content_type("text/plain (a comment); charset=\"utf-8\" ; format = flowed; name=a b.txt")
            .unwrap();
        assert!(ct.is("TEXT", "Plain"));
        assert_eq!(ct.param("Charset"), Some(&b"utf-8"[..]));
        assert_eq!(ct.param("format"), Some(&b"flowed"[..]));
        assert_eq!(ct.param("name"), Some(&b"a b.txt"[..]));
        assert_eq!(content_type("text"), None);
        assert_eq!(content_type("/x"), None);
        assert_eq!(
            content_type("multipart/mixed; boundary==_x; junk; =").unwrap().param("boundary"),
            Some(&b"=_x"[..])
        );
    }

    #[test]
    fn sloppy_parameters_are_read() {
        for (value, expected) in [
            ("a/b boundary=\"x\"", "boundary=x"),
            ("a/b; boundary==_x/1\tcharset=c type=t/u", "boundary==_x/1|charset=c|type=t/u"),
            ("a/b; charset=\"c\" format=flowed", "charset=c|format=flowed"),
            ("a/b; charset=c(old) junk; x=y", "charset=c|x=y"),
            ("a/b;; name=tax  return a=b.pdf charset=c", "name=tax  return a=b.pdf|charset=c"),
            ("a/b; name=scan (2).pdf (a; b); x=", "name=scan (2).pdf|x="),
            ("a/b; n*2=c; n*1=b", "n=bc"),
            ("a/b; name*1=a name*2*=%41", "name*=''a%41"),
        ] {
            let shown = |(name, value): &Param| [name, &b"="[..], value].concat();
            let params: Vec<_> = content_type(value).unwrap().params.iter().map(shown).collect();
            assert_eq!(String::from_utf8(params.join(&b'|')).unwrap(), expected, "{value}");
        }
    }

    #[test]
    fn continuations_are_joined() {
        // RFC 2231 §4.1
        let ct = content_type(
            "application/x-stuff; title*0*=us-ascii'en'This%20is%20even%20more%20; title*1*=%2A%2A%2Afun%2A%2A%2A%20; title*2=\"isn't it!\"",
        )
        .unwrap();
        assert_eq!(decoded_param(&ct.params, "title").unwrap(), "This is even more ***fun*** isn't it!");
        let ct = content_type("message/external-body; URL*0=\"ftp://\"; URL*1=\"cs.utk.edu/x\"").unwrap();
        assert_eq!(ct.param("url"), Some(&b"ftp://cs.utk.edu/x"[..]));
        let ct = content_type("a/b; n*0=x; n*2=z").unwrap();
        assert_eq!(ct.param("n"), Some(&b"xz"[..]));
        let ct = content_type("a/b; name*=iso-8859-1''%E9t%e9").unwrap();
        assert_eq!(decoded_param(&ct.params, "name").unwrap(), "été");
        let ct = content_type("a/b; name=\"=?utf-8?Q?=C3=A9?=\"").unwrap();
        assert_eq!(decoded_param(&ct.params, "name").unwrap(), "é");
    }
}
