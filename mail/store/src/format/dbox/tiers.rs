//! Locates message files across storage tiers. A file is written to `storage`, and may later move to a
//! higher-numbered tier ([`super::altmove`]).
//!
//! ```text
//! ROOT/storage/m.N             tier 0; an empty placeholder if the file has moved
//! ROOT/alternative             one line with the path of ALTERNATIVE
//! ALTERNATIVE/storage.1/m.N    odd tiers are on the alternative volume
//! ROOT/storage.2/m.N           even tiers are on the primary volume
//! ```
//!
//! Invariants:
//! - If a file is on several tiers, every copy has all live messages at the same offsets.
//! - Files on the primary volume are readable even if the alternative storage does not respond.
//! - A file is reported missing only after revalidating with the file servers and checking the alternative
//!   storage. If that is unmounted, the error is different ([`is_unmounted`]), so mail is not mistaken for
//!   lost.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nfs_compat::{Error, File, Fs, IfPresent as _, Result};
use parking_lot::Mutex;

use super::STORAGE;
use crate::format::missing;

/// The file in the store's root that names the alternative directory. It is created before the first move and
/// never removed, because a stale owner may still be moving a file.
pub(super) const ALTERNATIVE_FILE: &str = "alternative";
pub(super) const NOTE_BYTES_MAX: u64 = 8192;

/// A numbered directory of message files.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StorageTier {
    pub(super) number: u32,
    pub(super) directory: PathBuf,
}

impl StorageTier {
    pub(super) fn below(root: &Path, number: u32) -> Self {
        let name = if number == 0 { STORAGE.to_owned() } else { format!("{STORAGE}.{number}") };
        Self { number, directory: root.join(name) }
    }

    /// Whether it is on the alternative volume.
    pub(super) fn is_alternative(&self) -> bool {
        self.number % 2 == 1
    }
}

pub(super) struct StorageTiers {
    fs: Arc<dyn Fs>,
    root: PathBuf,
    /// Tiers on which files have been found. The flag sorts alternative tiers last.
    used: Mutex<BTreeSet<(bool, StorageTier)>>,
}

impl StorageTiers {
    pub(super) fn new(fs: Arc<dyn Fs>, root: PathBuf) -> Self {
        Self { fs, root, used: Mutex::default() }
    }

    /// Opens the file that was written as `path`, wherever it is now.
    pub(super) fn open(&self, path: &Path) -> Result<Box<dyn File>> {
        if let Some(file) = self.open_non_empty(path)? {
            return Ok(file);
        }

        let name = path.file_name().unwrap_or_default();
        let used = self.used.lock().clone();
        // Errors can be ignored here. They recur below unless the file is on another tier.
        let found = used.iter().find_map(|(_, tier)| self.open_non_empty(&tier.directory.join(name)).ok()?);
        if let Some(file) = found {
            return Ok(file);
        }

        let mut tried = self.primary_tiers()?;
        loop {
            // Files move only to higher tiers, so an ascending search can miss one only if its tier is new.
            for tier in &tried {
                let path = tier.directory.join(name);
                self.fs.revalidate(&path)?;
                if let Some(file) = self.open_non_empty(&path)? {
                    self.used.lock().insert((tier.is_alternative(), tier.clone()));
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

    /// Returns `None` if the file is missing or is an empty placeholder.
    pub(super) fn open_non_empty(&self, path: &Path) -> Result<Option<Box<dyn File>>> {
        match self.fs.open(path).and_then(|file| Ok((file.metadata()?.length, file))) {
            Ok((length, file)) => Ok((length > 0).then_some(file)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns all tiers in ascending order.
    pub(super) fn all(&self) -> Result<Vec<StorageTier>> {
        let mut all = [self.primary_tiers()?, self.alternative_tiers()?].concat();
        all.sort_unstable();
        Ok(all)
    }

    pub(super) fn primary_tiers(&self) -> Result<Vec<StorageTier>> {
        let later = self.tiers_in(&self.root)?.into_iter().filter(|tier| !tier.is_alternative());
        Ok(std::iter::once(StorageTier::below(&self.root, 0)).chain(later).collect())
    }

    pub(super) fn alternative_tiers(&self) -> Result<Vec<StorageTier>> {
        let Some(alternative) = self.alternative()? else { return Ok(Vec::new()) };
        let away: Vec<_> =
            self.tiers_in(&alternative)?.into_iter().filter(StorageTier::is_alternative).collect();
        // Tier 1 is created before the `alternative` file and never removed, so its absence means that the
        // volume is unreachable.
        if away.is_empty() {
            return Err(self.unreachable_error(&alternative));
        }
        Ok(away)
    }

    /// Returns the store's directory on the alternative volume, if one is registered.
    pub(super) fn alternative(&self) -> Result<Option<PathBuf>> {
        let note = self.root.join(ALTERNATIVE_FILE);
        self.fs.revalidate(&note)?;
        let Some(line) = self.fs.read(&note, NOTE_BYTES_MAX).if_present()? else { return Ok(None) };
        let named = Path::new(OsStr::from_bytes(line.trim_ascii_end()));
        if named.is_absolute() { Ok(Some(named.to_owned())) } else { Err(self.unreachable_error(named)) }
    }

    /// Lists the file names on a tier.
    pub(super) fn names(&self, tier: &StorageTier) -> Result<Vec<String>> {
        match self.listed(&tier.directory) {
            // Tier 0 is created together with its first file.
            Err(error) if error.is_not_found() && tier.number == 0 => Ok(Vec::new()),
            names => names,
        }
    }

    /// Lists the tiers under `root`, except tier 0.
    pub(super) fn tiers_in(&self, root: &Path) -> Result<Vec<StorageTier>> {
        self.fs.revalidate(&root.join(STORAGE))?;
        let names = match self.listed(root) {
            Err(error) if error.is_not_found() => Vec::new(),
            names => names?,
        };
        let number = |name: &String| name.strip_prefix(STORAGE)?.strip_prefix('.')?.parse().ok();
        let numbers: BTreeSet<u32> = names.iter().filter_map(number).filter(|number| *number > 0).collect();
        Ok(numbers.into_iter().map(|number| StorageTier::below(root, number)).collect())
    }

    fn listed(&self, directory: &Path) -> Result<Vec<String>> {
        let entries = self.fs.read_dir(directory)?;
        Ok(entries.into_iter().filter_map(|entry| entry.name.into_string().ok()).collect())
    }

    fn unreachable_error(&self, alternative: &Path) -> Error {
        let what = format!(
            "the alternative storage holds old mail and is unavailable: mount the volume. If its \
             files have moved, write their directory into {}; if they are permanently lost, \
             remove this file",
            self.root.join(ALTERNATIVE_FILE).display()
        );
        Error::new(
            "read the alternative storage",
            alternative,
            io::Error::new(io::ErrorKind::NotConnected, what),
        )
    }
}

/// True if the error means that a volume, the bucket or a key is unavailable, so the message may still exist.
pub fn is_unmounted(error: &Error) -> bool {
    error.source.kind() == io::ErrorKind::NotConnected
}
