//! Checks whether a volume is safe for mail, by inspecting its mount options and testing its behaviour.
//!
//! Invariants:
//! - Each finding is one sentence, with a remedy if there is one.
//! - A condition that can lose acknowledged mail is refused. Any other is a warning or a note.
//! - The tests run in their own directory under [`ProbeOptions::inside`], which is removed afterwards.
#![expect(
    clippy::disallowed_methods,
    reason = "a probe removes its own scratch files, which imitate a Maildir"
)]

mod cases;
mod delegation;
pub(crate) mod mount;
mod mount_rules;
mod operations;
mod racing;
mod two_nodes;

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

pub use mount::Mount;
pub use mount_rules::{check_mount, unmounted};
pub use two_nodes::{ProbeStep, TwoNodeProbe};

use crate::{Error, ErrorKind, Fs, Space, disk};

/// Large enough for the mount table of a host with thousands of containers.
const TABLE_BYTES_MAX: u64 = 16 << 20;

/// The remedy for a filesystem that lacks something that mail depends on.
const OTHER_VOLUME: &str = "use a filesystem that the manual's page \"Storage and volumes\" lists as tested";

type Clock<'a> = &'a dyn Fn() -> SystemTime;

/// The severity of a finding. The most severe sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Mail can be lost, so a node refuses to serve the volume.
    Refuse,
    /// The volume is slow, or delays recovery from failures.
    Warn,
    Note,
}

impl Severity {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Refuse => "refuse",
            Self::Warn => "warn",
            Self::Note => "note",
        }
    }
}

/// A one-sentence description of a problem with a volume, and its remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub severity: Severity,
    /// A stable identifier for scripts. The wording of the other fields may change.
    pub code: &'static str,
    pub what: String,
    pub change: String,
    /// True if the condition is transient: the volume is full or read-only. This implies no risk of data
    /// loss, so a node that already knows the mail tree can still serve reads.
    pub is_transient: bool,
}

impl Finding {
    pub fn new(
        severity: Severity,
        code: &'static str,
        what: impl Into<String>,
        change: impl Into<String>,
    ) -> Self {
        Self { severity, code, what: what.into(), change: change.into(), is_transient: false }
    }

    /// The finding for a write failure that prevented a test from running.
    fn write_failed(error: &Error) -> Self {
        let change = if error.is_full() {
            "make the volume larger, or remove what is not needed"
        } else {
            "make the node.run_as user the directory's owner, and check that the volume is writable"
        };
        let finding = Self::new(Severity::Refuse, "write", error.to_string(), change);
        Self { is_transient: error.is_unwritable(), ..finding }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. What to do: {}", self.what, self.change)
    }
}

/// The directory to probe, and how to probe it.
#[derive(Clone, Copy)]
pub struct ProbeOptions<'a> {
    pub root: &'a Path,
    /// The parent of the scratch directory, relative to `root`.
    pub inside: &'a Path,
    /// The scratch directory's name. It must be unique among hosts that probe concurrently.
    pub name: &'a str,
    /// Also run the race and delegation tests, which take about a second.
    pub thorough: bool,
    pub now: &'a dyn Fn() -> SystemTime,
}

/// The result of a probe.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub mount: Option<Mount>,
    /// Sorted with the most severe first.
    pub findings: Vec<Finding>,
    pub measured: VolumeMeasurements,
}

impl Report {
    pub fn add(&mut self, finding: Finding) {
        self.findings.push(finding);
        self.findings.sort_by_key(|finding| finding.severity);
    }

    /// Chooses a remedy. NFS's mount options mean nothing to another filesystem.
    fn advice(&self, on_nfs: &'static str, elsewhere: &'static str) -> &'static str {
        if self.mount.as_ref().is_some_and(Mount::is_nfs) { on_nfs } else { elsewhere }
    }

    /// The findings that prevent a node from serving this volume.
    pub fn refused(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|finding| finding.severity == Severity::Refuse)
    }
}

/// Measurements taken during the probe.
#[derive(Clone, Copy, Debug, Default)]
pub struct VolumeMeasurements {
    /// How far the file server's clock is ahead of this host's. Negative if it is behind.
    pub clock_ahead_ms: Option<i64>,
    /// The fastest observed write and sync of a small file.
    pub sync: Option<Duration>,
    pub space: Option<Space>,
}

/// Examines a directory on the operating system's filesystem.
pub fn examine(fs: &dyn Fs, options: &ProbeOptions<'_>) -> Report {
    let mut report = Report::default();
    // Access the path before reading the mount table, because the access may trigger an automounter.
    let root = match fs.metadata(options.root).and_then(|_| disk::real_path(options.root)) {
        Ok(root) => root,
        Err(error) => {
            let change = "mount the volume, or create the directory with the node.run_as user as its owner";
            report.add(Finding::new(Severity::Refuse, "missing", error.to_string(), change));
            return report;
        }
    };

    report.mount = table("/proc/self/mountinfo").and_then(|table| Mount::containing(&table, &root));
    if let Some(mount) = &report.mount {
        let mut findings = check_mount(mount);
        findings.extend(table("/etc/fstab").and_then(|fstab| unmounted(&fstab, mount, &root)));
        findings.extend(without_journal(mount));
        for finding in findings {
            report.add(finding);
        }
    }

    // Do not test an unmounted mount point: the tests could leave files that a later mount would hide.
    if report.refused().any(|finding| matches!(finding.code, "unmounted" | "ro")) {
        return report;
    }

    let options = ProbeOptions { root: &root, ..*options };
    check_operations(fs, &options, &mut report);
    report
}

