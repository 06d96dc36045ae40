//! Reclaims the space of removed messages in an adopted Dovecot store, if the operator enables it.
//!
//! That store can hold mail unknown to the journal: messages that were unreadable at adoption, saved by
//! Dovecot since, or forgotten in a journal loss. Unlike in Roost's own files, the absence of a record is
//! therefore no reason to purge. Only messages in an explicit removal list are purged. Each line of the list
//! has an offset, a length and a file.
//!
//! Invariants:
//! - A body is purged only if it is listed, no message references it, no reader can be using it (L-UN), and
//!   the file has a message of that length at that offset. All other data, even if damaged, keeps its offset.
//! - A list that is lost, corrupt or written late wastes space but never loses mail.
//! - Indexes, attachments and the alternative storage are never modified.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;

use nfs_compat::{File, Result, publish};

use super::purge::{
    FilePurgeOutcome, PurgeTracker, RECLAIM_BYTES_MIN, REMOVED_AT_ONCE, REWRITTEN_AT_ONCE, Range, records,
};
use super::{BaseTarget, Dbox, DboxKind, Origin, STORAGE};
use crate::destroy;
use crate::dovecot::dbox::scan::message_header;
use crate::dovecot::dbox::{HEADER_BYTES, check_mounted, read_at};
use crate::dovecot::{BodyExtent, names};
use crate::format::found;

/// The removal list, in the root of Roost's own store.
const LIST: &str = "expunged";
/// An empty marker file in the root of Roost's own store, created before the first purge.
const PURGED: &str = "purged";
const LIST_BYTES_MAX: u64 = 1 << 30;
/// Octets read at a time.
const PIECE_BYTES: u64 = 1 << 20;
/// A block of zeros of this size becomes a hole.
const BLOCK_BYTES: usize = 4096;

/// The ranges of removed messages, by file.
type RemovalList = BTreeMap<Arc<str>, BTreeSet<Range>>;

/// The removed legacy messages. `unlisted` holds those not yet written to the removal list.
pub(super) struct LegacyRemovals {
    pub(super) removed: PurgeTracker<Arc<str>>,
    unlisted: RemovalList,
}

impl LegacyRemovals {
    pub(super) fn new() -> Self {
        // The list may have entries from before the operator enabled purging.
        Self { removed: PurgeTracker::unfinished(), unlisted: RemovalList::new() }
    }

    pub(super) fn begin(&mut self, now_unix_s: i64) {
        self.removed.begin(now_unix_s);
    }

    pub(super) fn record(&mut self, now_unix_s: i64, extent: &BodyExtent) {
        if extent.is_missing() {
            return;
        }
        self.removed.record(now_unix_s, Arc::clone(&extent.file), extent);
        if !extent.is_alternative {
            self.unlisted.entry(Arc::clone(&extent.file)).or_default().insert((extent.offset, extent.stored));
        }
    }
}

impl Dbox {
    /// Writes pending removals to the list. A failure only delays purging, so it is logged and retried on the
    /// next call.
    pub(super) fn flush_removals(&self) {
        if !self.left.lock().unlisted.is_empty()
            && let Err(error) = self.read_list().and_then(|list| self.write_list(&list))
        {
            tracing::warn!(%error, "cannot record removals from the adopted store; will retry");
        }
    }

    /// Like [`purge_now`](Self::purge_now), for the legacy store. Returns the bytes freed.
    pub fn purge_legacy_now(
        &self,
        before_unix_s: i64,
        quiet_unix_s: i64,
        all: &dyn Fn() -> Vec<Arc<str>>,
    ) -> Result<u64> {
        self.left.lock().removed.force_pass(quiet_unix_s);
        self.reclaim_legacy(before_unix_s, all)
    }

    /// True if the legacy store may ever have been purged, regardless of the current setting.
    pub fn was_legacy_purged(&self) -> Result<bool> {
        let note = self.root.join(PURGED);
        self.fs.revalidate(&note)?;
        self.fs.exists(&note)
    }

