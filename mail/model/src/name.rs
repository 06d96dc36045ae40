//! Mailbox names: hierarchy levels in Unicode, joined by `/`.
//!
//! A name keeps the spelling that it was given, because clients look for exactly that in LIST. Unicode can
//! spell one text in several ways (`ü`, or `u` and a combining mark), so a lookup falls back to an equivalent
//! spelling ([`MailboxName::spelling_in`]).
//!
//! The IMAP encoding (modified UTF-7) and the encodings on disk are handled elsewhere.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use unicode_normalization::UnicodeNormalization;

/// Longest whole name in bytes, as UTF-8. A store format can have a lower limit for new mailboxes.
pub const NAME_BYTES_MAX: usize = 1024;
/// Maximum depth of the hierarchy.
pub const NAME_LEVELS_MAX: usize = 60;
/// The hierarchy separator, both internally and in IMAP.
pub const SEPARATOR: char = '/';

/// A valid mailbox name: no level is empty, `.` or `..`, and there are no control characters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct MailboxName(Arc<str>);

/// Why a string is not a valid mailbox name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("mailbox name is empty or has an empty level")]
    EmptyLevel,
    #[error("mailbox name has a level '.' or '..'")]
    DotLevel,
    #[error("mailbox name has a control character")]
    Control,
    #[error("mailbox name is longer than {NAME_BYTES_MAX} bytes")]
    TooLong,
    #[error("mailbox name has more than {NAME_LEVELS_MAX} levels")]
    TooDeep,
    #[error("the store cannot hold this mailbox name: {0}")]
    Store(&'static str),
}

impl MailboxName {
    pub fn inbox() -> Self {
        Self("INBOX".into())
    }

