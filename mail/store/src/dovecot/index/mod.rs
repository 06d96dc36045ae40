//! Reads a Dovecot index: that of a mailbox, the mdbox map or the mailbox list. An index consists of a
//! snapshot and a log of later changes. Either may be missing, stale or damaged.
//!
//! Invariants:
//! - Files are never written or locked. No lock is needed, because Dovecot replaces a snapshot by rename, and
//!   either appends to a log or replaces it by rename.
//! - The result is the newest state that can be reached without a gap in the history. If there is none, the
//!   result is marked as having a gap.

use std::path::Path;

use nfs_compat::{Fs, Result};

use super::damage::DamageLog;

mod log;
mod replay;
mod snapshot;
mod state;

pub(super) use log::read_size;
pub(super) use replay::PendingChange;
pub(super) use state::{DIRTY, Index, IndexRow, KnownExtension};

use log::Log;
use replay::Replay;
use snapshot::Snapshot;
use state::{LOG_HEAD, LOG_SEQUENCE, LOG_TAIL};

/// Enough for ten million messages. A larger file is corrupt.
const FILE_BYTES_MAX: u64 = 1 << 30;
/// Read attempts, in case Dovecot replaces the files concurrently.
const TRIES: u32 = 3;

/// An index after its logs have been replayed.
pub(super) struct LoadedIndex {
    pub(super) index: Index,
    /// Changes not yet applied to the mail storage.
    pub(super) pending: Vec<PendingChange>,
    /// Whether a part of the history is missing.
    pub(super) has_gap: bool,
    /// True if a log ends in the middle of a record. A crash may have torn just that record, but truncation
    /// may have removed any number.
    pub(super) is_cut: bool,
}

/// The contents of an index's files. Missing files are `None`.
#[derive(Clone, Debug, Default)]
pub(super) struct IndexFiles {
    pub(super) snapshot: Option<Vec<u8>>,
    pub(super) backup: Option<Vec<u8>>,
    pub(super) log: Option<Vec<u8>>,
    pub(super) previous_log: Option<Vec<u8>>,
}

impl IndexFiles {
    /// Reads the snapshot first, so that concurrent appends to the log only make the state newer.
    fn read(fs: &dyn Fs, directory: &Path, name: &str) -> Result<Self> {
        let read = |suffix: &str| match fs.read(&directory.join(format!("{name}{suffix}")), FILE_BYTES_MAX) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        };
        Ok(Self {
            snapshot: read("")?,
            backup: read(".backup")?,
            log: read(".log")?,
            previous_log: read(".log.2")?,
        })
    }
}

/// Reads the index `name` in `directory`, or returns `None` if none of it is readable. `called` is the
/// directory's name in damage reports.
pub(super) fn read(
    fs: &dyn Fs,
    directory: &Path,
    name: &str,
    called: &str,
    damage: &mut DamageLog,
) -> Result<Option<LoadedIndex>> {
    let mut tries = 1;
    loop {
        let files = IndexFiles::read(fs, directory, name)?;
        let mut found = DamageLog::default();
        let read = rebuild(&files, &join_path(called, name), &mut found);

        // Retry, because a concurrent log rotation looks like a gap and a concurrent write looks like
        // truncation.
        if tries == TRIES || !read.as_ref().is_some_and(|read| read.has_gap || read.is_cut) {
            damage.append(found);
            return Ok(read);
        }
        tries += 1;
    }
}

/// Joins two parts of a path relative to the store's root. The root itself is the empty string.
pub(super) fn join_path(directory: &str, name: &str) -> String {
    let separator = if directory.is_empty() || name.is_empty() { "" } else { "/" };
    format!("{directory}{separator}{name}")
}

/// The logs to replay on top of a base state, each with its start offset.
struct ReplayPlan<'a> {
    steps: Vec<(&'a Log<'a>, usize)>,
    /// True if the base state must be discarded.
    is_reset: bool,
    /// The reason, if part of the history is missing.
    gap: Option<&'static str>,
}

