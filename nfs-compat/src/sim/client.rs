//! A host's view of a simulated volume, with staleness injected per file by the test. A real NFS client's
//! view can be a minute old (J5).
//!
//! Invariants:
//! - A stale entry ends when it expires or the host modifies the file. [`Fs::revalidate`] also ends it,
//!   unless `is_stubborn` is set.
//! - An open file keeps the view that applied when it was opened.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use nix::errno::Errno;
use parking_lot::{Mutex, MutexGuard};

use super::SimFs;
use crate::{DirEntry, Error, File, Fs, Metadata, Result, Space};

/// The outdated state in which a host sees a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StaleFileView {
    /// The file appears not to exist.
    Missing,
    /// The file appears to have this length.
    Shorter(u64),
    /// The length is current, but a cached page reads as zeros from this offset.
    Blank(u64),
}

#[derive(Clone, Copy, Debug)]
struct StaleEntry {
    old: StaleFileView,
    until: Duration,
    is_stubborn: bool,
}

#[derive(Default)]
struct Host {
    /// Monotonic time.
    elapsed: Duration,
    beliefs: BTreeMap<PathBuf, StaleEntry>,
}

/// The volume as one host sees it. Clones share the same host.
#[derive(Clone)]
pub struct SimClient {
    volume: SimFs,
    host: Arc<Mutex<Host>>,
}

impl SimClient {
    pub fn new(volume: SimFs) -> Self {
        Self { volume, host: Arc::default() }
    }

    fn host(&self) -> MutexGuard<'_, Host> {
        self.host.lock()
    }

    pub fn set_elapsed(&self, elapsed: Duration) {
        self.host().elapsed = elapsed;
    }

    /// Makes the host see `path` as `old` for `during`. If `is_stubborn` is set, revalidation has no effect.
    pub fn inject_stale(&self, path: &Path, old: StaleFileView, during: Duration, is_stubborn: bool) {
        let mut host = self.host();
        let until = host.elapsed + during;
        host.beliefs.insert(path.to_owned(), StaleEntry { old, until, is_stubborn });
    }

    /// Removes all stale entries.
    pub fn clear_stale(&self) {
        self.host().beliefs.clear();
    }

    fn stale_view(&self, path: &Path) -> Option<StaleFileView> {
        let mut host = self.host();
        let belief = *host.beliefs.get(path)?;
        if belief.until <= host.elapsed {
            host.beliefs.remove(path);
            return None;
        }
        Some(belief.old)
    }

    /// Drops the stale entry for a path that this host is about to modify, and returns the volume.
    fn invalidate(&self, path: &Path) -> &SimFs {
        self.host().beliefs.remove(path);
        &self.volume
    }
}

fn missing(operation: &'static str, path: &Path) -> Error {
    Error::new(operation, path, Errno::ENOENT.into())
}

fn stale_metadata(metadata: Metadata, old: Option<StaleFileView>) -> Metadata {
    match old {
        Some(StaleFileView::Shorter(length)) => Metadata { length: metadata.length.min(length), ..metadata },
        Some(StaleFileView::Missing | StaleFileView::Blank(_)) | None => metadata,
    }
}

impl Fs for SimClient {
    fn open(&self, path: &Path) -> Result<Box<dyn File>> {
        let old = self.stale_view(path);
        if old == Some(StaleFileView::Missing) {
            return Err(missing("open", path));
        }
        let file = self.volume.open(path)?;
        Ok(match old {
            Some(old) => Box::new(StaleFile { file, old }),
            None => file,
        })
    }

    fn open_write(&self, path: &Path) -> Result<Box<dyn File>> {
        self.invalidate(path).open_write(path)
    }

    fn create(&self, path: &Path) -> Result<Box<dyn File>> {
        self.invalidate(path).create(path)
    }

    fn link(&self, from: &Path, to: &Path) -> Result<()> {
        self.invalidate(to).link(from, to)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.invalidate(from);
        self.invalidate(to).rename(from, to)
    }

    #[expect(clippy::disallowed_methods, reason = "passes the call on")]
    fn unlink(&self, path: &Path) -> Result<()> {
        self.invalidate(path).unlink(path)
    }

    fn create_dir(&self, path: &Path) -> Result<()> {
        self.volume.create_dir(path)
    }

    fn remove_dir(&self, path: &Path) -> Result<()> {
        self.volume.remove_dir(path)
    }

