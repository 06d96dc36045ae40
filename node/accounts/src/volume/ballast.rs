//! A preallocated file on each volume with homes. It is removed when the volume is completely full, so that users
//! and operators can still delete mail.
//!
//! Roost refuses new mail while a reserve is still free. Only something external, such as another program or
//! a filesystem snapshot, can fill the volume.
//!
//! Invariants:
//! - The nodes of a site share one ballast file. Creation is exclusive, and only one node can unlink it.
//! - The ballast is smaller than the reserve, so deliveries cannot consume the released space.

use std::path::{Path, PathBuf};

use account::Limits;
use nfs_compat::{Fs, Result, Space};

const BYTES_MAX: u64 = 1 << 30;
/// No ballast is created if it would be smaller than this.
const BYTES_MIN: u64 = 4 << 20;
/// The ballast is released when free space falls below its size divided by this.
const RELEASE_DIVISOR: u64 = 4;
/// The ballast is created when free space exceeds this multiple of the reserve.
const CREATE_FACTOR: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BallastAction {
    Make(u64),
    GiveUp,
    Leave,
}

/// Decides whether to create or release the ballast. Its size is half the reserve, up to `BYTES_MAX`.
fn decide(space: Space, limits: &Limits) -> BallastAction {
    let reserve = limits.reserve_bytes(space);
    let bytes = (reserve / 2).min(BYTES_MAX);
    if bytes < BYTES_MIN {
        BallastAction::Leave
    } else if space.available_bytes < bytes / RELEASE_DIVISOR {
        BallastAction::GiveUp
    } else if space.available_bytes > reserve.saturating_mul(CREATE_FACTOR) {
        BallastAction::Make(bytes)
    } else {
        BallastAction::Leave
    }
}

pub(super) struct Ballast {
    path: PathBuf,
    limits: Limits,
}

impl Ballast {
    pub(super) fn new(directory: &Path, limits: Limits) -> Self {
        Self { path: directory.join("ballast"), limits }
    }

    /// Creates or releases the ballast according to the free space. Blocking.
    pub(super) fn maintain(&self, fs: &dyn Fs, space: Space) {
        let kept = match decide(space, &self.limits) {
            BallastAction::Make(bytes) => self.create(fs, bytes),
            BallastAction::GiveUp => self.release(fs),
            BallastAction::Leave => Ok(()),
        };
        if let Err(error) = kept {
            tracing::debug!(%error, "cannot create or release the ballast file on the mail volume");
        }
    }

    fn create(&self, fs: &dyn Fs, bytes: u64) -> Result<()> {
        if fs.exists(&self.path)? {
            return Ok(());
        }
        let file = match fs.create(&self.path) {
            // Another node created it first.
            Err(error) if error.is_exists() => return Ok(()),
            file => file?,
        };
        let made = file.allocate(bytes).and_then(|()| file.sync());
        if made.is_err() {
            fs.unlink_auxiliary(&self.path)?;
        }
        made
    }

    fn release(&self, fs: &dyn Fs) -> Result<()> {
        if !fs.exists(&self.path)? {
            return Ok(());
        }
        fs.unlink_auxiliary(&self.path)?;
        tracing::warn!(
            path = %self.path.display(),
            "the mail volume is full: the ballast file was removed so that mail can be deleted; \
             free some space"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use nfs_compat::SimFs;

    use super::*;

    fn space(available_bytes: u64, total_bytes: u64) -> Space {
        Space { available_bytes, total_bytes, inodes: None }
    }

    #[test]
    fn released_space_never_admits_new_mail() {
        for reserve_percent in [0, 1, 2, 10, 50] {
            let limits = Limits { reserve_percent, ..Limits::default() };
            for total in (20..50).map(|shift| 1_u64 << shift) {
                let BallastAction::Make(bytes) = decide(space(total, total), &limits) else { continue };
                assert!((BYTES_MIN..=BYTES_MAX).contains(&bytes));
                assert_eq!(decide(space(0, total), &limits), BallastAction::GiveUp);
                let given_back = space(bytes + bytes / RELEASE_DIVISOR, total);
                assert!(limits.full(given_back).is_some(), "{reserve_percent} % of {total}");
                assert_eq!(decide(given_back, &limits), BallastAction::Leave, "it is not made again at once");
            }
        }
        assert_eq!(
            decide(space(100 << 20, 100 << 20), &Limits::default()),
            BallastAction::Leave,
            "too small a volume"
        );
    }

    #[test]
    fn two_nodes_share_one_ballast_and_release_it_once() {
        let fs = SimFs::new(0);
        let root = Path::new("/mail");
        fs.create_dir_all(&root.join(".roost")).unwrap();
        fs.full_after(Some(1 << 30));
        let nodes = [(); 2].map(|()| Ballast::new(&root.join(".roost"), Limits::default()));
        let inspect = || nodes.iter().for_each(|node| node.maintain(&fs, fs.space(root).unwrap()));
        let space = fs.space(root).unwrap();
        let before = space.available_bytes;
        inspect();
        let held = before - fs.space(root).unwrap().available_bytes;
        assert!(held >= Limits::default().reserve_bytes(space) / 2, "{held}");
        let filler = fs.create(&root.join("filler")).unwrap();
        filler.allocate(before - held - 4096).unwrap();
        inspect();
        assert!(fs.space(root).unwrap().available_bytes >= held);
        inspect();
        assert!(!fs.exists(&root.join(".roost/ballast")).unwrap(), "the volume has no space for it yet");
        fs.unlink_auxiliary(&root.join("filler")).unwrap();
        drop(filler);
        inspect();
        assert_eq!(before - fs.space(root).unwrap().available_bytes, held);
    }
}
