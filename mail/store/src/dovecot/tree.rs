//! Maps the directories of a legacy store to mailboxes.
//!
//! Invariants:
//! - A mailbox with an invalid or duplicate name gets a substitute name, and this is reported. The exceptions
//!   are invalid Maildir++ directories and names that are not UTF-8, which are reported and skipped.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use model::utf7::decode_utf7;
use model::{ContentId, MailboxId, MailboxName};
use nfs_compat::{Fs, Result};

use super::damage::DamageLog;
use super::index::{self, KnownExtension};
use super::legacy::{Layout, Location, StoreKind};
use super::list_index::{self, ListIndexEntry};
use crate::format::maildir::layout;

/// The subdirectory that marks a dbox mailbox when directories are named after mailboxes.
const MAILS: &str = "dbox-Mails";
/// Name suffix of a mailbox that is being deleted.
const TRASHED: &str = "DOVECOT-TRASHED";
/// Deeper than any valid name. Stops symlink cycles.
const LEVELS_MAX: usize = 64;

/// The directory of a mailbox.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Directory {
    pub(super) name: MailboxName,
    /// Path relative to the store's root.
    pub(super) below: String,
    /// The mailbox's entry in the mailbox list index.
    pub(super) listed: Option<ListIndexEntry>,
}

/// Returns all mailboxes of a store, sorted by name.
pub(super) fn mailboxes(fs: &dyn Fs, at: &Location, damage: &mut DamageLog) -> Result<Vec<Directory>> {
    let (top, mark) = match at.kind {
        StoreKind::Mdbox | StoreKind::Sdbox => ("mailboxes", MAILS),
        StoreKind::Maildir => ("", "cur"),
    };

    let mut found = match at.layout {
        Layout::MaildirPlusPlus => {
            let below = |path: &Path| path.strip_prefix(&at.root).map(|below| below.display().to_string());
            let tree = layout::Tree { root: &at.root, escape: Default::default() };
            let scanned = layout::scan(fs, tree)?.into_iter();
            let found = scanned.map(|(name, path)| (name, below(&path).unwrap_or_default()));
            for directory in layout::unmapped_directories(fs, tree)? {
                damage.report(below(&directory).unwrap_or_default(), "not a valid mailbox name; left out");
            }
            found.map(|(name, below)| Directory { name, below, listed: None }).collect()
        }
        Layout::Directories => by_names(fs, &at.root, (top, mark), damage)?,
        Layout::Guids => by_guids(fs, &at.root, top, damage)?,
    };

    found.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(found)
}

/// Finds mailboxes when each name level is a nested directory. A directory is a mailbox if it contains the
/// subdirectory `mark`.
fn by_names(
    fs: &dyn Fs,
    root: &Path,
    (top, mark): (&str, &str),
    damage: &mut DamageLog,
) -> Result<Vec<Directory>> {
    let list = list_index::read(fs, root, damage)?;
    let list: HashMap<_, _> = list.iter().rev().map(|listed| (&listed.levels[..], listed)).collect();

    let mut names = NameAllocator::default();
    let mut found = Vec::new();
    let mut waiting: Vec<Vec<String>> = vec![Vec::new()];
    while let Some(levels) = waiting.pop() {
        let here = index::join_path(top, &levels.join("/"));
        let inside = directories(fs, &root.join(&here), &here, damage)?;
        if inside.iter().any(|name| name == mark) {
            let below = if mark == MAILS { index::join_path(&here, MAILS) } else { here };
            // A Maildir's root is INBOX.
            let inbox = ["INBOX".to_owned()];
            let levels = if levels.is_empty() { &inbox } else { &levels[..] };
            let listed = list.get(levels).copied().cloned();
            found.push(Directory { name: names.assign(levels, &below, damage), below, listed });
        }

        if levels.len() < LEVELS_MAX {
            let is_level = |name: &String| match mark {
                MAILS => name != MAILS && !name.ends_with(TRASHED),
                _ => !name.starts_with('.') && !matches!(name.as_str(), "cur" | "new" | "tmp"),
            };
            let further = inside.into_iter().filter(is_level);
            waiting.extend(further.map(|name| levels.iter().cloned().chain([name]).collect()));
        }
    }
    Ok(found)
}

