//! A filesystem wrapper that lets a test make the mail volume hang or become read-only, or gives it a filer's
//! habits.
//!
//! A hang behaves like a `hard` NFS mount with an unresponsive server: every call blocks and cannot be
//! cancelled.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use nfs_compat::{DirEntry, DiskFs, Error, File, Fs, Metadata, Result, Space};
use parking_lot::{Condvar, Mutex};

const EROFS: i32 = 30;
pub(crate) const ENOSPC: i32 = 28;
pub(crate) const EMLINK: i32 = 31;

#[derive(Clone)]
pub(crate) struct FaultyVolume {
    root: PathBuf,
    disk: Arc<DiskFs>,
    state: Arc<(Mutex<State>, Condvar)>,
}

#[derive(Clone, Copy)]
pub(crate) struct LinkLimit {
    pub(crate) names: u64,
    pub(crate) errno: i32,
}

#[derive(Default)]
struct State {
    is_still: bool,
    is_read_only: bool,
    /// Every directory has an unlisted, read-only directory of this name.
    reserved: Option<&'static str>,
    link_limit: Option<LinkLimit>,
    /// Number of calls that are blocked.
    waiting: usize,
}

impl FaultyVolume {
    pub(crate) fn new(root: &Path) -> Self {
        Self { root: root.to_owned(), disk: Arc::new(DiskFs::new()), state: Arc::default() }
    }

    pub(crate) fn hang(&self) {
        self.state.0.lock().is_still = true;
    }

    pub(crate) fn resume(&self) {
        self.state.0.lock().is_still = false;
        self.state.1.notify_all();
    }

    pub(crate) fn set_read_only(&self, is_read_only: bool) {
        self.state.0.lock().is_read_only = is_read_only;
    }

    pub(crate) fn reserve(&self, name: &'static str) {
        self.state.0.lock().reserved = Some(name);
    }

    pub(crate) fn limit_links(&self, limit: LinkLimit) {
        self.state.0.lock().link_limit = Some(limit);
    }

    /// A reserved directory looks like its parent.
    fn shown<'a>(&self, path: &'a Path) -> &'a Path {
        let is_reserved = self.state.0.lock().reserved.is_some_and(|name| path.ends_with(name));
        if is_reserved { path.parent().unwrap() } else { path }
    }

    pub(crate) fn waiting(&self) -> usize {
        self.state.0.lock().waiting
    }

    fn block_if_hung(&self, path: &Path) {
        if !path.starts_with(&self.root) {
            return;
        }
        let mut state = self.state.0.lock();
        state.waiting += 1;
        self.state.1.wait_while(&mut state, |state| state.is_still);
        state.waiting -= 1;
    }

    /// Called before each write. Blocks during a hang, then fails if the path cannot be changed.
    fn check_write(&self, path: &Path) -> Result<()> {
        self.block_if_hung(path);
        let state = self.state.0.lock();
        let is_reserved = state.reserved.is_some_and(|name| path.iter().any(|part| part == name));
        if path.starts_with(&self.root) && (state.is_read_only || is_reserved) {
            return Err(Error::new("change", path, std::io::Error::from_raw_os_error(EROFS)));
        }
        Ok(())
    }

    fn file(&self, file: Box<dyn File>) -> Box<dyn File> {
        Box::new(FaultyVolumeFile { file, volume: self.clone() })
    }
}

impl Fs for FaultyVolume {
    fn open(&self, path: &Path) -> Result<Box<dyn File>> {
        self.block_if_hung(path);
        self.disk.open(path).map(|file| self.file(file))
    }

    fn open_write(&self, path: &Path) -> Result<Box<dyn File>> {
        self.block_if_hung(path);
        self.disk.open_write(path).map(|file| self.file(file))
    }

    fn create(&self, path: &Path) -> Result<Box<dyn File>> {
        self.check_write(path)?;
        self.disk.create(path).map(|file| self.file(file))
    }

    fn link(&self, from: &Path, to: &Path) -> Result<()> {
        self.check_write(to)?;
        let limit = self.state.0.lock().link_limit;
        if let Some(LinkLimit { names, errno }) = limit
            && self.disk.metadata(from)?.links >= names
        {
            return Err(Error::new("link", to, std::io::Error::from_raw_os_error(errno)));
        }
        self.disk.link(from, to)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.check_write(to)?;
        self.disk.rename(from, to)
    }

    fn unlink(&self, path: &Path) -> Result<()> {
        self.check_write(path)?;
        self.disk.unlink(path)
    }

    fn create_dir(&self, path: &Path) -> Result<()> {
        self.check_write(path)?;
        self.disk.create_dir(path)
    }

    fn remove_dir(&self, path: &Path) -> Result<()> {
        self.check_write(path)?;
        self.disk.remove_dir(path)
    }

    fn read_dir(&self, path: &Path) -> Result<Vec<DirEntry>> {
        self.block_if_hung(path);
        self.disk.read_dir(path)
    }

    fn sync_dir(&self, path: &Path) -> Result<()> {
        self.block_if_hung(path);
        self.disk.sync_dir(path)
    }

    fn metadata(&self, path: &Path) -> Result<Metadata> {
        self.block_if_hung(path);
        self.disk.metadata(self.shown(path))
    }

    fn fresh_dir_metadata(&self, path: &Path) -> Result<Metadata> {
        self.block_if_hung(path);
        self.disk.fresh_dir_metadata(path)
    }

    fn space(&self, path: &Path) -> Result<Space> {
        self.block_if_hung(path);
        self.disk.space(path)
    }

    fn set_modified(&self, path: &Path, to: SystemTime) -> Result<()> {
        self.check_write(path)?;
        self.disk.set_modified(path, to)
    }

    fn revalidate(&self, path: &Path) -> Result<()> {
        self.block_if_hung(path);
        self.disk.revalidate(path)
    }
}

struct FaultyVolumeFile {
    file: Box<dyn File>,
    volume: FaultyVolume,
}

impl FaultyVolumeFile {
    fn unblocked(&self) -> &dyn File {
        self.volume.block_if_hung(self.file.path());
        &*self.file
    }
}

/// Closing a file flushes pending writes on NFS, so it blocks too.
impl Drop for FaultyVolumeFile {
    fn drop(&mut self) {
        self.volume.block_if_hung(self.file.path());
    }
}

impl File for FaultyVolumeFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        self.unblocked().read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.volume.check_write(self.path())?;
        self.file.write_at(bytes, offset)
    }

    fn sync(&self) -> Result<()> {
        self.unblocked().sync()
    }

    fn allocate(&self, length: u64) -> Result<()> {
        self.volume.check_write(self.path())?;
        self.file.allocate(length)
    }

    fn set_modified(&self, to: SystemTime) -> Result<()> {
        self.unblocked().set_modified(to)
    }

    fn metadata(&self) -> Result<Metadata> {
        self.unblocked().metadata()
    }

    fn path(&self) -> &Path {
        self.file.path()
    }
}
