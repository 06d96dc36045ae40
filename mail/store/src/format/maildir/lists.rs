//! Reads and writes `dovecot-uidlist` and `subscriptions`, the metadata files that other programs use.
//!
//! Invariants:
//! - An invalid or torn line in the UID list is reported and skipped. The other lines are still used.
//! - Files are replaced atomically. Lines for new mail are appended instead, as Dovecot does, and are not synced.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::utf7::{decode_utf7, encode_utf7};
use model::{MailboxId, MailboxName};
use nfs_compat::{Fs, IfPresent as _, Result, publish};

use super::super::{LegacyLists, MailboxLists, missing};
use super::{Maildir, layout};
use crate::heal::LegacyDamage;
use crate::{courier, text};

pub(crate) const UIDLIST: &str = "dovecot-uidlist";
const SUBSCRIPTIONS: &str = "subscriptions";
/// Enough for ten million messages. A larger list is corrupt.
const LIST_BYTES_MAX: u64 = 1 << 30;
const DAMAGE_REPORTS_MAX: usize = 20;

/// The contents of a `dovecot-uidlist`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Uidlist {
    pub(crate) uid_validity: Option<u32>,
    pub(crate) uid_next: Option<u32>,
    pub(crate) guid: Option<[u8; 16]>,
    /// Ascending by UID.
    pub(crate) lines: Vec<UidlistLine>,
    /// Lines that could not be read.
    pub(crate) damage: Vec<LegacyDamage>,
    /// A report if the lines were out of order, which loses nothing.
    pub(crate) disorder: Option<LegacyDamage>,
}

/// One message's line in `dovecot-uidlist`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UidlistLine {
    pub uid: u32,
    pub base: Arc<str>,
    pub pop3_uidl: Option<Arc<str>>,
    pub pop3_order: Option<u32>,
    /// Set only if the GUID differs from the base.
    pub guid: Option<Arc<str>>,
    /// The sizes are set only if the base lacks them.
    pub size: Option<u64>,
    pub wire_size: Option<u64>,
}

impl From<Uidlist> for LegacyLists {
    fn from(list: Uidlist) -> Self {
        let uids = list.lines.into_iter().map(|line| (line.uid, line.base, line.pop3_uidl)).collect();
        let Uidlist { uid_validity, uid_next, guid, mut damage, disorder, .. } = list;
        damage.extend(disorder);
        Self { uid_validity, uid_next, guid, uids, marks: Vec::new(), damage }
    }
}

/// Reads a mailbox's UID list, or returns an empty one if the file is missing. `name` is the file's name in
/// damage reports.
pub(crate) fn read_uidlist(fs: &dyn Fs, mailbox: &Path, name: &str) -> Result<Uidlist> {
    let bytes = match fs.read(&mailbox.join(UIDLIST), LIST_BYTES_MAX) {
        Err(error) if error.is_not_found() => return Ok(Uidlist::default()),
        bytes => bytes?,
    };
    Ok(parse_uidlist(&bytes, name))
}

/// Reads enough of a UID list for its header.
pub(crate) fn read_uidlist_start(fs: &dyn Fs, mailbox: &Path) -> Result<Uidlist> {
    const START_BYTES: u64 = 4096;

    let bytes = fs.read(&mailbox.join(UIDLIST), START_BYTES).if_present()?.unwrap_or_default();
    Ok(Uidlist { lines: Vec::new(), damage: Vec::new(), disorder: None, ..parse_uidlist(&bytes, UIDLIST) })
}

pub(crate) fn parse_uidlist(bytes: &[u8], name: &str) -> Uidlist {
    let mut lists = Uidlist::default();
    let damage = |line: usize, what: &str, lists: &mut Uidlist| {
        if lists.damage.len() < DAMAGE_REPORTS_MAX {
            lists.damage.push(LegacyDamage::in_line(name, line, what));
        }
    };

    let bytes = text::normalized(bytes);
    let whole = bytes.is_empty() || bytes.ends_with(b"\n");
    let mut lines = bytes.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).enumerate().peekable();
    let mut version = 3;
    let mut read = Vec::new();
    while let Some((index, line)) = lines.next() {
        let last = lines.peek().is_none();
        if line.is_empty() {
            continue;
        }
        if last && !whole {
            damage(index + 1, "torn last line", &mut lists);
            continue;
        }
        let Ok(line) = std::str::from_utf8(line) else {
            damage(index + 1, "not UTF-8", &mut lists);
            continue;
        };

        if index == 0 {
            match parse_header(line, &mut lists) {
                Some(found) => version = found,
                None => damage(1, "header is not understood", &mut lists),
            }
            continue;
        }
        match parse_line(line, version) {
            Some(line) => read.push((index + 1, line)),
            None => damage(index + 1, "line is not understood", &mut lists),
        }
    }

    let descent = read.windows(2).find(|pair| pair[0].1.uid > pair[1].1.uid);
    lists.disorder = descent.map(|pair| LegacyDamage::in_line(name, pair[1].0, "the lines are out of order"));

    // For a duplicate name the last line wins. For a duplicate UID the first line wins.
    let last: foldhash::HashMap<Arc<str>, usize> =
        read.iter().map(|(at, line)| (Arc::clone(&line.base), *at)).collect();
    read.sort_by_key(|(_, line)| line.uid);
    for (at, line) in read {
        if last.get(&line.base) != Some(&at) {
            damage(at, "a later line has the same file", &mut lists);
        } else if lists.lines.last().is_some_and(|before| before.uid == line.uid) {
            damage(at, "an earlier line has the same UID", &mut lists);
        } else {
            lists.lines.push(line);
        }
    }
    lists
}

