//! The list of mailboxes that Dovecot keeps in the root: names, GUIDs and what STATUS says of each.
//!
//! Directories are the truth about names, except where they are called by GUIDs. But what this says of a mailbox is all that is
//! left when the mailbox's own index is lost.

use std::path::Path;
use std::time::UNIX_EPOCH;

use nfs_compat::{Fs, Result};

use super::damage::Damage;
use super::fields::{array_at, u32_at, u64_at};
use super::index::{self, Index, Known};

const NAME: &str = "dovecot.list.index";
/// Deeper than a name can be: parents that lead in a circle end here.
const LEVELS_MAX: usize = 64;
/// Flags of a record: the mailbox does not exist, or is only a parent.
const IS_NO_MAILBOX: u8 = 0x04 | 0x10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Listed {
    /// As directories are called.
    pub(super) levels: Vec<String>,
    pub(super) guid: [u8; 16],
    pub(super) uid_validity: u32,
    pub(super) messages: u32,
    pub(super) uid_next: u32,
    pub(super) highest_modseq: u64,
    /// Length and UNIX mtime of the mailbox's log when that was counted; zeros if it never was.
    counted: [u32; 2],
}

impl Listed {
    /// Whether these numbers are of the mailbox as it is. Only then Dovecot's LIST says `\Marked` or `\UnMarked` of it.
    /// `is_cut`: its log has lost its end, and does not tell any more.
    pub(super) fn is_current(&self, fs: &dyn Fs, directory: &Path, is_cut: bool) -> Result<bool> {
        let log = match fs.metadata(&directory.join("dovecot.index.log")) {
            Err(error) if error.is_not_found() => return Ok(false),
            log => log?,
        };
        let modified = log.modified.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        let [length, counted] = self.counted.map(u64::from);
        Ok((length, counted) == (log.length, modified) || is_cut && length > log.length)
    }
}

/// All mailboxes that the list has; none if there is no list.
pub(super) fn read(fs: &dyn Fs, root: &Path, damage: &mut Damage) -> Result<Vec<Listed>> {
    let read = index::read(fs, root, NAME, "", damage)?;
    Ok(read.map_or_else(Vec::new, |read| listed(&read.index)))
}

fn listed(index: &Index) -> Vec<Listed> {
    let names = names(index.header(Known::Names));
    let of_mailbox = |message: index::Message<'_>| {
        let record = message.field(Known::Names);
        let counts = message.field(Known::Counts);
        let listed = Listed {
            levels: levels(index, &names, message.uid())?,
            guid: array_at(record, 8)?,
            uid_validity: u32_at(record, 24)?,
            messages: u32_at(counts, 0).unwrap_or(0),
            uid_next: u32_at(counts, 12).unwrap_or(0),
            highest_modseq: u64_at(message.field(Known::HighestModseq), 0).unwrap_or(0),
            counted: [0, 4].map(|at| u32_at(message.field(Known::Counted), at).unwrap_or(0)),
        };
        (message.flags() & IS_NO_MAILBOX == 0).then_some(listed)
    };
    index.messages().filter_map(of_mailbox).collect()
}

/// Names of levels by their number: a byte, then numbers, each with a name that a NUL ends. Numbers ascend; 0 ends them.
fn names(header: &[u8]) -> Vec<(u32, &str)> {
    let mut names = Vec::new();
    let mut rest = header.get(1..).unwrap_or_default();
    while let Some(number) = u32_at(rest, 0).filter(|number| *number != 0) {
        let Some(length) = memchr::memchr(0, &rest[4..]) else { break };
        if let Ok(name) = std::str::from_utf8(&rest[4..4 + length]) {
            names.push((number, name));
        }
        rest = &rest[4 + length + 1..];
    }
    names.sort_unstable();
    names
}

/// The name of a record, from its parents down.
fn levels(index: &Index, names: &[(u32, &str)], uid: u32) -> Option<Vec<String>> {
    let mut levels = Vec::new();
    let mut uid = uid;
    while uid != 0 {
        let message = index.message(uid).filter(|_| levels.len() < LEVELS_MAX)?;
        let record = message.field(Known::Names);
        let name = u32_at(record, 0)?;
        let at = names.binary_search_by_key(&name, |(number, _)| *number).ok()?;
        levels.push(names[at].1.to_owned());
        uid = u32_at(record, 4)?;
    }
    levels.reverse();
    Some(levels)
}
