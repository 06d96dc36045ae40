//! What can be asked of a message's inside, field by field, as the cache counts it.
//!
//! Invariants
//! - A field's number stands in records that outlive a release: names are only appended to [`NAMES`].
//! - A header field that has no number is had with the whole header, so that no client can make the list grow.

use std::ops::{BitAnd, BitOr};

use serde::{Deserialize, Serialize};

/// Header fields that mail programs ask for by name, in lower case. The first [`USUAL`] are what people sort and search by.
#[rustfmt::skip]
const NAMES: [&str; 44] = [
    "date", "subject", "from", "to", "cc", "message-id", "in-reply-to", "references",
    "bcc", "sender", "reply-to", "content-type", "content-description", "content-transfer-encoding", "lines", "newsgroups",
    "priority", "importance", "x-priority", "x-msmail-priority", "x-label", "x-original-to", "delivered-to", "return-path",
    "list-id", "list-post", "list-subscribe", "list-unsubscribe", "list-unsubscribe-post", "disposition-notification-to",
    "thread-index", "thread-topic", "received-spf", "x-spam-flag", "x-spam-status", "x-mailer", "x-tuid", "chat-version",
    "x-k9mail-identity", "x-uniform-type-identifier", "x-universally-unique-identifier", "auto-submitted", "precedence",
    "resent-from",
];
const USUAL: u32 = 8;
/// Number of the first name.
const NAMES_FROM: u32 = 4;
const _: () = assert!(NAMES_FROM as usize + NAMES.len() <= u64::BITS as usize);

/// A set of fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fields(pub(crate) u64);

impl Fields {
    pub const NONE: Self = Self(0);
    /// IMAP's ENVELOPE.
    pub const ENVELOPE: Self = Self(1);
    /// IMAP's BODYSTRUCTURE.
    pub const STRUCTURE: Self = Self(1 << 1);
    /// The tree of parts, with where each lies.
    pub const PARTS: Self = Self(1 << 2);
    /// The whole header.
    pub const HEADER: Self = Self(1 << 3);
    /// For these the whole message is read; for all others its header.
    pub(crate) const OF_BODY: Self = Self(Self::STRUCTURE.0 | Self::PARTS.0);
    pub(crate) const NAMED: Self = Self(((1 << NAMES.len()) - 1) << NAMES_FROM);
    const USUAL: Self = Self(((1 << USUAL) - 1) << NAMES_FROM);

    /// What is needed to pick the header fields of these names.
    pub fn named<Name: AsRef<[u8]>>(names: impl IntoIterator<Item = Name>) -> Self {
        let one = |name: Name| Self::numbered(name.as_ref()).unwrap_or(Self::HEADER);
        names.into_iter().map(one).fold(Self::NONE, BitOr::bitor)
    }

    /// The header field of this name, if it has a number.
    pub(crate) fn numbered(name: &[u8]) -> Option<Self> {
        let at = NAMES.iter().position(|known| name.eq_ignore_ascii_case(known.as_bytes()))?;
        Some(Self(1 << NAMES_FROM << at))
    }

    /// Whether any of those is among these.
    pub fn meets(self, other: Self) -> bool {
        self & other != Self::NONE
    }

    /// Whether who has these has those.
    pub(crate) fn covers(self, wanted: Self) -> bool {
        self.with_implied() & wanted == wanted
    }

    /// Who has the header has all its fields.
    pub(crate) fn with_implied(self) -> Self {
        if self.meets(Self::HEADER) { self | Self::NAMED } else { self }
    }

    /// Who sorts by date searches by sender next: the usual fields are short, and reading every header again is long.
    pub(crate) fn with_usual(self) -> Self {
        if self.meets(Self::NAMED) { self | Self::USUAL } else { self }
    }

    pub(crate) fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Each of them by itself.
    pub(crate) fn each(self) -> impl Iterator<Item = Self> {
        (0..u64::BITS).map(|number| Self(1 << number)).filter(move |one| self.meets(*one))
    }
}

impl BitOr for Fields {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitAnd for Fields {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_without_a_number_is_had_with_the_whole_header() {
        assert_eq!(Fields::named(["SUBJECT"]), Fields::named(["subject"]));
        assert!(!Fields::named(["Subject", "From"]).covers(Fields::named(["To"])));
        assert_eq!(Fields::named(["X-Seldom"]), Fields::HEADER);
        assert!(Fields::HEADER.covers(Fields::named(NAMES)) && !Fields::named(NAMES).covers(Fields::HEADER));
        assert_eq!(Fields::named(NAMES), Fields::NAMED);
    }
}
