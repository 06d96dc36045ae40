//! The cases of the two-node probe. In each, one node makes a change and the other measures when it becomes
//! visible.
//!
//! Each case has its own directory, so that revalidating one does not refresh the caches of another.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::two_nodes::WATCH_TIMEOUT;
use super::{Finding, Severity};
use crate::{Fs, Result};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StalenessCase {
    /// A file is created after a failed lookup of its name.
    Missing,
    /// Like `Missing`, with revalidation before each check.
    MissingRevalidated,
    /// A file grows.
    Grown,
    GrownRevalidated,
    /// A file grows, and each check reopens and reads it.
    Reopened,
    /// A file is removed.
    Removed,
    /// A file is renamed into a neighbouring directory, and both are listed.
    Moved,
    /// A file is created under a name that this host has never looked up (L-FN3).
    Fresh,
}

const OLD: &[u8] = b"old";
const NEW: &[u8] = b"old and new";
/// A longer delay produces a finding.
const DELAY_MAX: Duration = Duration::from_secs(1);

impl StalenessCase {
    pub(super) const ALL: [Self; 8] = [
        Self::Missing,
        Self::MissingRevalidated,
        Self::Grown,
        Self::GrownRevalidated,
        Self::Reopened,
        Self::Removed,
        Self::Moved,
        Self::Fresh,
    ];

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::MissingRevalidated => "missing-asked",
            Self::Grown => "grown",
            Self::GrownRevalidated => "grown-asked",
            Self::Reopened => "reopened",
            Self::Removed => "removed",
            Self::Moved => "moved",
            Self::Fresh => "fresh",
        }
    }

    pub(super) fn description(self) -> &'static str {
        match self {
            Self::Missing => "a name that was missing before",
            Self::MissingRevalidated => "the same, the server being asked again",
            Self::Grown => "the length of a file that grew",
            Self::GrownRevalidated => "the same, the server being asked again",
            Self::Reopened => "what was added to a file, opening it anew",
            Self::Removed => "the end of a name",
            Self::Moved => "a rename, in listings",
            Self::Fresh => "a name never looked for",
        }
    }

    /// True if an account takeover depends on seeing this change in time.
    fn affects_takeover(self) -> bool {
        match self {
            Self::MissingRevalidated | Self::GrownRevalidated | Self::Reopened | Self::Fresh => true,
            Self::Missing | Self::Grown | Self::Removed | Self::Moved => false,
        }
    }

    fn revalidates(self) -> bool {
        matches!(self, Self::MissingRevalidated | Self::GrownRevalidated)
    }

    fn file(self, theirs: &Path) -> PathBuf {
        theirs.join(self.as_str()).join("new/file")
    }

    fn moved(self, theirs: &Path) -> PathBuf {
        theirs.join(self.as_str()).join("cur/file:2,S")
    }
}

/// Creates the initial state of a case.
pub(super) fn prepare(fs: &dyn Fs, mine: &Path, case: StalenessCase) -> Result<()> {
    for directory in ["new", "cur"] {
        fs.create_dir_all(&mine.join(case.as_str()).join(directory))?;
    }
    match case {
        StalenessCase::Missing | StalenessCase::MissingRevalidated | StalenessCase::Fresh => Ok(()),
        StalenessCase::Grown
        | StalenessCase::GrownRevalidated
        | StalenessCase::Reopened
        | StalenessCase::Removed
        | StalenessCase::Moved => {
            let file = fs.create(&case.file(mine))?;
            file.write_at(OLD, 0)?;
            file.sync()
        }
    }
}

pub(super) fn change(fs: &dyn Fs, mine: &Path, case: StalenessCase) -> Result<()> {
    match case {
        StalenessCase::Missing | StalenessCase::MissingRevalidated | StalenessCase::Fresh => {
            let file = fs.create(&case.file(mine))?;
            file.write_at(NEW, 0)?;
            file.sync()
        }
        StalenessCase::Grown | StalenessCase::GrownRevalidated | StalenessCase::Reopened => {
            let file = fs.open_write(&case.file(mine))?;
            file.write_at(NEW, 0)?;
            file.sync()
        }
        StalenessCase::Removed => fs.unlink(&case.file(mine)),
        StalenessCase::Moved => fs.rename(&case.file(mine), &case.moved(mine)),
    }
}