    /// Validates a name. INBOX is case-insensitive and is normalized to `INBOX` (RFC 9051 §5.1).
    pub fn new(text: &str) -> Result<Self, NameError> {
        if text.len() > NAME_BYTES_MAX {
            return Err(NameError::TooLong);
        }
        if text.split(SEPARATOR).count() > NAME_LEVELS_MAX {
            return Err(NameError::TooDeep);
        }
        for level in text.split(SEPARATOR) {
            match level {
                "" => return Err(NameError::EmptyLevel),
                "." | ".." => return Err(NameError::DotLevel),
                _ if level.chars().any(char::is_control) => return Err(NameError::Control),
                _ => {}
            }
        }
        Ok(Self(with_inbox_upper(text.to_owned()).into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn is_inbox(&self) -> bool {
        &*self.0 == "INBOX"
    }

    pub fn levels(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.0.split(SEPARATOR)
    }

    /// The last level.
    pub fn leaf(&self) -> &str {
        self.0.rsplit(SEPARATOR).next().unwrap_or(&self.0)
    }

    pub fn parent(&self) -> Option<Self> {
        self.0.rsplit_once(SEPARATOR).map(|(parent, _)| Self(parent.into()))
    }

    /// Whether the two names are canonically equivalent in Unicode.
    pub fn is_equivalent(&self, other: &Self) -> bool {
        // Compare the leaves first, because siblings share a long prefix.
        self.leaf().nfd().eq(other.leaf().nfd()) && self.0.nfd().eq(other.0.nfd())
    }

    /// Returns this name as it is spelled in a collection of names.
    ///
    /// An exact match (`contains`) is preferred, then an equivalent name in `all`. If there is neither, only
    /// the nearest ancestor that is in the collection is respelled.
    pub fn spelling_in<'a, I: Iterator<Item = &'a Self>>(
        &self,
        contains: &impl Fn(&Self) -> bool,
        all: &impl Fn() -> I,
    ) -> Self {
        if self.0.is_ascii() || contains(self) {
            return self.clone();
        }
        let below_parent = || {
            let parent = self.parent()?.spelling_in(contains, all);
            Self::new(&format!("{parent}{SEPARATOR}{}", self.leaf())).ok()
        };
        let equivalent = all().find(|other| self.is_equivalent(other)).cloned();
        equivalent.or_else(below_parent).unwrap_or_else(|| self.clone())
    }

    /// The lower bound of this name's descendants in a sorted collection. They follow it contiguously.
    pub fn first_below(&self) -> Self {
        // The space is the least character that a level can have.
        Self(format!("{self}{SEPARATOR} ").into())
    }

    /// Whether this is a descendant of `ancestor`, at any depth.
    pub fn is_below(&self, ancestor: &Self) -> bool {
        self.0.strip_prefix(&*ancestor.0).is_some_and(|rest| rest.starts_with(SEPARATOR))
    }
}

/// The text in Unicode's composed form (NFC), in which equivalent spellings are equal.
pub fn composed(text: &str) -> Cow<'_, str> {
    if text.is_ascii() { Cow::Borrowed(text) } else { Cow::Owned(text.nfc().collect()) }
}

/// Upper-cases the first level if it is INBOX, as in `inbox` or `Inbox/Sub`.
fn with_inbox_upper(name: String) -> String {
    let first = name.split(SEPARATOR).next().unwrap_or_default();
    if first.eq_ignore_ascii_case("INBOX") { format!("INBOX{}", &name[first.len()..]) } else { name }
}

impl TryFrom<String> for MailboxName {
    type Error = NameError;

    fn try_from(text: String) -> Result<Self, NameError> {
        Self::new(&text)
    }
}

impl From<MailboxName> for String {
    fn from(name: MailboxName) -> Self {
        name.0.as_ref().to_owned()
    }
}

impl fmt::Display for MailboxName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A special-use attribute of a mailbox (RFC 6154 §2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum SpecialUse {
    All,
    Archive,
    Drafts,
    Flagged,
    Junk,
    Sent,
    Trash,
}

impl SpecialUse {
    pub const ALL: [Self; 7] =
        [Self::All, Self::Archive, Self::Drafts, Self::Flagged, Self::Junk, Self::Sent, Self::Trash];

    /// The attribute in IMAP syntax.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::All => "\\All",
            Self::Archive => "\\Archive",
            Self::Drafts => "\\Drafts",
            Self::Flagged => "\\Flagged",
            Self::Junk => "\\Junk",
            Self::Sent => "\\Sent",
            Self::Trash => "\\Trash",
        }
    }

    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|purpose| purpose.as_str().eq_ignore_ascii_case(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_normalised_and_bad_ones_refused() {
        assert_eq!(MailboxName::new("inbox").unwrap(), MailboxName::inbox());
        assert_eq!(MailboxName::new("iNbOx/Sub").unwrap().as_str(), "INBOX/Sub");
        assert_eq!(MailboxName::new("Entwu\u{308}rfe").unwrap().as_str(), "Entwu\u{308}rfe");
        assert_eq!(MailboxName::new("a//b"), Err(NameError::EmptyLevel));
        assert_eq!(MailboxName::new("../etc"), Err(NameError::DotLevel));
        assert_eq!(MailboxName::new("a\0b"), Err(NameError::Control));
        assert_eq!(MailboxName::new(&"x".repeat(NAME_BYTES_MAX + 1)), Err(NameError::TooLong));
        assert_eq!(MailboxName::new(&"x/".repeat(NAME_LEVELS_MAX)), Err(NameError::TooDeep));
    }

    #[test]
    fn a_name_is_found_under_any_equivalent_spelling_and_the_exact_one_wins() {
        let name = |text| MailboxName::new(text).unwrap();
        let all = ["B\u{fc}ro", "Cafe\u{301}", "Caf\u{e9}", "N\u{303}"].map(name);
        for (asked, found) in [
            ("Bu\u{308}ro", "B\u{fc}ro"),
            ("\u{d1}", "N\u{303}"),
            ("Caf\u{e9}", "Caf\u{e9}"),
            ("Cafe\u{301}", "Cafe\u{301}"),
            ("Bu\u{308}ro/a\u{308}/b", "B\u{fc}ro/a\u{308}/b"),
            ("o\u{308}", "o\u{308}"),
        ] {
            assert_eq!(name(asked).spelling_in(&|name| all.contains(name), &|| all.iter()), name(found));
        }
    }
}
