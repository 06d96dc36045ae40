//! Paths that are typed in one process and used in another.
//!
//! Invariants
//! - No file is looked at: the node that uses a path can be on another host.

use std::path::{Component, Path, PathBuf};

use super::exit::Failure;

/// As a word that means the same in every working directory.
pub(super) fn from_root(path: &Path) -> Result<String, Failure> {
    let whole =
        std::path::absolute(path).map_err(|error| Failure::usage(format!("{}: {error}", path.display())))?;
    whole.into_os_string().into_string().map_err(|path| Failure::usage(format!("{path:?} is not UTF-8")))
}

/// For comparing: from the root, and without `..`.
pub(super) fn plain(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for part in std::path::absolute(path).as_deref().unwrap_or(path).components() {
        if part == Component::ParentDir {
            plain.pop();
        } else {
            plain.push(part);
        }
    }
    plain
}
