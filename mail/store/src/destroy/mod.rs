//! The one gate through which message files are destroyed. Clippy refuses `Fs::unlink` anywhere else.
//!
//! An operation, such as a move or a deletion, names a directory and its [`Proof`]. The gate then looks at the files
//! itself, so a bug in the operation leaves mail behind instead of destroying it. Single files go only on the word of
//! the account's owner, through the formats of this crate.
//!
//! Invariant: if one message in a directory is not covered, all of the directory stays.
#![expect(clippy::disallowed_methods, reason = "this is the gate")]

mod present;
#[cfg(test)]
mod tests;

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use model::AccountId;
use nfs_compat::probe::remove_all;
use nfs_compat::{DirEntry, EntryKind, Error, Fs, IfPresent as _, Result};

pub use present::{PresentStore, Removals};

/// Begins the name of a move's own directory, in the source and in the target.
pub const MOVE_PREFIX: &str = "..roost-move-";
/// Begins the name of a directory with a deleted account's files. It stays where its note says.
pub const DELETED_PREFIX: &str = "roost-deleted-";
/// The directory in that one in which the copy grows.
pub const MOVE_STAGING: &str = "files";
/// The directory in which the export for a hand-back grows.
pub const HAND_BACK_STAGING: &str = "..roost-hand-back";

/// Why the messages in a directory may go.
pub enum Proof<'a> {
    /// The deletion of this account is committed. That covers no home with the journal of another.
    Deletion { account: AccountId, journal_in: &'a dyn Fn(&Path) -> Option<AccountId> },
    /// The account has each message in its present store, or has removed it.
    Duplicates(&'a PresentStore<'a>),
}

/// A file or a home that a [`Proof`] does not cover.
#[derive(Debug, PartialEq, Eq)]
pub struct Unproven(pub PathBuf);

impl Proof<'_> {
    /// Returns the first thing in the directory that has to stay. Changes nothing.
    pub fn find_unproven(&self, fs: &dyn Fs, directory: &Path) -> Result<Option<Unproven>> {
        match self {
            Self::Deletion { account, journal_in } => {
                let mut foreign = None;
                walk(fs, directory, &mut |path, entry| {
                    let home = path.parent().unwrap_or(path);
                    if entry.name == ".roost" && journal_in(home).is_some_and(|found| found != *account) {
                        foreign = Some(Unproven(home.to_owned()));
                    }
                    Ok(Descend::Yes)
                })?;
                Ok(foreign)
            }
            Self::Duplicates(present) => present.find_unproven(fs, directory),
        }
    }

    /// Removes the directory, unless it has something that has to stay. A missing directory is no error.
    pub fn destroy(&self, fs: &dyn Fs, directory: &Path) -> Result<Option<Unproven>> {
        let unproven = self.find_unproven(fs, directory)?;
        if unproven.is_none() {
            remove_all(fs, directory).if_present()?;
        }
        Ok(unproven)
    }
}

/// Removes a file or a directory from the copy that a move or a hand-back is writing. No account is served from there.
pub fn remove_staged(fs: &dyn Fs, path: &Path, kind: EntryKind) -> Result<()> {
    let is_staging = |above: &Path| {
        let is_in_move = above.parent().and_then(Path::file_name).is_some_and(is_move_directory);
        above.ends_with(HAND_BACK_STAGING) || (is_in_move && above.ends_with(MOVE_STAGING))
    };
    if !path.ancestors().any(is_staging) {
        return Err(Error::new("remove", path, std::io::Error::other("it is no staged copy")));
    }

    match kind {
        EntryKind::Directory => remove_all(fs, path),
        EntryKind::File | EntryKind::Other => fs.unlink(path),
    }
}

/// Removes a file in which the owner needs no message: each was never committed, is damaged, has a durable copy, or
/// was removed longer ago than its period.
pub(crate) fn unlink_released(fs: &dyn Fs, path: &Path) -> Result<()> {
    fs.unlink(path)
}

/// Whether an entry stays where it is when the place around it moves.
pub fn stays_behind(name: &OsStr) -> bool {
    is_move_directory(name) || name.as_encoded_bytes().starts_with(DELETED_PREFIX.as_bytes())
}

fn is_move_directory(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(MOVE_PREFIX.as_bytes())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Descend {
    Yes,
    No,
}

/// Visits all below a directory, without following links.
fn walk(fs: &dyn Fs, top: &Path, visit: &mut dyn FnMut(&Path, &DirEntry) -> Result<Descend>) -> Result<()> {
    let mut directories = vec![top.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs.read_dir(&directory).if_present()?.unwrap_or_default() {
            let path = directory.join(&entry.name);
            if visit(&path, &entry)? == Descend::Yes && entry.kind == EntryKind::Directory {
                directories.push(path);
            }
        }
    }
    Ok(())
}
