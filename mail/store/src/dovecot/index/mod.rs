//! The state of a mailbox, of the map or of the list of mailboxes, from the files that Dovecot keeps it in:
//! a snapshot and the log of what changed since, each perhaps missing, stale or damaged.
//!
//! Invariants
//! - Files are only read, without a lock: a snapshot is replaced by rename, a log appended to or replaced by rename.
//! - The state is the newest that the files lead to without a gap. Only if there is none it is one with a gap, and says so.

use std::path::Path;

use nfs_compat::{Fs, Result};

use super::damage::Damage;

mod log;
mod replay;
mod snapshot;
mod state;

pub(super) use log::read_size;
pub(super) use replay::Request;
pub(super) use state::{DIRTY, Index, Known, Message};

use log::Log;
use replay::Replay;
use snapshot::Snapshot;
use state::{LOG_HEAD, LOG_SEQUENCE, LOG_TAIL};

/// An index of ten million messages; more is garbage.
const FILE_BYTES_MAX: u64 = 1 << 30;
/// Looks at files that are replaced under our eyes.
const TRIES: u32 = 3;

/// What was read of an index.
pub(super) struct Read {
    pub(super) index: Index,
    /// What the mail storage has not followed yet.
    pub(super) pending: Vec<Request>,
    /// Whether a part of the history is missing.
    pub(super) has_gap: bool,
    /// Whether a log ends in the middle of a change. A crash has torn that one off, or anything has cut off any number.
    pub(super) is_cut: bool,
}

/// The files of one index, as far as they are there.
#[derive(Clone, Debug, Default)]
pub(super) struct Files {
    pub(super) snapshot: Option<Vec<u8>>,
    pub(super) backup: Option<Vec<u8>>,
    pub(super) log: Option<Vec<u8>>,
    pub(super) previous_log: Option<Vec<u8>>,
}

impl Files {
    /// The snapshot comes first: what is appended to the log meanwhile only makes the state newer.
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

/// Reads the index `name` in a directory, which damage calls `called`. `None`: there is nothing of it that can be read.
pub(super) fn read(
    fs: &dyn Fs,
    directory: &Path,
    name: &str,
    called: &str,
    damage: &mut Damage,
) -> Result<Option<Read>> {
    let mut tries = 1;
    loop {
        let files = Files::read(fs, directory, name)?;
        let mut found = Damage::default();
        let read = rebuild(&files, &below(called, name), &mut found);
        // A log that was rotated between two reads leaves a gap, too, and one that is being written looks cut.
        if tries == TRIES || !read.as_ref().is_some_and(|read| read.has_gap || read.is_cut) {
            damage.append(found);
            return Ok(read);
        }
        tries += 1;
    }
}

/// The path of a name in a directory, from the root on. The root itself has no name.
pub(super) fn below(directory: &str, name: &str) -> String {
    let separator = if directory.is_empty() || name.is_empty() { "" } else { "/" };
    format!("{directory}{separator}{name}")
}

/// Which logs lead on from a state, and from where in each.
struct Route<'a> {
    steps: Vec<(&'a Log<'a>, usize)>,
    /// Whether the state before is forgotten.
    is_reset: bool,
    /// Why something is missing in between.
    gap: Option<&'static str>,
}

/// Finds the newest state that these files tell of.
pub(super) fn rebuild(files: &Files, name: &str, damage: &mut Damage) -> Option<Read> {
    let snapshot = parse_snapshot(files.snapshot.as_deref(), name, damage);
    let is_backup_needed = snapshot.as_ref().is_none_or(|snapshot| snapshot.damage.is_some());
    let backup = files.backup.as_deref().filter(|_| is_backup_needed);
    let backup = parse_snapshot(backup, &format!("{name}.backup"), damage);
    let log = parse_log(files.log.as_deref(), &format!("{name}.log"), damage);
    let previous = parse_log(files.previous_log.as_deref(), &format!("{name}.log.2"), damage);

    let mut bases = [snapshot, backup, None].into_iter().enumerate().collect::<Vec<_>>();
    let routes: Vec<Route<'_>> = bases
        .iter()
        .map(|(_, base)| route(base.as_ref().map(|base| &base.index), log.as_ref(), previous.as_ref()))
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
        damage.tell(name, "the state of dovecot.index.backup is used instead");
    }
    let cut = base.as_ref().and_then(|base| base.damage);
    for why in cut.into_iter().chain(route.gap) {
        damage.tell(name, format!("{why}; changes are missing"));
    }
    let is_cut = route.steps.iter().any(|(log, _)| log.is_cut());
    if is_cut {
        damage.tell(format!("{name}.log"), "it ends in the middle of a change, which is left out");
    }
    let (index, broken) = replay(base.map(|base| base.index), route);
    if broken > 0 {
        damage.tell(format!("{name}.log"), format!("{broken} records make no sense; skipped"));
    }
    let (index, pending) = index;
    Some(Read { index, pending, has_gap: route.gap.is_some() || cut.is_some(), is_cut })
}

fn parse_snapshot(bytes: Option<&[u8]>, name: &str, damage: &mut Damage) -> Option<Snapshot> {
    snapshot::parse(bytes?).map_err(|why| damage.tell(name, format!("{why}; left out"))).ok()
}

fn parse_log<'a>(bytes: Option<&'a [u8]>, name: &str, damage: &mut Damage) -> Option<Log<'a>> {
    Log::parse(bytes?).map_err(|why| damage.tell(name, format!("{why}; left out"))).ok()
}

fn replay(base: Option<Index>, route: &Route<'_>) -> ((Index, Vec<Request>), u64) {
    let id = route.steps.first().map_or(0, |(log, _)| log.index_id);
    let base = base.filter(|_| !route.is_reset).unwrap_or_else(|| Index::empty(id));
    let tail = (base.get(LOG_SEQUENCE), base.get(LOG_TAIL) as usize);
    let mut replay = Replay::new(base, tail);
    for (log, from) in &route.steps {
        replay.run(log, *from);
    }
    let broken = replay.broken;
    (replay.finish(), broken)
}

/// Where to go on from a state, or from nothing.
fn route<'a>(base: Option<&Index>, log: Option<&'a Log<'a>>, previous: Option<&'a Log<'a>>) -> Route<'a> {
    let gap = |steps, why| Route { steps, is_reset: false, gap: Some(why) };
    let whole = |steps, is_reset| Route { steps, is_reset, gap: None };
    let Some(log) = log else { return gap(Vec::new(), "its log is missing") };
    // The file before `log`, if `log` goes on exactly where it ends.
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
    let (sequence, head) = (base.get(LOG_SEQUENCE), base.get(LOG_HEAD) as usize);
    if log.index_id != base.get(state::INDEX_ID) {
        return gap(Vec::new(), "its log belongs to another index");
    }
    if log.sequence == sequence && head <= log.size() {
        return whole(vec![(log, head)], false);
    }
    if log.sequence <= sequence {
        return gap(Vec::new(), "its log ends before it was written");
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
