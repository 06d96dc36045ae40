//! The hold keeps bodies that were removed from their mailbox while a snapshot may still read them (L-UN,
//! J8).
//!
//! It has one directory (slot) per minute, and a sweep removes whole slots. Files that must stay longer move
//! to the day's first slot, which limits the number of directories. A slot contains files named `BASE`, or
//! `BASE:N` if that name was taken, and directories named `mailbox-ID`.
//!
//! Invariants:
//! - A rename never overwrites an existing name (L-FN1).
//! - A sweep never unlinks a live message. A body that a stale owner moved here by mistake stays until it is
//!   moved back.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use model::MailboxId;
use nfs_compat::{DirEntry, EntryKind, Fs, Result};
use parking_lot::{Mutex, RwLock};

use super::across_volumes::rename_or_copy;
use super::missing;
use crate::destroy;

const SLOT_S: i64 = 60;
const SLOTS_PER_DAY: i64 = 24 * 60;
const NO_SLOT: i64 = -1;
/// Maximum number of files moved per sweep, because a sweep delays mail.
const MOVES_MAX: usize = 1000;
/// Maximum number of cached paths.
const KNOWN_MAX: usize = 100_000;

pub(super) struct Hold {
    fs: Arc<dyn Fs>,
    directory: PathBuf,
    /// The slot whose directory is known to exist.
    slot: AtomicI64,
    /// Cached paths, by base, of all files in directories where a lookup succeeded. Lookups tend to cluster.
    known: Mutex<HashMap<String, PathBuf>>,
    /// Read-locked while searching the slots, and write-locked while moving files between them.
    moving: RwLock<()>,
}

impl Hold {
    pub(super) fn new(fs: Arc<dyn Fs>, directory: PathBuf) -> Self {
        Self {
            fs,
            directory,
            slot: AtomicI64::new(NO_SLOT),
            known: Mutex::default(),
            moving: RwLock::default(),
        }
    }

    /// Moves a message file into the hold, named after its base.
    pub(super) fn move_in(&self, from: &Path, base: &str, now_unix_s: i64) -> Result<()> {
        let to = self.free_name(&self.slot(now_unix_s)?, base, ':')?;
        let taken = rename_or_copy(&*self.fs, from, &to);
        if taken.is_err() {
            self.slot.store(NO_SLOT, Ordering::Relaxed);
        }
        taken
    }

    /// Moves a whole mailbox directory into the hold.
    pub(super) fn move_in_directory(&self, from: &Path, id: MailboxId, now_unix_s: i64) -> Result<()> {
        let to = self.free_name(&self.slot(now_unix_s)?, &format!("mailbox-{id}"), '-')?;
        rename_or_copy(&*self.fs, from, &to)
    }

    fn free_name(&self, slot: &Path, name: &str, before_number: char) -> Result<PathBuf> {
        let mut free = slot.join(name);
        let mut again = 1;
        while self.fs.exists(&free)? {
            again += 1;
            free = slot.join(format!("{name}{before_number}{again}"));
        }
        Ok(free)
    }

    fn slot(&self, now_unix_s: i64) -> Result<PathBuf> {
        let number = now_unix_s.max(0) / SLOT_S;
        let slot = self.directory.join(format!("{number:012}"));
        if self.slot.load(Ordering::Relaxed) != number {
            if !self.fs.exists(&slot)? {
                self.fs.create_dir_all(&slot)?;
            }
            self.slot.store(number, Ordering::Relaxed);
        }
        Ok(slot)
    }

    fn slots(&self) -> Result<Vec<(i64, PathBuf)>> {
        let entries = match self.fs.read_dir(&self.directory) {
            Err(error) if error.is_not_found() => return Ok(Vec::new()),
            entries => entries?,
        };
        let number = |name: &std::ffi::OsStr| name.to_str().and_then(|name| name.parse::<i64>().ok());
        let slots =
            entries.iter().filter_map(|entry| Some((number(&entry.name)?, self.directory.join(&entry.name))));
        Ok(slots.collect())
    }

