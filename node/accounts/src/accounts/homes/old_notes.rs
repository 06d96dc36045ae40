//! The adapter for release 0.2.0, which keeps renames and deletions in note files.
//!
//! The notes are read into the catalog, and the catalog is copied back to them. A node of that release can
//! therefore serve the same tree, and a site can roll back.
//!
//! - `renamed/ID`: a user name and its account's key. A copy has a third line, which 0.2.0 ignores.
//! - `deleted/ID`: the time of the last deletion that was carried out, and the greatest UIDVALIDITY.
//! - `deleted/owed-SITE/*`, `users/ID`: only read, for the names in them.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use auth::UserName;
use catalog::{Catalog, DeletionCause, Entry, Naming, NamingCause, Table};
use model::AccountId;
use model::user::account_id;
use nfs_compat::{Error, Fs, Metadata, Result};
use store::paths;

use super::notes::{list_notes, read_note, write_note};

const COPY_PREFIX: &str = "from the catalog: ";

pub(super) struct OldNotes {
    fs: Arc<dyn Fs>,
    renamed_directory: WatchedDirectory,
    deleted_directory: WatchedDirectory,
    renamed: HashMap<UserName, RenameNote>,
    /// [`Table::names_version`] when the names were last copied.
    copied_version: Option<u64>,
    /// A deletion note has no name, so it is read when the account's key turns up.
    deleted: HashSet<AccountId>,
}

#[derive(Clone, PartialEq, Eq)]
struct RenameNote {
    key: UserName,
    /// `None` if release 0.2.0 wrote the note.
    copy_of: Option<Naming>,
}

#[derive(Clone, Copy, Default)]
struct DeletionNote {
    at_us: u64,
    uid_validity: u32,
}

struct WatchedDirectory {
    path: PathBuf,
    seen: Option<Metadata>,
}

impl WatchedDirectory {
    /// The new metadata, if the directory has changed.
    fn change(&self, fs: &dyn Fs) -> Result<Option<Metadata>> {
        fs.revalidate(&self.path)?;
        match fs.fresh_dir_metadata(&self.path) {
            Err(error) if error.is_not_found() => Ok(None),
            now => Ok(Some(now?).filter(|now| self.seen.as_ref() != Some(now))),
        }
    }
}

impl OldNotes {
    pub(super) fn new(fs: Arc<dyn Fs>, root: &Path) -> Self {
        Self {
            fs,
            renamed_directory: WatchedDirectory { path: paths::renamed(root), seen: None },
            deleted_directory: WatchedDirectory { path: paths::deleted(root), seen: None },
            renamed: HashMap::new(),
            copied_version: None,
            deleted: HashSet::new(),
        }
    }

    /// Merges what the notes say and the catalog lacks.
    pub(super) fn import(&mut self, catalog: &Catalog) -> Result<()> {
        if let Some(now) = self.deleted_directory.change(&*self.fs)? {
            merge(catalog, self.read_deletions(catalog)?)?;
            self.deleted_directory.seen = Some(now);
        }

        if let Some(now) = self.renamed_directory.change(&*self.fs)? {
            self.read_renames()?;
            // A copy is written after its entry, which may be newer than the last refresh.
            catalog.refresh()?;
            merge(catalog, self.unknown_renames(catalog)?)?;
            self.renamed_directory.seen = Some(now);
        }
        Ok(())
    }

