//! Thread pools for mail volume I/O by sessions, admin commands and replication: reading messages and writing
//! the spool. Owners ([`crate::accounts`]) and the volume monitor have their own threads.
//!
//! Invariants:
//! - A hung volume blocks a bounded number of threads, and work that needs no disk never waits for them.
//! - No work is submitted while the volume is suspended. Callers that can retry get an error instead of
//!   waiting.
//! - A pool with [`WAITING_MAX`] jobs in its queue refuses further ones.
//! - A client's job in a home comes through [`IoPool::run_for`], so that a home that hangs holds few threads. The wait for
//!   any other job that may be abandoned ends when it meets a stuck account.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use store::volume_io::NotRun;

use crate::budgets::load::{AccountLoad, StuckAlarm};
use crate::pool::{Pool, Priority, Urgency};
use crate::volume::monitor::VolumeMonitor;

const WAITING_MAX: usize = 65_536;
/// Maximum concurrent volume operations for admin commands, whose output may be read slowly.
pub const COMMAND_THREADS: usize = 8;
/// Maximum concurrent volume operations for replication. A disk can sync many files in the time that one
/// takes.
pub const SITE_THREADS: usize = 32;

/// The pool that runs a job for an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoKind {
    /// See [`IoPool::run`].
    Read,
    /// See [`IoPool::run_to_completion`].
    RestOfResponse,
    /// Like a read, at a lower priority.
    Search,
    /// See [`IoPool::run_for_site`].
    Site,
    /// See [`IoPool::run_background`].
    Background,
}

pub struct IoPool {
    sessions: Pool,
    commands: Pool,
    sites: Pool,
    searches: Pool,
    background: Pool,
    monitor: Arc<VolumeMonitor>,
}

impl IoPool {
    /// `session_threads` limits the reads and the searches of sessions. They mostly wait for the disk or file server.
    pub fn start(monitor: Arc<VolumeMonitor>, session_threads: usize) -> io::Result<Self> {
        Ok(Self {
            sessions: Pool::start("volume", session_threads)?,
            commands: Pool::start("command", COMMAND_THREADS)?,
            sites: Pool::start("site", SITE_THREADS)?,
            searches: Pool::with_priority("search", session_threads, Priority::Search)?,
            background: Pool::with_priority("background", SITE_THREADS, Priority::Background)?,
            monitor,
        })
    }

    /// Runs a job for a session. The wait ends with an error if the volume is suspended, so the client must
    /// not have seen partial output.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NotRun> {
        self.unless_suspended(&self.sessions, work).await
    }

    /// Runs a job on an account's files, within that account's share of the threads. Fails if the account is or becomes
    /// stuck.
    pub async fn run_for<T: Send + 'static>(
        &self,
        load: &Arc<AccountLoad>,
        kind: IoKind,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NotRun> {
        let job = async {
            let share = load.take_thread().await;
            let work = move || share.run(work);
            match kind {
                IoKind::Read => submit(&self.sessions, work).await,
                IoKind::Search => submit(&self.searches, work).await,
                IoKind::Site => submit(&self.sites, work).await,
                IoKind::Background => submit(&self.background, work).await,
                IoKind::RestOfResponse => self.run_to_completion(work).await,
            }
        };

        tokio::select! {
            biased;
            () = self.monitor.wait_suspended(), if kind != IoKind::RestOfResponse => Err(NotRun::Suspended),
            () = load.wait_stuck() => Err(NotRun::Stuck),
            done = job => done,
        }
    }

    pub fn pools(&self) -> [&Pool; 5] {
        [&self.sessions, &self.searches, &self.commands, &self.sites, &self.background]
    }

    /// See [`Pool::blocked_for`].
    pub(crate) fn reads_blocked_for(&self) -> Duration {
        self.sessions.blocked_for()
    }

    /// Like [`Self::run`], at the lowest priority.
    pub async fn run_background<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NotRun> {
        self.unless_suspended(&self.background, work).await
    }

    /// Runs a job for an admin command. Fails if the volume is or becomes suspended.
    pub async fn run_command<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NotRun> {
        self.unless_suspended(&self.commands, work).await
    }

    /// Runs a job for replication. Fails if the volume is or becomes suspended.
    pub async fn run_for_site<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NotRun> {
        self.unless_suspended(&self.sites, work).await
    }

    /// Runs a job that cannot be abandoned, such as the rest of a partly sent response. Waits for the volume
    /// indefinitely.
    pub async fn run_to_completion<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NotRun> {
        self.monitor.wait_available().await;
        self.sessions.once(work).await.map_err(|_| NotRun::Died)
    }

    async fn unless_suspended<T: Send + 'static>(
        &self,
        threads: &Pool,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NotRun> {
        if self.monitor.is_suspended() {
            return Err(NotRun::Suspended);
        }

        let alarm = StuckAlarm::default();
        let armed = alarm.clone();
        tokio::select! {
            biased;
            done = submit(threads, move || armed.watch(work)) => done?.ok_or(NotRun::Stuck),
            () = alarm.wait() => Err(NotRun::Stuck),
            () = self.monitor.wait_suspended() => Err(NotRun::Suspended),
        }
    }
}

async fn submit<T: Send + 'static>(
    threads: &Pool,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, NotRun> {
    if threads.status(Urgency::Client).waiting >= WAITING_MAX {
        return Err(NotRun::Overloaded);
    }
    threads.once(work).await.map_err(|_| NotRun::Died)
}