/// The watching node's state for one case.
pub(super) struct CaseWatch {
    pub(super) case: StalenessCase,
    pub(super) at: Option<SystemTime>,
    /// The time of the first check. The delay of `Fresh` is measured from it.
    first: Option<SystemTime>,
}

impl CaseWatch {
    /// Fills this host's caches before the change, as normal use of the volume would.
    pub(super) fn prime(fs: &dyn Fs, theirs: &Path, case: StalenessCase) -> Self {
        if case != StalenessCase::Fresh {
            // Only the effect on the caches matters.
            let _primed = has_changed(fs, theirs, case);
        }
        Self { case, at: None, first: None }
    }

    pub(super) fn poll(&mut self, fs: &dyn Fs, theirs: &Path, now: SystemTime, told: bool) {
        if self.at.is_some() || (self.case == StalenessCase::Fresh && !told) {
            return;
        }
        self.first.get_or_insert(now);
        if self.case.revalidates()
            && let Err(error) = fs.revalidate(&self.case.file(theirs))
        {
            tracing::debug!(%error, "cannot revalidate a path; using the cached view");
        }
        if has_changed(fs, theirs, self.case) {
            self.at = Some(now);
        }
    }

    /// The time until the change became visible, or `None` if it never did.
    pub(super) fn delay(&self, changed_ms: i64, ahead_ms: i64) -> Option<Duration> {
        let seen = self.at?;
        if self.case == StalenessCase::Fresh {
            return seen.duration_since(self.first?).ok();
        }
        let late = milliseconds(seen) + ahead_ms - changed_ms;
        Some(Duration::from_millis(u64::try_from(late).unwrap_or(0)))
    }
}

fn has_changed(fs: &dyn Fs, theirs: &Path, case: StalenessCase) -> bool {
    let path = case.file(theirs);
    match case {
        StalenessCase::Missing | StalenessCase::MissingRevalidated => fs.exists(&path).unwrap_or(false),
        StalenessCase::Grown | StalenessCase::GrownRevalidated => {
            fs.metadata(&path).is_ok_and(|found| found.length == NEW.len() as u64)
        }
        StalenessCase::Reopened | StalenessCase::Fresh => fs.read(&path, 64).is_ok_and(|bytes| bytes == NEW),
        StalenessCase::Removed => matches!(fs.exists(&path), Ok(false)),
        StalenessCase::Moved => {
            let has = |path: &Path| {
                let listed = path.parent().and_then(|directory| fs.read_dir(directory).ok());
                listed.is_some_and(|names| names.iter().any(|entry| path.ends_with(&entry.name)))
            };
            !has(&path) && has(&case.moved(theirs))
        }
    }
}

/// Returns the finding for a visibility delay, if it warrants one.
pub(super) fn evaluate(case: StalenessCase, late: Option<Duration>) -> Option<Finding> {
    let when = match late {
        Some(late) if late <= DELAY_MAX => return None,
        Some(late) => format!("after {:.1} s", late.as_secs_f64()),
        None => format!("not within {} s", WATCH_TIMEOUT.as_secs()),
    };
    let what = format!("this node saw {} {when}", case.description());
    let (severity, change) = match (case.affects_takeover(), late) {
        (true, None) => (
            Severity::Refuse,
            "mount with `vers=4.2`, without `nocto`, and with `acregmax` and `acdirmax` of at most 60",
        ),
        (true, Some(_)) => {
            (Severity::Warn, "this delays takeovers; mount with `vers=4.2` and the default `ac` options")
        }
        (false, None) => (Severity::Warn, "mount with `acregmax` and `acdirmax` of at most 60"),
        (false, Some(_)) => (
            Severity::Note,
            "nothing for Roost, which revalidates; `lookupcache=positive` helps other mail programs",
        ),
    };
    Some(Finding::new(severity, "stale", what, change))
}

pub(super) fn milliseconds(time: SystemTime) -> i64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// Parses a line of the marker file in which a node records the times of its changes.
pub(super) fn parse(line: &str) -> Option<(StalenessCase, i64)> {
    let (word, at) = line.split_once(' ')?;
    let case = StalenessCase::ALL.into_iter().find(|case| case.as_str() == word)?;
    at.parse().ok().map(|at| (case, at))
}
