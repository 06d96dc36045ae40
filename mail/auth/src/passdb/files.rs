//! Reads passwd-files. Where the node is denied, the helper of `node.passwd_user` reads them instead.

use std::ffi::OsString;
use std::io;
use std::path::Path;

use nfs_compat::{Error, ErrorKind, Fs, Result};
use pam::files::FileReader;
pub(super) use pam::files::FileStamp;

pub(super) fn stamp(fs: &dyn Fs, path: &Path) -> Result<FileStamp> {
    let own = fs.metadata(path);
    let own =
        own.map(|found| FileStamp { modified: found.modified, length: found.length, inode: found.inode });
    or_by_helper(own, path, FileReader::stamp)
}

pub(super) fn read(fs: &dyn Fs, path: &Path, bytes_max: u64) -> Result<Vec<u8>> {
    or_by_helper(fs.read(path, bytes_max), path, FileReader::read)
}

pub(super) fn names_in(fs: &dyn Fs, directory: &Path) -> Result<Vec<OsString>> {
    let own = fs.read_dir(directory).map(|entries| entries.into_iter().map(|entry| entry.name).collect());
    or_by_helper(own, directory, FileReader::names_in)
}

/// Fails unless a passwd-file can be read.
pub fn check_readable(fs: &dyn Fs, path: &Path) -> Result<()> {
    or_by_helper(fs.open(path).map(drop), path, |reader, path| reader.read(path).map(drop))
}

fn or_by_helper<T>(
    own: Result<T>,
    path: &Path,
    ask: impl FnOnce(&FileReader, &Path) -> io::Result<T>,
) -> Result<T> {
    match (own, pam::files::reader()) {
        (Err(error), Some(reader)) if error.kind == ErrorKind::NotPermitted => {
            ask(reader, path).map_err(|source| Error::new(error.operation, path, source))
        }
        (own, _) => own,
    }
}
