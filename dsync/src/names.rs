//! Maps the source's mailbox names to local names.
//!
//! Invariants:
//! - Every resulting name is valid locally, and no two mailboxes get the same name.
//! - A name that is already valid is kept.

use std::collections::{BTreeMap, BTreeSet};

use model::name::{NAME_BYTES_MAX, NAME_LEVELS_MAX, SEPARATOR};
use model::utf7::{decode_utf7, encode_utf7};
use model::{MailboxId, MailboxName, NameError};

use crate::listing::SourceMailbox;

/// Maximum length of a mailbox's directory name in a Maildir++ tree.
const ENTRY_BYTES_MAX: usize = 255;
/// Replaces characters that a name cannot contain.
const REPLACEMENT: char = '_';

/// How a server encodes mailbox names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceNaming {
    /// The prefix of every name except INBOX. Some servers use `INBOX.`.
    pub prefix: String,
    /// True after `ENABLE UTF8=ACCEPT` (RFC 6855).
    pub utf8: bool,
}

impl SourceNaming {
    /// Decodes a name and splits it into hierarchy levels. Returns `None` if the name is only the prefix.
    pub fn levels(&self, wire: &[u8], separator: Option<char>) -> Option<Vec<String>> {
        let text = self.decode(wire);
        if text.eq_ignore_ascii_case("INBOX") {
            return Some(vec!["INBOX".to_owned()]);
        }

        let same_case = |start: &str| start.eq_ignore_ascii_case(&self.prefix);
        let rest = match text.get(..self.prefix.len()) {
            Some(start) if same_case(start) => text.get(self.prefix.len()..).unwrap_or_default(),
            Some(_) | None => &text,
        };
        // INBOX can have a child named INBOX, which must keep its prefix.
        let rest = if rest.eq_ignore_ascii_case("INBOX") { &text } else { rest };

        let levels: Vec<String> = match separator {
            Some(separator) => {
                rest.split(separator).filter(|level| !level.is_empty()).map(str::to_owned).collect()
            }
            None => vec![rest.to_owned()],
        };
        let is_prefix = rest.is_empty() || levels.is_empty();
        (!is_prefix).then_some(levels)
    }

    /// Decodes a name. Falls back to UTF-8, because some servers send names as stored instead of in modified
    /// UTF-7.
    fn decode(&self, wire: &[u8]) -> String {
        let plain = || String::from_utf8_lossy(wire).into_owned();
        if self.utf8 { plain() } else { decode_utf7(wire).unwrap_or_else(|_| plain()) }
    }
}

/// Joins levels into a path that does not depend on the server's separator or prefix.
pub fn path(levels: &[String]) -> String {
    levels.join("/")
}

/// The local names that are already taken.
#[derive(Debug, Default)]
pub struct AssignedNames(BTreeSet<MailboxName>);

impl FromIterator<MailboxName> for AssignedNames {
    fn from_iter<T: IntoIterator<Item = MailboxName>>(names: T) -> Self {
        Self(names.into_iter().collect())
    }
}

impl AssignedNames {
    /// Assigns a valid, unused name to a mailbox with these levels.
    pub fn assign(&mut self, levels: &[String]) -> MailboxName {
        let wanted = sanitize(levels);
        let mut name = wanted.clone();
        for number in 2.. {
            match MailboxName::new(&name) {
                Ok(name) if !self.0.contains(&name) && avoids_inbox_clash(&name, levels) => {
                    self.0.insert(name.clone());
                    return name;
                }
                Ok(_) | Err(_) => name = shortened(&wanted, &format!("{REPLACEMENT}{number}")),
            }
        }
        unreachable!("some numeric suffix is always unused")
    }
}

/// Replaces the names of a store's mailboxes that a Maildir cannot hold.
pub fn make_valid(mailboxes: &mut [SourceMailbox]) {
    let levels = |name: &MailboxName| name.levels().map(str::to_owned).collect::<Vec<_>>();
    let mut given: AssignedNames = mailboxes.iter().map(|mailbox| mailbox.name.clone()).collect();
    for mailbox in mailboxes {
        let levels = levels(&mailbox.name);
        if sanitize(&levels) != mailbox.name.as_str() {
            mailbox.name = given.assign(&levels);
        }
    }
}

/// Adapts the names from [`AssignedNames`] to the destination account, whose mailboxes are `here`.
///
/// If `holds_every_name` is true, a name is not altered to fit a Maildir unless an earlier run altered it. If
/// the account has the same name in a different Unicode form, that form is used.
pub fn adapt(
    mailboxes: &mut [SourceMailbox],
    here: &BTreeMap<MailboxName, MailboxId>,
    holds_every_name: bool,
) {
    let mut taken: BTreeSet<_> = mailboxes.iter().map(|mailbox| mailbox.name.clone()).collect();
    for mailbox in mailboxes {
        let whole = MailboxName::new(&mailbox.path).ok().filter(|whole| {
            let is_wanted =
                here.contains_key(whole) || (holds_every_name && !here.contains_key(&mailbox.name));
            is_wanted && whole.levels().count() == mailbox.name.levels().count()
        });

        let name = whole.as_ref().unwrap_or(&mailbox.name);
        let name = name.spelling_in(&|name| here.contains_key(name), &|| here.keys());
        if !name.is_inbox() && taken.insert(name.clone()) {
            taken.remove(&std::mem::replace(&mut mailbox.name, name));
        }
    }
}