    fn read_dir(&self, path: &Path) -> Result<Vec<DirEntry>> {
        self.volume.read_dir(path)
    }

    fn sync_dir(&self, path: &Path) -> Result<()> {
        self.volume.sync_dir(path)
    }

    fn metadata(&self, path: &Path) -> Result<Metadata> {
        let old = self.stale_view(path);
        if old == Some(StaleFileView::Missing) {
            return Err(missing("look up", path));
        }
        self.volume.metadata(path).map(|metadata| stale_metadata(metadata, old))
    }

    fn fresh_dir_metadata(&self, path: &Path) -> Result<Metadata> {
        self.volume.fresh_dir_metadata(path)
    }

    fn space(&self, path: &Path) -> Result<Space> {
        self.volume.space(path)
    }

    fn set_modified(&self, path: &Path, to: SystemTime) -> Result<()> {
        self.volume.set_modified(path, to)
    }

    fn revalidate(&self, path: &Path) -> Result<()> {
        self.volume.revalidate(path)?;
        let mut host = self.host();
        if host.beliefs.get(path).is_some_and(|belief| !belief.is_stubborn) {
            host.beliefs.remove(path);
        }
        Ok(())
    }
}

/// A file that was opened while the host's view of it was stale.
struct StaleFile {
    file: Box<dyn File>,
    old: StaleFileView,
}

impl File for StaleFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        let left = |length: u64| usize::try_from(length.saturating_sub(offset)).unwrap_or(usize::MAX);
        match self.old {
            StaleFileView::Missing => Ok(0),
            StaleFileView::Shorter(length) => {
                let limit = buffer.len().min(left(length));
                if limit == 0 { Ok(0) } else { self.file.read_at(&mut buffer[..limit], offset) }
            }
            StaleFileView::Blank(from) => {
                let count = self.file.read_at(buffer, offset)?;
                let kept = count.min(left(from));
                buffer[kept..count].fill(0);
                Ok(count)
            }
        }
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.file.write_at(bytes, offset)
    }

    fn sync(&self) -> Result<()> {
        self.file.sync()
    }

    fn allocate(&self, length: u64) -> Result<()> {
        self.file.allocate(length)
    }

    fn set_modified(&self, to: SystemTime) -> Result<()> {
        self.file.set_modified(to)
    }

    fn metadata(&self) -> Result<Metadata> {
        self.file.metadata().map(|metadata| stale_metadata(metadata, Some(self.old)))
    }

    fn path(&self) -> &Path {
        self.file.path()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "/segment";

    fn host() -> SimClient {
        let volume = SimFs::new(1);
        volume.create(Path::new(FILE)).unwrap().write_at(b"old and new", 0).unwrap();
        SimClient::new(volume)
    }

    fn read(host: &SimClient) -> Result<Vec<u8>> {
        host.read(Path::new(FILE), 100)
    }

    #[test]
    fn a_view_is_stale_until_revalidated() {
        let host = host();
        let minute = Duration::from_secs(60);
        host.inject_stale(Path::new(FILE), StaleFileView::Shorter(3), minute, false);
        assert_eq!(read(&host).unwrap(), b"old");
        host.inject_stale(Path::new(FILE), StaleFileView::Blank(3), minute, false);
        assert_eq!(read(&host).unwrap(), b"old\0\0\0\0\0\0\0\0");
        host.inject_stale(Path::new(FILE), StaleFileView::Missing, minute, false);
        assert!(read(&host).unwrap_err().is_not_found());
        host.revalidate(Path::new(FILE)).unwrap();
        assert_eq!(read(&host).unwrap(), b"old and new");
    }

    #[test]
    fn a_view_that_ignores_revalidation_still_expires() {
        let host = host();
        host.inject_stale(Path::new(FILE), StaleFileView::Shorter(3), Duration::from_secs(60), true);
        host.revalidate(Path::new(FILE)).unwrap();
        host.set_elapsed(Duration::from_secs(59));
        assert_eq!(read(&host).unwrap(), b"old");
        host.set_elapsed(Duration::from_secs(60));
        assert_eq!(read(&host).unwrap(), b"old and new");
    }

    #[test]
    fn a_host_sees_its_own_writes() {
        let host = host();
        host.inject_stale(Path::new(FILE), StaleFileView::Shorter(3), Duration::from_secs(60), true);
        host.open_write(Path::new(FILE)).unwrap().write_at(b"!", 11).unwrap();
        assert_eq!(read(&host).unwrap(), b"old and new!");
    }
}
