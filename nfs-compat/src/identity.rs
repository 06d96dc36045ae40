//! File operations under a user's uid and groups, with the per-thread filesystem ids of Linux.
//!
//! Invariants:
//! - A thread has a user's identity only during one call, and never runs the call without it.
//! - A thread that cannot return to the process's identity ends the process.

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use nix::unistd::{Gid, Uid, setfsgid, setfsuid};
use rustix::process::getgroups;
use rustix::thread::set_thread_groups;

use crate::{DirEntry, Error, File, Fs, Metadata, Result, Space};

thread_local! {
    static IS_ASSUMED: Cell<bool> = const { Cell::new(false) };
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    pub uid: u32,
    pub gid: u32,
    /// The supplementary groups.
    pub groups: Vec<u32>,
}

/// Whether this thread acts for a user, who may have put anything at the paths that it opens.
pub(crate) fn is_assumed() -> bool {
    IS_ASSUMED.get()
}

/// Holds the thread's former identity, and restores it when dropped.
struct OwnIdentity {
    uid: Uid,
    gid: Gid,
    groups: Vec<rustix::process::Gid>,
    was_assumed: bool,
}

impl Identity {
    /// The calling thread must not be acting for a user.
    pub fn of_process() -> Self {
        let groups = getgroups().unwrap_or_default().into_iter().map(|group| group.as_raw()).collect();
        Self { uid: Uid::effective().as_raw(), gid: Gid::effective().as_raw(), groups }
    }

    /// Runs `work` with this identity if the thread is in a call for a user, and otherwise as it is.
    pub fn instead_of_user<T>(&self, path: &Path, work: impl FnOnce() -> Result<T>) -> Result<T> {
        if is_assumed() { self.run(path, work) } else { work() }
    }

    /// Runs `work` with this identity. The thread needs `CAP_SETUID` and `CAP_SETGID`.
    fn run<T>(&self, path: &Path, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let _own = self.assume().map_err(|error| Error::new("take the user's uid for", path, error))?;
        work()
    }

    fn assume(&self) -> io::Result<OwnIdentity> {
        let own_groups = getgroups()?;
        let groups: Vec<_> = self.groups.iter().copied().map(rustix::process::Gid::from_raw).collect();
        set_thread_groups(&groups)?;

        let uid = Uid::from_raw(self.uid);
        let gid = Gid::from_raw(self.gid);
        let was_assumed = IS_ASSUMED.replace(true);
        let own = OwnIdentity { gid: setfsgid(gid), uid: setfsuid(uid), groups: own_groups, was_assumed };

        if !has_ids(uid, gid) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok(own)
    }
}

/// These calls report no failure, but return the previous id.
fn has_ids(uid: Uid, gid: Gid) -> bool {
    setfsuid(uid) == uid && setfsgid(gid) == gid
}

impl Drop for OwnIdentity {
    fn drop(&mut self) {
        IS_ASSUMED.set(self.was_assumed);
        setfsuid(self.uid);
        setfsgid(self.gid);

        if set_thread_groups(&self.groups).is_err() || !has_ids(self.uid, self.gid) {
            tracing::error!("a thread cannot give up a user's uid; stopping");
            std::process::abort();
        }
    }
}

/// Says whose identity an operation takes. `None` is the process's own. It may block.
type IdentitySource = dyn Fn() -> Result<Option<Arc<Identity>>> + Send + Sync;

/// An [`Fs`] that makes each call as a user, so that the kernel and the file server check that user's rights.
pub struct IdentityFs {
    fs: Arc<dyn Fs>,
    identity: Box<IdentitySource>,
}

impl IdentityFs {
    pub fn new(
        fs: Arc<dyn Fs>,
        identity: impl Fn() -> Result<Option<Arc<Identity>>> + Send + Sync + 'static,
    ) -> Self {
        Self { fs, identity: Box::new(identity) }
    }

    /// `fs` with one identity, or as it is.
    pub fn wrap(fs: Arc<dyn Fs>, identity: Option<Arc<Identity>>) -> Arc<dyn Fs> {
        if identity.is_none() {
            return fs;
        }
        Arc::new(Self::new(fs, move || Ok(identity.clone())))
    }

