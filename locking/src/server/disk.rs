//! Monitors the free space on a voter's disk (L-RS5).
//!
//! A voter stops while it can still write. When the disk is nearly full, it transfers leadership and stops,
//! and the process exits. Everything that it acknowledged is on disk, so it can resume once there is space.
//! In a multi-node site, a voter reserves space in a ballast file, which it deletes when it starts on a full
//! disk.
//!
//! Invariants:
//! - Deleting the ballast frees more space than a voter needs to start.
//! - Once the disk is found to be nearly full, only writes already in progress complete.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use nfs_compat::{Fs, Space};

use super::StartError;
use super::core::VoterCore;

/// Maximum size of the ballast file.
const BALLAST_BYTES_MAX: u64 = 1 << 30;
/// On a small disk, the ballast is the disk size divided by this: slightly more than a start requires.
const BALLAST_DIVISOR: u64 = 40;
/// A voter stops when free space is below the disk size divided by this, capped at [`FULL_BYTES_MAX`].
const FULL_DIVISOR: u64 = 50;
const FULL_BYTES_MAX: u64 = BALLAST_BYTES_MAX / 5 * 4;
/// A warning is logged when free space is below the disk size divided by this.
const LOW_DIVISOR: u64 = 5;
const CHECK_EVERY: Duration = Duration::from_secs(2);
/// Number of checks between two warnings.
const WARN_EVERY: u32 = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StateDiskLevel {
    Enough,
    Low,
    Full,
}

fn space_level(space: Space) -> StateDiskLevel {
    let Space { available_bytes, total_bytes, .. } = space;
    if available_bytes < (total_bytes / FULL_DIVISOR).min(FULL_BYTES_MAX) {
        StateDiskLevel::Full
    } else if available_bytes < total_bytes / LOW_DIVISOR {
        StateDiskLevel::Low
    } else {
        StateDiskLevel::Enough
    }
}

fn ballast_bytes(space: Space) -> u64 {
    (space.total_bytes / BALLAST_DIVISOR).min(BALLAST_BYTES_MAX)
}

fn mib(bytes: u64) -> u64 {
    bytes >> 20
}

fn disk_full_message(directory: &Path, space: Space) -> String {
    format!(
        "the disk of {} is nearly full: {} MiB of {} MiB are free. Free some space there, then start this node again; \
         meanwhile the other nodes serve, if they are a majority",
        directory.display(),
        mib(space.available_bytes),
        mib(space.total_bytes)
    )
}

/// The disk that holds the state directory.
#[derive(Clone)]
pub(super) struct Disk {
    fs: Arc<dyn Fs>,
    directory: PathBuf,
    /// Whether to keep a ballast file.
    ballast: bool,
}

impl Disk {
    pub(super) fn new(fs: Arc<dyn Fs>, directory: &Path, ballast: bool) -> Self {
        Self { fs, directory: directory.to_owned(), ballast }
    }

    fn path(&self) -> PathBuf {
        self.directory.join("ballast")
    }

    fn space(&self) -> nfs_compat::Result<Space> {
        self.fs.space(&self.directory)
    }

    /// Checks that there is enough space to start, deleting the ballast if necessary. Blocking.
    pub(super) fn prepare(&self) -> Result<(), StartError> {
        self.fs.create_dir_all(&self.directory)?;
        let space = self.space()?;
        if space_level(space) != StateDiskLevel::Full {
            self.keep_ballast(space);
            return Ok(());
        }

        if self.fs.exists(&self.path())? {
            self.fs.unlink_auxiliary(&self.path())?;
            self.fs.sync_dir(&self.directory)?;
            tracing::warn!(
                path = %self.path().display(),
                "the disk is nearly full: the ballast file was deleted so that this node can \
                 start; free some space"
            );
        }

        let space = self.space()?;
        if space_level(space) == StateDiskLevel::Full {
            Err(StartError::DiskFull(disk_full_message(&self.directory, space)))
        } else {
            Ok(())
        }
    }

    /// Creates the ballast file if there is plenty of space. A failure is only logged.
    fn keep_ballast(&self, space: Space) {
        if !self.ballast || space_level(space) != StateDiskLevel::Enough {
            return;
        }

        let made = || -> nfs_compat::Result<()> {
            if self.fs.exists(&self.path())? {
                return Ok(());
            }
            let file = self.fs.create(&self.path())?;
            file.allocate(ballast_bytes(space))?;
            file.sync()?;
            self.fs.sync_dir(&self.directory)
        };
        if let Err(error) = made() {
            tracing::warn!(%error, "cannot create the ballast file; no disk space is reserved");
        }
    }

    fn check(&self) -> io::Result<(StateDiskLevel, Space)> {
        let space = self.space().map_err(io::Error::other)?;
        self.keep_ballast(space);
        Ok((space_level(space), space))
    }
}

/// Polls the free space and stops the voter before the disk fills. Runs as long as the voter.
pub(super) async fn watch(core: Weak<VoterCore>, disk: Disk) {
    let mut looks_since_warning = WARN_EVERY;
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let looked = disk.clone();
        let found = tokio::task::spawn_blocking(move || looked.check()).await;
        let Some(core) = core.upgrade() else { return };

        looks_since_warning = looks_since_warning.saturating_add(1);
        match found {
            Ok(Ok((StateDiskLevel::Enough, _))) => {}
            Ok(Ok((StateDiskLevel::Low, space))) => {
                if looks_since_warning >= WARN_EVERY {
                    looks_since_warning = 0;
                    let free = mib(space.available_bytes);
                    let total = mib(space.total_bytes);
                    let path = disk.directory.display();
                    tracing::warn!(%path, free_mib = free, total_mib = total, "the disk of the state directory is running low on space");
                }
            }
            Ok(Ok((StateDiskLevel::Full, space))) => {
                core.step_down().await;
                core.stop_with(disk_full_message(&disk.directory, space)).await;
                return;
            }
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot read the free space of the state directory's disk")
            }
            Err(_) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn space(available_bytes: u64, total_bytes: u64) -> Space {
        Space { available_bytes, total_bytes, inodes: None }
    }

    #[test]
    fn space_is_low_below_20_percent_and_full_below_2_percent() {
        assert_eq!(space_level(space(20 << 30, 100 << 30)), StateDiskLevel::Enough);
        assert_eq!(space_level(space(19 << 30, 100 << 30)), StateDiskLevel::Low);
        assert_eq!(space_level(space(800 << 20, 100 << 30)), StateDiskLevel::Full);
        assert_eq!(space_level(space(19 << 20, 1 << 30)), StateDiskLevel::Full, "less than 2 %");
        assert_eq!(space_level(space(21 << 20, 1 << 30)), StateDiskLevel::Low);
    }

    #[test]
    fn the_ballast_frees_enough_space_to_start_on_any_disk() {
        for shift in 20..50 {
            let total = 1 << shift;
            let freed = space(ballast_bytes(space(total, total)), total);
            assert_ne!(space_level(freed), StateDiskLevel::Full, "a disk of {total} bytes");
        }
    }
}
