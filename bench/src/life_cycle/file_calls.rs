//! Counts all system calls that a server makes on the mail volume, from the output of `strace`.

use std::fs;

use anyhow::Result;
use jepsen::server::Server;

use crate::stores;

/// The directory of the traces, below the server's. Each thread has a file, so no call is split over two lines.
const TRACES: &str = "traces";
const SYNCS: [&str; 3] = ["fsync", "fdatasync", "syncfs"];
const WRITES: [&str; 4] = ["write", "pwrite64", "writev", "pwritev"];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FileCalls {
    all: i64,
    syncs: i64,
    created: i64,
    written_bytes: i64,
}

impl FileCalls {
    pub(super) fn less(self, other: Self) -> Self {
        Self {
            all: self.all - other.all,
            syncs: self.syncs - other.syncs,
            created: self.created - other.created,
            written_bytes: self.written_bytes - other.written_bytes,
        }
    }

    /// The calls, syncs, created files and written KiB.
    pub(super) fn per_account(self, accounts: usize) -> [f64; 4] {
        let totals =
            [self.all as f64, self.syncs as f64, self.created as f64, self.written_bytes as f64 / 1024.0];
        totals.map(|total| total.max(0.0) / accounts as f64)
    }

    fn add(&mut self, line: &str) {
        let Some((call, _)) = line.split_once('(') else { return };
        let result = line.rsplit_once(" = ").map_or("", |(_, result)| result);
        self.all += 1;
        self.syncs += i64::from(SYNCS.contains(&call));
        self.created += i64::from(line.contains("O_CREAT") && !result.starts_with('-'));
        if WRITES.contains(&call) {
            self.written_bytes += result.parse().unwrap_or(0);
        }
    }
}

/// The command that runs the server under `strace`. The tracer is a grandchild (`-D`), so signals reach the server.
pub(super) fn wrapper(server: &Server) -> Result<Vec<String>> {
    stores::make_dir(&server.dir().join(TRACES))?;
    let words = format!("strace -D -ff -qq -y -s0 -A -e trace=%file,%desc -e signal=none -o {TRACES}/thread");
    Ok(words.split(' ').map(str::to_owned).collect())
}

/// The calls on the mail volume in all traces.
pub(super) fn so_far(server: &Server) -> Result<FileCalls> {
    let mut calls = FileCalls::default();
    let Ok(traces) = fs::read_dir(server.dir().join(TRACES)) else { return Ok(calls) };

    let root = server.mail_root().display().to_string();
    for trace in traces {
        let trace = fs::read(trace?.path())?;
        for line in String::from_utf8_lossy(&trace).lines().filter(|line| line.contains(&root)) {
            calls.add(line);
        }
    }
    Ok(calls)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_successful_calls_create_and_write() {
        let mut calls = FileCalls::default();
        for line in [
            "openat(AT_FDCWD</>, \"/m/a\", O_RDWR|O_CREAT|O_EXCL, 0600) = 3</m/a>",
            "openat(AT_FDCWD</>, \"/m/a\", O_RDWR|O_CREAT|O_EXCL, 0600) = -1 EEXIST (File exists)",
            "pwrite64(3</m/a>, \"\"..., 700, 0) = 700",
            "write(3</m/a>, \"\"..., 9) = -1 ENOSPC (No space left on device)",
            "fdatasync(3</m/a>) = 0",
        ] {
            calls.add(line);
        }
        assert_eq!(calls, FileCalls { all: 5, syncs: 1, created: 1, written_bytes: 700 });
    }
}