    /// Finds a body, either directly in a slot or inside a mailbox directory.
    pub(super) fn find(&self, base: &str) -> Result<PathBuf> {
        let known = self.known.lock().get(base).cloned();
        if let Some(path) = known
            && self.fs.exists(&path)?
        {
            return Ok(path);
        }
        let _still = self.moving.read();
        self.search(base)?.ok_or_else(|| missing("find message", &self.directory.join(base)))
    }

    fn search(&self, base: &str) -> Result<Option<PathBuf>> {
        for (_, slot) in self.slots()? {
            let entries = match self.fs.read_dir(&slot) {
                Err(error) if error.is_not_found() => continue,
                entries => entries?,
            };

            let (mailboxes, files): (Vec<_>, Vec<_>) =
                entries.into_iter().partition(|entry| entry.kind == EntryKind::Directory);
            let named = files.iter().filter_map(|entry| entry.name.to_str());
            let alone = named.map(|name| (base_of(name).to_owned(), slot.join(name))).collect();
            if let Some(path) = self.cache_on_hit(alone, base) {
                return Ok(Some(path));
            }

            for mailbox in mailboxes {
                let all = self.list_mailbox(&slot.join(&mailbox.name))?;
                if let Some(path) = self.cache_on_hit(all, base) {
                    return Ok(Some(path));
                }
            }
        }
        Ok(None)
    }

    /// If `all` contains `base`, caches all of its paths and returns the match.
    fn cache_on_hit(&self, all: HashMap<String, PathBuf>, base: &str) -> Option<PathBuf> {
        let path = all.get(base)?.clone();
        let mut known = self.known.lock();
        if known.len() + all.len() > KNOWN_MAX {
            known.clear();
        }
        known.extend(all);
        Some(path)
    }

    /// Returns the subset of `bases` that is in the hold, including inside mailbox directories.
    pub(super) fn find_all(&self, bases: &HashSet<Arc<str>>) -> Result<HashSet<Arc<str>>> {
        let _still = self.moving.read();
        Ok(self.listed_files(bases)?.into_keys().collect())
    }

