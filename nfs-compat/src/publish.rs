//! Atomic, durable creation and replacement of a file.
//!
//! Invariants:
//! - A reader sees either the old or the new contents, even after a crash.
//! - When `publish` returns, the new contents and the name are durable.
//! - The temporary name is derived from the contents. If NFS 3 wrongly lets two hosts win the same exclusive
//!   create, they write identical bytes.
//! - [`is_temporary`] recognizes temporary files left by a crash. The directory's owner may remove them when
//!   no publication is in progress.
#![expect(
    clippy::disallowed_methods,
    reason = "removes only its own temporary file, which may lie among messages"
)]

use std::hash::{DefaultHasher, Hasher as _};
use std::path::{Path, PathBuf};

use crate::{Error, ErrorKind, Fs, Result};

/// Maximum number of temporary names tried. A name can be taken by a leftover from a crash or by a concurrent
/// publication.
pub const TEMPORARY_NAMES_MAX: u32 = 1000;

const SUFFIX: &str = ".new";

/// Writes `bytes` to `name`, replacing any existing file.
///
/// The caller must be entitled to replace the file. Witnessed data is never overwritten (L-FN1).
pub fn publish(fs: &dyn Fs, directory: &Path, name: &str, bytes: &[u8]) -> Result<()> {
    let temporary = stage(fs, directory, name, bytes)?;
    let renamed = fs.rename(&temporary, &directory.join(name));
    discard_if_failed(fs, &temporary, renamed)?;
    fs.sync_dir(directory)
}

/// Writes `bytes` to the new file `name`. If the name is taken, fails with `Exists` and changes nothing.
pub fn publish_new(fs: &dyn Fs, directory: &Path, name: &str, bytes: &[u8]) -> Result<()> {
    let temporary = stage(fs, directory, name, bytes)?;
    let linked = fs.link(&temporary, &directory.join(name));
    discard_if_failed(fs, &temporary, linked)?;
    fs.unlink(&temporary)?;
    fs.sync_dir(directory)
}

/// Replaces a file whose readers verify it and can do without it. This is neither atomic nor durable.
pub fn replace_unsynced(fs: &dyn Fs, path: &Path, bytes: &[u8]) -> Result<()> {
    match fs.unlink_auxiliary(path) {
        Err(error) if !error.is_not_found() => Err(error),
        Ok(()) | Err(_) => fs.create(path)?.write_at(bytes, 0),
    }
}

/// True for the temporary file of a running or interrupted publication.
pub fn is_temporary(name: &str) -> bool {
    let number = name.strip_suffix(SUFFIX).and_then(|rest| rest.rsplit_once('.'));
    number.is_some_and(|(rest, number)| rest.starts_with('.') && number.parse::<u64>().is_ok())
}

/// Writes and syncs a temporary file, and returns its path.
fn stage(fs: &dyn Fs, directory: &Path, name: &str, bytes: &[u8]) -> Result<PathBuf> {
    let mut hasher = DefaultHasher::new();
    hasher.write(bytes);
    let first = hasher.finish();

    for more in 0..TEMPORARY_NAMES_MAX {
        let number = first.wrapping_add(more.into());
        let path = directory.join(format!(".{name}.{number}{SUFFIX}"));
        match fs.create(&path) {
            Ok(file) => {
                let written = file.write_at(bytes, 0).and_then(|()| file.sync());
                discard_if_failed(fs, &path, written)?;
                return Ok(path);
            }
            Err(error) if error.is_exists() => {}
            Err(error) => return Err(error),
        }
    }

    Err(Error {
        kind: ErrorKind::Exists,
        operation: "publish",
        path: directory.join(name),
        source: std::io::Error::other("too many temporary files left behind"),
    })
}

/// Removes the temporary file if `result` is an error, and returns `result`. A failed removal only wastes
/// space.
fn discard_if_failed(fs: &dyn Fs, temporary: &Path, result: Result<()>) -> Result<()> {
    if result.is_err()
        && let Err(error) = fs.unlink(temporary)
    {
        tracing::debug!(%error, "cannot remove a temporary file");
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SimFs;

    #[test]
    fn different_bytes_never_share_a_temporary_file() {
        // Separate volumes simulate two hosts that do not see each other's exclusive create.
        let staged = |bytes: &[u8]| stage(&SimFs::new(1), Path::new("/"), "state", bytes).unwrap();
        assert_ne!(staged(b"one"), staged(b"other"));
        assert_eq!(staged(b"one"), staged(b"one"), "names are deterministic");
    }
}
