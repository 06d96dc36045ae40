//! Fuzz target for the passwd-file driver, shared by the fuzzer and the tests.

use std::path::PathBuf;
use std::sync::Arc;

use nfs_compat::{Fs, SimFs};

use super::{NoStorage, Passdb as _, PasswdFile, PasswdFileOptions};
use crate::scheme::Scheme;

/// Loads a passwd-file that consists of one valid line followed by `data`.
///
/// # Panics
/// If the valid user is not listed. Parsing must terminate, and a broken line must not affect other users.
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
