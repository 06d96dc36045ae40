//! Moves files between a store and the hold, which is in the home and so may be on another volume.
//!
//! Invariant: nothing is removed before its copy is durable. A crash can leave both.

use std::io::ErrorKind::CrossesDevices;
use std::path::Path;

use nfs_compat::{EntryKind, Error, Fs, IfPresent as _, Result, link_or_copy};

use super::maildir::ID_FILE;
use crate::destroy;

pub(super) fn crosses_volumes(error: &Error) -> bool {
    error.source.kind() == CrossesDevices
}

/// For a file or a mailbox's directory. `to` must not exist.
pub(super) fn rename_or_copy(fs: &dyn Fs, from: &Path, to: &Path) -> Result<()> {
    match fs.rename(from, to) {
        Err(error) if crosses_volumes(&error) => {}
        renamed => return renamed,
    }

    let kind = if fs.read_link(from).is_ok() { EntryKind::Other } else { fs.metadata(from)?.kind };
    copy(fs, from, to, kind)?;
    fs.sync_dir(to.parent().unwrap_or(to))?;
    remove_copied(fs, from, to, kind)
}

fn copy(fs: &dyn Fs, from: &Path, to: &Path, kind: EntryKind) -> Result<()> {
    match kind {
        EntryKind::File => link_or_copy(fs, from, to),
        EntryKind::Other => fs.symlink(&fs.read_link(from)?, to),
        EntryKind::Directory => {
            fs.create_dir(to)?;
            for entry in fs.read_dir(from)? {
                copy(fs, &from.join(&entry.name), &to.join(&entry.name), entry.kind)?;
            }
            fs.sync_dir(to)
        }
    }
}

/// Fails at a file that has appeared since the copy.
fn remove_copied(fs: &dyn Fs, from: &Path, copy: &Path, kind: EntryKind) -> Result<()> {
    if kind != EntryKind::Directory {
        return destroy::unlink_released(fs, from);
    }

    // Without its id, the rest of a mailbox would be adopted as a new one.
    let mut entries = fs.read_dir(copy)?;
    entries.sort_by_key(|entry| (entry.name == ID_FILE, entry.name == "cur"));
    for entry in entries {
        remove_copied(fs, &from.join(&entry.name), &copy.join(&entry.name), entry.kind).if_present()?;
    }
    fs.remove_dir(from)
}