    fn run<T>(&self, path: &Path, work: impl FnOnce() -> Result<T>) -> Result<T> {
        match (self.identity)()? {
            Some(identity) => identity.run(path, work),
            None => work(),
        }
    }

    fn file(&self, path: &Path, open: impl FnOnce() -> Result<Box<dyn File>>) -> Result<Box<dyn File>> {
        let Some(identity) = (self.identity)()? else { return open() };
        let file = identity.run(path, open)?;
        Ok(Box::new(IdentityFile { file, identity }))
    }
}

impl Fs for IdentityFs {
    fn open(&self, path: &Path) -> Result<Box<dyn File>> {
        self.file(path, || self.fs.open(path))
    }

    fn open_write(&self, path: &Path) -> Result<Box<dyn File>> {
        self.file(path, || self.fs.open_write(path))
    }

    fn create(&self, path: &Path) -> Result<Box<dyn File>> {
        self.file(path, || self.fs.create(path))
    }

    fn link(&self, from: &Path, to: &Path) -> Result<()> {
        self.run(to, || self.fs.link(from, to))
    }

    fn symlink(&self, target: &Path, link: &Path) -> Result<()> {
        self.run(link, || self.fs.symlink(target, link))
    }

    fn read_link(&self, link: &Path) -> Result<PathBuf> {
        self.run(link, || self.fs.read_link(link))
    }

    fn copy_permissions(&self, from: &Path, to: &Path) -> Result<()> {
        self.run(to, || self.fs.copy_permissions(from, to))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.run(from, || self.fs.rename(from, to))
    }

    #[expect(clippy::disallowed_methods, reason = "passes the call on")]
    fn unlink(&self, path: &Path) -> Result<()> {
        self.run(path, || self.fs.unlink(path))
    }

    fn create_dir(&self, path: &Path) -> Result<()> {
        self.run(path, || self.fs.create_dir(path))
    }

    fn remove_dir(&self, path: &Path) -> Result<()> {
        self.run(path, || self.fs.remove_dir(path))
    }

    fn read_dir(&self, path: &Path) -> Result<Vec<DirEntry>> {
        self.run(path, || self.fs.read_dir(path))
    }

    fn sync_dir(&self, path: &Path) -> Result<()> {
        self.run(path, || self.fs.sync_dir(path))
    }

    fn sync_new(&self, file: &dyn File) -> Result<()> {
        self.run(file.path(), || self.fs.sync_new(file))
    }

    fn sync_linked(&self, file: &dyn File, name: &Path) -> Result<()> {
        self.run(name, || self.fs.sync_linked(file, name))
    }

    fn metadata(&self, path: &Path) -> Result<Metadata> {
        self.run(path, || self.fs.metadata(path))
    }

    fn fresh_dir_metadata(&self, path: &Path) -> Result<Metadata> {
        self.run(path, || self.fs.fresh_dir_metadata(path))
    }

    fn space(&self, path: &Path) -> Result<Space> {
        self.run(path, || self.fs.space(path))
    }

    fn set_modified(&self, path: &Path, to: SystemTime) -> Result<()> {
        self.run(path, || self.fs.set_modified(path, to))
    }

    fn revalidate(&self, path: &Path) -> Result<()> {
        self.run(path, || self.fs.revalidate(path))
    }
}

/// A descriptor keeps the rights with which it was opened, also on NFS. Only the calls that the kernel checks again
/// take the identity.
struct IdentityFile {
    file: Box<dyn File>,
    identity: Arc<Identity>,
}

impl File for IdentityFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.file.write_at(bytes, offset)
    }

    fn begin_sync(&self) {
        self.file.begin_sync();
    }

    fn try_lock_shared(&self) -> bool {
        self.file.try_lock_shared()
    }

    fn sync(&self) -> Result<()> {
        self.file.sync()
    }

    fn allocate(&self, length: u64) -> Result<()> {
        self.file.allocate(length)
    }

    fn stored_bytes(&self) -> Result<u64> {
        self.file.stored_bytes()
    }

    fn set_modified(&self, to: SystemTime) -> Result<()> {
        self.identity.run(self.path(), || self.file.set_modified(to))
    }

    fn metadata(&self) -> Result<Metadata> {
        self.file.metadata()
    }

    fn path(&self) -> &Path {
        self.file.path()
    }
}
