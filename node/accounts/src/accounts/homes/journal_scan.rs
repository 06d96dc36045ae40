//! Finds the journals of all accounts in a mail tree, so that missing or outdated witnesses can be rebuilt
//! from them, and so can the account catalog.

use std::path::{Path, PathBuf};

use anyhow::Result;
use nfs_compat::{EntryKind, Fs};
use store::destroy::{DELETED_PREFIX, MOVE_PREFIX};

/// Maximum search depth below the mail root.
const DEPTH_MAX: u32 = 16;
/// Directories that belong to Roost, a Maildir or the filesystem, and hold no homes.
const SKIPPED_DIRS: [&str; 7] = [".roost", "cur", "new", "tmp", "lost+found", ".snapshot", ".zfs"];
/// Begin the names of directories with files that a move or a deletion has taken out of use.
const SKIPPED_PREFIXES: [&str; 4] = [MOVE_PREFIX, DELETED_PREFIX, "roost-removing-", "roost-unused-"];
/// Number of accounts between progress messages.
pub const PROGRESS_EVERY: u64 = 1000;

/// Callback that receives a home and its journal directory.
pub type JournalVisitor<'a> = &'a mut dyn FnMut(&Path, &Path) -> Result<()>;

/// Visits every home with a journal below `root`, in name order.
pub fn for_each(fs: &dyn Fs, root: &Path, visit: JournalVisitor<'_>) -> Result<()> {
    scan_dir(fs, root, DEPTH_MAX, IfForbidden::Fail, visit)
}

/// Like [`for_each`], but passes over the directories that this node may not read, and so cannot have served.
pub fn for_each_readable(fs: &dyn Fs, root: &Path, visit: JournalVisitor<'_>) -> Result<()> {
    scan_dir(fs, root, DEPTH_MAX, IfForbidden::Skip, visit)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum IfForbidden {
    Fail,
    Skip,
}

/// The homes in the catalog. They include those outside the tree, behind symbolic links and inside other homes.
pub fn recorded_homes(catalog: &catalog::Catalog, root: &Path) -> std::collections::BTreeSet<PathBuf> {
    catalog.read().entries().filter_map(|entry| Some(root.join(&entry.stored()?.home))).collect()
}

/// The journal directory of a home.
pub fn journal_dir(home: &Path) -> PathBuf {
    home.join(".roost").join("j")
}

fn scan_dir(
    fs: &dyn Fs,
    directory: &Path,
    depth: u32,
    if_forbidden: IfForbidden,
    visit: JournalVisitor<'_>,
) -> Result<()> {
    let journal = journal_dir(directory);
    let is_skipped = |error: &nfs_compat::Error| {
        if_forbidden == IfForbidden::Skip && error.source.kind() == std::io::ErrorKind::PermissionDenied
    };
    match fs.exists(&journal) {
        Ok(true) => return visit(directory, &journal),
        Err(error) if !is_skipped(&error) => return Err(error.into()),
        Ok(false) | Err(_) => {}
    }
    if depth == 0 {
        return Ok(());
    }

    let mut entries = match fs.read_dir(directory) {
        Err(error) if is_skipped(&error) => return Ok(()),
        entries => entries?,
    };
    entries.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    for entry in entries {
        let is_other = SKIPPED_DIRS.iter().any(|name| entry.name == *name)
            || SKIPPED_PREFIXES
                .iter()
                .any(|start| entry.name.as_encoded_bytes().starts_with(start.as_bytes()));
        match entry.kind {
            EntryKind::Directory if !is_other => {
                scan_dir(fs, &directory.join(&entry.name), depth - 1, if_forbidden, visit)?
            }
            EntryKind::Directory | EntryKind::File | EntryKind::Other => {}
        }
    }
    Ok(())
}
