//! Counts the node's runs that have crashed soon after their start, so that a node in a crash loop takes no accounts.
//!
//! A run counts itself when it starts, and clears the count once it has lasted or is stopped.

use std::path::Path;
use std::time::Duration;

use nfs_compat::{Fs, IfPresent as _};

/// A run that has lasted this long is no part of a crash loop.
pub(super) const LASTING: Duration = Duration::from_secs(60);
const LOOP_FROM: usize = 3;
/// It has one byte for each run.
const FILE: &str = "short-runs";

/// How the node's latest runs have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunHistory {
    Steady,
    CrashLoop,
}

impl RunHistory {
    /// Blocking.
    pub fn read(fs: &dyn Fs, state_dir: &Path) -> Self {
        if count(fs, state_dir) < LOOP_FROM { Self::Steady } else { Self::CrashLoop }
    }
}

/// Blocking.
pub fn count_start(fs: &dyn Fs, state_dir: &Path) -> nfs_compat::Result<()> {
    let runs = LOOP_FROM.min(count(fs, state_dir) + 1);
    nfs_compat::publish(fs, state_dir, FILE, "\n".repeat(runs).as_bytes())
}

/// Blocking.
pub fn clear(fs: &dyn Fs, state_dir: &Path) {
    if let Err(error) = fs.unlink_auxiliary(&state_dir.join(FILE)).if_present() {
        tracing::warn!(%error, "cannot record that this run has not crashed");
    }
}

fn count(fs: &dyn Fs, state_dir: &Path) -> usize {
    fs.read(&state_dir.join(FILE), LOOP_FROM as u64).map_or(0, |runs| runs.len())
}