    /// Whether the file server has one of `bases` in the hold now. A listing can be a minute old.
    pub(super) fn has_any(&self, bases: &HashSet<Arc<str>>) -> Result<bool> {
        let _still = self.moving.read();
        for path in self.listed_files(bases)?.values() {
            self.fs.revalidate(path)?;
            if self.fs.exists(path)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// A file for each of `bases` that the listings show. Lists each directory once. The caller must hold `moving`.
    fn listed_files(&self, bases: &HashSet<Arc<str>>) -> Result<BTreeMap<Arc<str>, PathBuf>> {
        let file_of = |directory: &Path, entry: &DirEntry| {
            let base = bases.get(base_of(entry.name.to_str()?))?;
            Some((Arc::clone(base), directory.join(&entry.name)))
        };

        let mut held = BTreeMap::new();
        for (_, slot) in self.slots()? {
            let entries = match self.fs.read_dir(&slot) {
                Err(error) if error.is_not_found() => continue,
                entries => entries?,
            };
            for entry in entries {
                if entry.kind != EntryKind::Directory {
                    held.extend(file_of(&slot, &entry));
                    continue;
                }

                for part in ["cur", "new", "tmp"] {
                    let directory = slot.join(&entry.name).join(part);
                    let names = match self.fs.read_dir(&directory) {
                        Err(error) if error.is_not_found() => continue,
                        names => names?,
                    };
                    held.extend(names.iter().filter_map(|name| file_of(&directory, name)));
                }
            }
        }
        Ok(held)
    }

    /// All files in a mailbox directory, by their bases.
    fn list_mailbox(&self, mailbox: &Path) -> Result<HashMap<String, PathBuf>> {
        let mut all = HashMap::new();
        for part in ["tmp", "new", "cur"] {
            let directory = mailbox.join(part);
            let entries = match self.fs.read_dir(&directory) {
                Err(error) if error.is_not_found() => continue,
                entries => entries?,
            };
            let named = entries.iter().filter_map(|entry| entry.name.to_str());
            all.extend(named.map(|name| (base_of(name).to_owned(), directory.join(name))));
        }
        Ok(all)
    }

    /// The file of this base in a mailbox directory.
    pub(super) fn find_in_mailbox(&self, mailbox: &Path, base: &str) -> Result<Option<PathBuf>> {
        for part in ["cur", "new", "tmp"] {
            let directory = mailbox.join(part);
            let entries = match self.fs.read_dir(&directory) {
                Err(error) if error.is_not_found() => continue,
                entries => entries?,
            };
            let is_it = |entry: &&DirEntry| entry.name.to_str().is_some_and(|name| is_of(name, base));
            if let Some(entry) = entries.iter().find(is_it) {
                return Ok(Some(directory.join(&entry.name)));
            }
        }
        Ok(None)
    }

    /// Unlinks the files that `may_go` allows from slots that ended before `before_unix_s`. Returns how many
    /// were removed.
    pub(super) fn sweep(&self, before_unix_s: i64, may_go: &dyn Fn(&str) -> bool) -> Result<u64> {
        self.known.lock().clear();
        let mut removed = 0;
        let mut space = MOVES_MAX;
        for (slot, path) in self.slots()? {
            if (slot + 1).saturating_mul(SLOT_S) <= before_unix_s {
                // A purge of a full volume also removes the current slot.
                if self.slot.load(Ordering::Relaxed) == slot {
                    self.slot.store(NO_SLOT, Ordering::Relaxed);
                }
                let swept = self.remove_tree(&path, may_go)?;
                removed += swept.removed;
                if swept.kept > 0 && slot % SLOTS_PER_DAY != 0 && space > 0 {
                    space -= self.move_some(&path, slot - slot % SLOTS_PER_DAY, space)?;
                }
            }
        }
        Ok(removed)
    }

    /// Moves up to `limit` entries to slot `to`. Returns how many were moved.
    fn move_some(&self, from: &Path, to: i64, limit: usize) -> Result<usize> {
        let _moving = self.moving.write();
        let to = self.directory.join(format!("{to:012}"));
        if !self.fs.exists(&to)? {
            self.fs.create_dir_all(&to)?;
        }

        let entries = self.fs.read_dir(from)?;
        for entry in entries.iter().take(limit) {
            let name = entry.name.to_string_lossy();
            let free = match entry.kind {
                EntryKind::Directory => self.free_name(&to, &name, '-')?,
                EntryKind::File | EntryKind::Other => self.free_name(&to, base_of(&name), ':')?,
            };
            ignore_missing(self.fs.rename(&from.join(&entry.name), &free))?;
        }

        self.fs.sync_dir(&to)?;
        ignore_missing(self.fs.sync_dir(from))?;
        if entries.len() <= limit {
            ignore_missing(self.fs.remove_dir(from))?;
        }
        Ok(entries.len().min(limit))
    }

    fn remove_tree(&self, directory: &Path, may_go: &dyn Fn(&str) -> bool) -> Result<Swept> {
        let mut swept = Swept::default();
        for entry in self.fs.read_dir(directory)? {
            let path = directory.join(&entry.name);
            if entry.kind == EntryKind::Directory {
                swept.add(self.remove_tree(&path, may_go)?);
            } else if may_go(base_of(&entry.name.to_string_lossy())) {
                swept.removed += u64::from(ignore_missing(destroy::unlink_released(&*self.fs, &path))?);
            } else {
                swept.kept += 1;
            }
        }

        if swept.kept == 0 {
            // Sync first, so that a file moved out of here is not lost with the directory in a power failure.
            ignore_missing(self.fs.sync_dir(directory))?;
            ignore_missing(self.fs.remove_dir(directory))?;
        }
        Ok(swept)
    }
}

/// File counts from sweeping a directory.
#[derive(Default)]
struct Swept {
    removed: u64,
    kept: u64,
}

impl Swept {
    fn add(&mut self, other: Self) {
        self.removed += other.removed;
        self.kept += other.kept;
    }
}

/// Maps a not-found error to false, because another owner may be sweeping concurrently.
fn ignore_missing(removed: Result<()>) -> Result<bool> {
    match removed {
        Ok(()) => Ok(true),
        Err(error) if error.is_not_found() => Ok(false),
        Err(error) => Err(error),
    }
}

/// The base of a file's name: up to the colon.
fn base_of(name: &str) -> &str {
    name.split_once(':').map_or(name, |(base, _)| base)
}

fn is_of(name: &str, base: &str) -> bool {
    base_of(name) == base
}
