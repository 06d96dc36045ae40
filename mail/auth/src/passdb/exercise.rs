//! What must hold for whatever stands in a passwd-file, as one function: fuzzing and the tests call it.

use std::path::PathBuf;
use std::sync::Arc;

use nfs_compat::{Fs, SimFs};

use super::{NoStorage, Passdb as _, PasswdFile, PasswdFileOptions};
use crate::scheme::Scheme;

/// Reads `data` as the file, behind a line that is sound.
///
/// # Panics
/// When a promise of this room is broken: reading ends, and a broken line costs no other user anything.
pub fn passwd_file(data: &[u8]) {
    let (fs, path) = (SimFs::new(1), PathBuf::from("/users"));
    let text = [b"first@example.org:{PLAIN}secret\n", data].concat();
    fs.create(&path).and_then(|file| file.write_at(&text, 0)).unwrap_or_else(|error| panic!("{error}"));
    let options = PasswdFileOptions { path, default_scheme: Scheme::Crypt };
    let users = PasswdFile::new(options, Some("example.org"), Arc::new(fs), Arc::new(NoStorage))
        .users()
        .unwrap_or_default();
    assert!(users.iter().any(|listed| listed.user.to_string() == "first@example.org"));
}
