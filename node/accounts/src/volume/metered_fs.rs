//! A filesystem wrapper that counts operations, measures sync latency, and charges each call to the thread's account.
//!
//! Invariants:
//! - Async worker threads never close a file on the mail volume, because on NFS `close` waits for the server.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use nfs_compat::{DirEntry, File, Fs, Metadata, Result, Space};
use tokio::runtime::Handle;

use super::closer::Closer;
use crate::budgets::load::{AccountLoad, FileCall};
use crate::telemetry::metrics::Metrics;
use crate::time;

/// An [`Fs`] that updates the `roost_fs_*` metrics.
pub struct MeteredFs {
    fs: Arc<dyn Fs>,
    /// The value of the `volume` label.
    volume: &'static str,
    metrics: Arc<Metrics>,
    closer: Arc<Closer>,
}

impl MeteredFs {
    pub fn new(fs: Arc<dyn Fs>, volume: &'static str, metrics: Arc<Metrics>) -> io::Result<Self> {
        Ok(Self { fs, volume, metrics, closer: Closer::start()? })
    }

    fn file(&self, file: Box<dyn File>) -> Box<dyn File> {
        let metrics = Arc::clone(&self.metrics);
        let closer = self.closer.clone();
        Box::new(MeteredFile {
            file: Some(file),
            volume: self.volume,
            metrics,
            closer,
            account: AccountLoad::current(),
        })
    }

    fn count(&self, operation: &'static str) -> Option<FileCall> {
        self.metrics.fs(self.volume, operation, None);
        FileCall::begin(operation)
    }
}

impl Fs for MeteredFs {
    fn open(&self, path: &Path) -> Result<Box<dyn File>> {
        let _call = self.count("open");
        self.fs.open(path).map(|file| self.file(file))
    }

    fn open_write(&self, path: &Path) -> Result<Box<dyn File>> {
        let _call = self.count("open");
        self.fs.open_write(path).map(|file| self.file(file))
    }

    fn create(&self, path: &Path) -> Result<Box<dyn File>> {
        let _call = self.count("create");
        self.fs.create(path).map(|file| self.file(file))
    }

    fn link(&self, from: &Path, to: &Path) -> Result<()> {
        let _call = self.count("link");
        self.fs.link(from, to)
    }

    fn symlink(&self, target: &Path, link: &Path) -> Result<()> {
        let _call = FileCall::begin("symlink");
        self.fs.symlink(target, link)
    }

    fn read_link(&self, link: &Path) -> Result<PathBuf> {
        let _call = FileCall::begin("readlink");
        self.fs.read_link(link)
    }

    fn copy_permissions(&self, from: &Path, to: &Path) -> Result<()> {
        let _call = FileCall::begin("chmod");
        self.fs.copy_permissions(from, to)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        let _call = self.count("rename");
        self.fs.rename(from, to)
    }

    #[expect(clippy::disallowed_methods, reason = "passes the call on")]
    fn unlink(&self, path: &Path) -> Result<()> {
        let _call = self.count("unlink");
        self.fs.unlink(path)
    }

    fn create_dir(&self, path: &Path) -> Result<()> {
        let _call = self.count("mkdir");
        self.fs.create_dir(path)
    }

    fn remove_dir(&self, path: &Path) -> Result<()> {
        let _call = self.count("rmdir");
        self.fs.remove_dir(path)
    }

    fn read_dir(&self, path: &Path) -> Result<Vec<DirEntry>> {
        let _call = self.count("readdir");
        self.fs.read_dir(path)
    }

    fn sync_dir(&self, path: &Path) -> Result<()> {
        let _call = FileCall::begin("sync_dir");
        let start = time::now();
        let synced = self.fs.sync_dir(path);
        self.metrics.fs(self.volume, "sync_dir", Some(start.elapsed()));
        synced
    }

    /// Not counted here, because the file counts its own sync.
    fn sync_new(&self, file: &dyn File) -> Result<()> {
        let _call = FileCall::begin("sync");
        self.fs.sync_new(file)
    }

    fn sync_linked(&self, file: &dyn File, name: &Path) -> Result<()> {
        let _call = FileCall::begin("sync_linked");
        let start = time::now();
        let synced = self.fs.sync_linked(file, name);
        self.metrics.fs(self.volume, "sync_linked", Some(start.elapsed()));
        synced
    }

    fn metadata(&self, path: &Path) -> Result<Metadata> {
        let _call = self.count("stat");
        self.fs.metadata(path)
    }

    fn fresh_dir_metadata(&self, path: &Path) -> Result<Metadata> {
        let _call = self.count("stat");
        self.fs.fresh_dir_metadata(path)
    }

    fn space(&self, path: &Path) -> Result<Space> {
        let _call = self.count("statfs");
        self.fs.space(path)
    }

    fn set_modified(&self, path: &Path, to: SystemTime) -> Result<()> {
        let _call = self.count("utimes");
        self.fs.set_modified(path, to)
    }

    fn revalidate(&self, path: &Path) -> Result<()> {
        let _call = self.count("revalidate");
        self.fs.revalidate(path)
    }
}

struct MeteredFile {
    /// `None` only during `drop`.
    file: Option<Box<dyn File>>,
    volume: &'static str,
    metrics: Arc<Metrics>,
    closer: Arc<Closer>,
    /// The account for which the file was opened.
    account: Option<Arc<AccountLoad>>,
}

impl MeteredFile {
    fn file(&self) -> &dyn File {
        self.file.as_deref().unwrap_or_else(|| unreachable!("the file is taken only in drop"))
    }

    fn count(&self, operation: &'static str) -> Option<FileCall> {
        self.metrics.fs(self.volume, operation, None);
        self.begin(operation)
    }

    fn begin(&self, operation: &'static str) -> Option<FileCall> {
        let account = AccountLoad::current().or_else(|| self.account.clone())?;
        Some(FileCall::begin_for(account, operation))
    }
}

impl Drop for MeteredFile {
    fn drop(&mut self) {
        let Some(file) = self.file.take() else { return };
        if Handle::try_current().is_ok() {
            self.closer.close(file, self.account.take());
        } else {
            // Owner and reader threads are outside the runtime and close their files directly.
            let _call = self.begin("close");
            drop(file);
        }
    }
}

impl File for MeteredFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        let _call = self.count("read");
        self.file().read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        let _call = self.count("write");
        self.file().write_at(bytes, offset)
    }

    fn try_lock_shared(&self) -> bool {
        self.file().try_lock_shared()
    }

    fn begin_sync(&self) {
        self.file().begin_sync();
    }

    fn sync(&self) -> Result<()> {
        let _call = self.begin("sync");
        let start = time::now();
        let synced = self.file().sync();
        self.metrics.fs(self.volume, "sync", Some(start.elapsed()));
        synced
    }

    fn allocate(&self, length: u64) -> Result<()> {
        let _call = self.count("allocate");
        self.file().allocate(length)
    }

    fn stored_bytes(&self) -> Result<u64> {
        let _call = self.count("metadata");
        self.file().stored_bytes()
    }

    fn set_modified(&self, to: SystemTime) -> Result<()> {
        let _call = self.count("utimes");
        self.file().set_modified(to)
    }

    fn metadata(&self) -> Result<Metadata> {
        let _call = self.count("stat");
        self.file().metadata()
    }

    fn path(&self) -> &Path {
        self.file().path()
    }
}
