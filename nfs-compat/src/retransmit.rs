//! Recognizes a directory operation that succeeded although its NFS reply was lost (L-FS1).
//!
//! The client retransmits an unanswered request. A server that does not detect the duplicate executes it
//! again, and fails because the new name exists or the old one is gone. Comparing file identities shows
//! whether the first attempt succeeded. The check is also correct on a local disk, so callers apply it
//! everywhere.

use std::io;

use nix::errno::Errno;

/// An error that may carry an errno.
pub(crate) trait HasErrno {
    fn is(&self, errno: Errno) -> bool;
}

impl HasErrno for Errno {
    fn is(&self, errno: Errno) -> bool {
        *self == errno
    }
}

impl HasErrno for io::Error {
    fn is(&self, errno: Errno) -> bool {
        self.raw_os_error() == Some(errno as i32)
    }
}

impl HasErrno for crate::Error {
    fn is(&self, errno: Errno) -> bool {
        self.source.is(errno)
    }
}

/// Treats `EEXIST` as success if both names refer to the same file.
pub(crate) fn linked<E: HasErrno>(answer: Result<(), E>, is_one: impl FnOnce() -> bool) -> Result<(), E> {
    match answer {
        Err(error) if error.is(Errno::EEXIST) && is_one() => Ok(()),
        answer => answer,
    }
}

/// Treats `ENOENT` as success if the new name now refers to the source file.
pub(crate) fn renamed<E: HasErrno, I: PartialEq>(
    answer: Result<(), E>,
    before: Option<I>,
    new_name: impl FnOnce() -> Option<I>,
) -> Result<(), E> {
    match answer {
        Err(error) if error.is(Errno::ENOENT) && before.is_some() && before == new_name() => Ok(()),
        answer => answer,
    }
}

/// Treats `ENOENT` as success if the name existed before. If another process removed it, the outcome is the
/// same.
pub(crate) fn removed<E: HasErrno>(answer: Result<(), E>, was_there: bool) -> Result<(), E> {
    match answer {
        Err(error) if error.is(Errno::ENOENT) && was_there => Ok(()),
        answer => answer,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_existing_link_to_the_same_file_is_a_success() {
        assert_eq!(linked(Err(Errno::EEXIST), || true), Ok(()));
        assert_eq!(linked(Err(Errno::EEXIST), || false), Err(Errno::EEXIST));
        assert_eq!(linked(Err(Errno::ENOSPC), || true), Err(Errno::ENOSPC));
    }

    #[test]
    fn a_rename_succeeded_if_the_file_has_the_new_name() {
        assert_eq!(renamed(Err(Errno::ENOENT), Some(7), || Some(7)), Ok(()));
        assert_eq!(renamed(Err(Errno::ENOENT), Some(7), || Some(8)), Err(Errno::ENOENT));
        assert_eq!(renamed(Err(Errno::ENOENT), Some(7), || None), Err(Errno::ENOENT));
        // The source never existed, so the rename failed regardless of the target.
        assert_eq!(renamed(Err(Errno::ENOENT), None::<u64>, || None), Err(Errno::ENOENT));
    }

    #[test]
    fn a_removal_succeeded_if_the_name_existed() {
        assert_eq!(removed(Err(Errno::ENOENT), true), Ok(()));
        assert_eq!(removed(Err(Errno::ENOENT), false), Err(Errno::ENOENT));
        assert_eq!(removed(Err(Errno::EIO), true), Err(Errno::EIO));
    }
}
