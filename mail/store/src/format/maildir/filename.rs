//! Parses and generates Maildir file names: `BASE[:2,LETTERS]`.
//!
//! Invariants:
//! - A base never contains `/`, `:`, CR or LF, and does not start with `.`.
//! - Unknown parts of a suffix, such as other letters or a second list, are preserved when flags change.

use std::ffi::OsStr;

use model::{EntryId, Epoch, Keyword, SystemFlag, SystemFlags};

use super::keywords::Keywords;
use crate::format::NewBody;

/// A parsed file name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FileName<'a> {
    pub(crate) base: &'a str,
    /// Starts at the colon. Empty for files in `new`.
    pub(crate) suffix: &'a str,
}

/// The classification of a directory entry by its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ParsedFileName<'a> {
    Message(FileName<'a>),
    /// A message with an invalid name, which must be renamed.
    Broken,
    /// A hidden file or another entry that is not a message.
    Ignored,
}

pub(crate) fn read(name: &OsStr) -> ParsedFileName<'_> {
    let Some(name) = name.to_str() else { return ParsedFileName::Broken };
    if name.starts_with('.') || name.contains(['\n', '\r']) {
        return ParsedFileName::Ignored;
    }
    match name.find(':') {
        Some(0) => ParsedFileName::Broken,
        Some(colon) => ParsedFileName::Message(FileName { base: &name[..colon], suffix: &name[colon..] }),
        None if name.is_empty() => ParsedFileName::Ignored,
        None => ParsedFileName::Message(FileName { base: name, suffix: "" }),
    }
}

const LETTERS: [(char, SystemFlag); 5] = [
    ('D', SystemFlag::Draft),
    ('F', SystemFlag::Flagged),
    ('R', SystemFlag::Answered),
    ('S', SystemFlag::Seen),
    ('T', SystemFlag::Deleted),
];

/// The letters after the last `:2,`, up to the next comma.
pub(crate) fn letters(suffix: &str) -> &str {
    let list = suffix.rfind(':').and_then(|colon| suffix[colon..].strip_prefix(":2,"));
    list.map_or("", |list| list.split(',').next().unwrap_or(list))
}

/// Decodes the flags and keywords in a suffix.
pub(crate) fn flags(suffix: &str, keywords: &Keywords) -> (SystemFlags, Vec<Keyword>) {
    let mut system = SystemFlags::NONE;
    let mut named = Vec::new();
    for letter in letters(suffix).chars() {
        match letter {
            'a'..='z' => named.push(keywords.name(letter as usize - 'a' as usize)),
            _ => {
                if let Some((_, flag)) = LETTERS.iter().find(|(known, _)| *known == letter) {
                    system.set(*flag, true);
                }
            }
        }
    }

    named.sort();
    named.dedup();
    (system, named)
}

/// Builds the suffix for these flags, preserving the unknown parts of `old`.
pub(crate) fn suffix(old: &str, system: SystemFlags, keyword_letters: &[char]) -> String {
    let known = |letter: &char| letter.is_ascii_lowercase() || LETTERS.iter().any(|(flag, _)| flag == letter);
    let mut all: Vec<char> = letters(old).chars().filter(|letter| !known(letter)).collect();
    all.extend(LETTERS.iter().filter(|(_, flag)| system.contains(*flag)).map(|(letter, _)| *letter));
    all.extend(keyword_letters);
    all.sort_unstable();
    all.dedup();
    let rest = old.rfind(":2,").and_then(|at| old[at + 3..].find(',').map(|comma| &old[at + 3 + comma..]));
    format!(":2,{}{}", all.into_iter().collect::<String>(), rest.unwrap_or(""))
}

/// Parses the `,S=` and `,W=` sizes in a base. A field is ignored unless its digits are followed by `,` or
/// the end.
pub(crate) fn sizes(base: &str) -> (Option<u64>, Option<u64>) {
    let field = |key: &str| base.split(',').skip(1).find_map(|part| part.strip_prefix(key)?.parse().ok());
    (field("S="), field("W="))
}

/// Returns the `,S=` size in a base, which may differ from the file's size.
pub fn named_size(base: &str) -> Option<u64> {
    sizes(base).0
}

