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
use super::handles::{Attributes, Change, Name, ROOT_HANDLE};
use crate::disk::{STALE_TRIES, is_silly};
use crate::sim::world::Rights;
use crate::{DirEntry, Error, ErrorKind, File, Fs, Metadata, Result, Space, replay};

const FILE: Rights = Rights { mode: 0o600, uid: 0, gid: 0 };
const DIRECTORY: Rights = Rights { mode: 0o700, uid: 0, gid: 0 };

impl NfsClient {
    /// Lists a directory through a descriptor that is already open. NFS 3 then relies on cached attributes.
    pub fn list_held(&self, path: &Path) -> Result<Vec<DirEntry>> {
        self.listed(path, false)
    }

    fn listed(&self, path: &Path, anew: bool) -> Result<Vec<DirEntry>> {
        let entries = self.list_directory(self.found(path)?, anew, path)?.into_iter();
        Ok(entries.map(|(_, entry)| entry).filter(|entry| !is_silly(&entry.name)).collect())
    }

    fn looked_up(&self, path: &Path) -> Result<Attributes> {
        let mut at = self.attributes_of(ROOT_HANDLE, path)?;
        for component in path.components() {
            match component {
                Component::RootDir | Component::CurDir => {}
                Component::Normal(name) => {
                    at = self.look_up(Name { directory: at.metadata.inode, name, path })?;
                }
                Component::ParentDir | Component::Prefix(_) => {
                    return Err(Error::new("look up", path, Errno::EINVAL.into()));
                }
            }
        }
        Ok(at)
    }

    fn found(&self, path: &Path) -> Result<u64> {
        self.looked_up(path).map(|found| found.metadata.inode)
    }

    /// Resolves a path to its parent directory's handle and its file name.
    fn name<'a>(&self, path: &'a Path) -> Result<Name<'a>> {
        let name: &OsStr =
            path.file_name().ok_or_else(|| Error::new("look up", path, Errno::EINVAL.into()))?;
        let directory = self.found(path.parent().unwrap_or(Path::new("/")))?;
        Ok(Name { directory, name, path })
    }

    fn open_as(&self, path: &Path, is_writable: bool) -> Result<Box<dyn File>> {
        by_name(|| {
            let named = self.name(path)?;
            let file = self.look_up(named)?.metadata.inode;
            let open = self.open_file(file, Some(named), path)?;
            Ok(Box::new(NfsFile::new(open, is_writable)) as Box<dyn File>)
        })
    }

    /// Revalidates a directory, starting with its ancestors if it appears to be missing. Returns true if it
    /// exists.
    fn opens(&self, directory: &Path) -> Result<bool> {
        if self.found(directory).is_err()
            && !directory.parent().map_or(Ok(false), |above| self.opens(above))?
        {
            return Ok(false);
        }
        match self.found(directory) {
            Ok(found) => self.ask_about(found, directory).map(|_| true),
            Err(_) => Ok(false),
        }
    }

    /// The handle for `path`, bypassing a cached negative lookup.
    fn asked_again(&self, path: &Path) -> Option<u64> {
        // If revalidation fails, the handle is unknown.
        self.revalidate(path).and_then(|()| self.found(path)).ok()
    }
}

/// Retries `call` up to `STALE_TRIES` times after `ESTALE`.
fn by_name<T>(call: impl Fn() -> Result<T>) -> Result<T> {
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
        let open = by_name(|| self.create_file(self.name(path)?, FILE, true))?;
        Ok(Box::new(NfsFile::new(open, true)))
    }

    fn link(&self, from: &Path, to: &Path) -> Result<()> {
        let linked = by_name(|| self.link_file(self.found(from)?, self.name(to)?));
        replay::linked(linked, || self.found(from).is_ok_and(|file| self.asked_again(to) == Some(file)))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        let before = self.found(from).ok();
        let renamed = by_name(|| self.rename_name(self.name(from)?, self.name(to)?));
        replay::renamed(renamed, before, || self.asked_again(to))
    }

    fn unlink(&self, path: &Path) -> Result<()> {
        let was_there = self.found(path).is_ok();
        replay::removed(by_name(|| self.remove_name(self.name(path)?, false)), was_there)
    }

    fn create_dir(&self, path: &Path) -> Result<()> {
        by_name(|| self.create_directory(self.name(path)?, DIRECTORY))
    }

    fn remove_dir(&self, path: &Path) -> Result<()> {
        let was_there = self.found(path).is_ok();
        replay::removed(by_name(|| self.remove_name(self.name(path)?, true)), was_there)
    }

    fn read_dir(&self, path: &Path) -> Result<Vec<DirEntry>> {
        by_name(|| self.listed(path, true))
    }

    fn sync_dir(&self, path: &Path) -> Result<()> {
        by_name(|| self.sync_directory(self.found(path)?, path))
    }

    fn metadata(&self, path: &Path) -> Result<Metadata> {
        by_name(|| self.attributes_of(self.found(path)?, path).map(|found| found.metadata))
    }

    /// Opening a directory revalidates it with the server.
    fn directory(&self, path: &Path) -> Result<Metadata> {
        by_name(|| self.ask_about(self.found(path)?, path).map(|found| found.metadata))
    }

    fn space(&self, path: &Path) -> Result<Space> {
        self.volume.space(path)
    }

    fn set_modified(&self, path: &Path, to: SystemTime) -> Result<()> {
        let change = Change { modified: Some(to), ..Change::default() };
        by_name(|| self.change_attributes(self.found(path)?, &change, path).map(drop))
    }

    /// Opens the directory and the file, and drops the pages.
    fn revalidate(&self, path: &Path) -> Result<()> {
        if let Some(directory) = path.parent()
            && !self.opens(directory)?
        {
            return Ok(());
        }
        let Ok(file) = self.found(path) else { return Ok(()) };
        match self.ask_about(file, path) {
            Err(error) if error.kind != ErrorKind::Stale => return Err(error),
            Ok(_) | Err(_) => {}
        }
        self.drop_pages(file, path)
    }
}
