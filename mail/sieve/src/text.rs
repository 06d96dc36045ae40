//! String interpolation. Encoded characters (RFC 5228 §2.4.2.4) are decoded first, and variables (RFC 5229
//! §3) are expanded at run time.

use message::decode::undeclared;

/// A segment of a string: literal text or a `${...}` reference.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Plain(String),
    /// A variable name, in lower case.
    Variable(String),
    /// A capture of the last `:matches` or `:regex`. Number 0 is the whole match.
    Match(usize),
}

/// A script string that may contain variable references.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Text(Vec<Piece>);

/// Where the values of variables come from.
pub(crate) trait Values {
    /// Returns the variable's value, or an empty string if it is unset.
    fn variable(&self, name: &str) -> &str;
    fn capture(&self, number: usize) -> &str;
}

/// Maximum number of octets that variables add to one string. RFC 5229 §6 requires 4000 characters.
const VALUES_BYTES_MAX: usize = 64 << 10;

impl Text {
    /// Creates a string without variables.
    pub(crate) fn plain(text: impl Into<String>) -> Self {
        Self(vec![Piece::Plain(text.into())])
    }

    /// Parses `${name}` references. A malformed reference is literal text.
    pub(crate) fn with_variables(text: &str) -> Result<Self, String> {
        let mut pieces = Vec::new();
        let mut plain = String::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once("${") {
            plain.push_str(before);
            let is_part = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.');
            let Some((name, after)) = braced(after, is_part).filter(|(name, _)| is_reference(name)) else {
                // In `${${company}}`, the inner reference is still valid.
                plain.push_str("${");
                rest = after;
                continue;
            };

            if !plain.is_empty() {
                pieces.push(Piece::Plain(std::mem::take(&mut plain)));
            }
            pieces.push(reference(name)?);
            rest = after;
        }

        plain.push_str(rest);
        if !plain.is_empty() || pieces.is_empty() {
            pieces.push(Piece::Plain(plain));
        }
        Ok(Self(pieces))
    }

    /// The text, if it has no variables.
    pub(crate) fn constant(&self) -> Option<&str> {
        match self.0.as_slice() {
            [Piece::Plain(text)] => Some(text),
            _ => None,
        }
    }

    /// The text with its variables as `${name}`.
    pub(crate) fn unexpanded(&self) -> String {
        let written = |piece: &Piece| match piece {
            Piece::Plain(plain) => plain.clone(),
            Piece::Variable(name) => format!("${{{name}}}"),
            Piece::Match(number) => format!("${{{number}}}"),
        };
        self.0.iter().map(written).collect()
    }

    pub(crate) fn reads_environment(&self) -> bool {
        self.0.iter().any(|piece| matches!(piece, Piece::Variable(name) if name.starts_with("env.")))
    }

    /// Returns the number of segments to concatenate.
    pub(crate) fn pieces(&self) -> usize {
        self.0.len()
    }

    /// Returns the string with its variables replaced by their values.
    pub(crate) fn expand(&self, values: &impl Values) -> String {
        let mut text = String::new();
        let mut added = 0;
        for piece in &self.0 {
            let value = match piece {
                Piece::Plain(plain) => {
                    text.push_str(plain);
                    continue;
                }
                Piece::Variable(name) => values.variable(name),
                Piece::Match(number) => values.capture(*number),
            };

            let value = cut(value, VALUES_BYTES_MAX - added);
            added += value.len();
            text.push_str(value);
        }
        text
    }
}

/// Truncates `text` to at most `bytes_max` octets, at a character boundary.
pub(crate) fn cut(text: &str, bytes_max: usize) -> &str {
    let mut end = bytes_max.min(text.len());
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text.get(..end).unwrap_or_default()
}

pub(crate) fn is_identifier(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        && name.bytes().next().is_some_and(|first| !first.is_ascii_digit())
}

/// Splits `text` at the next `}`, if every octet before it satisfies `is_part`. Callers never accept `$`, so
/// a string with many `${` is scanned in linear time.
fn braced(text: &str, mut is_part: impl FnMut(u8) -> bool) -> Option<(&str, &str)> {
    let len = text.bytes().take_while(|byte| is_part(*byte)).count();
    let (inside, rest) = text.split_at_checked(len)?;
    Some((inside, rest.strip_prefix('}')?))
}

fn is_reference(name: &str) -> bool {
    let is_number = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_digit());
    is_number || name.split('.').all(is_identifier)
}

fn reference(name: &str) -> Result<Piece, String> {
    if name.starts_with(|first: char| first.is_ascii_digit()) {
        return Ok(Piece::Match(name.parse().unwrap_or(usize::MAX)));
    }
    let name = name.to_ascii_lowercase();
    match name.split_once('.') {
        Some(("global", rest)) if !rest.contains('.') => Ok(Piece::Variable(name)),
        None | Some(("env", _)) => Ok(Piece::Variable(name)),
        Some((space, _)) => Err(format!("there are no variables '{space}.…'; only 'global.…' exists")),
    }
}

