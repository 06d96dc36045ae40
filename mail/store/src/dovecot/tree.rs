//! The directories of a store, and the mailboxes that they are.
//!
//! Invariants
//! - No mailbox is left out because of its name: one that no client could be shown gets another, and that is told.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use model::utf7::decode_utf7;
use model::{ContentId, MailboxId, MailboxName};
use nfs_compat::{Fs, Result};

use super::damage::Damage;
use super::former::{Kind, Layout, Location};
use super::index::{self, Known};
use super::listed::{self, Listed};
use crate::format::maildir::layout;

/// In the directory of every mailbox that a name leads to.
const MAILS: &str = "dbox-Mails";
/// A mailbox that is being deleted.
const TRASHED: &str = "DOVECOT-TRASHED";
/// Deeper than a name can be; links that lead in a circle end here.
const LEVELS_MAX: usize = 64;

/// The directory of a mailbox.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Directory {
    pub(super) name: MailboxName,
    /// Path from the root on.
    pub(super) below: String,
    /// What the list of mailboxes says of it.
    pub(super) listed: Option<Listed>,
}

/// All mailboxes of a store, by name.
pub(super) fn mailboxes(fs: &dyn Fs, at: &Location, damage: &mut Damage) -> Result<Vec<Directory>> {
    let (top, mark) = match at.kind {
        Kind::Mdbox | Kind::Sdbox => ("mailboxes", MAILS),
        Kind::Maildir => ("", "cur"),
    };
    let mut found = match at.layout {
        Layout::MaildirPlusPlus => {
            let below = |path: &Path| path.strip_prefix(&at.root).map(|below| below.display().to_string());
            let scanned = layout::scan(fs, &at.root)?.into_iter();
            let found = scanned.map(|(name, path)| (name, below(&path).unwrap_or_default()));
            for directory in layout::unnamed(fs, &at.root)? {
                damage.tell(below(&directory).unwrap_or_default(), "its name leads to no mailbox; left out");
            }
            found.map(|(name, below)| Directory { name, below, listed: None }).collect()
        }
        Layout::Directories => by_names(fs, &at.root, (top, mark), damage)?,
        Layout::Guids => by_guids(fs, &at.root, top, damage)?,
    };
    found.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(found)
}

/// Levels of names are directories below each other. One that has the directory `mark` is a mailbox.
fn by_names(
    fs: &dyn Fs,
    root: &Path,
    (top, mark): (&str, &str),
    damage: &mut Damage,
) -> Result<Vec<Directory>> {
    let list = listed::read(fs, root, damage)?;
    let list: HashMap<_, _> = list.iter().rev().map(|listed| (&listed.levels[..], listed)).collect();
    let mut names = Names::default();
    let mut found = Vec::new();
    let mut waiting: Vec<Vec<String>> = vec![Vec::new()];
    while let Some(levels) = waiting.pop() {
        let here = index::below(top, &levels.join("/"));
        let inside = directories(fs, &root.join(&here), &here, damage)?;
        if inside.iter().any(|name| name == mark) {
            let below = if mark == MAILS { index::below(&here, MAILS) } else { here };
            // A Maildir's root is INBOX.
            let inbox = ["INBOX".to_owned()];
            let levels = if levels.is_empty() { &inbox } else { &levels[..] };
            let listed = list.get(levels).copied().cloned();
            found.push(Directory { name: names.give(levels, &below, damage), below, listed });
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

/// Directories are called by the GUIDs of mailboxes, and the list of mailboxes has their names.
fn by_guids(fs: &dyn Fs, root: &Path, top: &str, damage: &mut Damage) -> Result<Vec<Directory>> {
    let list = listed::read(fs, root, damage)?;
    let list: HashMap<_, _> = list.iter().rev().map(|listed| (listed.guid, listed)).collect();
    let mut names = Names::default();
    let mut found = Vec::new();
    for directory in directories(fs, &root.join(top), top, damage)? {
        let Some(guid) = MailboxId::parse_hex(&directory) else { continue };
        let below = index::below(top, &directory);
        let listed = list.get(guid.as_bytes()).copied().cloned();
        let levels = match &listed {
            Some(listed) => listed.levels.clone(),
            None => own_name(fs, root, &below)?,
        };
        found.push(Directory { name: names.give(&levels, &below, damage), below, listed });
    }
    Ok(found)
}

/// Directories in a directory.
fn directories(fs: &dyn Fs, path: &Path, called: &str, damage: &mut Damage) -> Result<Vec<String>> {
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
                damage.tell(format!("{called}/{}", name.display()), "its name is not text; left out");
            }
            Ok(_) | Err(_) => {}
        }
    }
    names.sort();
    Ok(names)
}

/// The name that a mailbox's own index has for it.
fn own_name(fs: &dyn Fs, root: &Path, below: &str) -> Result<Vec<String>> {
    // What is damaged there is told when the mailbox is read.
    let read = index::read(fs, &root.join(below), "dovecot.index", below, &mut Damage::default())?;
    let name = read.map(|read| String::from_utf8_lossy(read.index.header(Known::BoxName)).into_owned());
    Ok(name.unwrap_or_default().split('\0').filter(|level| !level.is_empty()).map(str::to_owned).collect())
}

/// Names that were given to mailboxes.
#[derive(Default)]
pub(super) struct Names {
    given: HashSet<MailboxName>,
}

impl Names {
    /// The name of a mailbox whose levels are called so on disk: in modified UTF-7, or in UTF-8 where a site chose that.
    pub(super) fn give(&mut self, levels: &[String], below: &str, damage: &mut Damage) -> MailboxName {
        if let Some(name) = name(levels).filter(|name| !self.given.contains(name)) {
            self.given.insert(name.clone());
            return name;
        }
        let hash = ContentId::of(below.as_bytes()).to_string();
        let substitute = MailboxName::new(&format!("Recovered/{}", &hash[..8]));
        let substitute = substitute.unwrap_or_else(|_| unreachable!("letters and digits"));
        damage
            .tell(below, format!("its name cannot be kept or is there twice; it is now called {substitute}"));
        self.given.insert(substitute.clone());
        substitute
    }
}

/// The mailbox that these levels name, if such a name can be.
pub(super) fn name(levels: &[String]) -> Option<MailboxName> {
    let decode = |level: &String| decode_utf7(level.as_bytes()).unwrap_or_else(|_| level.clone());
    let levels: Vec<String> = levels.iter().map(decode).collect();
    MailboxName::new(&levels.join("/")).ok()
}

/// A subscription of a store whose directories are called by GUIDs: there `^7e` stands for `~`, and so on.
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
