//! Finds and removes obsolete segments and checkpoints.
//!
//! Invariants:
//! - A plan never includes the chain from a mark to its checkpoint, or a record that is retained for a peer
//!   site.
//! - A plan is made from a committed mark. The next owner therefore reads the same checkpoint or a newer one,
//!   and misses nothing (L-UN).
//! - Only files in a plan are removed, and names are never reused.

use std::path::Path;
use std::time::SystemTime;

use model::AccountId;
use nfs_compat::Fs;

use crate::name::{CheckpointName, SegmentName};
use crate::reader::{Chain, ReadError, segment_names};
use crate::scan::{SegmentFile, load};
use crate::segment::Mark;

/// What to keep beyond the needs of the newest checkpoint.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// Records above this LSN are kept, because some peer lacks them (R-JR4). `u64::MAX` without peers.
    pub passed_lsn: u64,
    /// Records up to this LSN are needed only by peers, and are dropped if they are older than `kept_since`.
    pub spare_lsn: u64,
    pub kept_since: SystemTime,
    /// Segments outside the chain are kept for inspection unless they were last modified before this.
    pub orphans_before: SystemTime,
}

/// The files that may be removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub segments: Vec<SegmentName>,
    pub checkpoints: Vec<CheckpointName>,
}

/// Finds the files that an owner starting from `mark` does not need.
pub fn plan(
    fs: &dyn Fs,
    journal: &Path,
    checkpoints: &Path,
    account: AccountId,
    mark: &Mark,
    retention: &Retention,
) -> Result<Plan, ReadError> {
    let chain = Chain { fs, directory: journal, account, expected: None };
    let last = chain.pinned(&mark.pin())?.header;
    let Some(newest) = last.checkpoint.map(|checkpoint| checkpoint.name) else {
        return Ok(Plan::default());
    };
    let floor = newest.lsn.min(retention.passed_lsn);

    // Walk back along the chain. A segment is obsolete if its successor starts at or before the record after
    // the floor. All earlier segments are then obsolete too.
    let spare = newest.lsn.min(retention.spare_lsn);
    let mut in_chain = vec![last.name];
    let mut passed = Vec::new();
    let mut is_old = false;
    let mut header = last;
    while let Some(pin) = header.previous.filter(|pin| pin.name < header.name) {
        let SegmentFile::Segment(previous) = load(fs, journal, account, pin.name)? else { break };
        in_chain.push(pin.name);
        if !is_old && header.first_lsn <= spare.saturating_add(1) {
            is_old = fs.metadata(&journal.join(pin.name.to_string()))?.modified < retention.kept_since;
        }
        if is_old || header.first_lsn <= floor.saturating_add(1) {
            passed.push(pin.name);
        }
        header = previous.header;
    }

    let mut segments = passed;
    for name in segment_names(fs, journal)? {
        // Higher names belong to a later writer, which may be running.
        if name > mark.name() || in_chain.contains(&name) {
            continue;
        }
        if fs.metadata(&journal.join(name.to_string()))?.modified < retention.orphans_before {
            segments.push(name);
        }
    }
    segments.sort_unstable();
    let mut old = checkpoint_names(fs, checkpoints)?;
    // A newer checkpoint may be about to be pinned.
    old.retain(|name| name.lsn < newest.lsn);
    Ok(Plan { segments, checkpoints: old })
}

/// Removes the planned files, ignoring those already gone. The oldest go first, so that the rest always form
/// a chain. Nothing is synced: a later plan has the files that a power failure brings back.
pub fn remove(fs: &dyn Fs, journal: &Path, checkpoints: &Path, plan: &Plan) -> nfs_compat::Result<()> {
    let segments = plan.segments.iter().map(|name| journal.join(name.to_string()));
    let old = plan.checkpoints.iter().map(|name| checkpoints.join(name.to_string()));
    for path in segments.chain(old) {
        match fs.unlink(&path) {
            Err(error) if !error.is_not_found() => return Err(error),
            Ok(()) | Err(_) => {}
        }
    }

    Ok(())
}

/// Names of the checkpoints in `c/`, in order. A directory that is missing has none.
pub fn checkpoint_names(fs: &dyn Fs, directory: &Path) -> nfs_compat::Result<Vec<CheckpointName>> {
    let entries = match fs.read_dir(directory) {
        Err(error) if error.is_not_found() => Vec::new(),
        entries => entries?,
    };
    // A checkpoint can have further files, named with an extra suffix.
    let name = |entry: &nfs_compat::DirEntry| {
        CheckpointName::parse(entry.name.to_str()?.split_inclusive(".ckp").next()?)
    };
    let mut names: Vec<_> = entries.iter().filter_map(name).collect();
    names.sort_unstable();
    names.dedup();
    Ok(names)
}
