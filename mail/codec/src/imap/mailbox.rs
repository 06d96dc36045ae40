//! Converts mailbox names and LIST patterns between their wire form and the internal form.
//!
//! Invariants:
//! - A decoded name is a valid `MailboxName`. It has no empty level, `..` or control character, and INBOX is
//!   in upper case.

use std::borrow::Cow;
use std::fmt;

use model::name::SEPARATOR;
use model::utf7::{Utf7Error, decode_utf7, encode_utf7};
use model::{MailboxName, NameError};

/// The wire encoding of mailbox names in a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NameEncoding {
    #[default]
    ModifiedUtf7,
    /// After `ENABLE UTF8=ACCEPT` or `ENABLE IMAP4rev2` (RFC 6855 §3, RFC 9051 §5.1).
    Utf8,
}

/// How mailbox names are presented to clients.
///
/// Internal names always use [`SEPARATOR`]. If clients see a different separator, the two characters are
/// swapped, which keeps the mapping one-to-one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MailboxNaming {
    pub encoding: NameEncoding,
    pub separator: char,
    /// Shows all other mailboxes below INBOX, as in "INBOX.Sent". This matches Courier, and Dovecot with
    /// `prefix = INBOX.`.
    pub below_inbox: bool,
}

const INBOX: &str = "INBOX";
const BELOW_INBOX: &str = "INBOX/";

impl Default for MailboxNaming {
    fn default() -> Self {
        NameEncoding::default().into()
    }
}

impl From<NameEncoding> for MailboxNaming {
    fn from(encoding: NameEncoding) -> Self {
        Self { encoding, separator: SEPARATOR, below_inbox: false }
    }
}

impl MailboxNaming {
    /// Swaps the internal and the client-visible separator. The operation is its own inverse.
    fn swap_separators(self, text: String) -> String {
        if self.separator == SEPARATOR {
            return text;
        }
        let exchanged = |letter| match letter {
            SEPARATOR => self.separator,
            letter if letter == self.separator => SEPARATOR,
            letter => letter,
        };
        text.chars().map(exchanged).collect()
    }

    /// Adds the INBOX prefix if one is configured. The result still uses the internal separator.
    pub fn with_prefix(self, name: &str) -> Cow<'_, str> {
        if self.below_inbox && name != INBOX {
            Cow::Owned(format!("{BELOW_INBOX}{name}"))
        } else {
            Cow::Borrowed(name)
        }
    }

    /// Removes the INBOX prefix if one is configured. Returns `None` if no mailbox can have this visible
    /// name.
    fn without_prefix(self, shown: &str) -> Option<&str> {
        if !self.below_inbox || shown.eq_ignore_ascii_case(INBOX) {
            return Some(shown);
        }
        let (above, rest) = shown.split_at_checked(BELOW_INBOX.len())?;
        // Reject `INBOX/INBOX`, which would be a second name for INBOX.
        let is_one = above.eq_ignore_ascii_case(BELOW_INBOX) && !rest.eq_ignore_ascii_case(INBOX);
        is_one.then_some(rest)
    }

    /// Converts an internal name to the one that users see.
    pub fn visible_name(self, name: &str) -> String {
        self.swap_separators(self.with_prefix(name).into_owned())
    }

    /// Converts a name in a Sieve script to the internal form. The script uses the client-visible separator,
    /// and the INBOX prefix is optional.
    pub fn resolve_script_name(self, text: &str) -> String {
        let text = self.swap_separators(text.to_owned());
        self.without_prefix(&text).unwrap_or(&text).to_owned()
    }
}

/// Why a mailbox name from the client is invalid. The session responds with NO.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MailboxError {
    #[error("mailbox name is not modified UTF-7: {0}")]
    Utf7(Utf7Error),
    #[error("mailbox name is not UTF-8")]
    Utf8,
    #[error("all mailboxes are below INBOX here")]
    NotBelowInbox,
    #[error(transparent)]
    Name(#[from] NameError),
}

/// A mailbox name as the client wrote it.
#[derive(Clone, PartialEq, Eq)]
pub struct WireMailbox(Vec<u8>);