    fn read_deletions(&mut self, catalog: &Catalog) -> Result<Vec<Entry>> {
        let listed = list_notes(&*self.fs, &self.deleted_directory.path)?;
        catalog.refresh()?;

        let mut entries = Vec::new();
        for path in listed {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if let Some(id) = AccountId::parse_hex(&name) {
                // A repeated deletion is read when the account is next opened or changed.
                if self.deleted.insert(id) {
                    entries.extend(catalog.read().get(id).filter(|entry| entry.applied == 0));
                }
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

    fn deletion_note(&self, id: AccountId) -> Result<DeletionNote> {
        if !self.deleted.contains(&id) {
            return Ok(DeletionNote::default());
        }

        let lines = read_note(&*self.fs, &self.deleted_directory.path.join(id.to_string()))?;
        Ok(DeletionNote {
            at_us: lines.first().and_then(|line| line.parse().ok()).unwrap_or(0),
            uid_validity: lines.get(1).and_then(|line| line.parse().ok()).unwrap_or(0),
        })
    }

    /// Adds what the account's deletion note says to a complete entry.
    pub(super) fn add_deletion(&self, entry: &mut Entry) -> Result<()> {
        let note = self.deletion_note(entry.record.id())?;
        if note.at_us > entry.record.generation() {
            entry.record.delete(note.at_us, None, None, DeletionCause::Command);
        }
        entry.applied = entry.applied.max(note.at_us);
        entry.record.uid_validity = entry.record.uid_validity.max(note.uid_validity);
        Ok(())
    }

    pub(super) fn copy_deletion(&mut self, entry: &Entry) -> Result<()> {
        let id = entry.record.id();
        if entry.applied > self.deletion_note(id)?.at_us {
            let lines = [&*entry.applied.to_string(), &*entry.record.uid_validity.to_string()];
            write_note(&*self.fs, &self.deleted_directory.path, &id.to_string(), &lines)?;
            self.deleted.insert(id);
        }
        Ok(())
    }

    fn read_renames(&mut self) -> Result<()> {
        self.renamed.clear();
        self.copied_version = None;
        for path in list_notes(&*self.fs, &self.renamed_directory.path)? {
            let lines = read_note(&*self.fs, &path)?;
            let name = |line: usize| {
                let name = lines.get(line).and_then(|name| UserName::parse(name, None).ok());
                let what = "it must start with the user's name and the account's name. If `roost account list` \
                            was right before, remove it";
                name.ok_or_else(|| Error::new("read", &path, std::io::Error::other(what)))
            };

            let user = name(0)?;
            let copy_of = lines.get(2).and_then(|line| parse_copy(line, &user));
            self.renamed.insert(user, RenameNote { key: name(1)?, copy_of });
        }
        Ok(())
    }

    fn unknown_renames(&self, catalog: &Catalog) -> Result<Vec<Entry>> {
        // Release 0.2.0 puts the time of a rename into the successor's key. The notes are as of the latest one.
        let originals = self.renamed.values().filter(|note| note.copy_of.is_none());
        let times = originals.filter_map(|note| note.key.local().rsplit_once('~')?.1.parse::<u64>().ok());
        let as_of_us = times.max().unwrap_or(0);

        let mut entries = Vec::new();
        for (user, note) in &self.renamed {
            if catalog.read().renamed(user) == Some(&note.key) {
                continue;
            }

            let mut entry = catalog.read().entry(&note.key);
            self.add_deletion(&mut entry)?;
            let record = &mut entry.record;
            match &note.copy_of {
                Some(naming) if record.namings.last() >= Some(naming) => continue,
                Some(naming) => record.namings.extend([naming.clone()]),
                None => {
                    let known_us = record.named_at_us().max(catalog.read().named(user).record.named_at_us());
                    record.claim(user.clone(), as_of_us.max(known_us + 1), NamingCause::Imported);
                }
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    pub(super) fn copy_renames(&mut self, catalog: &Catalog) -> Result<()> {
        let version = catalog.read().names_version();
        if self.copied_version == Some(version) {
            return Ok(());
        }
        // Do not overwrite a rename that is not in the catalog yet.
        self.import(catalog)?;

        let outdated = self.outdated_renames(&catalog.read());
        for (key, naming) in outdated {
            let user = naming.name.clone();
            let copy = format!("{COPY_PREFIX}{} {}", naming.generation, naming.at_us);
            let lines = [user.as_str(), key.as_str(), &copy];
            write_note(&*self.fs, &self.renamed_directory.path, &account_id(&user).to_string(), &lines)?;
            self.renamed.insert(user, RenameNote { key, copy_of: Some(naming) });
        }
        self.copied_version = Some(version);
        Ok(())
    }

    /// The namings that have no copy, by their accounts' keys.
    fn outdated_renames(&self, table: &Table) -> HashMap<UserName, Naming> {
        let mut outdated = HashMap::new();
        for user in table.renamed_names() {
            let note = self.renamed.get(user).filter(|note| note.copy_of.is_some());
            if note.map(|note| &note.key) == table.renamed(user) {
                continue;
            }

            let mut record = table.named(user).record;
            if let Some(naming) = record.namings.pop_last() {
                outdated.insert(record.key, Naming { cause: NamingCause::Imported, ..naming });
            }
        }
        outdated
    }
}

fn parse_copy(line: &str, user: &UserName) -> Option<Naming> {
    let (generation, at_us) = line.strip_prefix(COPY_PREFIX)?.split_once(' ')?;
    Some(Naming {
        generation: generation.parse().ok()?,
        at_us: at_us.parse().ok()?,
        name: user.clone(),
        cause: NamingCause::Imported,
    })
}

/// Mail stays readable on a volume that is full or read-only.
fn merge(catalog: &Catalog, entries: Vec<Entry>) -> Result<()> {
    match catalog.write(entries.clone()) {
        Err(error) if error.is_unwritable() => catalog.include(entries),
        written => written?,
    }
    Ok(())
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
