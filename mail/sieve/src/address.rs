//! Address parts for comparison (RFC 5228 §2.7.4, RFC 5233), and validation of outgoing addresses.

use crate::SieveError;
use crate::arguments::Arguments;
use crate::check::Checker;

/// The part of an address that a test compares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AddressPart {
    All,
    Local,
    Domain,
    /// The local part up to the delimiter, or all of it if there is no delimiter.
    User,
    /// The text after the delimiter. An address without the delimiter has no detail and matches nothing.
    Detail,
}

impl AddressPart {
    pub(crate) fn read(checker: &Checker, a: &mut Arguments<'_>) -> Result<Self, SieveError> {
        let mut parts = Vec::new();
        for (tag, part) in [("all", Self::All), ("localpart", Self::Local), ("domain", Self::Domain)] {
            if a.tag(tag) {
                parts.push(part);
            }
        }
        for (tag, part) in [("user", Self::User), ("detail", Self::Detail)] {
            if a.tag(tag) {
                checker.needs("subaddress", &format!("':{tag}'"), a.line)?;
                parts.push(part);
            }
        }
        match parts.as_slice() {
            [] => Ok(Self::All),
            [part] => Ok(*part),
            _ => Err(a.error("only one of :all, :localpart, :domain, :user and :detail can be used")),
        }
    }

    pub(crate) fn extract(self, local: &str, domain: &str, delimiter: &str) -> Option<String> {
        let split = if delimiter.is_empty() { None } else { local.split_once(delimiter) };
        let part = match self {
            Self::All if domain.is_empty() => local,
            Self::All => return Some(format!("{local}@{domain}")),
            Self::Local => local,
            Self::Domain => domain,
            Self::User => split.map_or(local, |(user, _)| user),
            Self::Detail => split?.1,
        };
        Some(part.to_owned())
    }
}

/// Parses a single deliverable address, which may have a display name. Returns `local@domain`, with the local
/// part quoted if necessary. The result is safe to use in an SMTP command or a header.
pub(crate) fn sendable(text: &str) -> Option<String> {
    let text = Some(text.trim()).filter(|text| !text.contains(char::is_control))?;
    let address = message::Address::single(text.as_bytes())?;
    let (local, domain) = address.parts()?;
    let local = std::str::from_utf8(local).ok()?;
    let domain = std::str::from_utf8(domain).ok()?;
    let is_plain = |part: &str, marks: &str| part.chars().all(|c| c.is_alphanumeric() || marks.contains(c));
    if local.is_empty() || domain.is_empty() || !is_plain(domain, ".-_[]:") {
        return None;
    }
    let local = if is_plain(local, ".!#$%&'*+-/=?^_`{|}~") { local.to_owned() } else { quoted(local) };
    Some(format!("{local}@{domain}"))
}

/// Formats `text` as a quoted string (RFC 5322 §3.2.4).
pub(crate) fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_follow_the_first_delimiter() {
        assert_eq!(AddressPart::User.extract("ada+a+b", "x", "+").unwrap(), "ada");
        assert_eq!(AddressPart::Detail.extract("ada+a+b", "x", "+").unwrap(), "a+b");
        assert_eq!(AddressPart::Detail.extract("ada", "x", "+"), None);
        assert_eq!(AddressPart::Detail.extract("ada+a", "x", ""), None);
        assert_eq!(AddressPart::User.extract("ada+a", "x", "").unwrap(), "ada+a");
    }

    #[test]
    fn sendable_accepts_only_deliverable_addresses() {
        assert_eq!(sendable("Ada <ada@example.org>").unwrap(), "ada@example.org");
        assert_eq!(sendable("ada+x@example.org").unwrap(), "ada+x@example.org");
        for (text, address) in [
            ("kim@mailhub", "kim@mailhub"),
            ("kim@mail_hub.example (Kim)", "kim@mail_hub.example"),
            (" K. Lee < kim @ example.org > (work)", "kim@example.org"),
            ("\"kim\"@example.org", "kim@example.org"),
            (r#""k \"l\""@example.org"#, r#""k \"l\""@example.org"#),
        ] {
            assert_eq!(sendable(text).as_deref(), Some(address), "{text}");
        }
        for bad in [
            "ada",
            "a@b.org, c@d.org",
            "a@b.org\r\nRCPT TO:<c@d>",
            "<a@b.org> x@",
            "\"\"@c.org",
            "a b@c.org",
            "a@\"b c\"",
            "list:a@b.org",
            "A <a@b.org",
            "",
            "@x.org",
        ] {
            assert_eq!(sendable(bad), None, "{bad}");
        }
    }
}