impl WireMailbox {
    pub fn new(bytes: impl Into<Vec<u8>>) -> Self {
        Self(bytes.into())
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Decodes and validates the name. One trailing separator is removed, because clients use it to declare
    /// that they will create children (RFC 3501 §6.3.3).
    pub fn name(&self, names: impl Into<MailboxNaming>) -> Result<MailboxName, MailboxError> {
        let names = names.into();
        let text = self.text(names)?;
        let text = text.strip_suffix(SEPARATOR).unwrap_or(&text);
        Ok(MailboxName::new(names.without_prefix(text).ok_or(MailboxError::NotBelowInbox)?)?)
    }

    /// Decodes the text without validating it or removing the INBOX prefix. This is for the LIST reference,
    /// which may be empty and need not be a valid name.
    pub fn text(&self, names: impl Into<MailboxNaming>) -> Result<String, MailboxError> {
        decode(&self.0, names.into())
    }
}

impl fmt::Debug for WireMailbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0.escape_ascii())
    }
}

/// A LIST pattern as the client wrote it, with `*` and `%`.
#[derive(Clone, PartialEq, Eq)]
pub struct ListPattern(Vec<u8>);

impl ListPattern {
    pub fn new(bytes: impl Into<Vec<u8>>) -> Self {
        Self(bytes.into())
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Decodes the pattern, for matching against names that include any INBOX prefix. `*` and `%` never occur
    /// inside a shifted sequence of modified UTF-7.
    pub fn text(&self, names: impl Into<MailboxNaming>) -> Result<String, MailboxError> {
        decode(&self.0, names.into())
    }
}

impl fmt::Debug for ListPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0.escape_ascii())
    }
}

fn decode(bytes: &[u8], names: MailboxNaming) -> Result<String, MailboxError> {
    let text = match names.encoding {
        NameEncoding::ModifiedUtf7 => decode_utf7(bytes).map_err(MailboxError::Utf7),
        NameEncoding::Utf8 => String::from_utf8(bytes.to_vec()).map_err(|_| MailboxError::Utf8),
    };
    Ok(names.swap_separators(text?))
}

/// Converts an internal name to the session's wire form.
pub fn encode_name(name: &str, names: impl Into<MailboxNaming>) -> String {
    let names = names.into();
    let name = names.swap_separators(names.with_prefix(name).into_owned());
    match names.encoding {
        NameEncoding::ModifiedUtf7 => encode_utf7(&name),
        NameEncoding::Utf8 => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wire_names_are_decoded_and_validated() {
        let name = |wire: &str| WireMailbox::new(wire).name(NameEncoding::ModifiedUtf7);
        assert_eq!(name("inBox"), Ok(MailboxName::inbox()));
        assert_eq!(name("a/b/").unwrap().as_str(), "a/b");
        assert_eq!(name("Entw&APw-rfe").unwrap().as_str(), "Entw\u{fc}rfe");
        assert_eq!(name("../x"), Err(MailboxError::Name(NameError::DotLevel)));
        assert_eq!(name(""), Err(MailboxError::Name(NameError::EmptyLevel)));
        assert_eq!(name("a//"), Err(MailboxError::Name(NameError::EmptyLevel)));
        assert_eq!(name("&AAA-"), Err(MailboxError::Name(NameError::Control)));
        assert_eq!(name("caf\u{e9}"), Err(MailboxError::Utf7(Utf7Error::NotPrintable)));
        assert_eq!(WireMailbox::new("caf\u{e9}").name(NameEncoding::Utf8).unwrap().as_str(), "caf\u{e9}");
        assert_eq!(WireMailbox::new(vec![0xff]).name(NameEncoding::Utf8), Err(MailboxError::Utf8));
    }

    #[test]
    fn names_map_one_to_one_with_the_inbox_prefix() {
        let names = MailboxNaming { separator: '.', below_inbox: true, ..MailboxNaming::default() };
        for (shown, name) in [
            ("INBOX", "INBOX"),
            ("INBOX.Sent", "Sent"),
            ("INBOX.a.b", "a/b"),
            ("INBOX.INBOX.x", "INBOX/x"),
            ("INBOX.v1/2", "v1.2"),
        ] {
            assert_eq!(WireMailbox::new(shown).name(names).unwrap().as_str(), name);
            assert_eq!(encode_name(name, names), shown);
            assert_eq!(names.resolve_script_name(shown), name);
        }
        assert_eq!(WireMailbox::new("inbox.Sent.").name(names).unwrap().as_str(), "Sent");
        for none in ["Sent", "INBOX.inbox", "INBOXES", "\u{fc}"] {
            assert!(WireMailbox::new(none).name(names).is_err(), "{none}");
        }
        assert_eq!(names.resolve_script_name("Sent.2026"), "Sent/2026");
    }
}
