//! Records a server's system calls and memory use from outside, in a separate run that is not timed.
//!
//! `strace` stops the server only at calls that take a path or sync a file, and logs a line for each. If
//! `strace` is unavailable, call counts are omitted.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use jepsen::external::find;
use jepsen::server::{processes, unprivileged};
use serde::{Deserialize, Serialize};

const STRACE: &str = "strace";
/// The `strace` log, relative to the server's working directory.
const CALLS: &str = "calls";
const SYNCS: [&str; 5] = ["fsync", "fdatasync", "sync_file_range", "msync", "syncfs"];
/// Path fragment that identifies the coordination service's files.
const COORDINATION: &str = "/state/raft/";
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TraceSummary {
    /// Counts of syncs and of calls that take a path. `None` without `strace`.
    pub calls: Option<SyscallCounts>,
    /// Peak memory of all the server's processes, with shared pages counted once.
    pub peak_kib: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SyscallCounts {
    pub syncs: u64,
    /// The part of `syncs` made by Roost's coordination service. These run on a timer, and requests do not
    /// wait for them.
    pub coordination_syncs: u64,
    pub files: u64,
}

pub(crate) struct Trace {
    calls: PathBuf,
}

impl Trace {
    pub(crate) fn in_dir(dir: &Path) -> Self {
        Self { calls: dir.join(CALLS) }
    }

    /// The command prefix that runs the server under `strace`. The tracer runs as a grandchild (`-D`), so
    /// signals reach the server.
    pub(crate) fn wrapper(&self) -> Vec<String> {
        if !may_trace() {
            return Vec::new();
        }
        let traced = format!("trace=%file,{}", SYNCS.join(","));
        let words = [
            STRACE,
            "-D",
            "-f",
            "--seccomp-bpf",
            "-qq",
            "-y",
            "-A",
            "-o",
            CALLS,
            "-e",
            &traced,
            "-e",
            "signal=none",
        ];
        words.map(str::to_owned).to_vec()
    }

    pub(crate) fn begin(&self, group: u32) -> anyhow::Result<ActiveTrace> {
        let (stopping, peak) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (stop, highest) = (Arc::clone(&stopping), Arc::clone(&peak));
        let sampler = std::thread::spawn(move || {
            while !stop.load(Ordering::Acquire) {
                // The server may be restarting.
                highest.fetch_max(resident_kib(group).unwrap_or(0), Ordering::Relaxed);
                std::thread::sleep(SAMPLE_INTERVAL);
            }
        });
        Ok(ActiveTrace { calls: self.calls.clone(), from: length(&self.calls), stopping, peak, sampler })
    }
}

/// A measurement in progress.
pub(crate) struct ActiveTrace {
    calls: PathBuf,
    from: usize,
    stopping: Arc<AtomicBool>,
    peak: Arc<AtomicU64>,
    sampler: JoinHandle<()>,
}

impl ActiveTrace {
    pub(crate) fn end(self, group: u32) -> anyhow::Result<TraceSummary> {
        self.stopping.store(true, Ordering::Release);
        self.sampler.join().map_err(|_| anyhow!("the memory sampling thread panicked"))?;
        let peak_kib = self.peak.load(Ordering::Relaxed).max(resident_kib(group)?);
        let calls = match fs::read(&self.calls) {
            Ok(told) => Some(count(&String::from_utf8_lossy(told.get(self.from..).unwrap_or_default()))),
            Err(_) => None,
        };
        Ok(TraceSummary { calls, peak_kib })
    }
}

fn length(calls: &Path) -> usize {
    fs::metadata(calls).ok().and_then(|found| found.len().try_into().ok()).unwrap_or(0)
}

/// Counts the calls in `strace` output. An interrupted call has a second line, which begins with `<...`.
fn count(output: &str) -> SyscallCounts {
    let mut calls = SyscallCounts::default();
    for line in output.lines() {
        let call = line.trim_start_matches(|letter: char| letter.is_ascii_digit() || letter == ' ');
        let Some((name, _)) = call.split_once('(') else { continue };
        if SYNCS.contains(&name) {
            calls.syncs += 1;
            calls.coordination_syncs += u64::from(call.contains(COORDINATION));
        } else if !name.starts_with('<') {
            calls.files += 1;
        }
    }
    calls
}

/// Total proportional set size (PSS) of the process group, so that shared pages count once.
pub(crate) fn resident_kib(group: u32) -> anyhow::Result<u64> {
    let mut sum = 0;
    for process in processes(group)?.iter().filter(|process| process.name != STRACE) {
        // The process may have exited.
        let Ok(output) = fs::read_to_string(format!("/proc/{}/smaps_rollup", process.pid)) else { continue };
        let line = output.lines().find_map(|line| line.strip_prefix("Pss:")).context("no Pss")?;
        sum += line.trim().trim_end_matches("kB").trim().parse::<u64>()?;
    }
    Ok(sum)
}

/// True if `strace` is installed and the servers' system user may use it.
fn may_trace() -> bool {
    let Some(strace) = find(STRACE) else { return false };
    let mut command = Command::new(strace);
    command
        .args(["-f", "--seccomp-bpf", "-o", "/dev/null", "true"])
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    if let Ok(Some(owner)) = unprivileged() {
        command.uid(owner.uid.as_raw()).gid(owner.gid.as_raw());
    }
    command.status().is_ok_and(|status| status.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_counted_once_and_syncs_separately() {
        let output = "12 openat(AT_FDCWD, \"a(b\", O_RDONLY) = 3\n12 fsync(3 <unfinished ...>\n7  rename(\"a\", \"b\") = 0\n\
                    12 <... fsync resumed>) = 0\n9 fdatasync(4</x/state/raft/log>) = 0\n12 +++ exited with 0 +++\n";
        assert_eq!(count(output), SyscallCounts { syncs: 2, coordination_syncs: 1, files: 2 });
    }
}
