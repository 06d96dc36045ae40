//! Parses envelope addresses in angle brackets (RFC 5321 §4.1.2 Path, RFC 6531 §3.3).
//!
//! The local part is stored unquoted, so `"a b"@x` and `"a\ b"@x` are equal. Source routes are parsed and
//! ignored (RFC 5321 §C). The domain is optional, because an LMTP client may address users by bare name.

use std::fmt;

/// RFC 5321 §4.5.3.1 allows 64 octets for the local part and 255 for the domain, but `+detail` suffixes make
/// real local parts longer.
const LOCAL_BYTES_MAX: usize = 255;
const DOMAIN_BYTES_MAX: usize = 255;

/// An envelope address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    local: String,
    domain: Option<String>,
}

/// The reverse path of `MAIL FROM`. The MTA has already accepted the message, so a malformed address is not
/// refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sender {
    /// `<>`, the sender of bounces.
    Null,
    Address(Address),
    /// Text that is not an address, so nothing can be sent to it. Characters that would break a header field are replaced by `?`.
    Malformed(String),
}

impl Sender {
    /// Parses `<...>` at the start of `text`. Returns the sender and the remaining text.
    pub(super) fn parse(text: &str) -> Result<(Self, &str), BadAddress> {
        match Address::parse_path(text) {
            // U+FFFD stands for octets that were not UTF-8.
            Ok((Some(address), _)) if address.unquoted().contains(char::REPLACEMENT_CHARACTER) => {}
            Ok((address, rest)) if rest.is_empty() || rest.starts_with(' ') => {
                return Ok((address.map_or(Self::Null, Self::Address), rest));
            }
            Ok(_) | Err(BadAddress) => {}
        }
        let inside = text.strip_prefix('<').ok_or(BadAddress)?;
        let end = inside.find("> ").or_else(|| inside.strip_suffix('>').map(str::len)).ok_or(BadAddress)?;
        let (inside, rest) = inside.split_at_checked(end).ok_or(BadAddress)?;
        let shown = inside.replace(|c: char| c.is_control() || "<>".contains(c), "?");
        Ok((Self::Malformed(shown), rest.get(1..).unwrap_or_default()))
    }

    /// The address that can be replied to, if there is one.
    pub fn address(&self) -> Option<&Address> {
        if let Self::Address(address) = self { Some(address) } else { None }
    }
}

/// Formats the sender without angle brackets.
impl fmt::Display for Sender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => Ok(()),
            Self::Address(address) => address.fmt(f),
            Self::Malformed(text) => f.write_str(text),
        }
    }
}

/// The text is not a valid address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed address")]
pub struct BadAddress;

impl Address {
    /// Returns the unquoted local part. It is not empty and has no control characters.
    pub fn local(&self) -> &str {
        &self.local
    }

    /// Returns the domain in its original case, or an address literal with its brackets.
    pub fn domain(&self) -> Option<&str> {
        self.domain.as_deref()
    }

    /// Returns the address without quoting, as a user database stores it.
    pub fn unquoted(&self) -> String {
        self.domain.as_ref().map_or_else(|| self.local.clone(), |domain| format!("{}@{domain}", self.local))
    }

    /// Parses `<...>` at the start of `text`. Returns the address (`None` for `<>`) and the remaining text.
    pub(super) fn parse_path(text: &str) -> Result<(Option<Self>, &str), BadAddress> {
        // Allow dots anywhere, because some systems issue names such as `a..b` or `a.`.
        Self::parse(text, |c| is_atext(c) || c == '.')
    }

    /// Like `parse_path`, but tolerates missing quotes around the local part. Some MTAs forward
    /// `ada+list:news` unquoted.
    pub(super) fn parse_recipient(text: &str) -> Result<(Option<Self>, &str), BadAddress> {
        Self::parse(text, |c| !c.is_control() && !"<>@".contains(c))
    }

    /// `is_bare` accepts the characters of a local part that has no quotes.
    fn parse(text: &str, is_bare: fn(char) -> bool) -> Result<(Option<Self>, &str), BadAddress> {
        let mut rest = text.strip_prefix('<').ok_or(BadAddress)?;
        if let Some(after) = rest.strip_prefix('>') {
            return Ok((None, after));
        }
        if rest.starts_with('@') {
            rest = skip_route(rest)?;
        }

        let (local, mut rest) = local_part(rest, is_bare)?;
        let mut domain = None;
        if let Some(after) = rest.strip_prefix('@') {
            let (name, after) = domain_part(after)?;
            domain = Some(name.to_owned());
            rest = after;
        }

        let rest = rest.strip_prefix('>').ok_or(BadAddress)?;
        Ok((Some(Self { local, domain }), rest))
    }
}

/// Formats the address, quoting the local part if necessary.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let atoms = self.local.split('.').all(|atom| !atom.is_empty() && atom.chars().all(is_atext));
        if atoms {
            f.write_str(&self.local)?;
        } else {
            f.write_str("\"")?;
            for character in self.local.chars() {
                if matches!(character, '"' | '\\') {
                    f.write_str("\\")?;
                }
                write!(f, "{character}")?;
            }
            f.write_str("\"")?;
        }

        if let Some(domain) = &self.domain {
            write!(f, "@{domain}")?;
        }
        Ok(())
    }
}

