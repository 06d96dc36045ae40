//! Reclaims the space of removed messages in dbox files.
//!
//! A file without live messages is deleted. A mostly dead file is rewritten as a sparse file with the live
//! messages at their original offsets, and renamed over the old one. No base changes, and current readers
//! continue in the old file.
//!
//! Invariants:
//! - A message is purged only if it was removed before `before_unix_s`, so no reader can be using it (L-UN).
//! - A file whose number is ahead of the clock is kept until the clock passes it. Otherwise the number could
//!   be reused.
//! - A file is left alone if any of its live messages is unreadable, or if a later epoch wrote it.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;

use nfs_compat::{Error, File, Result};
use serde::{Deserialize, Serialize};

use super::tiers::StorageTier;
use super::writer::{FileHeader, temporary_epoch};
use super::{BaseTarget, Dbox, DboxKind, FILE_BYTES_MAX, METADATA_BYTES, STANDALONE_PREFIX, STORAGE};
use crate::destroy;
use crate::dovecot::BodyExtent;
use crate::dovecot::dbox::metadata::{self, MAGIC};
use crate::dovecot::dbox::{HEADER_BYTES, read_at};

/// The minimum reclaimable space that justifies scanning the account or rewriting a file.
pub(super) const RECLAIM_BYTES_MIN: u64 = 1 << 20;
/// Maximum number of files rewritten per pass, because a pass blocks the account.
pub(super) const REWRITTEN_AT_ONCE: usize = 4;
/// Maximum number of files deleted per pass.
pub(super) const REMOVED_AT_ONCE: usize = 2000;
/// The most removals that pass to the next owner one by one.
const SAVED_REMOVALS_MAX: usize = 256;

/// The offset and length of a body.
pub(super) type Range = (u64, u64);

/// Tracks the removed messages, and decides when a purge pass is due. `Name` identifies a file.
///
/// It passes from one owner to the next, because a busy node closes an account long before a pass is allowed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct PurgeTracker<Name> {
    /// All removals after this time are known.
    since_unix_s: Option<i64>,
    /// True after the first pass, which also reclaims the removals that are not known.
    has_scanned: bool,
    /// True if the last pass left work undone.
    has_more: bool,
    octets: u64,
    /// Recent removals with their times. Readers may still be using these bodies.
    lately: Vec<(i64, Name, Range)>,
}

impl<Name: Clone + Default> PurgeTracker<Name> {
    /// Creates a tracker whose first pass is due even if nothing is removed.
    pub(super) fn unfinished() -> Self {
        Self { has_more: true, ..Self::default() }
    }

    pub(super) fn begin(&mut self, now_unix_s: i64) {
        self.since_unix_s.get_or_insert(now_unix_s);
    }

    pub(super) fn record(&mut self, now_unix_s: i64, file: Name, extent: &BodyExtent) {
        self.octets += extent.stored;
        self.lately.push((now_unix_s, file, (extent.offset, extent.stored)));
    }

    /// A copy for the next owner. Of many removals it has only the last time, which then delays the whole pass.
    pub(super) fn saved(&self) -> Self {
        if self.lately.len() <= SAVED_REMOVALS_MAX {
            return self.clone();
        }
        let last = self.lately.iter().map(|(removed_unix_s, ..)| *removed_unix_s).max();
        Self { since_unix_s: self.since_unix_s.max(last), ..Self::unfinished() }
    }

    /// Continues the previous owner's tracker. The caller guarantees that it has every removal that this one lacks.
    pub(super) fn resume(&mut self, mut saved: Self) {
        saved.octets += self.octets;
        saved.lately.append(&mut self.lately);
        *self = saved;
    }

    /// Lets the next removal cause a pass however small it is, as the first one does.
    pub(super) fn lower_threshold(&mut self) {
        self.has_scanned = false;
    }

    /// Makes a pass due. The caller guarantees that no earlier owner removed anything after `quiet_unix_s`.
    pub(super) fn force_pass(&mut self, quiet_unix_s: i64) {
        self.since_unix_s = self.since_unix_s.map(|since| since.min(quiet_unix_s));
        self.has_more = true;
    }

    /// Starts a pass and returns the removed bodies that must still be kept. Returns `None` if no pass is
    /// due.
    pub(super) fn begin_pass(&mut self, before_unix_s: i64) -> Option<Vec<(Name, Range)>> {
        let may_read = |(left, ..): &(i64, Name, Range)| *left >= before_unix_s;
        let gone: u64 = self.lately.iter().filter(|left| !may_read(left)).map(|(.., (_, size))| size).sum();
        let is_settled = self.since_unix_s.is_some_and(|since| since < before_unix_s);
        let is_due = self.has_more || (gone > 0 && (!self.has_scanned || self.octets >= RECLAIM_BYTES_MIN));
        if !is_settled || !is_due {
            return None;
        }
        self.has_scanned = true;
        // Stays set unless the pass completes.
        self.has_more = true;
        self.lately.retain(may_read);
        self.octets = self.lately.iter().map(|(.., (_, size))| size).sum();
        Some(self.lately.iter().map(|(_, file, range)| (file.clone(), *range)).collect())
    }