fn parse_header(line: &str, lists: &mut Uidlist) -> Option<u32> {
    let mut fields = line.split_ascii_whitespace();
    let version = fields.next()?.parse().ok()?;
    match version {
        1 => {
            lists.uid_validity = fields.next()?.parse().ok().filter(|value| *value != 0);
            lists.uid_next = fields.next()?.parse().ok().filter(|value| *value != 0);
        }
        3 => {
            for field in fields {
                if let Some(value) = field.strip_prefix('V') {
                    lists.uid_validity = value.parse().ok().filter(|value| *value != 0);
                } else if let Some(value) = field.strip_prefix('N') {
                    lists.uid_next = value.parse().ok().filter(|value| *value != 0);
                } else if let Some(value) = field.strip_prefix('G') {
                    lists.guid = MailboxId::parse_hex(value).map(|id| *id.as_bytes());
                }
            }
        }
        _ => return None,
    }
    lists.uid_validity.map(|_| version)
}

fn parse_line(line: &str, version: u32) -> Option<UidlistLine> {
    let (uid, rest) = line.split_once([' ', '\t'])?;
    let rest = rest.trim_ascii_start();
    let uid = uid.parse::<u32>().ok().filter(|uid| *uid != 0)?;
    let (fields, name) = match rest.strip_prefix(':') {
        _ if version == 1 => ("", rest),
        Some(name) => ("", name),
        // A field can contain a colon, but never a space.
        None => rest.split_once(" :")?,
    };
    let base: Arc<str> = name.split(':').next().unwrap_or(name).into();
    if base.is_empty() || base.contains('/') {
        return None;
    }

    let mut line = UidlistLine { uid, base, ..UidlistLine::default() };
    for field in fields.split(' ') {
        let value = field.get(1..).unwrap_or_default();
        match field.as_bytes().first() {
            // An empty `P` field means that the UIDL is the base.
            Some(b'P') if value.is_empty() => line.pop3_uidl = Some(Arc::clone(&line.base)),
            Some(b'P') => line.pop3_uidl = Some(value.into()),
            Some(b'O') => line.pop3_order = value.parse().ok(),
            Some(b'G') if !value.is_empty() => line.guid = Some(value.into()),
            Some(b'S') => line.size = value.parse().ok(),
            Some(b'W') => line.wire_size = value.parse().ok(),
            Some(_) | None => {}
        }
    }
    Some(line)
}

impl Maildir {
    /// Replaces a mailbox's UID list, and returns its length.
    pub fn write_uidlist(&self, id: MailboxId, lists: MailboxLists) -> Result<u64> {
        let text = uidlist_text(&Uidlist {
            uid_validity: Some(lists.uid_validity),
            uid_next: Some(lists.uid_next),
            guid: Some(*lists.guid.as_bytes()),
            lines: lists.lines,
            ..Uidlist::default()
        });
        publish::publish(&*self.fs, &self.own_directory(id)?, UIDLIST, text.as_bytes())?;
        Ok(text.len() as u64)
    }

    /// Adds lines to a UID list of this length, and returns the new one. Returns `None` if the list is not as it
    /// was left.
    pub fn append_uidlist(&self, id: MailboxId, length: u64, lines: &[UidlistLine]) -> Result<Option<u64>> {
        let path = self.own_directory(id)?.join(UIDLIST);
        let Ok(file) = self.fs.open_write(&path) else { return Ok(None) };
        let found = file.metadata()?;
        // A copy of the home may share the file through a hard link.
        if found.length != length || found.links != 1 {
            return Ok(None);
        }

        let mut text = String::new();
        push_lines(&mut text, lines);
        file.write_at(text.as_bytes(), length)?;
        Ok(Some(length + text.len() as u64))
    }

    fn own_directory(&self, id: MailboxId) -> Result<PathBuf> {
        let directory = self.mailbox(id)?.lock().directory.clone();
        // Another program or a stale owner may have put a different mailbox under this name.
        if layout::read_id(&*self.fs, &directory)? != Some(id) {
            *self.found.lock() = None;
            return Err(missing("read mailbox id", &directory.join(layout::ID_FILE)));
        }
        Ok(directory)
    }
}

