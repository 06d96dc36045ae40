//! Imports the note files in which release 0.2.0 kept renames and deletions.
//!
//! - `renamed/ID`: a user name and its account's key. It is removed once the catalog has it. A note with a third line is
//!   a later release's copy of the catalog.
//! - `deleted/ID`: the time of the last deletion that was carried out, and the greatest UIDVALIDITY. It has no name, so
//!   it stays, and is read when the account's key turns up.
//! - `deleted/owed-SITE/*`, `users/ID`: only read, for the names in them.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use auth::UserName;
use catalog::{Catalog, DeletionCause, Entry, Naming, NamingCause};
use model::AccountId;
use nfs_compat::{Error, Fs, Result};
use store::paths;

use super::notes::{list_notes, read_note};

pub(super) struct OldNotes {
    fs: Arc<dyn Fs>,
    deleted_directory: PathBuf,
    /// The accounts that have a deletion note.
    deleted: HashSet<AccountId>,
}

struct RenameNote {
    user: UserName,
    key: UserName,
}

impl OldNotes {
    /// Merges what the notes say and the catalog lacks.
    pub(super) fn import(fs: Arc<dyn Fs>, root: &Path, catalog: &Catalog) -> Result<Self> {
        let mut notes = Self { fs, deleted_directory: paths::deleted(root), deleted: HashSet::new() };
        let rename_files = list_notes(&*notes.fs, &paths::renamed(root))?;
        let renames = notes.read_renames(&rename_files)?;
        // Another node may have imported and removed the notes meanwhile.
        catalog.refresh()?;

        let mut entries = notes.read_deletions(catalog)?;
        entries.extend(notes.unknown_renames(&renames, catalog)?);
        match catalog.write(entries.clone()) {
            // Mail stays readable on a volume that is full or read-only.
            Err(error) if error.is_unwritable() => catalog.include(entries),
            Err(error) => return Err(error),
            Ok(()) => {
                // A note that stays is recognized at the next start.
                for path in rename_files {
                    let _ = notes.fs.unlink_auxiliary(&path);
                }
                let _ = notes.fs.remove_dir(&paths::renamed(root));
            }
        }
        Ok(notes)
    }

    fn read_deletions(&mut self, catalog: &Catalog) -> Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for path in list_notes(&*self.fs, &self.deleted_directory)? {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if let Some(id) = AccountId::parse_hex(&name) {
                self.deleted.insert(id);
                entries.extend(catalog.read().get(id).filter(|entry| entry.applied == 0));
            } else if name.starts_with("owed-") {
                let keys = names_in(&*self.fs, &path, 1)?;
                entries.extend(keys.iter().map(|key| catalog.read().entry(key)));
            }
        }

        for entry in &mut entries {
            self.add_deletion(entry)?;
        }
        Ok(entries)
    }

    /// Adds what the account's deletion note says to a complete entry.
    pub(super) fn add_deletion(&self, entry: &mut Entry) -> Result<()> {
        let id = entry.record.id();
        if !self.deleted.contains(&id) {
            return Ok(());
        }

        let lines = read_note(&*self.fs, &self.deleted_directory.join(id.to_string()))?;
        let at_us = lines.first().and_then(|line| line.parse().ok()).unwrap_or(0);
        let uid_validity = lines.get(1).and_then(|line| line.parse().ok()).unwrap_or(0);

        if at_us > entry.record.generation() {
            entry.record.delete(at_us, None, None, DeletionCause::Command);
        }
        entry.applied = entry.applied.max(at_us);
        entry.record.uid_validity = entry.record.uid_validity.max(uid_validity);
        Ok(())
    }

    fn read_renames(&self, files: &[PathBuf]) -> Result<Vec<RenameNote>> {
        let mut renames = Vec::new();
        for path in files {
            let lines = read_note(&*self.fs, path)?;
            let name = |line: usize| {
                let name = lines.get(line).and_then(|name| UserName::parse(name, None).ok());
                let what = "it must start with the user's name and the account's name. If `roost account list` \
                            was right before, remove it";
                name.ok_or_else(|| Error::new("read", path, std::io::Error::other(what)))
            };

            if (1..=2).contains(&lines.len()) {
                renames.push(RenameNote { user: name(0)?, key: name(1)? });
            }
        }
        Ok(renames)
    }

    fn unknown_renames(&self, renames: &[RenameNote], catalog: &Catalog) -> Result<Vec<Entry>> {
        // Release 0.2.0 puts the time of a rename into the successor's key. The notes are as of the latest one.
        let times =
            renames.iter().filter_map(|note| note.key.local().rsplit_once('~')?.1.parse::<u64>().ok());
        let as_of_us = times.max().unwrap_or(0);

        let mut entries = Vec::new();
        for RenameNote { user, key } in renames {
            let mut entry = catalog.read().entry(key);
            // A second import would undo a later rename.
            let is_this_note =
                |naming: &Naming| naming.name == *user && naming.cause == NamingCause::Imported;
            if entry.record.namings.iter().any(is_this_note) || catalog.read().renamed(user) == Some(key) {
                continue;
            }

            self.add_deletion(&mut entry)?;
            let known_us = entry.record.named_at_us().max(catalog.read().named(user).record.named_at_us());
            entry.record.claim(user.clone(), as_of_us.max(known_us + 1), NamingCause::Imported);
            entries.push(entry);
        }
        Ok(entries)
    }
}

/// The users that 0.2.0 has recorded, and those with a legal hold. Blocking.
pub fn recorded_users(fs: &dyn Fs, root: &Path) -> Result<Vec<UserName>> {
    Ok([names_in(fs, &paths::recorded_users(root), 0)?, names_in(fs, &paths::holds(root), 0)?].concat())
}

/// The name in one line of each note in a directory.
fn names_in(fs: &dyn Fs, directory: &Path, line: usize) -> Result<Vec<UserName>> {
    let mut names = Vec::new();
    for note in list_notes(fs, directory)? {
        names.extend(read_note(fs, &note)?.get(line).and_then(|name| UserName::parse(name, None).ok()));
    }
    Ok(names)
}