    pub(super) fn reclaim_legacy(&self, before_unix_s: i64, all: &dyn Fn() -> Vec<Arc<str>>) -> Result<u64> {
        // During a search, a copy that has not been recovered yet may reference the body.
        if self.origin == Origin::Ours || self.rescan_state.lock().is_searched {
            return Ok(0);
        }
        let Some(lately) = self.left.lock().removed.begin_pass(before_unix_s) else { return Ok(0) };

        let mut list = self.read_list()?;
        let at = if list.is_empty() { None } else { self.adopted.location()? };
        let Some(at) = at else {
            self.left.lock().removed.end_pass(true);
            return Ok(0);
        };

        // While the alternative storage looks unmounted, readers would keep waiting for a file removed here.
        check_mounted(&*self.fs, at.alternative.as_deref())?;
        let due = self.purge_candidates(&list, lately, &all());
        if !due.is_empty() && !self.was_legacy_purged()? {
            publish(&*self.fs, &self.root, PURGED, b"")?;
        }

        let mut space = 0;
        let mut removed = 0;
        let mut rewritten = 0;
        let mut done = 0;
        let mut directories = BTreeSet::new();
        for (name, dead) in &due {
            if rewritten == REWRITTEN_AT_ONCE || removed == REMOVED_AT_ONCE {
                break;
            }

            let path = at.root.join(&**name);
            match self.purge_legacy_file(&path, dead) {
                Ok(FilePurgeOutcome::Unchanged) => {}
                Ok(FilePurgeOutcome::Removed(octets)) => {
                    removed += 1;
                    space += octets;
                }
                Ok(FilePurgeOutcome::Rewritten(octets)) => {
                    rewritten += 1;
                    space += octets;
                }
                Err(error) if error.is_not_found() => {}
                // Continue with the other files.
                Err(error) => {
                    tracing::warn!(%error, "cannot purge a file; its removed messages still use space");
                    continue;
                }
            }

            directories.extend(path.parent().map(Path::to_owned));
            list.entry(Arc::clone(name)).or_default().retain(|range| dead.binary_search(range).is_err());
            done += 1;
        }

        // Make the removals durable before dropping them from the list.
        for directory in &directories {
            found(self.fs.sync_dir(directory))?;
        }
        if done > 0 {
            let storage = at.root.join(STORAGE);
            self.remove_temporaries(&storage, &names(&*self.fs, &storage)?)?;
            self.write_list(&list)?;
        }

        self.left.lock().removed.end_pass(done == due.len());
        Ok(space)
    }

    /// Returns the files worth purging, each with its dead ranges in ascending order.
    fn purge_candidates(
        &self,
        list: &RemovalList,
        lately: Vec<(Arc<str>, Range)>,
        all: &[Arc<str>],
    ) -> Vec<(Arc<str>, Vec<Range>)> {
        let there = all.iter().filter_map(|base| match self.resolve(base) {
            BaseTarget::Legacy(reference) => Some(reference.extent),
            BaseTarget::Written(..)
            | BaseTarget::Object(..)
            | BaseTarget::Standalone
            | BaseTarget::Elsewhere => None,
        });

        let mut kept: HashMap<Arc<str>, BTreeMap<u64, u64>> = HashMap::new();
        let there = there.map(|extent| (extent.file, (extent.offset, extent.stored)));
        for (file, (offset, size)) in there.chain(lately).filter(|(file, _)| list.contains_key(file)) {
            kept.entry(file).or_default().insert(offset, size);
        }

        let worth = |(file, left): (&Arc<str>, &BTreeSet<Range>)| {
            let kept = kept.remove(file).unwrap_or_default();
            let dead: Vec<_> =
                left.iter().filter(|(offset, _)| !kept.contains_key(offset)).copied().collect();
            let space = dead.iter().fold(0, |space: u64, (_, size)| space.saturating_add(*size));
            let is_worth = kept.is_empty() || space >= RECLAIM_BYTES_MIN.max(kept.values().sum());
            is_worth.then(|| (Arc::clone(file), dead))
        };
        list.iter().filter_map(worth).collect()
    }

