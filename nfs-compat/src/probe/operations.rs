//! Tests each filesystem call that mail storage depends on.
//!
//! Invariants:
//! - A call is judged by the resulting state, not just by its return value.
//! - An unexpected error becomes a finding, and the remaining tests still run.

use std::path::Path;
use std::time::{Duration, SystemTime};

use super::{Clock, Finding, Mount, OTHER_VOLUME, Report, Severity};
use crate::{ErrorKind, File, Fs, IfPresent as _, Result};

/// A smaller clock offset is reported without a warning.
const CLOCK_OFFSET_MAX_MS: i64 = 2_000;
/// A disk without a non-volatile cache cannot sync faster than this.
const DISK_SYNC_MIN: Duration = Duration::from_micros(100);
const SYNCS: u64 = 8;
/// Deliveries are refused below this percentage of free space. The warning starts below `FREE_PERCENT_LOW`.
const FREE_PERCENT_MIN: u64 = 2;
const FREE_PERCENT_LOW: u64 = 10;

type Run<'a> = fn(&mut Trial<'a>) -> Result<()>;

struct Trial<'a> {
    fs: &'a dyn Fs,
    directory: &'a Path,
    now: Clock<'a>,
    report: &'a mut Report,
}

pub(super) fn run(fs: &dyn Fs, directory: &Path, now: Clock<'_>, report: &mut Report) {
    let mut trial = Trial { fs, directory, now, report };
    let trials: [(&'static str, Run<'_>); 8] = [
        ("create", Trial::create),
        ("link", Trial::link),
        ("rename", Trial::rename),
        ("unlink", Trial::unlink),
        ("names", Trial::names),
        ("sync", Trial::sync),
        ("times", Trial::times),
        ("space", Trial::space),
    ];
    for (code, run) in trials {
        match run(&mut trial) {
            Ok(()) => {}
            // Report an unwritable volume only once.
            Err(error) if error.is_unwritable() => {
                if !trial.report.findings.iter().any(|finding| finding.is_transient) {
                    trial.report.add(Finding::write_failed(&error));
                }
            }
            Err(error) => trial.refuse(code, format!("a required filesystem call failed: {error}")),
        }
    }
}

