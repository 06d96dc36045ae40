//! Finds and removes obsolete segments and checkpoints.
//!
//! Invariants:
//! - A plan never includes the chain from a mark to its checkpoint, or a record that is retained for a peer
//!   site.
//! - A plan is made from a committed segment. The next owner therefore reads the same checkpoint or a newer one,
//!   and misses nothing (L-UN).
//! - Only files in a plan are removed, and names are never reused.

use std::path::Path;
use std::time::SystemTime;

use nfs_compat::Fs;

use crate::identify::read_header;
use crate::name::{CheckpointName, SegmentName};
use crate::reader::segment_names;
use crate::segment::Header;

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

/// Finds the segments that an owner starting from the committed segment `last` does not need. The headers in `known`
/// are not read again.
pub fn obsolete_segments(
    fs: &dyn Fs,
    journal: &Path,
    last: &Header,
    known: &[Header],
    retention: &Retention,
) -> nfs_compat::Result<Vec<SegmentName>> {
    let Some(newest) = last.checkpoint.map(|checkpoint| checkpoint.name) else { return Ok(Vec::new()) };
    let floor = newest.lsn.min(retention.passed_lsn);
    let spare = newest.lsn.min(retention.spare_lsn);
    let modified =
        |name: SegmentName| fs.metadata(&journal.join(name.to_string())).map(|found| found.modified);

    // Higher names belong to a later writer, which may be running.
    let mut others = segment_names(fs, journal)?;
    others.retain(|name| *name < last.name);

    // Walk back along the chain. A segment is obsolete if its successor starts at or before the record after
    // the floor. All earlier segments are then obsolete too.
    let mut obsolete = Vec::new();
    let mut header = last.clone();
    while let Some(pin) = header.previous.filter(|pin| pin.name < header.name)
        && let Ok(at) = others.binary_search(&pin.name)
    {
        let previous = match known.iter().find(|known| known.name == pin.name) {
            Some(known) => Some(known.clone()),
            None => read_header(fs, journal, pin.name)?,
        };
        let Some(previous) = previous.filter(|previous| previous.account == last.account) else { break };
        others.remove(at);

        let is_passed = !obsolete.is_empty() || header.first_lsn <= floor.saturating_add(1);
        let is_spare = header.first_lsn <= spare.saturating_add(1);
        if is_passed || is_spare && modified(pin.name)? < retention.kept_since {
            obsolete.push(pin.name);
        }
        header = previous;
    }

    for orphan in others {
        if modified(orphan)? < retention.orphans_before {
            obsolete.push(orphan);
        }
    }
    obsolete.sort_unstable();
    Ok(obsolete)
}

/// Removes the planned files, ignoring those already gone. The oldest go first, so that the rest always form
/// a chain. Nothing is synced: a later plan has the files that a power failure brings back.
pub fn remove(fs: &dyn Fs, journal: &Path, checkpoints: &Path, plan: &Plan) -> nfs_compat::Result<()> {
    let segments = plan.segments.iter().map(|name| journal.join(name.to_string()));
    let old = plan.checkpoints.iter().map(|name| checkpoints.join(name.to_string()));
    for path in segments.chain(old) {
        match fs.unlink_auxiliary(&path) {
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
