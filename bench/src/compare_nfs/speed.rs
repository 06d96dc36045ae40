//! Throughput measurements for the NFS comparison.

use std::time::{Duration, Instant};

use jepsen::corpus::typical_message;
use jepsen::workload::session;
use testkit::client::{Result, in_parallel};

use super::actions::{DELIVERY_ACCOUNTS, SESSION_ACCOUNTS, deliver_one};
use super::servers::GuestEndpoint;

/// Number of concurrent sessions in the mixed IMAP load.
const SESSIONS: usize = 8;

pub(super) struct Task {
    pub(super) name: &'static str,
    /// Runs until the deadline and returns the number of completed operations.
    pub(super) work: fn(&GuestEndpoint, Instant) -> Result<usize>,
}

pub(super) const TASKS: [Task; 3] = [
    Task { name: "deliveries a second, 1 connection", work: |door, until| deliver(door, 1, until) },
    Task { name: "deliveries a second, 10 connections", work: |door, until| deliver(door, 10, until) },
    Task { name: "IMAP commands a second, 8 sessions", work: mixed },
];

/// Runs a task for `lasting` and returns its operations per second.
pub(super) fn rate(task: &Task, endpoint: &GuestEndpoint, lasting: Duration) -> Result<f64> {
    let started = Instant::now();
    let done = (task.work)(endpoint, started + lasting)?;
    Ok(done as f64 / started.elapsed().as_secs_f64())
}

fn deliver(endpoint: &GuestEndpoint, connections: usize, until: Instant) -> Result<usize> {
    let share = |connection: usize| -> Result<usize> {
        let mut lmtp = endpoint.lmtp()?;
        let mut done = 0;
        while Instant::now() < until {
            deliver_one(&mut lmtp, connection % DELIVERY_ACCOUNTS, done)?;
            done += 1;
        }
        lmtp.quit()?;
        Ok(done)
    };
    in_parallel(connections, share).into_iter().sum()
}

fn mixed(endpoint: &GuestEndpoint, until: Instant) -> Result<usize> {
    let share = |session: usize| -> Result<usize> {
        let mut imap = endpoint.imap(DELIVERY_ACCOUNTS + session % SESSION_ACCOUNTS)?;
        let mut done = 0;
        while Instant::now() < until {
            done += session::round(&mut imap, &typical_message(done))?;
        }
        imap.logout()?;
        Ok(done)
    };
    in_parallel(SESSIONS, share).into_iter().sum()
}
