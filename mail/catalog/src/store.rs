//! Keeps the catalog on the mail volume, as a directory of immutable files that are named by their contents.
//!
//! The catalog is the merge of all the files. No file is ever changed, so NFS caching can only delay an entry, and
//! a node that has lost its lease can only repeat one.
//!
//! Invariants:
//! - An entry is durable before it is visible.
//! - A file is removed only after its entries are durable in another.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use nfs_compat::{Error, Fs, IfPresent as _, Result, publish};
use parking_lot::{Mutex, RecursiveRwLock, RecursiveRwLockReadGuard};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::coding::{self, DecodeError};
use crate::{Entry, Table};

const SUFFIX: &str = ".entries";
/// Small files are combined once there are more than this.
const SMALL_FILES_MAX: usize = 32;
/// A file with this many entries is not small. This bounds the cost of combining files, and of reading one.
const FULL_FILE_ENTRIES: usize = 4096;
const FILE_BYTES_MAX: u64 = 1 << 30;
/// How often the directory is listed again because another node has combined files meanwhile.
const LISTINGS_MAX: usize = 8;
/// Two changes this close together may leave the directory the same time.
const SAME_TICK: Duration = Duration::from_secs(2);

/// The accounts of a site.
pub type Catalog = Store<Table>;

/// What a [`Store`] holds in memory. Merging is commutative, associative and idempotent.
pub trait Merging: Default {
    type Entry: Clone + Serialize + DeserializeOwned;

    /// The result of merging the entry, or `None` if that would change nothing.
    fn merged(&self, entry: Self::Entry) -> Option<Self::Entry>;
    /// Returns whether anything changed.
    fn merge(&mut self, entry: Self::Entry) -> bool;
    /// All entries, in an order that is the same on every node.
    fn sorted(&self) -> Vec<Self::Entry>;
}

impl Merging for Table {
    type Entry = Entry;

    fn merged(&self, entry: Entry) -> Option<Entry> {
        Self::merged(self, entry)
    }

    fn merge(&mut self, entry: Entry) -> bool {
        Self::merge(self, entry)
    }

    fn sorted(&self) -> Vec<Entry> {
        let mut entries: Vec<Entry> = self.entries().collect();
        entries.sort_by(|one, other| one.record.key.cmp(&other.record.key));
        entries
    }
}

pub struct Store<T> {
    fs: Arc<dyn Fs>,
    directory: PathBuf,
    table: RecursiveRwLock<T>,
    /// The files that the table includes, with their numbers of entries. Locked while files are read.
    files: Mutex<BTreeMap<String, usize>>,
    changes: watch::Sender<()>,
    has_found_damage: AtomicBool,
    listed: Mutex<Option<ListedTime>>,
}

/// A time of the directory, and when the first and the last listing with that time began.
#[derive(Clone, Copy)]
struct ListedTime {
    modified: SystemTime,
    first: Instant,
    last: Instant,
}

impl<T: Merging> Store<T> {
    /// Reads all files. Blocking.
    pub fn open(fs: Arc<dyn Fs>, directory: PathBuf) -> Result<Self> {
        let catalog = Self {
            fs,
            directory,
            table: RecursiveRwLock::default(),
            files: Mutex::default(),
            changes: watch::Sender::new(()),
            has_found_damage: AtomicBool::new(false),
            listed: Mutex::default(),
        };
        catalog.refresh()?;
        Ok(catalog)
    }