    /// Ends a pass. `is_done` is true if no work remains.
    pub(super) fn end_pass(&mut self, is_done: bool) {
        self.has_more = !is_done;
    }
}

/// What an owner leaves for the next one about the space that is to be reclaimed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PurgeState {
    own: PurgeTracker<u32>,
    adopted: PurgeTracker<Arc<str>>,
}

/// The state of one purge pass over all tiers.
struct PurgePass {
    /// The ranges to keep, by file number.
    kept: HashMap<u32, Vec<Range>>,
    before_unix_s: i64,
    /// Bytes freed.
    freed: u64,
    removed: usize,
    rewritten: usize,
    /// True if no work remains.
    is_done: bool,
    /// The error from the last file that could not be purged.
    failure: Option<Error>,
}

/// The result of a purge requested by an operator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Freed {
    pub octets: u64,
    /// Bytes of messages removed so recently that readers may still be using them.
    pub waiting_octets: u64,
    /// True if no file was examined, because an earlier owner may have removed messages too recently.
    pub is_early: bool,
    /// Bytes of removed messages that the owner retains.
    pub retained_octets: u64,
    /// True if the owner found the volume full. What has to wait then does so only until the next second.
    pub is_urgent: bool,
}

impl Freed {
    /// Whether a purge in the next second can free more.
    pub fn waits_a_second(&self) -> bool {
        self.is_urgent && (self.is_early || self.waiting_octets > 0)
    }
}

/// The result of purging one file, with the bytes freed.
pub(super) enum FilePurgeOutcome {
    Unchanged,
    Removed(u64),
    Rewritten(u64),
}

impl Dbox {
    /// The caller guarantees that all removed bodies have been retired.
    pub fn purge_state(&self) -> PurgeState {
        PurgeState { own: self.removed.lock().saved(), adopted: self.left.lock().removed.saved() }
    }

    /// The caller guarantees that the journal has not changed since the state was taken.
    pub fn resume_purge(&self, state: PurgeState) {
        self.removed.lock().resume(state.own);

        // The adopted store has no daily pass for small removals.
        let adopted = &mut self.left.lock().removed;
        adopted.resume(state.adopted);
        adopted.lower_threshold();
    }

    /// Runs a pass regardless of how much was removed, and includes the file being written. The caller
    /// guarantees that no earlier owner removed anything after `quiet_unix_s`. A pass handles a limited
    /// number of files, so repeat the call until it frees nothing.
    pub fn purge_now(
        &self,
        before_unix_s: i64,
        quiet_unix_s: i64,
        all: &dyn Fn() -> Vec<Arc<str>>,
    ) -> Result<Freed> {
        self.removed.lock().force_pass(quiet_unix_s);
        self.writer.lock().end_file();

        let pass = self.run_purge_pass(before_unix_s, all)?;
        let waiting_octets = self.removed.lock().octets;
        match pass {
            Some(PurgePass { freed: 0, failure: Some(error), .. }) => Err(error),
            Some(pass) => Ok(Freed { octets: pass.freed, waiting_octets, ..Freed::default() }),
            None => Ok(Freed { waiting_octets, is_early: true, ..Freed::default() }),
        }
    }

    pub(super) fn reclaim(&self, before_unix_s: i64, all: &dyn Fn() -> Vec<Arc<str>>) -> Result<u64> {
        Ok(self.run_purge_pass(before_unix_s, all)?.map_or(0, |pass| pass.freed))
    }

