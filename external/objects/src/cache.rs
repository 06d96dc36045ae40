//! A bounded cache of the blocks of objects, in files. It needs no index in memory.
//!
//! Blocks are written to the directory `new`. When that holds half of the limit, it replaces `old`. A block that is
//! read from `old` moves to `new`. A file has the block, the size of its object and a checksum, and is never synced.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Once};

use bytes::Bytes;
use nfs_compat::{Fs, Result};

use crate::Key;

pub(crate) const BLOCK_BYTES: usize = 256 << 10;
/// The value of `used` while the directories are measured or rotated. Nothing is added meanwhile.
const BUSY: u64 = u64::MAX / 2;

pub(crate) struct BlockCache {
    fs: Arc<dyn Fs>,
    directory: PathBuf,
    generation_bytes: u64,
    /// The space that `new` takes.
    used: Arc<AtomicU64>,
    started: Once,
}

fn space(length: u64) -> u64 {
    length.next_multiple_of(4096)
}

impl BlockCache {
    pub(crate) fn new(fs: Arc<dyn Fs>, directory: PathBuf, bytes_max: u64) -> Self {
        Self { fs, directory, generation_bytes: bytes_max / 2, used: Arc::default(), started: Once::new() }
    }

    fn paths(&self, key: &Key, number: u64) -> [PathBuf; 2] {
        let name = format!("{:.32}.{number}", blake3::hash(key.as_ref().as_bytes()).to_hex().as_str());
        ["new", "old"].map(|generation| self.directory.join(generation).join(&name))
    }

    /// Returns the size of the object, and the block.
    pub(crate) fn get(&self, key: &Key, number: u64) -> Option<(u64, Bytes)> {
        let [new, old] = self.paths(key, number);
        let bytes = match self.fs.read(&new, u64::MAX) {
            Ok(bytes) => Bytes::from(bytes),
            Err(_) => {
                let bytes = self.fs.read(&old, u64::MAX).ok()?;
                if self.reserve(bytes.len()) {
                    let _ = self.fs.rename(&old, &new);
                }
                Bytes::from(bytes)
            }
        };

        let checked = bytes
            .split_last_chunk()
            .filter(|(rest, checksum)| crc32fast::hash(rest) == u32::from_le_bytes(**checksum));
        let Some((block, size)) = checked.and_then(|(rest, _)| rest.split_last_chunk()) else {
            let _ = self.fs.unlink_auxiliary(&new);
            return None;
        };
        Some((u64::from_le_bytes(*size), bytes.slice_ref(block)))
    }

    /// A failure is ignored, because the block can be downloaded again.
    pub(crate) fn put(&self, key: &Key, number: u64, object_size: u64, block: &[u8]) {
        let mut bytes = [block, &object_size.to_le_bytes()].concat();
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        if self.reserve(bytes.len())
            && self
                .fs
                .space(&self.directory)
                .is_ok_and(|space| space.available_bytes > space.reserved_from_caches())
        {
            let _ = self.fs.create(&self.paths(key, number)[0]).and_then(|file| file.write_at(&bytes, 0));
        }
    }

    pub(crate) fn remove(&self, key: &Key) {
        for number in 0.. {
            if self.paths(key, number).map(|path| self.fs.unlink_auxiliary(&path).is_ok()) == [false; 2] {
                return;
            }
        }
    }

    /// Returns whether `new` has space for a file. If it is full, starts the rotation.
    fn reserve(&self, length: usize) -> bool {
        let needed = space(length as u64);
        if needed > self.generation_bytes {
            return false;
        }

        self.started.call_once(|| {
            let new = self.directory.join("new");
            if self.fs.exists(&new).unwrap_or(false) {
                self.in_background(measure)
            } else {
                drop(self.fs.create_dir_all(&new))
            }
        });

        let fits = self.used.fetch_add(needed, Ordering::Relaxed) + needed <= self.generation_bytes;
        if !fits {
            self.in_background(rotate);
        }
        fits
    }

    /// Runs work that visits each file, unless such work is running. It returns the space that `new` then takes.
    fn in_background(&self, work: fn(&dyn Fs, &Path) -> Result<u64>) {
        if self.used.swap(BUSY, Ordering::Relaxed) >= BUSY {
            return;
        }
        let fs = Arc::clone(&self.fs);
        let directory = self.directory.clone();
        let used = Arc::clone(&self.used);
        std::thread::spawn(move || match work(&*fs, &directory) {
            Ok(bytes) => used.store(bytes, Ordering::Relaxed),
            Err(error) => {
                tracing::error!(%error, "the object cache takes no new blocks until the node restarts")
            }
        });
    }
}

fn measure(fs: &dyn Fs, directory: &Path) -> Result<u64> {
    let new = directory.join("new");
    Ok(fs
        .read_dir(&new)?
        .iter()
        .filter_map(|entry| fs.metadata(&new.join(&entry.name)).ok())
        .map(|file| space(file.length))
        .sum())
}

fn rotate(fs: &dyn Fs, directory: &Path) -> Result<u64> {
    let [new, old] = ["new", "old"].map(|generation| directory.join(generation));
    // A file that cannot be removed makes the rename fail.
    for entry in fs.read_dir(&old).unwrap_or_default() {
        let _ = fs.unlink_auxiliary(&old.join(&entry.name));
    }

    fs.create_dir_all(&new)?;
    fs.rename(&new, &old)?;
    fs.create_dir(&new).map(|()| 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_keeps_used_blocks_within_its_limit_and_ignores_damaged_ones() {
        let (root, key) = (tempfile::tempdir().unwrap(), Key::from("a"));
        let cache = BlockCache::new(Arc::new(nfs_compat::DiskFs::new()), root.path().into(), 20 * 4096);
        for number in 0..100 {
            cache.put(&key, number, 7, b"block");
            while cache.used.load(Ordering::Relaxed) >= BUSY {
                std::thread::yield_now();
            }
            assert_eq!(cache.get(&key, 0), Some((7, Bytes::from("block"))));
        }
        assert!(
            ["new", "old"]
                .iter()
                .map(|name| cache.fs.read_dir(&root.path().join(name)).unwrap().len())
                .sum::<usize>()
                <= 20
        );
        cache.fs.open_write(&cache.paths(&key, 0)[0]).unwrap().write_at(b"c", 0).unwrap();
        assert_eq!(cache.get(&key, 0), None);
    }
}
