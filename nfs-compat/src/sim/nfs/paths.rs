//! Implements [`Fs`] for the simulated NFS client, with the same error recovery as [`DiskFs`](crate::DiskFs).
//!
//! A call that hits a stale handle is retried by path, and a lost reply is distinguished from a real failure
//! (L-FS1).

use std::ffi::OsStr;
use std::path::{Component, Path};
use std::time::SystemTime;

use nix::errno::Errno;

use super::NfsClient;
use super::file::NfsFile;
use super::handles::{Attributes, NameInDir, ROOT_HANDLE, SetAttributes};
use crate::disk::{STALE_TRIES, is_silly};
use crate::sim::world::FilePermissions;
use crate::{DirEntry, Error, ErrorKind, File, Fs, Metadata, Result, Space, retransmit};

const FILE: FilePermissions = FilePermissions { mode: 0o600, uid: 0, gid: 0 };
const DIRECTORY: FilePermissions = FilePermissions { mode: 0o700, uid: 0, gid: 0 };

impl NfsClient {
    /// Lists a directory through a descriptor that is already open. NFS 3 then relies on cached attributes.
    pub fn list_held(&self, path: &Path) -> Result<Vec<DirEntry>> {
        self.list_path(path, false)
    }

    fn list_path(&self, path: &Path, anew: bool) -> Result<Vec<DirEntry>> {
        let entries = self.list_directory(self.handle_of(path)?, anew, path)?.into_iter();
        Ok(entries.map(|(_, entry)| entry).filter(|entry| !is_silly(&entry.name)).collect())
    }

    fn walk(&self, path: &Path) -> Result<Attributes> {
        let mut at = self.attributes_of(ROOT_HANDLE, path)?;
        for component in path.components() {
            match component {
                Component::RootDir | Component::CurDir => {}
                Component::Normal(name) => {
                    at = self.look_up(NameInDir { directory: at.metadata.inode, name, path })?;
                }
                Component::ParentDir | Component::Prefix(_) => {
                    return Err(Error::new("look up", path, Errno::EINVAL.into()));
                }
            }
        }
        Ok(at)
    }

    fn handle_of(&self, path: &Path) -> Result<u64> {
        self.walk(path).map(|found| found.metadata.inode)
    }

    /// Resolves a path to its parent directory's handle and its file name.
    fn name<'a>(&self, path: &'a Path) -> Result<NameInDir<'a>> {
        let name: &OsStr =
            path.file_name().ok_or_else(|| Error::new("look up", path, Errno::EINVAL.into()))?;
        let directory = self.handle_of(path.parent().unwrap_or(Path::new("/")))?;
        Ok(NameInDir { directory, name, path })
    }

    fn open_as(&self, path: &Path, is_writable: bool) -> Result<Box<dyn File>> {
        retry_stale(|| {
            let named = self.name(path)?;
            let file = self.look_up(named)?.metadata.inode;
            let open = self.open_file(file, Some(named), path)?;
            Ok(Box::new(NfsFile::new(open, is_writable)) as Box<dyn File>)
        })
    }

    /// Revalidates a directory, starting with its ancestors if it appears to be missing. Returns true if it
    /// exists.
    fn revalidate_dir(&self, directory: &Path) -> Result<bool> {
        if self.handle_of(directory).is_err()
            && !directory.parent().map_or(Ok(false), |above| self.revalidate_dir(above))?
        {
            return Ok(false);
        }
        match self.handle_of(directory) {
            Ok(found) => self.fetch_attributes(found, directory).map(|_| true),
            Err(_) => Ok(false),
        }
    }

    /// The handle for `path`, bypassing a cached negative lookup.
    fn fresh_handle(&self, path: &Path) -> Option<u64> {
        // If revalidation fails, the handle is unknown.
        self.revalidate(path).and_then(|()| self.handle_of(path)).ok()
    }
}

/// Retries `call` up to `STALE_TRIES` times after `ESTALE`.
fn retry_stale<T>(call: impl Fn() -> Result<T>) -> Result<T> {
    let mut tries = 0;
    loop {
        match call() {
            Err(error) if error.kind == ErrorKind::Stale && tries < STALE_TRIES => tries += 1,
            result => return result,
        }
    }
}

impl Fs for NfsClient {
    fn open(&self, path: &Path) -> Result<Box<dyn File>> {
        self.open_as(path, false)
    }

    fn open_write(&self, path: &Path) -> Result<Box<dyn File>> {
        self.open_as(path, true)
    }

    fn create(&self, path: &Path) -> Result<Box<dyn File>> {
        let open = retry_stale(|| self.create_file(self.name(path)?, FILE, true))?;
        Ok(Box::new(NfsFile::new(open, true)))
    }

    fn link(&self, from: &Path, to: &Path) -> Result<()> {
        let linked = retry_stale(|| self.link_file(self.handle_of(from)?, self.name(to)?));
        retransmit::linked(linked, || {
            self.handle_of(from).is_ok_and(|file| self.fresh_handle(to) == Some(file))
        })
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        let before = self.handle_of(from).ok();
        let renamed = retry_stale(|| self.rename_name(self.name(from)?, self.name(to)?));
        retransmit::renamed(renamed, before, || self.fresh_handle(to))
    }

    fn unlink(&self, path: &Path) -> Result<()> {
        let was_there = self.handle_of(path).is_ok();
        retransmit::removed(retry_stale(|| self.remove_name(self.name(path)?, false)), was_there)
    }

    fn create_dir(&self, path: &Path) -> Result<()> {
        retry_stale(|| self.create_directory(self.name(path)?, DIRECTORY))
    }

    fn remove_dir(&self, path: &Path) -> Result<()> {
        let was_there = self.handle_of(path).is_ok();
        retransmit::removed(retry_stale(|| self.remove_name(self.name(path)?, true)), was_there)
    }

    fn read_dir(&self, path: &Path) -> Result<Vec<DirEntry>> {
        retry_stale(|| self.list_path(path, true))
    }

    fn sync_dir(&self, path: &Path) -> Result<()> {
        retry_stale(|| self.sync_directory(self.handle_of(path)?, path))
    }

    fn metadata(&self, path: &Path) -> Result<Metadata> {
        retry_stale(|| self.attributes_of(self.handle_of(path)?, path).map(|found| found.metadata))
    }

    /// Opening a directory revalidates it with the server.
    fn fresh_dir_metadata(&self, path: &Path) -> Result<Metadata> {
        retry_stale(|| self.fetch_attributes(self.handle_of(path)?, path).map(|found| found.metadata))
    }

    fn space(&self, path: &Path) -> Result<Space> {
        self.volume.space(path)
    }

    fn set_modified(&self, path: &Path, to: SystemTime) -> Result<()> {
        let change = SetAttributes { modified: Some(to), ..SetAttributes::default() };
        retry_stale(|| self.change_attributes(self.handle_of(path)?, &change, path).map(drop))
    }

    /// Opens the directory and the file, and drops the pages.
    fn revalidate(&self, path: &Path) -> Result<()> {
        if let Some(directory) = path.parent()
            && !self.revalidate_dir(directory)?
        {
            return Ok(());
        }
        let Ok(file) = self.handle_of(path) else { return Ok(()) };
        match self.fetch_attributes(file, path) {
            Err(error) if error.kind != ErrorKind::Stale => return Err(error),
            Ok(_) | Err(_) => {}
        }
        self.drop_pages(file, path)
    }
}