/// Finds mailboxes when directories are named by GUID. The names come from the mailbox list index.
fn by_guids(fs: &dyn Fs, root: &Path, top: &str, damage: &mut DamageLog) -> Result<Vec<Directory>> {
    let list = list_index::read(fs, root, damage)?;
    let list: HashMap<_, _> = list.iter().rev().map(|listed| (listed.guid, listed)).collect();

    let mut names = NameAllocator::default();
    let mut found = Vec::new();
    for directory in directories(fs, &root.join(top), top, damage)? {
        let Some(guid) = MailboxId::parse_hex(&directory) else { continue };
        let below = index::join_path(top, &directory);
        let listed = list.get(guid.as_bytes()).copied().cloned();
        let levels = match &listed {
            Some(listed) => listed.levels.clone(),
            None => own_name(fs, root, &below)?,
        };
        found.push(Directory { name: names.assign(&levels, &below, damage), below, listed });
    }
    Ok(found)
}

/// Lists the subdirectories of `path`, sorted.
fn directories(fs: &dyn Fs, path: &Path, called: &str, damage: &mut DamageLog) -> Result<Vec<String>> {
    let entries = match fs.read_dir(path) {
        Err(error) if error.is_not_found() => return Ok(Vec::new()),
        entries => entries?,
    };

    let mut names = Vec::new();
    for entry in entries {
        let is_directory = layout::is_directory(fs, path, &entry)?;
        match entry.name.into_string() {
            Ok(name) if is_directory => names.push(name),
            Err(name) if is_directory => {
                damage
                    .report(format!("{called}/{}", name.display()), "the name is not valid UTF-8; left out");
            }
            Ok(_) | Err(_) => {}
        }
    }

    names.sort();
    Ok(names)
}

/// Reads a mailbox's name from its own index.
fn own_name(fs: &dyn Fs, root: &Path, below: &str) -> Result<Vec<String>> {
    // Damage in this index is reported later, when the mailbox is read.
    let read = index::read(fs, &root.join(below), "dovecot.index", below, &mut DamageLog::default())?;
    let name =
        read.map(|read| String::from_utf8_lossy(read.index.header(KnownExtension::BoxName)).into_owned());
    Ok(name.unwrap_or_default().split('\0').filter(|level| !level.is_empty()).map(str::to_owned).collect())
}

/// Assigns unique names to mailboxes.
#[derive(Default)]
pub(super) struct NameAllocator {
    assigned: HashSet<MailboxName>,
}

impl NameAllocator {
    /// Decodes a mailbox name from its on-disk levels, in modified UTF-7 or UTF-8. Returns a substitute if
    /// the name is invalid or taken.
    pub(super) fn assign(&mut self, levels: &[String], below: &str, damage: &mut DamageLog) -> MailboxName {
        if let Some(name) = name(levels).filter(|name| !self.assigned.contains(name)) {
            self.assigned.insert(name.clone());
            return name;
        }
        let hash = ContentId::of(below.as_bytes()).to_string();
        let substitute = MailboxName::new(&format!("Recovered/{}", &hash[..8]));
        let substitute = substitute.unwrap_or_else(|_| unreachable!("letters and digits form a valid name"));
        damage.report(below, format!("the name is invalid or a duplicate; it is now called {substitute}"));
        self.assigned.insert(substitute.clone());
        substitute
    }
}

/// Decodes on-disk levels to a mailbox name. Returns `None` if the name is invalid.
pub(super) fn name(levels: &[String]) -> Option<MailboxName> {
    let decode = |level: &String| decode_utf7(level.as_bytes()).unwrap_or_else(|_| level.clone());
    let levels: Vec<String> = levels.iter().map(decode).collect();
    MailboxName::new(&levels.join("/")).ok()
}

/// Unescapes a subscription from a `LAYOUT=index` store, where for example `^7e` means `~`.
pub(super) fn without_escapes(name: &MailboxName) -> MailboxName {
    let mut text = String::new();
    let mut rest = name.as_str();
    while let Some((before, after)) = rest.split_once('^') {
        text.push_str(before);
        let code = after.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok());
        let code = code.filter(u8::is_ascii_graphic);
        text.push(code.map_or('^', char::from));
        rest = if code.is_some() { &after[2..] } else { after };
    }
    text.push_str(rest);
    MailboxName::new(&text).unwrap_or_else(|_| name.clone())
}