/// Formats a UID list. The inverse of [`parse_uidlist`].
pub(crate) fn uidlist_text(list: &Uidlist) -> String {
    let mut text = String::from("3");
    push_field(&mut text, 'V', list.uid_validity);
    push_field(&mut text, 'N', list.uid_next);
    push_field(&mut text, 'G', list.guid.map(MailboxId::from_bytes));
    text.push('\n');

    push_lines(&mut text, &list.lines);
    text
}

fn push_lines(text: &mut String, lines: &[UidlistLine]) {
    for line in lines {
        text.push_str(&line.uid.to_string());
        push_field(text, 'G', line.guid.as_ref());
        push_field(text, 'P', line.pop3_uidl.as_ref());
        push_field(text, 'O', line.pop3_order);
        push_field(text, 'S', line.size);
        push_field(text, 'W', line.wire_size);
        text.push_str(&format!(" :{}\n", line.base));
    }
}

fn push_field(text: &mut String, key: char, value: Option<impl std::fmt::Display>) {
    if let Some(value) = value {
        text.push_str(&format!(" {key}{value}"));
    }
}

/// The header of a version 2 subscription file, which separates levels with TAB. An existing version 1 file
/// stays version 1.
const VERSION_2: &str = "V\t2\n\n";

/// Returns true if the store has a mailbox with this name.
pub(crate) type Exists<'a> = &'a dyn Fn(&MailboxName) -> bool;

/// Reads a store's subscriptions. `separator` is the level separator for version 1 files.
pub(crate) fn read_subscriptions(
    fs: &dyn Fs,
    root: &Path,
    separator: char,
    exists: Exists<'_>,
) -> Result<Vec<MailboxName>> {
    let bytes = match fs.read(&root.join(SUBSCRIPTIONS), LIST_BYTES_MAX) {
        Err(error) if error.is_not_found() => return courier::subscriptions(fs, root, exists),
        bytes => bytes?,
    };
    Ok(parse_subscriptions(&bytes, separator, exists))
}

/// Parses a subscription file. `separator` is the level separator for version 1.
pub(crate) fn parse_subscriptions(bytes: &[u8], separator: char, exists: Exists<'_>) -> Vec<MailboxName> {
    let text = text::decoded(bytes);
    let mut lines = text.lines().peekable();
    let is_dotted = separator == '.';
    let separator = lines.next_if(|line| is_version_2(line)).map_or(separator, |_| '\t');
    let name = |line: &str| {
        let level = |level| decode_utf7(unescape(level).as_bytes()).unwrap_or_else(|_| unescape(level));
        // In Maildir++, only a shared mailbox's name can have a slash. Dovecot splits it at its owner's dots.
        let joiner = if is_dotted && line.contains('/') { "." } else { "/" };
        MailboxName::new(&line.split(separator).map(level).collect::<Vec<_>>().join(joiner)).ok()
    };
    lines.filter_map(|line| subscribed_name(line, name, exists)).collect()
}

/// Spaces around a line belong to the name only if a mailbox has them.
pub(crate) fn subscribed_name(
    line: &str,
    name: impl Fn(&str) -> Option<MailboxName>,
    exists: Exists<'_>,
) -> Option<MailboxName> {
    let trimmed = line.trim_ascii();
    let spaced = if trimmed == line { None } else { name(line).filter(exists) };
    spaced.or_else(|| name(trimmed))
}

fn is_version_2(first_line: &str) -> bool {
    first_line.trim_ascii() == VERSION_2.trim_ascii()
}

/// Writes the subscription file. `separator` is the level separator for version 1.
pub(crate) fn write_subscriptions(
    fs: &dyn Fs,
    root: &Path,
    separator: &str,
    names: &[MailboxName],
) -> Result<()> {
    let beginning = text::decoded(&fs.read(&root.join(SUBSCRIPTIONS), 64).unwrap_or_default());
    let version_1 = beginning.lines().next().is_some_and(|line| !is_version_2(line));
    let (mut text, separator) =
        if version_1 { (String::new(), separator) } else { (VERSION_2.to_owned(), "\t") };

    for name in names {
        let levels: Vec<String> = name.levels().map(encode_utf7).collect();
        text.push_str(&levels.join(separator));
        text.push('\n');
    }
    publish::publish(fs, root, SUBSCRIPTIONS, text.as_bytes())
}

