//! POP3 unique ids (RFC 1939 §7 UIDL). A message uses its stored id if it has one, and otherwise the
//! configured format.
//!
//! The format follows the previous server's: `%u` is the UID, `%v` the UIDVALIDITY, `%f` the file name and
//! `%g` a message id. Numbers take `X` for hex and a zero-padded width, as in `%08Xu`. Hex digits are lower
//! case despite the `X`, because clients compare ids byte for byte.
//!
//! Invariants:
//! - An id that depends on a legacy file name or GUID is stored during adoption, because those values differ
//!   here and at peer sites.

use std::fmt::Write as _;
use std::sync::Arc;

use model::{Uid, UidValidity};
use store::dovecot::LegacyMessage;

use crate::snapshot::first_uids::FirstUids;
use crate::snapshot::{MailboxView, MessageView};

const DEFAULT: &str = "%08Xu%08Xv";

/// RFC 1939: "The unique-id of a message is an arbitrary server-determined string, consisting of one to 70
/// characters in the range 0x21 to 0x7E". This limit is higher, because clients know longer ids that other
/// servers made from file names.
const UIDL_BYTES_MAX: usize = 255;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UidlToken {
    Literal(char),
    Uid(UidlNumberStyle),
    Validity(UidlNumberStyle),
    Base,
    Guid,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct UidlNumberStyle {
    hex: bool,
    zeros: usize,
}

impl UidlNumberStyle {
    fn write(self, number: u32, out: &mut String) {
        let zeros = self.zeros;
        let written =
            if self.hex { write!(out, "{number:0zeros$x}") } else { write!(out, "{number:0zeros$}") };
        debug_assert!(written.is_ok(), "writing to a String cannot fail");
    }
}

/// A parsed template for POP3 unique ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UidlFormat(Vec<UidlToken>);

impl Default for UidlFormat {
    fn default() -> Self {
        Self(parse(DEFAULT).unwrap_or_default())
    }
}

impl UidlFormat {
    /// Parses a format. Falls back to the default if it is invalid or would not give unique ids; the
    /// configuration check has already reported that.
    pub fn read(format: &str) -> Self {
        let names = |part: &UidlToken| matches!(part, UidlToken::Uid(_) | UidlToken::Base | UidlToken::Guid);
        match parse(format) {
            Some(parts) if parts.iter().any(names) => Self(parts),
            Some(_) | None => Self::default(),
        }
    }

    pub(crate) fn has_file_name(&self) -> bool {
        self.0.contains(&UidlToken::Base)
    }

    /// The message's stored id if that is valid. Otherwise it is formatted, with the first UID that the message has had.
    pub fn uidl(&self, view: &MailboxView, first: &FirstUids, message: &MessageView) -> String {
        self.uidl_with(first.of(view, message).unwrap_or((view.uid_validity, message.uid)), message)
    }

    fn uidl_with(&self, (validity, uid): (UidValidity, Uid), message: &MessageView) -> String {
        if let Some(stored) = message.uidl.as_deref().filter(|stored| is_uidl(stored)) {
            return stored.to_owned();
        }
        let name = |part| {
            Some(if part == UidlToken::Base { message.base.to_string() } else { message.entry.to_string() })
        };
        // Some file names are not valid in a UIDL response.
        let made = self.expand((validity, uid), name);
        made.unwrap_or_else(|| format!("{:08x}{:08x}", uid.get(), validity.get()))
    }

    /// The id that a legacy server derived from a Maildir file name or GUID. Returns `None` if a needed value
    /// is unknown, or if the format uses neither and so gives the same id here.
    pub(crate) fn expand_legacy(
        &self,
        number: (UidValidity, Uid),
        file: Option<&str>,
        guid: Option<&str>,
    ) -> Option<Arc<str>> {
        let has_names = self.0.iter().any(|part| matches!(part, UidlToken::Base | UidlToken::Guid));
        let name = |part| if part == UidlToken::Base { file } else { guid }.map(str::to_owned);
        has_names.then(|| self.expand(number, name))?.map(Into::into)
    }

    /// The id to store for a message from a legacy store.
    pub fn legacy_uidl(&self, validity: UidValidity, message: &LegacyMessage) -> Option<Arc<str>> {
        let made = || {
            self.expand_legacy(
                (validity, message.uid),
                message.extent.maildir_base(),
                message.guid.as_deref(),
            )
        };
        message.pop3_uidl.clone().or_else(made)
    }

    fn expand(
        &self,
        (validity, uid): (UidValidity, Uid),
        name: impl Fn(UidlToken) -> Option<String>,
    ) -> Option<String> {
        let mut made = String::new();
        for part in &self.0 {
            match part {
                UidlToken::Literal(character) => made.push(*character),
                UidlToken::Uid(number) => number.write(uid.get(), &mut made),
                UidlToken::Validity(number) => number.write(validity.get(), &mut made),
                UidlToken::Base | UidlToken::Guid => made.push_str(&name(*part)?),
            }
        }
        is_uidl(&made).then_some(made)
    }
}

fn is_uidl(text: &str) -> bool {
    (1..=UIDL_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}

fn parse(format: &str) -> Option<Vec<UidlToken>> {
    let mut parts = Vec::new();
    let mut characters = format.chars().peekable();
    while let Some(character) = characters.next() {
        if character != '%' {
            parts.push(UidlToken::Literal(character));
            continue;
        }

        let mut digits = String::new();
        while let Some(digit) = characters.next_if(char::is_ascii_digit) {
            digits.push(digit);
        }
        // Other servers treat a width without a leading zero as a length limit. It is ignored, because
        // truncated ids could collide.
        let zeros =
            if digits.starts_with('0') { digits.parse().ok().filter(|width| *width <= 32)? } else { 0 };
        let hex = characters.next_if(|character| matches!(character, 'X' | 'x')).is_some();
        let number = UidlNumberStyle { hex, zeros };

        parts.push(match characters.next()? {
            'u' => UidlToken::Uid(number),
            'v' => UidlToken::Validity(number),
            'f' => UidlToken::Base,
            'g' => UidlToken::Guid,
            '%' => UidlToken::Literal('%'),
            _ => return None,
        });
    }
    Some(parts)
}

#[cfg(test)]
mod tests {
    use model::{EntryId, ModSeq};

    use super::*;

    fn message(uidl: Option<&str>, base: &str) -> MessageView {
        MessageView {
            entry: EntryId::from_bytes([0x5A; 16]),
            base: base.into(),
            uidl: uidl.map(Into::into),
            ..MessageView::blank(Uid::new(0xABC).unwrap(), ModSeq(1))
        }
    }

    fn uidl(format: &str, message: &MessageView) -> String {
        UidlFormat::read(format).uidl_with((UidValidity::new(1_795_319_790).unwrap(), message.uid), message)
    }

    #[test]
    fn legacy_server_formats_are_supported() {
        let message = message(None, "1795319790.M210291P826.mx1,S=182");
        assert_eq!(uidl("%08Xu%08Xv", &message), "00000abc6b0267ee");
        assert_eq!(uidl("UID%u-%v", &message), "UID2748-1795319790");
        assert_eq!(uidl("%v.%u", &message), "1795319790.2748");
        assert_eq!(uidl("%08Xv%08Xu", &message), "6b0267ee00000abc");
        assert_eq!(uidl("%u", &message), "2748");
        assert_eq!(uidl("%f", &message), "1795319790.M210291P826.mx1,S=182");
        assert_eq!(uidl("%g", &message), "5a".repeat(16));
        assert_eq!(uidl("%%%Xu%06u", &message), "%abc002748");
        assert_eq!(uidl("%8Xu", &message), "abc");
    }

    #[test]
    fn a_stored_uidl_wins() {
        assert_eq!(uidl("%u", &message(Some("old-7"), "b")), "old-7");
    }

    #[test]
    fn an_invalid_id_is_replaced() {
        for odd in ["", "a b", "a\r\n+OK", "\u{e9}", &"x".repeat(256)] {
            assert_eq!(uidl("%u", &message(Some(odd), "b")), "2748", "{odd:?}");
            if !odd.is_empty() {
                assert_eq!(uidl("%f", &message(None, odd)), "00000abc6b0267ee", "{odd:?}");
            }
        }
    }

    #[test]
    fn an_invalid_or_ambiguous_format_falls_back_to_the_default() {
        for bad in ["", "%v", "%", "%u%q", "%08X", "%099u", "x"] {
            assert_eq!(uidl(bad, &message(None, "b")), "00000abc6b0267ee", "{bad}");
        }
    }
}
