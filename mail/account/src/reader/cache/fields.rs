//! The message fields that can be cached, as a bit set.
//!
//! Invariants:
//! - Bit numbers are stored in records that survive upgrades, so names may only be appended to [`NAMES`].
//! - A header field without its own bit is served from the whole header, so clients cannot grow the list.

use std::ops::{BitAnd, BitOr};

use serde::{Deserialize, Serialize};

/// Header fields that clients request by name, in lower case. The first [`USUAL`] are the common sort and
/// search keys.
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
/// The bit number of the first name.
const NAMES_FROM: u32 = 4;
const _: () = assert!(NAMES_FROM as usize + NAMES.len() < u64::BITS as usize);

/// A set of fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fields(pub(crate) u64);

impl Fields {
    pub const NONE: Self = Self(0);
    /// IMAP's ENVELOPE.
    pub const ENVELOPE: Self = Self(1);
    /// IMAP's BODYSTRUCTURE.
    pub const STRUCTURE: Self = Self(1 << 1);
    /// The MIME tree, with the offsets of each part.
    pub const PARTS: Self = Self(1 << 2);
    /// The whole header.
    pub const HEADER: Self = Self(1 << 3);
    /// IMAP's PREVIEW.
    pub const PREVIEW: Self = Self(1 << 63);
    /// The fields that require reading the whole message. The others need only the header.
    pub(crate) const OF_BODY: Self = Self(Self::STRUCTURE.0 | Self::PARTS.0 | Self::PREVIEW.0);
    pub(crate) const NAMED: Self = Self(((1 << NAMES.len()) - 1) << NAMES_FROM);
    const USUAL: Self = Self(((1 << USUAL) - 1) << NAMES_FROM);

    /// The set needed to serve the header fields with these names.
    pub fn named<Name: AsRef<[u8]>>(names: impl IntoIterator<Item = Name>) -> Self {
        let one = |name: Name| Self::from_name(name.as_ref()).unwrap_or(Self::HEADER);
        names.into_iter().map(one).fold(Self::NONE, BitOr::bitor)
    }

    /// The bit for this header field, if it has one.
    pub(crate) fn from_name(name: &[u8]) -> Option<Self> {
        let at = NAMES.iter().position(|known| name.eq_ignore_ascii_case(known.as_bytes()))?;
        Some(Self(1 << NAMES_FROM << at))
    }

    pub fn intersects(self, other: Self) -> bool {
        self & other != Self::NONE
    }

    /// Whether this set includes or implies all the wanted fields.
    pub(crate) fn covers(self, wanted: Self) -> bool {
        self.with_implied() & wanted == wanted
    }

    /// Adds every named field if the set has the whole header.
    pub(crate) fn with_implied(self) -> Self {
        if self.intersects(Self::HEADER) { self | Self::NAMED } else { self }
    }

    /// Adds the common fields if the set has any named field. They are short and often needed next, and
    /// rereading every header is slow.
    pub(crate) fn with_usual(self) -> Self {
        if self.intersects(Self::NAMED) { self | Self::USUAL } else { self }
    }

    pub(crate) fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Iterates over the individual fields.
    pub(crate) fn each(self) -> impl Iterator<Item = Self> {
        (0..u64::BITS).map(|number| Self(1 << number)).filter(move |one| self.intersects(*one))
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
    fn an_unlisted_name_needs_the_whole_header() {
        assert_eq!(Fields::named(["SUBJECT"]), Fields::named(["subject"]));
        assert!(!Fields::named(["Subject", "From"]).covers(Fields::named(["To"])));
        assert_eq!(Fields::named(["X-Seldom"]), Fields::HEADER);
        assert!(Fields::HEADER.covers(Fields::named(NAMES)) && !Fields::named(NAMES).covers(Fields::HEADER));
        assert_eq!(Fields::named(NAMES), Fields::NAMED);
    }
}
