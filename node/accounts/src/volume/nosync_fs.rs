//! A filesystem wrapper that skips syncs, for `mail.durability = "relaxed"`.
//!
//! Acknowledged changes survive a process crash, but may be lost if the machine fails. This is for stores
//! that can be recreated.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use nfs_compat::{DirEntry, File, Fs, Metadata, Result, Space};

/// An [`Fs`] whose syncs do nothing.
pub struct NoSyncFs(Arc<dyn Fs>);

impl NoSyncFs {
    pub fn new(fs: Arc<dyn Fs>) -> Self {
        tracing::warn!("mail.durability is relaxed: acknowledged mail may be lost if the machine fails");
        Self(fs)
    }
}

impl Fs for NoSyncFs {
    fn open(&self, path: &Path) -> Result<Box<dyn File>> {
        self.0.open(path)
    }

    fn open_write(&self, path: &Path) -> Result<Box<dyn File>> {
        Ok(Box::new(NoSyncFile(self.0.open_write(path)?)))
    }

    fn create(&self, path: &Path) -> Result<Box<dyn File>> {
        Ok(Box::new(NoSyncFile(self.0.create(path)?)))
    }

    fn link(&self, from: &Path, to: &Path) -> Result<()> {
        self.0.link(from, to)
    }

    fn symlink(&self, target: &Path, link: &Path) -> Result<()> {
        self.0.symlink(target, link)
    }

    fn read_link(&self, link: &Path) -> Result<PathBuf> {
        self.0.read_link(link)
    }

    fn copy_permissions(&self, from: &Path, to: &Path) -> Result<()> {
        self.0.copy_permissions(from, to)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.0.rename(from, to)
    }

    #[expect(clippy::disallowed_methods, reason = "passes the call on")]
    fn unlink(&self, path: &Path) -> Result<()> {
        self.0.unlink(path)
    }

    fn create_dir(&self, path: &Path) -> Result<()> {
        self.0.create_dir(path)
    }

    fn remove_dir(&self, path: &Path) -> Result<()> {
        self.0.remove_dir(path)
    }

    fn read_dir(&self, path: &Path) -> Result<Vec<DirEntry>> {
        self.0.read_dir(path)
    }

    fn sync_dir(&self, _: &Path) -> Result<()> {
        Ok(())
    }

    fn metadata(&self, path: &Path) -> Result<Metadata> {
        self.0.metadata(path)
    }

    fn fresh_dir_metadata(&self, path: &Path) -> Result<Metadata> {
        self.0.fresh_dir_metadata(path)
    }

    fn space(&self, path: &Path) -> Result<Space> {
        self.0.space(path)
    }

    fn set_modified(&self, path: &Path, to: SystemTime) -> Result<()> {
        self.0.set_modified(path, to)
    }

    fn revalidate(&self, path: &Path) -> Result<()> {
        self.0.revalidate(path)
    }
}

struct NoSyncFile(Box<dyn File>);

impl File for NoSyncFile {
    fn try_lock_shared(&self) -> bool {
        self.0.try_lock_shared()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        self.0.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.0.write_at(bytes, offset)
    }

    fn sync(&self) -> Result<()> {
        Ok(())
    }

    fn allocate(&self, length: u64) -> Result<()> {
        self.0.allocate(length)
    }

    fn stored_bytes(&self) -> Result<u64> {
        self.0.stored_bytes()
    }

    fn set_modified(&self, to: SystemTime) -> Result<()> {
        self.0.set_modified(to)
    }

    fn metadata(&self) -> Result<Metadata> {
        self.0.metadata()
    }

    fn path(&self) -> &Path {
        self.0.path()
    }
}
