//! Small text files on the mail volume that all nodes read.

use std::path::{Path, PathBuf};

use nfs_compat::Fs;

use crate::accounts::homes::files;

const NOTE_BYTES_MAX: u64 = 4096;

/// Reads the lines of a small file, bypassing the NFS client cache. A missing file has no lines.
pub fn read_note(fs: &dyn Fs, path: &Path) -> nfs_compat::Result<Vec<String>> {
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
pub fn list_notes(fs: &dyn Fs, directory: &Path) -> nfs_compat::Result<Vec<PathBuf>> {
    fs.revalidate(directory)?;
    let names =
        files::names(fs, directory)?.into_iter().filter(|name| !nfs_compat::publish::is_temporary(name));
    Ok(names.map(|name| directory.join(name)).collect())
}