/// Returns `false` if the spelling of `name` would turn another mailbox into INBOX.
fn avoids_inbox_clash(name: &MailboxName, levels: &[String]) -> bool {
    !name.is_inbox() || levels == ["INBOX"]
}

/// Joins levels into a name, replacing forbidden characters and enforcing the depth and length limits.
fn sanitize(levels: &[String]) -> String {
    let clean = |level: &String| {
        let allowed = |character: char| !character.is_control() && !matches!(character, '.' | SEPARATOR);
        level
            .chars()
            .map(|character| if allowed(character) { character } else { REPLACEMENT })
            .collect::<String>()
    };

    let mut clean: Vec<String> = levels.iter().map(clean).filter(|level| !level.is_empty()).collect();
    if clean.len() > NAME_LEVELS_MAX {
        let deep = clean.split_off(NAME_LEVELS_MAX - 1).join(&REPLACEMENT.to_string());
        clean.push(deep);
    }
    if clean.is_empty() {
        clean.push(REPLACEMENT.to_string());
    }

    let joined = clean.join(&SEPARATOR.to_string());
    shortened(&joined, "")
}

/// Appends `ending`, truncating `text` as needed to fit the length limits.
fn shortened(text: &str, ending: &str) -> String {
    let mut text = text.to_owned();
    loop {
        let whole = format!("{text}{ending}");
        let is_long = matches!(MailboxName::new(&whole), Err(NameError::TooLong));
        // In a Maildir++ directory name each separator is also one byte, and one more precedes the first
        // level.
        if !is_long && whole.len() <= NAME_BYTES_MAX && encode_utf7(&whole).len() < ENTRY_BYTES_MAX {
            return whole;
        }

        text.pop();
        while text.ends_with(SEPARATOR) {
            text.pop();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local_names(naming: &SourceNaming, separator: char, wires: &[&str]) -> Vec<String> {
        let mut given = AssignedNames::default();
        let levels = wires.iter().filter_map(|wire| naming.levels(wire.as_bytes(), Some(separator)));
        levels.map(|levels| given.assign(&levels).as_str().to_owned()).collect()
    }

    #[test]
    fn prefixes_are_stripped_and_separators_converted() {
        let courier = SourceNaming { prefix: "INBOX.".to_owned(), utf8: false };
        let wires = ["INBOX", "INBOX.Sent", "INBOX.Entw&APw-rfe.2026", "inbox.x", "INBOX."];
        assert_eq!(local_names(&courier, '.', &wires), ["INBOX", "Sent", "Entw\u{fc}rfe/2026", "x"]);
        let plain = SourceNaming::default();
        assert_eq!(
            local_names(&plain, '/', &["INBOX", "inbox", "a/b", "R&D", "caf\u{e9}"])[2..],
            ["a/b", "R&D", "caf\u{e9}"]
        );
        let utf8 = SourceNaming { utf8: true, ..SourceNaming::default() };
        assert_eq!(local_names(&utf8, '/', &["Entw\u{fc}rfe", "&AOQ-"]), ["Entw\u{fc}rfe", "&AOQ-"]);
    }

    #[test]
    fn names_adapt_to_the_store_and_to_existing_mailboxes() {
        let adapted = |paths: &[&str], here: &[&str], holds_every_name| {
            let mut given = AssignedNames::default();
            let mailbox = |path: &&str| SourceMailbox {
                wire: Vec::new(),
                path: (*path).to_owned(),
                name: given.assign(&[(*path).to_owned()]),
                special_use: None,
                status: crate::listing::SourceStatus {
                    uid_validity: 1,
                    uid_next: 1,
                    messages: 0,
                    modseq: None,
                },
            };
            let mut mailboxes: Vec<_> = paths.iter().map(mailbox).collect();
            let here =
                here.iter().map(|name| (MailboxName::new(name).unwrap(), MailboxId::from_bytes([0; 16])));
            adapt(&mut mailboxes, &here.collect(), holds_every_name);
            mailboxes.iter().map(|mailbox| mailbox.name.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(adapted(&["St. Ives", "a/b"], &[], true), ["St. Ives", "a_b"]);
        assert_eq!(adapted(&["St. Ives"], &[], false), ["St_ Ives"]);
        assert_eq!(adapted(&["St. Ives"], &["St_ Ives"], true), ["St_ Ives"]);
        assert_eq!(adapted(&["u\u{308}"], &["\u{fc}"], false), ["\u{fc}"]);
        assert_eq!(adapted(&["u\u{308}", "\u{fc}"], &["\u{fc}"], false), ["u\u{308}", "\u{fc}"]);
    }

    #[test]
    fn invalid_names_get_unique_replacements() {
        let naming = SourceNaming { prefix: "INBOX/".to_owned(), utf8: false };
        let wires = ["v1.2", "v1_2", "..", "INBOX/INBOX", "a\tb", "A", "a"];
        assert_eq!(
            local_names(&naming, '/', &wires),
            ["v1_2", "v1_2_2", "__", "INBOX/INBOX", "a_b", "A", "a"]
        );
        let long = "\u{65e5}".repeat(150);
        let [one, two] = [&long, &long].map(|level| [level.clone()]);
        let mut names = AssignedNames::default();
        let (one, two) = (names.assign(&one), names.assign(&two));
        assert!(one != two && two.as_str().ends_with("_2"), "{one} {two}");
        let deep: Vec<_> = (0..70).map(|level| level.to_string()).collect();
        assert_eq!(names.assign(&deep).levels().count(), NAME_LEVELS_MAX);
        let last = "x/".repeat(99) + "y";
        names.assign(&[last]);
    }
}
