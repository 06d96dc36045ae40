//! Where a file of messages lies: in `storage`, where it was written, or on a later shelf that it was moved to ([`super::altmove`]).
//!
//! ```text
//! ROOT/storage/m.N             shelf 0; empty, if the file has left
//! ROOT/alternative             a line that names ALTERNATIVE
//! ALTERNATIVE/storage.1/m.N    odd shelves are on the alternative volume
//! ROOT/storage.2/m.N           even ones are here again
//! ```
//!
//! Invariants
//! - A file that is on several shelves has all its messages on each, at the same offsets: any will do.
//! - What lies at home is read whether or not the alternative storage answers.
//! - A file is missing only if the file servers were asked anew, and the alternative storage was seen. Where that is not mounted
//!   the error is another ([`is_out_of_reach`]), so that nobody takes mail for lost.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use nfs_compat::{Error, File, Fs, Result};

use super::STORAGE;
use crate::format::{lock, missing};

/// Below the store's root. It is there before any file is moved, and stays: an owner that was deposed can still be moving one.
pub(super) const NOTE: &str = "alternative";
pub(super) const NOTE_BYTES_MAX: u64 = 8192;

/// A directory with files of messages.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shelf {
    pub(super) number: u32,
    pub(super) directory: PathBuf,
}

impl Shelf {
    pub(super) fn below(root: &Path, number: u32) -> Self {
        let name = if number == 0 { STORAGE.to_owned() } else { format!("{STORAGE}.{number}") };
        Self { number, directory: root.join(name) }
    }

    /// Whether it is on the alternative volume.
    pub(super) fn is_away(&self) -> bool {
        self.number % 2 == 1
    }
}

pub(super) struct Shelves {
    fs: Arc<dyn Fs>,
    root: PathBuf,
    /// Those on which files were found, with whether they are away: these are tried last.
    used: Mutex<BTreeSet<(bool, Shelf)>>,
}

impl Shelves {
    pub(super) fn new(fs: Arc<dyn Fs>, root: PathBuf) -> Self {
        Self { fs, root, used: Mutex::default() }
    }

    /// Opens the file that was written as `path`, wherever it is now.
    pub(super) fn open(&self, path: &Path) -> Result<Box<dyn File>> {
        if let Some(file) = self.open_whole(path)? {
            return Ok(file);
        }
        let name = path.file_name().unwrap_or_default();
        let used = lock(&self.used).clone();
        // What goes wrong here goes wrong again below, unless the file is elsewhere.
        let found = used.iter().find_map(|(_, shelf)| self.open_whole(&shelf.directory.join(name)).ok()?);
        if let Some(file) = found {
            return Ok(file);
        }
        let mut tried = self.at_home()?;
        loop {
            // A file moves to later shelves only, so it cannot slip past; but to one that is new.
            for shelf in &tried {
                let path = shelf.directory.join(name);
                self.fs.revalidate(&path)?;
                if let Some(file) = self.open_whole(&path)? {
                    lock(&self.used).insert((shelf.is_away(), shelf.clone()));
                    return Ok(file);
                }
            }
            let all = self.all()?;
            if all == tried {
                return Err(missing("open", path));
            }
            tried = all;
        }
    }

    /// `None`: nothing is there, or only what keeps the name taken.
    pub(super) fn open_whole(&self, path: &Path) -> Result<Option<Box<dyn File>>> {
        match self.fs.open(path).and_then(|file| Ok((file.metadata()?.length, file))) {
            Ok((length, file)) => Ok((length > 0).then_some(file)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// In their order.
    pub(super) fn all(&self) -> Result<Vec<Shelf>> {
        let mut all = [self.at_home()?, self.away()?].concat();
        all.sort_unstable();
        Ok(all)
    }

    pub(super) fn at_home(&self) -> Result<Vec<Shelf>> {
        let later = self.below(&self.root)?.into_iter().filter(|shelf| !shelf.is_away());
        Ok(std::iter::once(Shelf::below(&self.root, 0)).chain(later).collect())
    }

    pub(super) fn away(&self) -> Result<Vec<Shelf>> {
        let Some(alternative) = self.alternative()? else { return Ok(Vec::new()) };
        let away: Vec<_> = self.below(&alternative)?.into_iter().filter(Shelf::is_away).collect();
        // The first one is made before the note, and none is ever removed.
        if away.is_empty() {
            return Err(self.out_of_reach(&alternative));
        }
        Ok(away)
    }

    /// The directory that this store has on the alternative volume, if it ever moved anything.
    pub(super) fn alternative(&self) -> Result<Option<PathBuf>> {
        let note = self.root.join(NOTE);
        self.fs.revalidate(&note)?;
        let line = match self.fs.read(&note, NOTE_BYTES_MAX) {
            Err(error) if error.is_not_found() => return Ok(None),
            line => line?,
        };
        let named = Path::new(OsStr::from_bytes(line.trim_ascii_end()));
        if named.is_absolute() { Ok(Some(named.to_owned())) } else { Err(self.out_of_reach(named)) }
    }

    /// What is on a shelf.
    pub(super) fn names(&self, shelf: &Shelf) -> Result<Vec<String>> {
        match self.listed(&shelf.directory) {
            // It is made with the first file.
            Err(error) if error.is_not_found() && shelf.number == 0 => Ok(Vec::new()),
            names => names,
        }
    }

    /// The shelves that there are in a directory, but for the first.
    pub(super) fn below(&self, root: &Path) -> Result<Vec<Shelf>> {
        self.fs.revalidate(&root.join(STORAGE))?;
        let names = match self.listed(root) {
            Err(error) if error.is_not_found() => Vec::new(),
            names => names?,
        };
        let number = |name: &String| name.strip_prefix(STORAGE)?.strip_prefix('.')?.parse().ok();
        let numbers: BTreeSet<u32> = names.iter().filter_map(number).filter(|number| *number > 0).collect();
        Ok(numbers.into_iter().map(|number| Shelf::below(root, number)).collect())
    }

    fn listed(&self, directory: &Path) -> Result<Vec<String>> {
        let entries = self.fs.read_dir(directory)?;
        Ok(entries.into_iter().filter_map(|entry| entry.name.into_string().ok()).collect())
    }

    fn out_of_reach(&self, alternative: &Path) -> Error {
        let what = format!(
            "old mail was moved there, and is out of reach: mount the volume. If its files are elsewhere now, write that \
             directory into {}; if they are gone for good, remove this file",
            self.root.join(NOTE).display()
        );
        Error::new(
            "read the alternative storage",
            alternative,
            io::Error::new(io::ErrorKind::NotConnected, what),
        )
    }
}

/// Whether something failed because the alternative storage is not mounted: nothing is known of the message then.
pub fn is_out_of_reach(error: &Error) -> bool {
    error.source.kind() == io::ErrorKind::NotConnected
}
