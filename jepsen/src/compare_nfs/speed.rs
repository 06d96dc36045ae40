//! Throughput measurements for the NFS comparison.

use std::time::{Duration, Instant};

use super::actions::{DELIVERED_TO, READ, deliver_one};
use super::servers::Door;
use crate::client::{Result, in_parallel};
use crate::corpus::letter;
use crate::workload::session;

/// Number of concurrent sessions in the mixed IMAP load.
const SESSIONS: usize = 8;

pub(super) struct Task {
    pub(super) name: &'static str,
    /// Runs until the deadline and returns the number of completed operations.
    pub(super) work: fn(&Door, Instant) -> Result<usize>,
}

pub(super) const TASKS: [Task; 3] = [
    Task { name: "deliveries a second, 1 connection", work: |door, until| deliver(door, 1, until) },
    Task { name: "deliveries a second, 10 connections", work: |door, until| deliver(door, 10, until) },
    Task { name: "IMAP commands a second, 8 sessions", work: mixed },
];

/// Runs a task for `lasting` and returns its operations per second.
pub(super) fn rate(task: &Task, door: &Door, lasting: Duration) -> Result<f64> {
    let begun = Instant::now();
    let done = (task.work)(door, begun + lasting)?;
    Ok(done as f64 / begun.elapsed().as_secs_f64())
}

fn deliver(door: &Door, connections: usize, until: Instant) -> Result<usize> {
    let share = |connection: usize| -> Result<usize> {
        let mut lmtp = door.lmtp()?;
        let mut done = 0;
        while Instant::now() < until {
            deliver_one(&mut lmtp, connection % DELIVERED_TO, done)?;
            done += 1;
        }
        lmtp.quit()?;
        Ok(done)
    };
    in_parallel(connections, share).into_iter().sum()
}

fn mixed(door: &Door, until: Instant) -> Result<usize> {
    let share = |session: usize| -> Result<usize> {
        let mut imap = door.imap(DELIVERED_TO + session % READ)?;
        let mut done = 0;
        while Instant::now() < until {
            done += session::round(&mut imap, &letter(done))?;
        }
        imap.logout()?;
        Ok(done)
    };
    in_parallel(SESSIONS, share).into_iter().sum()
}
