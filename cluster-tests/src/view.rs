//! Simulates a host's NFS client cache, which can serve stale directory listings and file contents for up to
//! a minute (A-2, J5).
//!
//! Invariants:
//! - A host always sees the changes made by its own processes.
//! - No cached data is older than [`CACHE_AGE_MAX_US`].

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nfs_compat::sim::{SimClient, StaleFileView};
use nfs_compat::{DirEntry, Fs, Result, SimFs};
use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use rand::rngs::StdRng;

/// Maximum time for which directory attributes are cached (`acdirmax`).
const CACHE_AGE_MAX_US: u64 = 60_000_000;

/// The cache of one host. Clones share it.
#[derive(Clone)]
pub struct HostView {
    inner: Arc<Inner>,
    client: SimClient,
}

#[derive(Default)]
struct Inner {
    /// Monotonic time.
    elapsed_us: AtomicU64,
    listings: Mutex<HashMap<PathBuf, (u64, Vec<DirEntry>)>>,
}

impl HostView {
    pub fn new(volume: &SimFs) -> Self {
        Self { inner: Arc::default(), client: SimClient::new(volume.clone()) }
    }

    /// Files as the host sees them.
    pub fn client(&self) -> SimClient {
        self.client.clone()
    }

    /// Gives the host a stale view of random files in `directory`, for up to a minute.
    pub fn make_stale(&self, rng: &mut StdRng, volume: &SimFs, directory: &Path) {
        let names = volume.read_dir(directory).unwrap_or_default().into_iter().map(|entry| entry.name);
        let mut names: Vec<_> = names.collect();
        names.sort();
        for path in names.into_iter().map(|name| directory.join(name)) {
            let length = volume.metadata(&path).map_or(0, |metadata| metadata.length);
            if !rng.random_bool(0.3) || length == 0 {
                continue;
            }
            let old = match rng.random_range(0..3) {
                0 => StaleFileView::Missing,
                1 => StaleFileView::Shorter(rng.random_range(0..length)),
                _ => StaleFileView::Blank(rng.random_range(0..length)),
            };
            let during = Duration::from_micros(rng.random_range(0..CACHE_AGE_MAX_US));
            self.client.inject_stale(&path, old, during, rng.random());
        }
    }

    fn listings(&self) -> MutexGuard<'_, HashMap<PathBuf, (u64, Vec<DirEntry>)>> {
        self.inner.listings.lock()
    }

    pub fn set_elapsed(&self, elapsed_us: u64) {
        self.inner.elapsed_us.store(elapsed_us, Ordering::Relaxed);
        self.client.set_elapsed(Duration::from_micros(elapsed_us));
    }

    /// Returns the cached listing, or fetches and caches a new one.
    pub fn list(
        &self,
        directory: &Path,
        request: impl FnOnce() -> Result<Vec<DirEntry>>,
    ) -> Result<Vec<DirEntry>> {
        let now_us = self.inner.elapsed_us.load(Ordering::Relaxed);
        if let Some((then_us, entries)) = self.listings().get(directory)
            && now_us.saturating_sub(*then_us) <= CACHE_AGE_MAX_US
        {
            return Ok(entries.clone());
        }
        let entries = request()?;
        self.listings().insert(directory.to_owned(), (now_us, entries.clone()));
        Ok(entries)
    }

    /// Drops the cached listing of `path`'s directory, because a process on this host is changing it.
    pub fn invalidate_parent(&self, path: &Path) {
        if let Some(directory) = path.parent() {
            self.listings().remove(directory);
        }
    }

    /// Follows a rename by this host. A kernel caches a listing by inode, so it moves with its directory.
    pub fn renamed(&self, from: &Path, to: &Path) {
        self.invalidate_parent(from);

        let mut listings = self.listings();
        let moved: Vec<_> = listings.extract_if(|path, _| path.starts_with(from)).collect();
        listings.retain(|path, _| !path.starts_with(to));
        for (path, listing) in moved {
            if let Ok(below) = path.strip_prefix(from) {
                listings.insert(to.join(below), listing);
            }
        }
    }

    pub fn forget(&self) {
        self.listings().clear();
        self.client.clear_stale();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::{ProcessFs, UnlinkTrace};

    #[test]
    fn a_stale_listing_moves_with_the_directory_that_the_host_renames() {
        let volume = SimFs::new(1);
        let host = ProcessFs::new(&volume, Arc::default(), UnlinkTrace::default(), None)
            .with_host_cache(HostView::new(&volume));
        let count = |directory| host.read_dir(Path::new(directory)).unwrap().len();
        volume.create_dir_all(Path::new("/a/new")).unwrap();
        assert_eq!(count("/a/new"), 0);

        volume.create_dir_all(Path::new("/b/new")).unwrap();
        volume.create(Path::new("/a/new/unseen")).unwrap();
        volume.create(Path::new("/b/new/message")).unwrap();
        host.rename(Path::new("/a"), Path::new("/aside")).unwrap();
        host.rename(Path::new("/b"), Path::new("/a")).unwrap();

        assert_eq!(count("/a/new"), 1);
        assert_eq!(count("/aside/new"), 0, "the listing is as stale as before");
    }
}