/// Decodes `${hex: 40}` and `${unicode: 40}`. A malformed sequence is literal text.
pub(crate) fn decode_characters(text: &str) -> Result<String, String> {
    let mut octets = Vec::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("${") {
        octets.extend_from_slice(before.as_bytes());
        let is_part = |byte: u8| byte.is_ascii_alphanumeric() || byte.is_ascii_whitespace() || byte == b':';
        match braced(after, is_part).map(|(inside, after)| (encoded(inside), after)) {
            Some((Some(decoded), after)) => {
                octets.extend(decoded?);
                rest = after;
            }
            Some((None, _)) | None => {
                octets.extend_from_slice(b"${");
                rest = after;
            }
        }
    }

    octets.extend_from_slice(rest.as_bytes());
    Ok(undeclared(&octets))
}

/// Decodes `hex: ...` or `unicode: ...`. Returns `None` for any other syntax.
fn encoded(inside: &str) -> Option<Result<Vec<u8>, String>> {
    let (kind, numbers) = inside.split_once(':')?;
    let is_hex = kind.eq_ignore_ascii_case("hex");
    if !is_hex && !kind.eq_ignore_ascii_case("unicode") {
        return None;
    }

    let numbers: Vec<&str> = numbers.split_ascii_whitespace().collect();
    let digits = |number: &&str| number.bytes().all(|byte| byte.is_ascii_hexdigit());
    if numbers.is_empty() || !numbers.iter().all(digits) || (is_hex && numbers.iter().any(|n| n.len() > 2)) {
        return None;
    }

    let mut octets = Vec::new();
    for number in numbers {
        let value = u32::from_str_radix(number, 16).unwrap_or(u32::MAX);
        match (u8::try_from(value), char::from_u32(value)) {
            (Ok(octet), _) if is_hex => octets.push(octet),
            (_, Some(character)) => octets.extend(character.to_string().bytes()),
            (_, None) => return Some(Err(format!("there is no Unicode character {number}"))),
        }
    }
    Some(Ok(octets))
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Acme;

    impl Values for Acme {
        fn variable(&self, name: &str) -> &str {
            if name == "company" { "ACME" } else { "" }
        }

        fn capture(&self, _: usize) -> &str {
            "found"
        }
    }

    #[test]
    fn variables_are_replaced_as_rfc_5229_shows() {
        let expand = |text: &str| Text::with_variables(text).unwrap().expand(&Acme);
        assert_eq!(expand("&%${}!"), "&%${}!");
        assert_eq!(expand("${doh!}"), "${doh!}");
        assert_eq!(expand("${President, ${Company} Inc.}"), "${President, ACME Inc.}");
        assert_eq!(expand("${${company}}"), "${ACME}");
        assert_eq!(expand("a${unknown}b${1}"), "abfound");
        assert!(Text::with_variables("${space.name}").unwrap_err().contains("space"));
    }

    #[test]
    fn characters_are_decoded_as_rfc_5228_shows() {
        let decode = |text: &str| decode_characters(text).unwrap();
        assert_eq!(decode("$${hex:40}"), "$@");
        assert_eq!(decode("${hex: 40 }"), "@");
        assert_eq!(decode("${HEX: 40}"), "@");
        assert_eq!(decode("${hex:40"), "${hex:40");
        assert_eq!(decode("${hex:400}"), "${hex:400}");
        assert_eq!(decode("${hex:4${hex:30}}"), "${hex:40}");
        assert_eq!(decode("${unicode:40} ${ unicode:40}"), "@ ${ unicode:40}");
        assert_eq!(decode("${UNICODE:40 0fc}"), "@ü");
        assert_eq!(decode("${unicode:Cool}"), "${unicode:Cool}");
        assert!(decode_characters("${unicode:d800}").is_err());
        assert!(decode_characters("${Unicode:200000}").is_err());
    }

    #[test]
    fn unclosed_references_are_scanned_in_linear_time() {
        for text in ["${".repeat(1 << 19), "${a".repeat(300_000), "${hex:4".repeat(150_000)] {
            let (mut looked_at, mut rest) = (0, text.as_str());
            while let Some((_, after)) = rest.split_once("${") {
                let is_part = |byte: u8| {
                    looked_at += 1;
                    byte.is_ascii_alphanumeric() || byte == b':'
                };
                assert_eq!(braced(after, is_part), None);
                rest = after;
            }
            assert!(looked_at <= text.len(), "{looked_at} octets looked at, of {}", text.len());
            assert_eq!(Text::with_variables(&text).unwrap().constant(), Some(text.as_str()));
            assert_eq!(decode_characters(&text).unwrap(), text);
        }
    }

    #[test]
    fn the_expansion_of_a_string_is_limited() {
        struct Long(String);
        impl Values for Long {
            fn variable(&self, _: &str) -> &str {
                &self.0
            }
            fn capture(&self, _: usize) -> &str {
                ""
            }
        }
        let text = Text::with_variables(&"${a}".repeat(100)).unwrap();
        let len = text.expand(&Long("ü".repeat(4000))).len();
        assert!((VALUES_BYTES_MAX - 1..=VALUES_BYTES_MAX).contains(&len));
    }
}
