//! Filesystem errors that name the failed operation and the path, so that an operator can act on them.

use std::path::{Path, PathBuf};

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The kinds of error that callers distinguish. All others are [`ErrorKind::Failed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    NotFound,
    /// EEXIST.
    Exists,
    NotPermitted,
    /// ENOSPC.
    NoSpace,
    /// EDQUOT.
    OverQuota,
    /// EROFS.
    ReadOnly,
    /// ESTALE: another NFS client removed the file.
    Stale,
    NotADirectory,
    NotEmpty,
    /// EMFILE or ENFILE.
    TooManyOpen,
    /// An earlier sync or close of this descriptor failed, so it is permanently unusable (L-FS2).
    Poisoned,
    Failed,
}

/// A failed filesystem call, displayed as `cannot OPERATION PATH: SOURCE`.
#[derive(Debug)]
pub struct Error {
    pub kind: ErrorKind,
    pub operation: &'static str,
    pub path: PathBuf,
    pub source: std::io::Error,
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "cannot {} {}: {}", self.operation, self.path.display(), self.source)
    }
}

/// The message includes the cause, so a chain of errors must not print it again.
impl std::error::Error for Error {}

impl Error {
    pub fn new(operation: &'static str, path: &Path, source: std::io::Error) -> Self {
        Self { kind: kind_of(&source), operation, path: path.to_owned(), source }
    }

    pub fn is_not_found(&self) -> bool {
        self.kind == ErrorKind::NotFound
    }

    pub fn is_exists(&self) -> bool {
        self.kind == ErrorKind::Exists
    }

    /// True if a link failed where a copy can succeed: the file is on another filesystem, has another owner, or has as
    /// many names as it can have. Some filesystems report the last as a lack of space.
    pub fn needs_copy(&self) -> bool {
        use std::io::ErrorKind::{CrossesDevices, TooManyLinks};
        matches!(self.kind, ErrorKind::NotPermitted | ErrorKind::NoSpace)
            || matches!(self.source.kind(), CrossesDevices | TooManyLinks)
    }

    /// True if freeing space would fix the error.
    pub fn is_full(&self) -> bool {
        matches!(self.kind, ErrorKind::NoSpace | ErrorKind::OverQuota)
    }

    /// True if the volume is full or read-only. It can still be read.
    pub fn is_unwritable(&self) -> bool {
        self.is_full() || self.kind == ErrorKind::ReadOnly
    }
}

pub trait IfPresent<T> {
    /// Turns "not found" into `None`.
    fn if_present(self) -> Result<Option<T>>;
}

impl<T> IfPresent<T> for Result<T> {
    fn if_present(self) -> Result<Option<T>> {
        match self {
            Err(error) if error.is_not_found() => Ok(None),
            result => result.map(Some),
        }
    }
}

fn kind_of(error: &std::io::Error) -> ErrorKind {
    use nix::errno::Errno;
    match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::ENOENT) => ErrorKind::NotFound,
        Some(Errno::EEXIST) => ErrorKind::Exists,
        Some(Errno::EACCES | Errno::EPERM) => ErrorKind::NotPermitted,
        Some(Errno::ENOSPC) => ErrorKind::NoSpace,
        Some(Errno::EDQUOT) => ErrorKind::OverQuota,
        Some(Errno::EROFS) => ErrorKind::ReadOnly,
        Some(Errno::ESTALE) => ErrorKind::Stale,
        Some(Errno::ENOTDIR) => ErrorKind::NotADirectory,
        Some(Errno::ENOTEMPTY) => ErrorKind::NotEmpty,
        Some(Errno::EMFILE | Errno::ENFILE) => ErrorKind::TooManyOpen,
        _ => ErrorKind::Failed,
    }
}