/// Detects ext4 without a journal, which the mount options do not show. This is only a warning, because test
/// VMs often have such disks and any resulting loss is reported.
fn without_journal(mount: &Mount) -> Option<Finding> {
    let device = disk::real_path(Path::new(&mount.source)).ok()?;
    let task = table(&format!("/sys/fs/ext4/{}/journal_task", device.file_name()?.to_str()?))?;
    let what = "this ext4 has no journal: a power cut soon after a rename can leave the file with neither \
     name, so acknowledged mail ends up in lost+found instead of its mailbox";
    let change = format!("unmount it and add a journal: `tune2fs -O has_journal {}`", mount.source);
    (task.trim() == "<none>").then(|| Finding::new(Severity::Warn, "nojournal", what, change))
}

/// Tests the filesystem operations that mail storage depends on. Works with any `Fs`.
pub fn check_operations(fs: &dyn Fs, options: &ProbeOptions<'_>, report: &mut Report) {
    let scratch = match Scratch::make(fs, options.root, &options.root.join(options.inside), options.name) {
        Ok(scratch) => scratch,
        Err(error) => return report.add(Finding::write_failed(&error)),
    };

    operations::run(fs, &scratch.directory, options.now, report);
    if options.thorough && !report.findings.iter().any(|finding| finding.is_transient) {
        racing::run(fs, &scratch.directory, report);
        if let Some(mount) = &report.mount
            && mount.is_nfs()
        {
            let point = mount.point.clone();
            let count = || delegation::opens(&table("/proc/self/mountstats")?, &point);
            delegation::run(fs, &scratch.directory, &count, report);
        }
    }

    scratch.clear(options.thorough);
}

pub(crate) fn table(path: &str) -> Option<String> {
    disk::read_table(Path::new(path), TABLE_BYTES_MAX).ok()
}

/// A temporary directory for the tests.
pub(crate) struct Scratch<'a> {
    fs: &'a dyn Fs,
    root: PathBuf,
    pub(crate) directory: PathBuf,
}

/// Runs `make`, and retries if a directory is gone. Another host that has finished its probe may be removing the
/// shared directories between `root` and `parent`.
pub(crate) fn retry_if_removed(
    fs: &dyn Fs,
    root: &Path,
    parent: &Path,
    mut make: impl FnMut() -> crate::Result<()>,
) -> crate::Result<()> {
    /// Each failure needs another host to finish at that exact moment, so this is ample.
    const TRIES: u32 = 16;
    for _ in 1..TRIES {
        match make() {
            Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::Stale) => {}
            made => return made,
        }

        // A lookup can find a removed directory in this host's cache, but `mkdir` asks the server.
        let mut directory = root.to_owned();
        for level in parent.strip_prefix(root).into_iter().flatten() {
            directory.push(level);
            // The next attempt reports an error that lasts.
            drop(fs.create_dir(&directory));
        }
    }
    make()
}

impl<'a> Scratch<'a> {
    pub(crate) fn make(fs: &'a dyn Fs, root: &Path, inside: &Path, name: &str) -> crate::Result<Self> {
        let directory = inside.join(name);
        retry_if_removed(fs, root, inside, || {
            fs.create_dir_all(inside).and_then(|()| fs.create_dir(&directory))
        })?;
        Ok(Self { fs, root: root.to_owned(), directory })
    }

    /// Removes the scratch directory and, if `above` is set, its empty ancestors. A starting node leaves the
    /// ancestors, because other nodes may be starting too and cache those directories for 30 seconds.
    pub(crate) fn clear(self, above: bool) {
        if let Err(error) = remove_all(self.fs, &self.directory) {
            tracing::warn!("cannot remove the probe directory {}: {error}", self.directory.display());
        }
        if !above {
            return;
        }
        let above = self.directory.ancestors().skip(1).take_while(|above| *above != self.root);
        for directory in above {
            if self.fs.remove_dir(directory).is_err() {
                return;
            }
        }
    }
}

/// Removes a directory tree with all its mail. Only `store::destroy` may call this.
pub fn remove_all(fs: &dyn Fs, directory: &Path) -> crate::Result<()> {
    remove_tree(fs, directory, &|file| fs.unlink(file))
}

type Unlink<'a> = &'a dyn Fn(&Path) -> crate::Result<()>;

/// A listing can be stale, because NFS 3 cannot distinguish two changes within one
/// timestamp tick. Creating a file forces a fresh listing for the retry.
pub(crate) fn remove_tree(fs: &dyn Fs, directory: &Path, unlink: Unlink<'_>) -> crate::Result<()> {
    const TRIES: u32 = 3;
    for _ in 0..TRIES {
        match remove_listed(fs, directory, unlink) {
            Err(error) if error.kind == ErrorKind::NotEmpty => drop(fs.create(&directory.join("again"))),
            removed => return removed,
        }
    }
    remove_listed(fs, directory, unlink)
}

fn remove_listed(fs: &dyn Fs, directory: &Path, unlink: Unlink<'_>) -> crate::Result<()> {
    for entry in fs.read_dir(directory)? {
        let path = directory.join(&entry.name);
        match entry.kind {
            crate::EntryKind::Directory => remove_tree(fs, &path, unlink)?,
            crate::EntryKind::File | crate::EntryKind::Other => match unlink(&path) {
                Err(error) if !error.is_not_found() => return Err(error),
                Ok(()) | Err(_) => {}
            },
        }
    }
    fs.remove_dir(directory)
}