/// Returns the size that a base states for quota: `,W=`, or else `,S=`.
pub fn named_wire_size(base: &str) -> Option<u64> {
    let (size, wire_size) = sizes(base);
    wire_size.or(size)
}

/// Generates a base: a readable timestamp, then the entry id and epoch, which make it unique (L-FN1).
pub(super) fn own_base(new: NewBody) -> String {
    let NewBody { entry, epoch, unix_us, size, wire_size } = new;
    let seconds = unix_us / 1_000_000;
    let micros = unix_us % 1_000_000;
    format!("{seconds}.M{micros:06}R{entry}E{epoch}.roost,S={size},W={wire_size}")
}

/// Returns the entry id and epoch if Roost generated this base.
pub(super) fn read_own(base: &str) -> Option<(EntryId, Epoch)> {
    let name = base.split(',').next()?.strip_suffix(".roost")?;
    let ids = &name[name.find('R')? + 1..];
    let (entry, epoch) = ids.split_once('E')?;
    Some((EntryId::parse_hex(entry)?, Epoch::parse_hex(epoch)?))
}

/// Returns the epoch if Roost generated this base.
pub fn base_epoch(base: &str) -> Option<Epoch> {
    read_own(base).map(|(_, epoch)| epoch)
}

/// The sort key for assigning UIDs to new files: seconds, then microseconds if present. Callers must break
/// ties by name.
pub fn arrival_order(base: &str) -> (u64, u8, u64) {
    const MICROSECONDS: &str = ".M";
    let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
    let (seconds, rest) = base.split_at(digits(base));
    // Names without microseconds sort alphabetically before or after all names with them, which keeps the
    // order total.
    let (beside, micros) = match rest.strip_prefix(MICROSECONDS) {
        Some(micros) => (1, micros.get(..digits(micros)).and_then(|digits| digits.parse().ok()).unwrap_or(0)),
        None if rest < MICROSECONDS => (0, 0),
        None => (2, 0),
    };
    (seconds.parse().unwrap_or(0), beside, micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suffixes_preserve_unknown_parts() {
        assert_eq!(suffix("", SystemFlags::NONE, &[]), ":2,");
        assert_eq!(suffix(":2,PS", SystemFlags::NONE.with(SystemFlag::Flagged), &['b']), ":2,FPb");
        assert_eq!(suffix(":2,Sa,x=1", SystemFlags::NONE.with(SystemFlag::Seen), &[]), ":2,S,x=1");
        assert_eq!(suffix(":1,foo", SystemFlags::NONE, &[]), ":2,");
    }

    #[test]
    fn own_bases_are_recognised_and_others_are_not() {
        let entry = EntryId::from_bytes([0x5a; 16]);
        let base = own_base(NewBody {
            entry,
            epoch: Epoch::new(1, 7),
            unix_us: 1_795_319_790_210_291,
            size: 182,
            wire_size: 188,
        });
        assert_eq!(read_own(&base), Some((entry, Epoch::new(1, 7))));
        assert_eq!(sizes(&base), (Some(182), Some(188)));
        assert_eq!(read_own("1795319790.M210291P826.mx1,S=182,W=188"), None);
        assert_eq!(sizes("a,S=12x,W=9"), (None, Some(9)));
    }

    #[test]
    fn broken_and_hidden_names_are_told_apart() {
        assert_eq!(read(OsStr::new(":2,S")), ParsedFileName::Broken);
        assert_eq!(read(OsStr::new(".nfs0001")), ParsedFileName::Ignored);
        assert_eq!(read(OsStr::new("a\nb")), ParsedFileName::Ignored);
        assert_eq!(
            read(OsStr::new("a:2,S")),
            ParsedFileName::Message(FileName { base: "a", suffix: ":2,S" })
        );
    }

    #[test]
    fn files_without_uid_are_numbered_as_dovecot_would() {
        let mut bases = ["9.M2P1.h", "10.b", "10.M5P1.h", "9.M10P1.h", "x", "10.M40P1.h"];
        bases.sort_by_key(|base| (arrival_order(base), *base));
        assert_eq!(bases[..3], ["x", "9.M2P1.h", "9.M10P1.h"]);
    }
}
