//! Thread pools for mail volume I/O by sessions, admin commands and replication: reading messages and writing
//! the spool. Owners ([`crate::accounts`]) and the volume monitor have their own threads.
//!
//! Invariants:
//! - A hung volume blocks a bounded number of threads, and work that needs no disk never waits for them.
//! - No work is submitted while the volume is suspended. Callers that can retry get an error instead of
//!   waiting.

use std::io;
use std::sync::Arc;

use store::volume_io::NotRun;

use crate::pool::{Pool, Priority};
use crate::volume::monitor::VolumeMonitor;

/// Maximum concurrent volume operations for sessions. They mostly wait for the disk or file server.
pub const SESSION_THREADS: usize = 32;
/// Maximum concurrent volume operations for admin commands, whose output may be read slowly.
pub const COMMAND_THREADS: usize = 8;
/// Maximum concurrent volume operations for replication. A disk can sync many files in the time that one
/// takes.
pub const SITE_THREADS: usize = 32;

pub struct IoPool {
    sessions: Pool,
    commands: Pool,
    sites: Pool,
    searches: Pool,
    background: Pool,
    monitor: Arc<VolumeMonitor>,
}

impl IoPool {
    pub fn start(monitor: Arc<VolumeMonitor>) -> io::Result<Self> {
        Ok(Self {
            sessions: Pool::start("volume", SESSION_THREADS)?,
            commands: Pool::start("command", COMMAND_THREADS)?,
            sites: Pool::start("site", SITE_THREADS)?,
            searches: Pool::with_priority("search", SESSION_THREADS, Priority::Search)?,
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

    /// Like [`Self::run`], at a lower priority.
    pub async fn run_search<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NotRun> {
        self.unless_suspended(&self.searches, work).await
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
        tokio::select! {
            biased;
            done = threads.once(work) => done.map_err(|_| NotRun::Died),
            () = self.monitor.wait_suspended() => Err(NotRun::Suspended),
        }
    }
}
