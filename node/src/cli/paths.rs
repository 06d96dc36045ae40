//! Normalizes paths that the client passes to a node.
//!
//! Invariant: no file is accessed, because the node that uses the path may be on another host.

use std::path::{Component, Path, PathBuf};

use crate::admin::AdminError;

/// Makes the path absolute and returns it as a command argument.
pub(super) fn absolute_argument(path: &Path) -> Result<String, AdminError> {
    let whole = std::path::absolute(path)
        .map_err(|error| AdminError::usage(format!("{}: {error}", path.display())))?;
    whole.into_os_string().into_string().map_err(|path| AdminError::usage(format!("{path:?} is not UTF-8")))
}

/// Makes the path absolute and resolves `..` lexically, for comparisons.
pub(super) fn normalize(path: &Path) -> PathBuf {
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