    /// Returns `None` if no pass is due or allowed.
    fn run_purge_pass(
        &self,
        before_unix_s: i64,
        all: &dyn Fn() -> Vec<Arc<str>>,
    ) -> Result<Option<PurgePass>> {
        // During a search, unreferenced bodies may be messages that have not been recovered yet.
        if self.rescan_state.lock().is_searched {
            return Ok(None);
        }
        let Some(lately) = self.removed.lock().begin_pass(before_unix_s) else { return Ok(None) };

        let all = all();
        let recent: HashSet<u32> = lately.iter().map(|(number, _)| *number).collect();
        let mut kept: HashMap<u32, Vec<Range>> = HashMap::new();
        for (number, range) in lately {
            kept.entry(number).or_default().push(range);
        }
        for base in &all {
            if let BaseTarget::Written(number, reference) = self.resolve(base) {
                kept.entry(number).or_default().push((reference.extent.offset, reference.extent.stored));
            }
        }

        let mut pass = PurgePass {
            kept,
            before_unix_s,
            freed: 0,
            removed: 0,
            rewritten: 0,
            is_done: true,
            failure: None,
        };
        for tier in self.tiers.primary_tiers()? {
            let names = self.purge_tier(&tier, &mut pass)?;
            self.hold_unknown(&tier.directory, &names, &all)?;
        }
        *self.last.lock() = None;

        // The alternative volume comes last, so primary space is reclaimed even if it is unmounted.
        for tier in self.tiers.alternative_tiers()? {
            self.purge_tier(&tier, &mut pass)?;
        }

        // An object shares its number with those of the same second, so a recent removal protects all of them.
        let is_old = |created: u32| i64::from(created) < before_unix_s && !recent.contains(&created);
        let (freed, is_done) = self.collect_objects(&all, &is_old, REMOVED_AT_ONCE)?;
        pass.freed += freed;
        self.removed.lock().end_pass(pass.is_done && is_done);
        Ok(Some(pass))
    }

    /// Purges one tier and returns the file names that it had before.
    fn purge_tier(&self, tier: &StorageTier, pass: &mut PurgePass) -> Result<Vec<String>> {
        let names = self.tiers.names(tier)?;
        for name in &names {
            let Some(number) = self.number_of(name) else { continue };
            let current_length = self.writer.lock().length_if_current(number);
            if let Some(length) = current_length {
                // It may have messages that are not committed yet, so it is left to the next pass.
                if is_mostly_dead(length, taken_by(pass.kept.get(&number).map_or(&[], Vec::as_slice))) {
                    self.writer.lock().end_file();
                    pass.is_done = false;
                }
                continue;
            }
            if i64::from(number) >= pass.before_unix_s {
                pass.is_done &= pass.kept.contains_key(&number);
                continue;
            }
            if pass.rewritten == REWRITTEN_AT_ONCE || pass.removed == REMOVED_AT_ONCE {
                pass.is_done = false;
                break;
            }

            match self.purge_file(tier, name, pass.kept.get(&number).cloned().unwrap_or_default()) {
                Ok(FilePurgeOutcome::Unchanged) => {}
                Ok(FilePurgeOutcome::Removed(octets)) => {
                    self.writer.lock().close(number);
                    pass.removed += 1;
                    pass.freed += octets;
                }
                Ok(FilePurgeOutcome::Rewritten(octets)) => {
                    self.writer.lock().close(number);
                    pass.rewritten += 1;
                    pass.freed += octets;
                }
                // Continue with the other files.
                Err(error) => {
                    self.writer.lock().close(number);
                    pass.is_done = false;
                    tracing::warn!(%error, "cannot purge a file; its removed messages still use space");
                    pass.failure = Some(error);
                }
            }
        }

        self.remove_temporaries(&tier.directory, &names)?;
        Ok(names)
    }

    fn purge_file(&self, tier: &StorageTier, name: &str, mut kept: Vec<Range>) -> Result<FilePurgeOutcome> {
        let path = &tier.directory.join(name);
        kept.sort_unstable();
        kept.dedup();
        let taken = taken_by(&kept);
        // Most files are mostly live and can be skipped without I/O.
        if taken > FILE_BYTES_MAX / 2 || (!kept.is_empty() && self.files == DboxKind::OfOne) {
            return Ok(FilePurgeOutcome::Unchanged);
        }

        let length = self.fs.metadata(path)?.length;
        if !kept.is_empty() && !is_mostly_dead(length, taken) {
            return Ok(FilePurgeOutcome::Unchanged);
        }

        let file = self.fs.open(path)?;
        let epoch = self.writer.lock().epoch();
        let Some(header) = FileHeader::read(&*file)?.filter(|header| header.epoch <= epoch) else {
            return Ok(FilePurgeOutcome::Unchanged);
        };

        if kept.is_empty() {
            destroy::unlink_released(&*self.fs, path)?;
            // Remove the empty placeholder too. It has no header, so its epoch is known only here.
            let written = self.root.join(STORAGE).join(name);
            if tier.number > 0 && self.fs.metadata(&written).is_ok_and(|left| left.length == 0) {
                destroy::unlink_released(&*self.fs, &written)?;
            }
            return Ok(FilePurgeOutcome::Removed(length));
        }

        let space = length.saturating_sub(taken).saturating_sub(u64::from(header.purged));
        if space < RECLAIM_BYTES_MIN {
            return Ok(FilePurgeOutcome::Unchanged);
        }
        let Some(records) = records(&*file, &kept)? else { return Ok(FilePurgeOutcome::Unchanged) };

        let left: u64 = records.iter().map(|(_, size)| size).sum();
        // The new file ends with its last live message.
        let end = records.last().map_or(0, |(offset, size)| offset + size);
        let purged = u32::try_from(end.saturating_sub(left)).unwrap_or(u32::MAX);
        self.rewrite(path, &*file, FileHeader { purged, ..header }, &records)?;
        Ok(FilePurgeOutcome::Rewritten(space))
    }

