//! The limit on open files, and how it is shared between connections, accounts and work in progress.

use std::sync::Arc;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The default ceiling on Linux (`fs.nr_open`).
const FILES_MAX: u64 = 1 << 20;
/// Minimum descriptors reserved for accounts and work in progress. The reserve is otherwise two fifths of the
/// limit.
const RESERVE_MIN: usize = 640;

/// Raises the soft limit to the hard one.
pub fn raise_limit() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(soft, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard.min(FILES_MAX).max(soft), hard));
    if let Err(error) = raised {
        tracing::warn!(%error, "cannot raise the limit on open files");
    }
}

/// The soft limit of this process.
#[derive(Clone, Copy, Debug)]
pub struct FileLimit(usize);

impl FileLimit {
    pub fn current() -> Self {
        let soft = getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(soft, _)| soft.min(FILES_MAX));
        Self(usize::try_from(soft).unwrap_or(usize::MAX))
    }

    /// How many of the configured connections fit.
    pub fn connections(self, configured: u32) -> usize {
        let fit = self.0.saturating_sub(RESERVE_MIN.max(self.0 / 5 * 2)).max(self.0 / 4);
        fit.min(configured as usize)
    }

    /// Returns the problem and its remedy if the configured connections do not all fit.
    pub fn shortage(self, configured: u32) -> Option<(String, String)> {
        let limit = self.0;
        let fit = self.connections(configured);
        let needed = (configured as usize * 2).max(configured as usize + RESERVE_MIN);
        (fit < configured as usize).then(|| {
            let what = format!("the limit of {limit} open files allows {fit} connections, and limits.connections is {configured}");
            (what, format!("raise the hard limit to {needed} (LimitNOFILE in a systemd unit, or ulimit -n)"))
        })
    }

    /// How many of the configured threads fit. Each has a few files open while it works.
    pub fn threads(self, configured: u32) -> usize {
        (self.0 / 16).max(16).min(configured as usize)
    }

    /// The connections that each listener for monitoring or for MTAs' queries may have open.
    pub fn side_connections(self) -> usize {
        (self.0 / 8).clamp(16, 4096)
    }

    pub fn account_slots(self) -> AccountSlots {
        let slots = (self.0.saturating_sub(256) / 5).max(1);
        AccountSlots { free: Arc::new(Semaphore::new(slots)), short_below: slots.div_ceil(10) }
    }
}

/// Permits for accounts to keep files open.
pub struct AccountSlots {
    free: Arc<Semaphore>,
    short_below: usize,
}

impl AccountSlots {
    pub fn take(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.free).try_acquire_owned().ok()
    }

    /// Whether less than a tenth of the slots are free.
    pub fn are_short(&self) -> bool {
        self.free.available_permits() < self.short_below
    }
}