impl Trial<'_> {
    fn refuse(&mut self, code: &'static str, what: impl Into<String>) {
        self.report.add(Finding::new(Severity::Refuse, code, what, OTHER_VOLUME));
    }

    fn warn(&mut self, code: &'static str, what: impl Into<String>, change: &str) {
        self.report.add(Finding::new(Severity::Warn, code, what, change));
    }

    /// Writes a new file in the scratch directory and returns its inode number.
    fn write(&mut self, name: &str, bytes: &[u8]) -> Result<u64> {
        let path = self.directory.join(name);
        let file = match self.fs.create(&path) {
            Err(error) if error.is_exists() => {
                let ours = self.fs.create_unique(&path)?;
                self.warn_lost_reply();
                ours
            }
            created => created?,
        };
        file.write_at(bytes, 0)?;
        file.sync()?;
        file.metadata().map(|found| found.inode)
    }

    fn warn_lost_reply(&mut self) {
        if self.report.findings.iter().all(|finding| finding.code != "replies") {
            let change = self.report.advice(
                "check for packet loss, and mount with `vers=4.2,proto=tcp`, whose sessions detect \
                 retransmissions",
                "check for packet loss",
            );
            self.warn(
                "replies",
                "creating a new file reported that it exists: the first reply was lost, and the \
                 server executed the retransmitted request too",
                change,
            );
        }
    }

    /// The inode number of `name`, or `None` if it does not exist.
    fn inode(&self, name: &str) -> Result<Option<u64>> {
        Ok(self.fs.metadata(&self.directory.join(name)).if_present()?.map(|found| found.inode))
    }

    fn create(&mut self) -> Result<()> {
        self.write("created", b"first")?;
        if self.fs.read(&self.directory.join("created"), 64)? != b"first" {
            self.refuse("create", "a file that was written and synced reads back with different contents");
        }
        match self.fs.create(&self.directory.join("created")) {
            Err(error) if error.is_exists() => {}
            Ok(_) => self.refuse("create", "an exclusive create succeeds on an existing file"),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn link(&mut self) -> Result<()> {
        let one = self.write("one", b"one")?;
        let other = self.write("other", b"other")?;
        let [from, second, to] = ["one", "other", "linked"].map(|name| self.directory.join(name));

        match self.fs.link(&from, &to) {
            Ok(()) => {}
            Err(error) if error.is_unwritable() => return Err(error),
            Err(error) => {
                self.refuse("link", format!("cannot create hard links, which every delivery needs: {error}"));
                return Ok(());
            }
        }
        if self.inode("linked")? != Some(one) || self.fs.metadata(&from)?.links != 2 {
            self.refuse("link", "a hard link is a copy, or the link count is wrong");
        }

        let taken = self.fs.link(&second, &to);
        let kept = self.inode("linked")? == Some(one) && one != other;
        match taken {
            Err(error) if error.is_exists() && kept => {}
            Ok(()) | Err(_) => {
                self.refuse("link", "a link replaces an existing name: one delivery can overwrite another")
            }
        }
        Ok(())
    }

    fn rename(&mut self) -> Result<()> {
        let moved = self.write("from", b"new")?;
        self.write("to", b"old")?;
        let [from, to] = ["from", "to"].map(|name| self.directory.join(name));
        self.fs.rename(&from, &to)?;

        // Check the new name first, because a delayed one may have appeared by the second call.
        let new_name = self.inode("to")?;
        let old_name = self.inode("from")?;
        if old_name.is_some() || new_name != Some(moved) {
            let what = match (old_name, new_name) {
                (None, None) => "for a moment a renamed file has neither its old name nor its new one",
                (Some(_), _) => "for a moment a renamed file still has its old name",
                (None, Some(_)) => "a rename copies the file instead of moving it",
            };
            self.refuse("rename", what);
        }

        if self.fs.read(&to, 64)? != b"new" {
            self.refuse("rename", "after a rename over a file, the target has the wrong contents");
        }
        self.fs.sync_dir(self.directory)
    }

    fn unlink(&mut self) -> Result<()> {
        self.write("removed", b"read me")?;
        let path = self.directory.join("removed");
        let file = self.fs.open(&path)?;
        self.fs.unlink(&path)?;
        if self.inode("removed")?.is_some() {
            self.refuse("unlink", "a file is still visible after it was removed");
        }

        let mut bytes = [0; 7];
        let read = file.read_at(&mut bytes, 0);
        if !matches!(read, Ok(count) if count > 0 && bytes.starts_with(&b"read me"[..count])) {
            self.warn(
                "unlink",
                "an open file becomes unreadable when it is removed: a client is disconnected if \
                 it fetches a message while another client removes it",
                OTHER_VOLUME,
            );
        }
        Ok(())
    }

    fn names(&mut self) -> Result<()> {
        // Maildir message names and mailbox names that differ only in case.
        for (one, other) in [("1.M2P3.host:2,FS", "1.M2P3.HOST:2,FS"), (".Sent", ".sent")] {
            let made = match self.write(one, b"one") {
                Ok(one) => self.write(other, b"other").map(|other| (one, other)),
                Err(error) => Err(error),
            };

            match made {
                Ok((one_inode, other_inode)) => {
                    let listed = self.fs.read_dir(self.directory)?;
                    let is_listed = |name: &str| listed.iter().any(|entry| entry.name == name);
                    if one_inode == other_inode || !is_listed(one) || !is_listed(other) {
                        self.refuse(
                            "names",
                            format!("the names {one} and {other} are not preserved as distinct names"),
                        );
                    }
                }
                Err(error) if error.kind == ErrorKind::Exists => {
                    self.refuse(
                        "names",
                        format!("{one} and {other} are the same name here: mailboxes would be merged"),
                    );
                }
                Err(error) if error.is_unwritable() => return Err(error),
                Err(error) => self.refuse("names", format!("a valid Maildir name is rejected: {error}")),
            }
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<()> {
        self.write("synced", b"")?;
        let path = self.directory.join("synced");
        let file = self.fs.open_write(&path)?;

        let mut sync = Duration::MAX;
        let mut question = Duration::MAX;
        let mut ahead_ms = None;
        for number in 0..SYNCS {
            let started = (self.now)();
            // Time the write too. A `sync` mount, which `noac` implies, writes through and leaves nothing for
            // the sync.
            file.write_at(&[b'x'; 4096], number * 4096)?;
            file.sync()?;
            let ended = (self.now)();
            sync = sync.min(ended.duration_since(started).unwrap_or_default());
            question = question.min(self.round_trip(&*file)?);

            let modified = self.fs.metadata(&path)?.modified;
            // The server sets the time between the write and the end of the sync, with a resolution of a few
            // milliseconds.
            ahead_ms = Some(milliseconds_between(started, ended, modified));
        }
        self.fs.sync_dir(self.directory)?;

        self.report.measured.sync = Some(sync);
        self.report.measured.clock_ahead_ms = ahead_ms;
        if self.report.mount.as_ref().is_some_and(Mount::is_nfs) {
            self.check_sync_time(sync, question);
        }

        if let Some(ahead) = ahead_ms.filter(|ahead| ahead.abs() > CLOCK_OFFSET_MAX_MS) {
            let side = if ahead > 0 { "ahead of" } else { "behind" };
            let by = ahead.unsigned_abs() as f64 / 1000.0;
            let what = format!(
                "the server's clock is {by:.1} s {side} this host's: message times will not match \
                 log times"
            );
            self.warn(
                "clock",
                what,
                "synchronize both with the same NTP servers (chrony or systemd-timesyncd)",
            );
        }
        Ok(())
    }

    /// Times one request that the server can answer without its disk.
    fn round_trip(&self, file: &dyn File) -> Result<Duration> {
        let is_uncached = |mount: &Mount| mount.has("noac") || mount.acregmax().is_zero();
        let started = (self.now)();
        if self.report.mount.as_ref().is_some_and(is_uncached) {
            // Use the descriptor, because without caching each path component would cost a request.
            file.metadata()?;
        } else {
            self.fs.fresh_dir_metadata(self.directory)?;
        }
        Ok((self.now)().duration_since(started).unwrap_or_default())
    }

    /// Detects an `async` export. A write and its sync take at most two round trips, and any further time is
    /// the server's disk.
    fn check_sync_time(&mut self, sync: Duration, question: Duration) {
        let change = "check that the export is `sync` (`exportfs -v` on a knfsd server), and that no layer in \
         between acknowledges writes from volatile memory";
        let took = format!(
            "a write and its sync take {} us, a round trip to the server {} us",
            sync.as_micros(),
            question.as_micros()
        );

        if sync < question / 2 {
            self.warn("async", format!("{took}: syncs do not reach the server"), change);
        } else if sync < question * 2 + DISK_SYNC_MIN {
            let what = format!(
                "{took}: the server does not wait for a disk, so either it has a non-volatile \
                 cache, or the export is `async` and a power cut loses acknowledged mail"
            );
            self.report.add(Finding::new(Severity::Note, "async", what, change));
        }
    }

    fn times(&mut self) -> Result<()> {
        self.write("timed", b"x")?;
        let path = self.directory.join("timed");
        let then = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000);
        self.fs.set_modified(&path, then)?;
        let kept = self.fs.metadata(&path)?.modified;
        if kept != then {
            self.warn(
                "times",
                "the time of a file cannot be set: messages get the time at which they were stored",
                OTHER_VOLUME,
            );
        }
        Ok(())
    }

    fn space(&mut self) -> Result<()> {
        let space = self.fs.space(self.directory)?;
        self.report.measured.space = Some(space);

        let percent = space.available_bytes.saturating_mul(100) / space.total_bytes.max(1);
        if percent < FREE_PERCENT_LOW {
            let what = if percent < FREE_PERCENT_MIN {
                format!(
                    "{percent} % of the volume is free: deliveries are refused below {FREE_PERCENT_MIN} %"
                )
            } else {
                format!("{percent} % of the volume is free")
            };
            self.warn("space", what, "make the volume larger, or remove what is not needed");
        }
        Ok(())
    }
}

/// The signed distance of `stamp` from the interval `begun..=ended`, or 0 if it is inside.
fn milliseconds_between(started: SystemTime, ended: SystemTime, stamp: SystemTime) -> i64 {
    let milliseconds = |span: Duration| i64::try_from(span.as_millis()).unwrap_or(i64::MAX);
    match (stamp.duration_since(ended), started.duration_since(stamp)) {
        (Ok(ahead), _) => milliseconds(ahead),
        (Err(_), Ok(behind)) => -milliseconds(behind),
        (Err(_), Err(_)) => 0,
    }
}
