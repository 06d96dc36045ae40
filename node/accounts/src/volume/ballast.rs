//! A file that reserves space on each filesystem with homes. It is removed when the volume is completely full, so that users
//! and operators can still delete mail.
//!
//! Roost refuses new mail while a reserve is still free. Only something external, such as another program or
//! a filesystem snapshot, can fill the volume.
//!
//! Invariants:
//! - The nodes of a site share one ballast file, and so do the volumes on one filesystem.
//! - The ballast is smaller than the reserve, so deliveries cannot consume the released space.

use std::path::{Path, PathBuf};

use account::Limits;
use nfs_compat::{File, Fs, IfPresent as _, Result, Space};

const BYTES_MAX: u64 = 1 << 30;
/// The most that is written where space cannot be reserved otherwise, as on NFS.
const WRITTEN_MAX: u64 = 64 << 20;
/// A probe writes no more than this, so that it does not pass for a hung one.
const PIECE_BYTES: u64 = 4 << 20;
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
    if space.available_bytes < bytes / RELEASE_DIVISOR {
        BallastAction::GiveUp
    } else if space.available_bytes > reserve.saturating_mul(CREATE_FACTOR) {
        BallastAction::Make(bytes)
    } else {
        BallastAction::Leave
    }
}

pub(super) struct Ballast {
    path: PathBuf,
    /// The files of all volumes on this filesystem. Only the first volume makes one.
    shared: Vec<PathBuf>,
    limits: Limits,
}

impl Ballast {
    /// `directories` are Roost's own on all volumes of this filesystem, and `directory` is one of them.
    pub(super) fn new(directory: &Path, directories: &[PathBuf], limits: Limits) -> Self {
        let shared = directories.iter().map(|directory| directory.join("ballast")).collect();
        Self { path: directory.join("ballast"), shared, limits }
    }

    /// Creates or releases the ballast according to the free space. Blocking.
    pub(super) fn maintain(&self, fs: &dyn Fs, space: Space) {
        let kept = match decide(space, &self.limits) {
            BallastAction::Make(bytes) => self.fill(fs, bytes),
            BallastAction::GiveUp => self.release(fs),
            BallastAction::Leave => Ok(()),
        };
        if let Err(error) = kept {
            tracing::debug!(%error, "cannot create or release the ballast file on the mail volume");
        }
    }

    fn fill(&self, fs: &dyn Fs, bytes: u64) -> Result<()> {
        let wanted = bytes.min(WRITTEN_MAX);
        let file = match fs.metadata(&self.path).if_present()? {
            Some(found) if found.length >= wanted => return Ok(()),
            Some(_) => fs.open_write(&self.path)?,
            None if self.is_left_to_another(fs)? => return Ok(()),
            None => {
                let file = fs.create(&self.path)?;
                file.allocate(bytes)?;
                file.sync()?;
                file
            }
        };

        if file.stored_bytes()? < wanted { append_piece(&*file, wanted) } else { Ok(()) }
    }

    fn is_left_to_another(&self, fs: &dyn Fs) -> Result<bool> {
        let [first, later @ ..] = self.shared.as_slice() else { return Ok(false) };
        let mut is_left = *first != self.path;
        for other in later {
            is_left = is_left || fs.exists(other)?;
        }
        Ok(is_left)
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

/// The bytes are random, because a file server may compress or deduplicate.
fn append_piece(file: &dyn File, wanted: u64) -> Result<()> {
    let length = file.metadata()?.length;
    let mut piece = vec![0; wanted.saturating_sub(length).min(PIECE_BYTES) as usize];
    blake3::Hasher::new().update(&rand::random::<[u8; 16]>()).finalize_xof().fill(&mut piece);

    file.write_at(&piece, length)?;
    file.sync()
}

#[cfg(test)]
mod tests {
    use nfs_compat::SimFs;
    use nfs_compat::sim::{NfsClient, NfsOptions, NfsVersion};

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
                assert!((1..=BYTES_MAX).contains(&bytes));
                assert_eq!(decide(space(0, total), &limits), BallastAction::GiveUp);
                let given_back = space(bytes + bytes / RELEASE_DIVISOR, total);
                assert!(limits.full(given_back).is_some(), "{reserve_percent} % of {total}");
                assert_eq!(decide(given_back, &limits), BallastAction::Leave, "it is not made again at once");
            }
        }
    }

    #[test]
    fn two_nodes_share_one_ballast_and_release_it_once() {
        let fs = SimFs::new(0);
        let root = Path::new("/mail");
        fs.create_dir_all(&root.join(".roost")).unwrap();
        fs.full_after(Some(1 << 30));
        let nodes = [(); 2].map(|()| Ballast::new(&root.join(".roost"), &[], Limits::default()));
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

    #[test]
    fn on_nfs_the_ballast_is_written_also_over_an_empty_one() {
        let server = SimFs::new(0);
        server.create_dir_all(Path::new("/mail")).unwrap();
        drop(server.create(Path::new("/mail/ballast")).unwrap());
        server.full_after(Some(1 << 30));
        let space = server.space(Path::new("/")).unwrap();
        let BallastAction::Make(bytes) = decide(space, &Limits::default()) else { panic!("{space:?}") };

        let client = NfsClient::mount(&server, NfsOptions::default_of(NfsVersion::V3));
        for _ in 0..2 {
            for _ in 0..5 {
                Ballast::new(Path::new("/mail"), &[], Limits::default()).maintain(&client, space);
            }
            let held = space.available_bytes - server.space(Path::new("/")).unwrap().available_bytes;
            assert!((bytes..bytes + PIECE_BYTES).contains(&held), "{held} of {bytes}");
            client.unlink_auxiliary(Path::new("/mail/ballast")).unwrap();
        }
    }

    #[test]
    fn the_volumes_of_one_filesystem_have_one_ballast_in_whatever_order_they_are_found() {
        let fs = SimFs::new(0);
        fs.full_after(Some(1 << 30));
        let mut known: Vec<PathBuf> = Vec::new();
        for name in ["/m", "/z", "/b", "/a"] {
            fs.create_dir_all(Path::new(name)).unwrap();
            known.push(name.into());
            known.sort();
            for directory in &known {
                Ballast::new(directory, &known, Limits::default())
                    .maintain(&fs, fs.space(directory).unwrap());
            }
        }
        assert_eq!(
            known.iter().filter(|directory| fs.exists(&directory.join("ballast")).unwrap()).count(),
            1
        );
    }
}
