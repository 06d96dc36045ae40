//! Keeps other processes on this host from a node's state directory and mail tree.
//!
//! The kernel holds the lock and releases it however the process exits. It does not reach other hosts:
//! the nodes of a site rely on grants from `locking` and on fencing through file names.
//!
//! Invariants:
//! - The lock file is never removed. Otherwise a process could lock an unlinked file that no other process
//!   sees.
//! - The PID in the file is only a hint for operators. The kernel's lock is authoritative.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use fs2::FileExt as _;
use rustix::fs::{FlockOperation, Mode, OFlags};
use rustix::io::Errno;

use crate::Error;

/// The name of the lock file inside the locked directory.
pub const LOCK_FILE: &str = "lock";

/// Enough for a PID and a newline.
const HOLDER_BYTES_MAX: usize = 16;

#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process is using the directory. The operator must stop it or choose another directory.
    #[error("{} is in use{}", directory.display(), holder_suffix(*holder))]
    Held { directory: PathBuf, holder: Option<u32> },
    #[error(transparent)]
    Failed(#[from] Error),
}

fn holder_suffix(holder: Option<u32>) -> String {
    holder.map(|pid| format!(" by process {pid}")).unwrap_or_default()
}

/// An exclusive lock on a directory, released on drop.
#[derive(Debug)]
pub struct DirectoryLock {
    file: std::fs::File,
}

impl DirectoryLock {
    /// Takes the lock of an existing directory, without waiting.
    pub fn acquire(directory: &Path) -> Result<Self, LockError> {
        let path = directory.join(LOCK_FILE);
        let failed = |operation| {
            move |error| LockError::Failed(Error::new(operation, &directory.join(LOCK_FILE), error))
        };

        let file = crate::disk::open_lock_file(&path).map_err(failed("open"))?;
        match file.try_lock_exclusive() {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Err(LockError::Held { directory: directory.to_owned(), holder: holder(&file) });
            }
            Err(error) => return Err(failed("lock")(error)),
        }

        file.set_len(0).map_err(failed("write"))?;
        file.write_all_at(format!("{}\n", std::process::id()).as_bytes(), 0).map_err(failed("write"))?;
        Ok(Self { file })
    }
}

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // Unlock explicitly, because closing does not release the lock if a child process inherited the
        // descriptor.
        if let Err(error) = fs2::FileExt::unlock(&self.file) {
            tracing::debug!(%error, "cannot unlock the state directory; closing the lock file anyway");
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockMode {
    Shared,
    Exclusive,
}

/// A lock on a directory itself, released on drop. It needs no write access, and on NFS it stays within this host.
#[derive(Debug)]
pub struct TreeLock {
    _directory: std::os::fd::OwnedFd,
}

impl TreeLock {
    /// Takes the lock without waiting.
    pub fn acquire(path: &Path, mode: LockMode) -> Result<Self, LockError> {
        let directory = rustix::fs::open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
            .map_err(|errno| Error::new("open", path, errno.into()))?;
        let operation = match mode {
            LockMode::Shared => FlockOperation::NonBlockingLockShared,
            LockMode::Exclusive => FlockOperation::NonBlockingLockExclusive,
        };

        match rustix::fs::flock(&directory, operation) {
            Ok(()) => {}
            Err(Errno::WOULDBLOCK) => {
                return Err(LockError::Held { directory: path.to_owned(), holder: None });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot lock the mail tree; a second node on this host is not refused");
            }
        }
        Ok(Self { _directory: directory })
    }
}

/// The PID recorded in the lock file.
fn holder(file: &std::fs::File) -> Option<u32> {
    let mut bytes = [0; HOLDER_BYTES_MAX];
    let length = file.read_at(&mut bytes, 0).ok()?;
    std::str::from_utf8(bytes.get(..length)?).ok()?.trim_end().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_acquire_fails_and_reports_the_holder() {
        let directory = tempfile::tempdir().unwrap();
        let lock = DirectoryLock::acquire(directory.path()).unwrap();
        let refused = DirectoryLock::acquire(directory.path()).unwrap_err();
        assert!(matches!(refused, LockError::Held { holder, .. } if holder == Some(std::process::id())));
        assert!(refused.to_string().ends_with(&format!("is in use by process {}", std::process::id())));
        drop(lock);
        DirectoryLock::acquire(directory.path()).unwrap();
    }

    #[test]
    fn a_directory_that_is_missing_cannot_be_locked() {
        let directory = tempfile::tempdir().unwrap();
        let missing = DirectoryLock::acquire(&directory.path().join("missing")).unwrap_err();
        assert!(matches!(missing, LockError::Failed(error) if error.is_not_found()));
    }
}
