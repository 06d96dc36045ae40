//! Reads the CPU time of processes from `/proc`. Wall time says little about a job that shares the processors.

use std::time::Duration;

use anyhow::{Context, Result};

/// The unit of times in `/proc`, which is fixed for programs whatever the kernel's own tick.
const TICK: Duration = Duration::from_millis(10);
/// `utime`, `stime`, `cutime` and `cstime` in proc_pid_stat(5), counted from the field after the command's name.
const TIME_FIELDS: std::ops::Range<usize> = 11..15;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Usage {
    /// User and system time, with that of all descendants that their parents have waited for.
    pub(crate) cpu: Duration,
    pub(crate) has_exited: bool,
}

impl Usage {
    /// A process that has exited can be read until its parent waits for it.
    pub(crate) fn of(pid: u32) -> Result<Self> {
        let path = format!("/proc/{pid}/stat");
        let stat = std::fs::read(&path).with_context(|| format!("cannot read {path}"))?;
        Self::parse(&String::from_utf8_lossy(&stat)).with_context(|| format!("{path} has an unexpected form"))
    }

    fn parse(stat: &str) -> Option<Self> {
        let (_, after_name) = stat.rsplit_once(") ")?;
        let fields: Vec<&str> = after_name.split(' ').collect();

        let ticks: Option<u32> = fields.get(TIME_FIELDS)?.iter().map(|field| field.parse::<u32>().ok()).sum();
        Some(Self { cpu: TICK * ticks?, has_exited: fields[0] == "Z" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_includes_the_children_whatever_the_name_of_the_command() {
        let stat = "7 (a) S (b) Z 1 7 7 0 -1 4 90 80 0 0 1 20 300 4000 20 0 1";
        assert_eq!(Usage::parse(stat), Some(Usage { cpu: Duration::from_millis(43_210), has_exited: true }));
    }
}