    fn rewrite(&self, path: &Path, old: &dyn File, header: FileHeader, records: &[Range]) -> Result<()> {
        let line = header.line();
        self.replace(path, &|new| {
            new.write_at(line.as_bytes(), 0)?;
            let mut end = line.len() as u64;
            for (offset, size) in records {
                // Dovecot's repair recognizes a message only at the start of a line.
                if *offset > end {
                    new.write_at(b"\n", offset - 1)?;
                }
                copy_range(old, new, *offset, *size)?;
                end = offset + size;
            }
            Ok(())
        })
    }

    /// Atomically replaces `path` with a new file written by `fill`.
    pub(super) fn replace(&self, path: &Path, fill: &dyn Fn(&dyn File) -> Result<()>) -> Result<()> {
        let directory = path.parent().unwrap_or(path);
        let (temporary, new) = self.writer.lock().create(directory)?;
        let written = fill(&*new).and_then(|()| new.sync());
        drop(new);
        let renamed = written.and_then(|()| self.fs.rename(&temporary, path));
        if renamed.is_err() {
            // If this fails, the file is removed under a later epoch.
            drop(self.fs.unlink_auxiliary(&temporary));
        }
        renamed?;
        self.fs.sync_dir(directory)
    }

    /// Removes temporary files that crashes in earlier epochs left behind.
    pub(super) fn remove_temporaries(&self, directory: &Path, names: &[String]) -> Result<()> {
        let epoch = self.writer.lock().epoch();
        for name in names.iter().filter(|name| temporary_epoch(name).is_some_and(|made| made < epoch)) {
            match self.fs.unlink_auxiliary(&directory.join(name)) {
                Err(error) if !error.is_not_found() => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }

    /// Moves standalone files that no message references into the hold.
    fn hold_unknown(&self, directory: &Path, names: &[String], all: &[Arc<str>]) -> Result<()> {
        let alone: Vec<_> = names.iter().filter(|name| name.starts_with(STANDALONE_PREFIX)).collect();
        if alone.is_empty() {
            return Ok(());
        }
        let known: HashSet<String> = all.iter().map(|base| Self::standalone_name(base)).collect();
        for name in alone.into_iter().filter(|name| !known.contains(*name)) {
            // An owner can still restore the file from the hold.
            self.hold.move_in(&directory.join(name), name, self.removed.lock().since_unix_s.unwrap_or(0))?;
        }
        Ok(())
    }
}

fn taken_by(bodies: &[Range]) -> u64 {
    bodies.iter().map(|(_, size)| size + HEADER_BYTES).sum()
}

/// Whether a file of this length is worth rewriting if `taken` bytes of it must stay.
fn is_mostly_dead(length: u64, taken: u64) -> bool {
    length.saturating_sub(taken) >= RECLAIM_BYTES_MIN && taken <= length / 2
}

/// Extends each body range to include its header and metadata. Returns `None` if any record is unreadable.
pub(super) fn records(file: &dyn File, kept: &[Range]) -> Result<Option<Vec<Range>>> {
    let mut records = Vec::with_capacity(kept.len());
    for (offset, size) in kept {
        let behind = read_at(file, offset + size, METADATA_BYTES)?;
        let length = behind.strip_prefix(MAGIC).and_then(|text| metadata::parse(text).1);
        let Some(length) = length else { return Ok(None) };
        let length = HEADER_BYTES + size + (MAGIC.len() + length) as u64;
        records.push((offset - HEADER_BYTES, length));
    }
    Ok(Some(records))
}

fn copy_range(from: &dyn File, to: &dyn File, offset: u64, size: u64) -> Result<()> {
    const COPY_BYTES: u64 = 1 << 20;
    let mut copied = 0;
    while copied < size {
        let length = usize::try_from((size - copied).min(COPY_BYTES)).unwrap_or(usize::MAX);
        let octets = read_at(from, offset + copied, length)?;
        if octets.is_empty() {
            break;
        }
        to.write_at(&octets, offset + copied)?;
        copied += octets.len() as u64;
    }
    Ok(())
}
