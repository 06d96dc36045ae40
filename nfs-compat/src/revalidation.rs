//! Forces the NFS client to revalidate a path with the server, for use when its cached view must be out of
//! date.
//!
//! The client caches attributes, names and pages for up to a minute. Each step refreshes part of that:
//! - Opening the directory checks its change attribute, which invalidates negative lookups.
//! - Opening the file checks the file's change attribute.
//! - Taking a byte-range lock revalidates cached pages.
//! - Dropping the pages forces them to be read again.
//!
//! On a local disk these steps are cheap and harmless.
//!
//! An NFSv4 client that holds a read delegation serves read-only opens and locks locally, and trusts its
//! cached length. It does so even if the delegation survived a server restart that replaced the volume.
//! Opening the file for writing forces the client to return the delegation.

use std::os::fd::OwnedFd;
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, PosixFadviseAdvice, fcntl, open, posix_fadvise};
use nix::libc;
use nix::sys::stat::Mode;

use crate::{Error, Result};

pub(crate) fn revalidate(path: &Path) -> Result<()> {
    let failed = |errno: Errno| Error::new("revalidate", path, errno.into());
    if let Some(directory) = path.parent() {
        match open_directory(directory) {
            // The directory is missing too, so there is no file to revalidate.
            Err(Errno::ENOENT | Errno::ESTALE) => return Ok(()),
            opened => drop(opened.map_err(failed)?),
        }
    }
    // Without write access, fall back to a read-only open.
    match open_as(path, OFlag::O_RDWR).or_else(|_| open_for_reading(path)) {
        Err(Errno::ENOENT | Errno::ESTALE) => Ok(()),
        Err(errno) => Err(failed(errno)),
        Ok(file) => {
            lock_and_unlock(&file);
            posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).map_err(failed)
        }
    }
}

/// Opens a directory. If it appears to be missing, opens its parent to invalidate a cached negative lookup,
/// and retries.
fn open_directory(path: &Path) -> nix::Result<OwnedFd> {
    match (open_for_reading(path), path.parent()) {
        (Err(Errno::ENOENT | Errno::ESTALE), Some(above)) => {
            open_directory(above)?;
            open_for_reading(path)
        }
        (opened, _) => opened,
    }
}

fn open_for_reading(path: &Path) -> nix::Result<OwnedFd> {
    open_as(path, OFlag::O_RDONLY)
}

fn open_as(path: &Path, access: OFlag) -> nix::Result<OwnedFd> {
    loop {
        match open(path, access | OFlag::O_CLOEXEC, Mode::empty()) {
            Err(Errno::EINTR) => {}
            opened => return opened,
        }
    }
}

/// Takes and releases a shared lock on one byte, without waiting. If locks are unavailable, only the `open`
/// revalidates.
fn lock_and_unlock(file: &OwnedFd) {
    let flock = |kind: libc::c_int| libc::flock {
        l_type: libc::c_short::try_from(kind).unwrap_or_default(),
        l_whence: libc::c_short::try_from(libc::SEEK_SET).unwrap_or_default(),
        l_start: 0,
        l_len: 1,
        l_pid: 0,
    };
    let taken = fcntl(file, FcntlArg::F_OFD_SETLK(&flock(libc::F_RDLCK)));
    match taken.and_then(|_| fcntl(file, FcntlArg::F_OFD_SETLK(&flock(libc::F_UNLCK)))) {
        Ok(_) => {}
        Err(error) => {
            tracing::debug!(%error, "cannot lock a file to revalidate it; continuing without the lock")
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{DiskFs, Fs};

    #[test]
    fn revalidate_keeps_contents_and_accepts_missing_paths() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("segment");
        let fs = DiskFs::new();
        fs.create(&path).unwrap().write_at(b"records", 0).unwrap();
        fs.revalidate(&path).unwrap();
        assert_eq!(fs.read(&path, 100).unwrap(), b"records");
        fs.revalidate(&directory.path().join("missing")).unwrap();
        fs.revalidate(&directory.path().join("no/such/directory")).unwrap();
    }
}