/// Decodes the 0x01 escapes in a level. The escaped characters occur only in foreign names, which match no
/// mailbox.
fn unescape(level: &str) -> String {
    let mut text = String::new();
    let mut characters = level.chars();
    while let Some(character) = characters.next() {
        match (character, character == '\x01') {
            (_, true) => match characters.next() {
                Some('t') => text.push('\t'),
                Some('r') => text.push('\r'),
                Some('n') => text.push('\n'),
                Some('1') => text.push('\x01'),
                Some('0') | None => text.push('\0'),
                Some(other) => text.push(other),
            },
            (plain, false) => text.push(plain),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_line_does_not_affect_other_lines() {
        let text = b"3 V1795319790 N14 G4048c60bee67026b3a03000083ecc375\n1 :a\nrubbish\n\xff\n11 P00b6 O7 :b,S=1,W=2\n12 :c/d\n13 P :e:2,S\n14 :tor";
        let lists = parse_uidlist(text, "f");
        assert_eq!((lists.lines[1].pop3_order, lists.lines[1].guid.as_deref()), (Some(7), None));
        let lists = LegacyLists::from(lists);
        assert_eq!(lists.uid_validity, Some(1_795_319_790));
        assert_eq!(lists.uid_next, Some(14));
        let uids: Vec<_> =
            lists.uids.iter().map(|(uid, base, uidl)| (*uid, &**base, uidl.as_deref())).collect();
        assert_eq!(uids, [(1, "a", None), (11, "b,S=1,W=2", Some("00b6")), (13, "e", Some("e"))]);
        assert_eq!(lists.damage.len(), 4);
        assert!(lists.damage[0].to_string().starts_with("f:3: "));
    }

    #[test]
    fn a_uidlist_round_trips() {
        let line = UidlistLine { uid: 1, base: "a b,S=1".into(), ..UidlistLine::default() };
        let guid = Some("4048c60bee67026b3a03000083ecc375".into());
        let full = UidlistLine {
            uid: 7,
            base: "c".into(),
            pop3_uidl: Some("u:1".into()),
            guid,
            ..UidlistLine::default()
        };
        let full = UidlistLine { pop3_order: Some(3), size: Some(5), wire_size: Some(6), ..full };
        let (uid_validity, uid_next) = (Some(5), Some(9));
        let list = Uidlist {
            uid_validity,
            uid_next,
            guid: Some([7; 16]),
            lines: vec![line, full],
            ..Uidlist::default()
        };
        let read = parse_uidlist(uidlist_text(&list).as_bytes(), "f");
        assert_eq!((read.uid_validity, read.uid_next, read.guid), (uid_validity, uid_next, list.guid));
        assert_eq!((read.lines, read.damage), (list.lines, vec![]));
    }

    #[test]
    fn lists_read_the_same_however_they_were_saved() {
        for clean in
            ["3 V77 N9 G4048c60bee67026b3a03000083ecc375\n1 :a\n5 Pu O2 :b,S=1\n", "1 77 9\n1 a\n5 b\n"]
        {
            let expected = uidlist_text(&parse_uidlist(clean.as_bytes(), "f"));
            for saved in text::variants(clean) {
                let read = parse_uidlist(&saved, "f");
                assert_eq!(
                    (uidlist_text(&read), read.damage),
                    (expected.clone(), vec![]),
                    "{}",
                    saved.escape_ascii()
                );
            }
        }
        let subscribed = |bytes: &[u8]| {
            let names = parse_subscriptions(bytes, '.', &|name| name.as_str() == "Spaced ");
            names.iter().map(MailboxName::to_string).collect::<Vec<_>>()
        };
        for clean in ["V\t2\n\nA\tB\nB&APw-ro\n", "A.B\nB\u{fc}ro\n"] {
            for saved in text::variants(clean) {
                assert_eq!(subscribed(&saved), ["A/B", "B\u{fc}ro"], "{}", saved.escape_ascii());
            }
        }
        assert_eq!(subscribed(b"Spaced \r\nB\xfcro"), ["Spaced ", "B\u{fc}ro"]);
    }

    #[test]
    fn version_1_is_read_and_a_later_line_of_a_name_wins() {
        let lists = parse_uidlist(b"1 77 9\n1 a\n2 b\n5 a\n", "f");
        assert_eq!((lists.uid_validity, lists.uid_next), (Some(77), Some(9)));
        assert_eq!(lists.lines.iter().map(|line| line.uid).collect::<Vec<_>>(), [2, 5]);
        assert_eq!(lists.damage, ["f:2: a later line has the same file"]);
    }

    #[test]
    fn unordered_lines_are_kept_and_duplicate_uids_are_dropped() {
        let lists = parse_uidlist(b"1 77 9\n3 c\n1 a\n1 b\n", "f");
        assert_eq!(
            lists.lines.iter().map(|line| (line.uid, &*line.base)).collect::<Vec<_>>(),
            [(1, "a"), (3, "c")]
        );
        assert_eq!(lists.damage, ["f:4: an earlier line has the same UID"]);
        assert_eq!(lists.disorder.unwrap(), "f:3: the lines are out of order");
    }
}