    /// The entries in memory. Drop the guard before any I/O and before a write.
    pub fn read(&self) -> RecursiveRwLockReadGuard<'_, T> {
        self.table.read()
    }

    /// Signals each change of the table.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Whether a damaged file was found since the last call, so that entries may be missing.
    pub fn take_damage(&self) -> bool {
        self.has_found_damage.swap(false, Ordering::AcqRel)
    }

    /// Durably merges the entries. They become visible together. Blocking.
    pub fn write(&self, entries: impl IntoIterator<Item = T::Entry>) -> Result<()> {
        let changed: Vec<T::Entry> =
            entries.into_iter().filter_map(|entry| self.read().merged(entry)).collect();
        let written = self.write_files(&changed)?;

        self.include(changed);
        self.files.lock().extend(written);
        Ok(())
    }

    /// Makes entries durable that were only [included](Self::include). Blocking.
    pub fn save(&self, entries: &[T::Entry]) -> Result<()> {
        let written = self.write_files(entries)?;
        self.files.lock().extend(written);
        Ok(())
    }

    fn write_files(&self, entries: &[T::Entry]) -> Result<BTreeMap<String, usize>> {
        entries.chunks(FULL_FILE_ENTRIES).map(|chunk| Ok((self.write_file(chunk)?, chunk.len()))).collect()
    }

    /// Merges entries without writing them, because they are durable elsewhere or can be found again.
    pub fn include(&self, entries: Vec<T::Entry>) {
        let mut table = self.table.write();
        let mut has_changed = false;
        for entry in entries {
            has_changed |= table.merge(entry);
        }
        drop(table);

        if has_changed {
            self.changes.send_replace(());
        }
    }

    /// Like [`Self::refresh`], with one file call if the directory has not changed for some seconds. Blocking.
    pub fn refresh_if_changed(&self, now: impl Fn() -> Instant) -> Result<()> {
        let Some(directory) = self.fs.fresh_dir_metadata(&self.directory).if_present()? else {
            return self.refresh();
        };
        let modified = directory.modified;
        let last = now();

        let listed = self.listed.lock().filter(|listed| listed.modified == modified);
        if listed.is_some_and(|listed| listed.last >= listed.first + SAME_TICK) {
            return Ok(());
        }

        self.refresh()?;
        *self.listed.lock() =
            Some(ListedTime { modified, first: listed.map_or(last, |listed| listed.first), last });
        Ok(())
    }

    /// Reads what other nodes have written. Blocking.
    pub fn refresh(&self) -> Result<()> {
        let mut files = self.files.lock();
        for _ in 1..LISTINGS_MAX {
            match self.read_new_files(&mut files) {
                Err(error) if error.is_not_found() => {}
                result => return result,
            }
        }
        self.read_new_files(&mut files)
    }

    fn read_new_files(&self, files: &mut BTreeMap<String, usize>) -> Result<()> {
        self.fs.revalidate(&self.directory)?;
        let listed = match self.fs.read_dir(&self.directory) {
            Err(error) if error.is_not_found() => Vec::new(),
            listed => listed?,
        };

        let mut present = BTreeMap::new();
        let names = listed.into_iter().filter_map(|entry| entry.name.into_string().ok());
        for name in names.filter(|name| name.ends_with(SUFFIX)) {
            if !files.contains_key(&name) {
                let entries = self.read_file(&name)?;
                files.insert(name.clone(), entries.len());
                self.include(entries);
            }
            present.insert(name.clone(), files[&name]);
        }
        *files = present;
        Ok(())
    }

    /// A damaged file has no entries.
    fn read_file(&self, name: &str) -> Result<Vec<T::Entry>> {
        let path = self.directory.join(name);
        match coding::decode(&self.fs.read(&path, FILE_BYTES_MAX)?) {
            Ok(entries) => Ok(entries),
            Err(error @ DecodeError::Newer(_)) => {
                Err(Error::new("read", &path, std::io::Error::other(error)))
            }
            Err(DecodeError::Damaged) => {
                tracing::error!(file = %path.display(), "a catalog file is damaged; its entries are rebuilt from the homes and the peer sites");
                self.has_found_damage.store(true, Ordering::Release);
                // If this fails, the next start only reports the file again.
                let _ = self.fs.rename(&path, &path.with_extension("damaged"));
                Ok(Vec::new())
            }
        }
    }

    fn write_file(&self, entries: &[T::Entry]) -> Result<String> {
        let bytes = coding::encode(entries).map_err(|error| Error::new("write", &self.directory, error))?;
        let name = format!("{}{SUFFIX}", &blake3::hash(&bytes).to_hex()[..32]);
        match publish(&*self.fs, &self.directory, &name, &bytes) {
            Err(error) if error.is_not_found() => self.fs.create_dir_all(&self.directory)?,
            published => return published.map(|()| name),
        }
        publish(&*self.fs, &self.directory, &name, &bytes).map(|()| name)
    }

    /// Combines the small files, if there are many. Any node may do so at any time. Blocking.
    pub fn compact(&self) -> Result<()> {
        let mut small = self.files.lock().clone();
        small.retain(|_, entries| *entries < FULL_FILE_ENTRIES);
        if small.len() <= SMALL_FILES_MAX {
            return Ok(());
        }

        let mut combined = T::default();
        for name in small.keys() {
            let entries = match self.read_file(name) {
                // Another node is ahead.
                Err(error) if error.is_not_found() => return self.refresh(),
                entries => entries?,
            };
            for entry in entries {
                combined.merge(entry);
            }
        }

        // A fixed order gives equal contents one name, so two nodes cannot remove each other's result.
        let entries = combined.sorted();
        let kept = self.write_file(&entries)?;
        small.remove(&kept);
        self.files.lock().insert(kept, entries.len());
        self.remove_files(small.keys())
    }

    /// Writes the table anew, if most entries in the files were replaced by later ones. The table has `current`
    /// entries. Any node may do so at any time. Blocking.
    pub fn drop_replaced(&self, current: usize) -> Result<()> {
        let old = self.files.lock().clone();
        if old.values().sum::<usize>() <= 2 * current + FULL_FILE_ENTRIES {
            return Ok(());
        }

        let entries = self.read().sorted();
        let written = self.write_files(&entries)?;
        self.files.lock().extend(written.clone());
        self.remove_files(old.keys().filter(|name| !written.contains_key(*name)))
    }

    fn remove_files<'a>(&self, names: impl Iterator<Item = &'a String>) -> Result<()> {
        for name in names {
            match self.fs.unlink_auxiliary(&self.directory.join(name)) {
                Err(error) if !error.is_not_found() => return Err(error),
                Ok(()) | Err(_) => self.files.lock().remove(name),
            };
        }
        Ok(())
    }
}
