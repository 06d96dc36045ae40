//! The journals of all accounts in a mail tree, for who has to know how far they go without a witness to ask.

use std::path::{Path, PathBuf};

use anyhow::Result;
use nfs_compat::{EntryKind, Fs};

/// Directories below the mail root that are looked into for accounts.
const DEPTH_MAX: u32 = 16;
/// Ours, a Maildir's, and a filesystem's own.
const NO_HOMES: [&str; 7] = [".roost", "cur", "new", "tmp", "lost+found", ".snapshot", ".zfs"];
/// Accounts between two words about how far it is.
pub const SAY_EVERY: u64 = 1000;

/// Is shown a home, and the directory of its journal.
pub type Visit<'a> = &'a mut dyn FnMut(&Path, &Path) -> Result<()>;

/// In the order of their names.
pub fn each(fs: &dyn Fs, root: &Path, visit: Visit<'_>) -> Result<()> {
    look_into(fs, root, DEPTH_MAX, visit)
}

/// That of the account whose home this is.
pub fn of(home: &Path) -> PathBuf {
    home.join(".roost").join("j")
}

fn look_into(fs: &dyn Fs, directory: &Path, depth: u32, visit: Visit<'_>) -> Result<()> {
    let journal = of(directory);
    if fs.exists(&journal)? {
        return visit(directory, &journal);
    }
    if depth == 0 {
        return Ok(());
    }
    let mut entries = fs.read_dir(directory)?;
    entries.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    for entry in entries {
        let is_other = NO_HOMES.iter().any(|name| entry.name == *name);
        match entry.kind {
            EntryKind::Directory if !is_other => {
                look_into(fs, &directory.join(&entry.name), depth - 1, visit)?
            }
            EntryKind::Directory | EntryKind::File | EntryKind::Other => {}
        }
    }
    Ok(())
}
