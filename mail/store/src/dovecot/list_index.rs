//! Reads Dovecot's mailbox list index, which holds each mailbox's name, GUID and STATUS values.
//!
//! Directories are authoritative for names, unless they are named by GUID. The list is the only remaining
//! source of the other values when a mailbox's own index is lost.

use std::path::Path;
use std::time::UNIX_EPOCH;

use nfs_compat::{Fs, Result};

use super::damage::DamageLog;
use super::fields::{array_at, u32_at, u64_at};
use super::index::{self, Index, KnownExtension};

const NAME: &str = "dovecot.list.index";
/// Deeper than any valid name. Stops cycles of parent references.
const LEVELS_MAX: usize = 64;
/// Flags of a record: the mailbox does not exist, or is only a parent.
const IS_NO_MAILBOX: u8 = 0x04 | 0x10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ListIndexEntry {
    /// The levels of the name in their on-disk encoding.
    pub(super) levels: Vec<String>,
    pub(super) guid: [u8; 16],
    pub(super) uid_validity: u32,
    pub(super) messages: u32,
    pub(super) uid_next: u32,
    pub(super) highest_modseq: u64,
    /// Length and UNIX mtime of the mailbox's log when the counts were taken, or zeros if they never were.
    counted: [u32; 2],
}

impl ListIndexEntry {
    /// True if the counts are up to date. Dovecot's LIST returns `\Marked` or `\UnMarked` only in that case.
    /// `is_cut` means that the log is truncated, so it cannot match exactly.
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

/// Returns all mailboxes in the list index, or none if the index does not exist.
pub(super) fn read(fs: &dyn Fs, root: &Path, damage: &mut DamageLog) -> Result<Vec<ListIndexEntry>> {
    let read = index::read(fs, root, NAME, "", damage)?;
    Ok(read.map_or_else(Vec::new, |read| listed(&read.index)))
}

fn listed(index: &Index) -> Vec<ListIndexEntry> {
    let names = names(index.header(KnownExtension::Names));
    let of_mailbox = |message: index::IndexRow<'_>| {
        let record = message.field(KnownExtension::Names);
        let counts = message.field(KnownExtension::Counts);
        let listed = ListIndexEntry {
            levels: levels(index, &names, message.uid())?,
            guid: array_at(record, 8)?,
            uid_validity: u32_at(record, 24)?,
            messages: u32_at(counts, 0).unwrap_or(0),
            uid_next: u32_at(counts, 12).unwrap_or(0),
            highest_modseq: u64_at(message.field(KnownExtension::HighestModseq), 0).unwrap_or(0),
            counted: [0, 4].map(|at| u32_at(message.field(KnownExtension::Counted), at).unwrap_or(0)),
        };
        (message.flags() & IS_NO_MAILBOX == 0).then_some(listed)
    };
    index.messages().filter_map(of_mailbox).collect()
}

/// Parses the table of level names: one byte, then ascending numbers, each followed by a NUL-terminated name.
/// Number 0 ends the table.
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

/// Returns the levels of a record's name, outermost first.
fn levels(index: &Index, names: &[(u32, &str)], uid: u32) -> Option<Vec<String>> {
    let mut levels = Vec::new();
    let mut uid = uid;
    while uid != 0 {
        if levels.len() >= LEVELS_MAX {
            return None;
        }

        let message = index.message(uid)?;
        let record = message.field(KnownExtension::Names);
        let name = u32_at(record, 0)?;
        let at = names.binary_search_by_key(&name, |(number, _)| *number).ok()?;
        levels.push(names[at].1.to_owned());
        uid = u32_at(record, 4)?;
    }

    levels.reverse();
    Some(levels)
}