fn is_atext(character: char) -> bool {
    match character.is_ascii() {
        true => character.is_ascii_graphic() && !"()<>@,;:\\\".[]".contains(character),
        false => !character.is_control(),
    }
}

/// Skips a source route such as `@a,@b:`.
fn skip_route(text: &str) -> Result<&str, BadAddress> {
    let mut rest = text;
    loop {
        let (_, after) = domain_part(rest.strip_prefix('@').ok_or(BadAddress)?)?;
        if let Some(address) = after.strip_prefix(':') {
            return Ok(address);
        }
        rest = after.strip_prefix(',').ok_or(BadAddress)?;
    }
}

fn local_part(text: &str, is_bare: fn(char) -> bool) -> Result<(String, &str), BadAddress> {
    let (local, rest) = match text.strip_prefix('"') {
        Some(quoted) => quoted_string(quoted)?,
        None => {
            let end = text.find(|c: char| !is_bare(c)).unwrap_or(text.len());
            let (local, rest) = text.split_at_checked(end).ok_or(BadAddress)?;
            (local.to_owned(), rest)
        }
    };
    if local.is_empty() || local.len() > LOCAL_BYTES_MAX {
        return Err(BadAddress);
    }
    Ok((local, rest))
}

/// Parses a quoted string. `text` starts after the opening quote.
fn quoted_string(text: &str) -> Result<(String, &str), BadAddress> {
    let mut local = String::new();
    let mut characters = text.chars();
    loop {
        let mut character = characters.next().ok_or(BadAddress)?;
        match character {
            '"' => return Ok((local, characters.as_str())),
            '\\' => character = characters.next().ok_or(BadAddress)?,
            _ => {}
        }
        if character.is_control() {
            return Err(BadAddress);
        }
        local.push(character);
    }
}

fn domain_part(text: &str) -> Result<(&str, &str), BadAddress> {
    let end = if text.starts_with('[') {
        let end = text.find(']').ok_or(BadAddress)? + 1;
        let literal = text.get(..end).ok_or(BadAddress)?;
        let inside = |c: char| c.is_ascii_graphic() && !"<>\\\"@".contains(c);
        if literal.len() <= 2 || !literal.chars().all(inside) {
            return Err(BadAddress);
        }
        end
    } else {
        // Underscores are not valid in host names, but they occur in practice.
        let named =
            |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c) || !c.is_ascii() && !c.is_control();
        let end = text.find(|c: char| !named(c)).unwrap_or(text.len());
        let name = text.get(..end).ok_or(BadAddress)?;
        if name.split('.').any(str::is_empty) {
            return Err(BadAddress);
        }
        end
    };

    if end > DOMAIN_BYTES_MAX {
        return Err(BadAddress);
    }
    text.split_at_checked(end).ok_or(BadAddress)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn show(path: &str) -> String {
        match Address::parse_path(path) {
            Ok((None, rest)) => format!("null{rest}"),
            Ok((Some(address), rest)) => {
                format!("{} at {:?} = {address}{rest}", address.local(), address.domain())
            }
            Err(BadAddress) => "bad".to_owned(),
        }
    }

    #[test]
    fn paths_of_all_kinds_are_read() {
        assert_eq!(show("<> SIZE=1"), "null SIZE=1");
        assert_eq!(show("<a+b.c@Example.org>"), "a+b.c at Some(\"Example.org\") = a+b.c@Example.org");
        assert_eq!(show("<\"a b\\\"\"@x>"), "a b\" at Some(\"x\") = \"a b\\\"\"@x");
        assert_eq!(show("<\"ab\"@x>"), "ab at Some(\"x\") = ab@x");
        assert_eq!(show("<@one.example,@[1.2.3.4]:a@b>"), "a at Some(\"b\") = a@b");
        assert_eq!(show("<a@[IPv6:::1]>"), "a at Some(\"[IPv6:::1]\") = a@[IPv6:::1]");
        assert_eq!(show("<postmaster>"), "postmaster at None = postmaster");
        assert_eq!(
            show("<jürgen@müller.example>"),
            "jürgen at Some(\"müller.example\") = jürgen@müller.example"
        );
    }

    #[test]
    fn bad_paths_are_refused() {
        let long = format!("<{}@x>", "a".repeat(256));
        let deep = format!("<a@{}x>", "x.".repeat(200));
        for path in [
            "",
            "a@b",
            "<a@b",
            "<a@>",
            "<@b>",
            "<a b@c>",
            "<a@b..c>",
            "<a@b c>",
            "<\"a\u{7}\"@b>",
            "<\"a@b>",
            "<a@[]>",
            "<a@[x>",
            "<@a:>",
            "<a>b@c>x<",
            &long,
            &deep,
        ] {
            let shown = show(path);
            assert!(shown == "bad" || path == "<a>b@c>x<" && shown.ends_with("b@c>x<"), "{path}: {shown}");
        }
    }
}