    fn purge_legacy_file(&self, path: &Path, dead: &[Range]) -> Result<FilePurgeOutcome> {
        self.fs.revalidate(path)?;
        let file = self.fs.open(path)?;
        let length = file.metadata()?.length;

        let mut holes = Vec::new();
        for range in dead.iter().filter(|(offset, _)| (HEADER_BYTES..=length).contains(offset)) {
            let header = read_at(&*file, range.0 - HEADER_BYTES, HEADER_BYTES as usize)?;
            if range.1 <= length && message_header(&header) == Some(range.1) {
                holes.extend(records(&*file, &[*range])?.into_iter().flatten());
            }
        }
        if holes.is_empty() {
            return Ok(FilePurgeOutcome::Unchanged);
        }

        let space = holes.iter().map(|(_, size)| size).sum();
        if is_all_holes(&*file, length, &holes)? {
            // Close first, because NFS silly-renames a file that is unlinked while open.
            drop(file);
            destroy::unlink_released(&*self.fs, path)?;
            return Ok(FilePurgeOutcome::Removed(space));
        }

        // An sdbox file holds one message, so any other content is damage.
        if self.files == DboxKind::OfOne {
            return Ok(FilePurgeOutcome::Unchanged);
        }
        self.replace(path, &|new| copy_around(&*file, new, length, &holes))?;
        Ok(FilePurgeOutcome::Rewritten(space))
    }

    /// Reads the removal list and merges in the entries not yet written.
    fn read_list(&self) -> Result<RemovalList> {
        let path = self.root.join(LIST);
        self.fs.revalidate(&path)?;
        let text = match self.fs.read(&path, LIST_BYTES_MAX) {
            Err(error) if error.is_not_found() => Vec::new(),
            text => text?,
        };
        let mut list = self.left.lock().unlisted.clone();
        for (file, range) in String::from_utf8_lossy(&text).lines().filter_map(parse_line) {
            list.entry(file.into()).or_default().insert(range);
        }
        list.retain(|file, _| is_message_file(file));
        Ok(list)
    }

    fn write_list(&self, list: &RemovalList) -> Result<()> {
        let mut text = String::new();
        for (file, ranges) in list {
            for (offset, size) in ranges {
                // Writing to a `String` cannot fail.
                let _ = writeln!(text, "{offset} {size} {file}");
            }
        }
        publish(&*self.fs, &self.root, LIST, text.as_bytes())?;
        self.left.lock().unlisted.clear();
        Ok(())
    }
}

fn parse_line(line: &str) -> Option<(&str, Range)> {
    let mut words = line.splitn(3, ' ');
    let range = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
    Some((words.next()?, range))
}

/// True if `file` is a valid relative path for a Dovecot message file. Bases can come from other sites, so
/// they are validated.
fn is_message_file(file: &str) -> bool {
    let is_below = file.split('/').all(|level| !matches!(level, "" | "." | ".."));
    is_below && (file.starts_with("storage/m.") || file.starts_with("mailboxes/"))
}

/// Reads a chunk with `holes` zeroed. Each hole keeps its final newline, because Dovecot's repair finds
/// messages only at the start of a line.
fn read_masked(file: &dyn File, from: u64, holes: &[Range]) -> Result<Vec<u8>> {
    let mut octets = read_at(file, from, PIECE_BYTES as usize)?;
    let length = octets.len() as u64;
    let within = |offset: u64| offset.saturating_sub(from).min(length) as usize;
    for (offset, size) in holes {
        octets[within(*offset)..within(offset + size - 1)].fill(0);
    }
    Ok(octets)
}

/// True if the file has only new and old holes after its first line.
fn is_all_holes(file: &dyn File, length: u64, holes: &[Range]) -> Result<bool> {
    for from in (0..length).step_by(PIECE_BYTES as usize) {
        let octets = read_masked(file, from, holes)?;
        let first_line = if from == 0 { memchr::memchr(b'\n', &octets).unwrap_or(0) } else { 0 };
        if octets[first_line..].iter().any(|octet| !matches!(octet, 0 | b'\n')) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn copy_around(old: &dyn File, new: &dyn File, length: u64, holes: &[Range]) -> Result<()> {
    static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
    for from in (0..length).step_by(PIECE_BYTES as usize) {
        let octets = read_masked(old, from, holes)?;
        let is_hole: Vec<bool> = octets.chunks(BLOCK_BYTES).map(|block| block == ZEROS).collect();
        let mut start = 0;
        for run in is_hole.chunk_by(PartialEq::eq) {
            let end = octets.len().min(start + run.len() * BLOCK_BYTES);
            // Always write the last block, to preserve the file's length.
            if !run[0] || from + end as u64 == length {
                new.write_at(&octets[start..end], from + start as u64)?;
            }
            start = end;
        }
    }
    Ok(())
}