/// Reconstructs the newest state from these files.
pub(super) fn rebuild(files: &IndexFiles, name: &str, damage: &mut DamageLog) -> Option<LoadedIndex> {
    let snapshot = parse_snapshot(files.snapshot.as_deref(), name, damage);
    let is_backup_needed = snapshot.as_ref().is_none_or(|snapshot| snapshot.damage.is_some());
    let backup = if is_backup_needed { files.backup.as_deref() } else { None };
    let backup = parse_snapshot(backup, &format!("{name}.backup"), damage);
    let log = parse_log(files.log.as_deref(), &format!("{name}.log"), damage);
    let previous = parse_log(files.previous_log.as_deref(), &format!("{name}.log.2"), damage);

    let mut bases = [snapshot, backup, None].into_iter().enumerate().collect::<Vec<_>>();
    let routes: Vec<ReplayPlan<'_>> = bases
        .iter()
        .map(|(_, base)| plan_replay(base.as_ref().map(|base| &base.index), log.as_ref(), previous.as_ref()))
        .collect();

    let is_sound = |(number, base): &(usize, Option<Snapshot>)| {
        routes[*number].gap.is_none() && base.as_ref().is_none_or(|base| base.damage.is_none())
    };
    let leads_on = |(number, _): &(usize, Option<Snapshot>)| !routes[*number].steps.is_empty();
    let chosen = bases
        .iter()
        .position(is_sound)
        .or_else(|| bases.iter().position(|(_, base)| base.is_some()))
        .or_else(|| bases.iter().position(leads_on))?;
    let (number, base) = bases.swap_remove(chosen);
    let route = &routes[number];

    if number == 1 && base.is_some() {
        damage.report(name, "the state of dovecot.index.backup is used instead");
    }
    let cut = base.as_ref().and_then(|base| base.damage);
    for why in cut.into_iter().chain(route.gap) {
        damage.report(name, format!("{why}; changes are missing"));
    }
    let is_cut = route.steps.iter().any(|(log, _)| log.is_truncated());
    if is_cut {
        damage.report(format!("{name}.log"), "the last record is incomplete; skipped");
    }

    let (index, broken) = replay(base.map(|base| base.index), route);
    if broken > 0 {
        damage.report(
            format!("{name}.log"),
            format!("skipped {}", model::count::counted(broken, "invalid record")),
        );
    }
    let (index, pending) = index;
    Some(LoadedIndex { index, pending, has_gap: route.gap.is_some() || cut.is_some(), is_cut })
}

fn parse_snapshot(bytes: Option<&[u8]>, name: &str, damage: &mut DamageLog) -> Option<Snapshot> {
    snapshot::parse(bytes?).map_err(|why| damage.report(name, format!("{why}; left out"))).ok()
}

fn parse_log<'a>(bytes: Option<&'a [u8]>, name: &str, damage: &mut DamageLog) -> Option<Log<'a>> {
    Log::parse(bytes?).map_err(|why| damage.report(name, format!("{why}; left out"))).ok()
}

fn replay(base: Option<Index>, route: &ReplayPlan<'_>) -> ((Index, Vec<PendingChange>), u64) {
    let id = route.steps.first().map_or(0, |(log, _)| log.index_id);
    let base = match base {
        Some(base) if !route.is_reset => base,
        Some(_) | None => Index::empty(id),
    };
    let tail = (base.get(LOG_SEQUENCE), base.get(LOG_TAIL) as usize);

    let mut replay = Replay::new(base, tail);
    for (log, from) in &route.steps {
        replay.run(log, *from);
    }
    let broken = replay.broken;
    (replay.finish(), broken)
}

/// Chooses the logs to replay on top of `base`, or on an empty index if `base` is `None`.
fn plan_replay<'a>(
    base: Option<&Index>,
    log: Option<&'a Log<'a>>,
    previous: Option<&'a Log<'a>>,
) -> ReplayPlan<'a> {
    let gap = |steps, why| ReplayPlan { steps, is_reset: false, gap: Some(why) };
    let whole = |steps, is_reset| ReplayPlan { steps, is_reset, gap: None };
    let Some(log) = log else { return gap(Vec::new(), "its log is missing") };

    // The previous log, if `log` continues exactly where it ends.
    let before = previous.filter(|previous| {
        previous.index_id == log.index_id
            && (previous.sequence, previous.size()) == (log.previous_sequence, log.previous_size as usize)
    });

    let Some(base) = base else {
        return match before {
            _ if log.previous_sequence == 0 => whole(vec![(log, log.first())], false),
            Some(before) if before.previous_sequence == 0 => {
                whole(vec![(before, before.first()), (log, log.first())], false)
            }
            Some(before) => {
                gap(vec![(before, before.first()), (log, log.first())], "its beginning is missing")
            }
            None => gap(vec![(log, log.first())], "its beginning is missing"),
        };
    };

    let sequence = base.get(LOG_SEQUENCE);
    let head = base.get(LOG_HEAD) as usize;
    if log.index_id != base.get(state::INDEX_ID) {
        return gap(Vec::new(), "its log belongs to another index");
    }
    if log.sequence == sequence && head <= log.size() {
        return whole(vec![(log, head)], false);
    }
    if log.sequence <= sequence {
        return gap(Vec::new(), "its log is older than the index");
    }

    if (log.previous_sequence, log.previous_size as usize) == (sequence, head) {
        return whole(vec![(log, log.first())], false);
    }
    if log.previous_sequence == 0 {
        return whole(vec![(log, log.first())], true);
    }

    match before {
        Some(before) if before.sequence == sequence && head <= before.size() => {
            whole(vec![(before, head), (log, log.first())], false)
        }
        Some(before) if before.sequence > sequence => {
            gap(vec![(before, before.first()), (log, log.first())], "logs after it are missing")
        }
        Some(_) | None => gap(vec![(log, log.first())], "logs after it are missing"),
    }
}

#[cfg(test)]
mod tests;
