//! Small text files on the mail volume that record deletions and renames of accounts for all nodes.

use std::path::{Path, PathBuf};

use model::AccountId;
use nfs_compat::Fs;

use crate::accounts::homes::files;

const NOTE_BYTES_MAX: u64 = 4096;

/// Reads the lines of a small file, bypassing the NFS client cache. A missing file has no lines.
pub(crate) fn read_note(fs: &dyn Fs, path: &Path) -> nfs_compat::Result<Vec<String>> {
    fs.revalidate(path)?;
    match fs.read(path, NOTE_BYTES_MAX) {
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        bytes => Ok(String::from_utf8_lossy(&bytes?).lines().map(str::to_owned).collect()),
    }
}

pub(crate) fn write_note(
    fs: &dyn Fs,
    directory: &Path,
    name: &str,
    lines: &[&str],
) -> nfs_compat::Result<()> {
    fs.create_dir_all(directory)?;
    nfs_compat::publish(fs, directory, name, format!("{}\n", lines.join("\n")).as_bytes())
}

/// Lists the files in a directory, except temporary ones. A missing directory is treated as empty.
pub(crate) fn list_notes(fs: &dyn Fs, directory: &Path) -> nfs_compat::Result<Vec<PathBuf>> {
    fs.revalidate(directory)?;
    let names =
        files::names(fs, directory)?.into_iter().filter(|name| !nfs_compat::publish::is_temporary(name));
    Ok(names.map(|name| directory.join(name)).collect())
}

/// The greatest UIDVALIDITY of the deleted accounts with this id; 0 if there were none. Blocking.
pub fn uid_validity_of(fs: &dyn Fs, notes: &Path, account: AccountId) -> nfs_compat::Result<u32> {
    Ok(read_note(fs, &notes.join(account.to_string()))?
        .get(1)
        .and_then(|line| line.parse().ok())
        .unwrap_or(0))
}
