//! File identity and NFS detection from cached attributes, with no server request beyond the path lookup.
//!
//! Invariants:
//! - Only immutable attributes are returned: the inode and device numbers.
//! - A descriptor stays open on each device recorded as NFS, so that its device number cannot be reused.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;

use nix::sys::statfs::{FsType, NFS_SUPER_MAGIC, fstatfs, statfs};
use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, Statx, StatxFlags, open, statx};

/// Major and minor device number.
type Device = (u32, u32);

/// The device and inode numbers, which identify a file uniquely.
pub(crate) type FileIdentity = (Device, u64);

/// Identifies the file at `path`. Like `rename` and `unlink`, this does not follow symbolic links.
pub(crate) fn identity(path: &Path) -> io::Result<FileIdentity> {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_DONT_SYNC;
    let found = statx(CWD, path, flags, StatxFlags::INO)?;
    Ok((device(&found), found.stx_ino))
}

fn device(found: &Statx) -> Device {
    (found.stx_dev_major, found.stx_dev_minor)
}

/// The devices known to be NFS mounts. Clones share the list.
#[derive(Clone, Debug, Default)]
pub(crate) struct NfsVolumes(Arc<Mutex<Vec<(Device, OwnedFd)>>>);

impl NfsVolumes {
    /// The kind of filesystem that `directory` is on. On NFS, a directory sync can be skipped.
    ///
    /// A directory change is durable once the server replies, and `fsync` on a directory does nothing ("All
    /// directory operations under NFS are synchronous", Linux `fs/nfs/dir.c`). Opening the directory to sync
    /// it would still cost a request.
    pub(crate) fn filesystem_of(&self, directory: &Path) -> io::Result<FsType> {
        let has_no_nfs = self.0.lock().is_empty();
        if has_no_nfs {
            let kind = statfs(directory)?.filesystem_type();
            if kind != NFS_SUPER_MAGIC {
                return Ok(kind);
            }
        }

        let at = device(&statx(CWD, directory, AtFlags::STATX_DONT_SYNC, StatxFlags::INO)?);
        let mut known = self.0.lock();
        if known.iter().any(|(volume, _)| *volume == at) {
            return Ok(NFS_SUPER_MAGIC);
        }

        let opened = open(directory, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        let kind = fstatfs(&opened)?.filesystem_type();
        if kind == NFS_SUPER_MAGIC {
            let at = statx(&opened, "", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::INO)?;
            known.push((device(&at), opened));
        }
        Ok(kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hard_links_share_an_identity_and_a_local_disk_is_not_nfs() {
        let directory = tempfile::tempdir().unwrap();
        let [one, two, three] = ["one", "two", "three"].map(|name| directory.path().join(name));
        std::os::unix::fs::symlink("one", &three).unwrap();
        assert!(identity(&one).is_err());
        std::os::unix::net::UnixListener::bind(&one).unwrap();
        rustix::fs::link(&one, &two).unwrap();
        assert_eq!(identity(&one).unwrap(), identity(&two).unwrap());
        assert_ne!(identity(&one).unwrap(), identity(&three).unwrap());
        assert_ne!(NfsVolumes::default().filesystem_of(directory.path()).unwrap(), NFS_SUPER_MAGIC);
    }
}
