//! The kernel layer of the simulated NFS client, which operates on file handles.
//!
//! Invariants:
//! - This layer does not recover from errors. Callers see the errors caused by lost replies and stale
//!   handles.
//! - If this host removes or replaces a file that it has open, the file keeps a temporary name until it is
//!   closed.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use nix::errno::Errno;
use parking_lot::MutexGuard;

use super::{Host, NfsClient, NfsVersion};
use crate::sim::fault::Operation;
use crate::sim::world::{FileBytes, FilePermissions, InodeNumber, Names, Node, Slot, World};
use crate::sim::{CallFailure, ProcessGone};
use crate::{DirEntry, Error, ErrorKind, Metadata, Result};

/// A name in a directory. `path` is used only for errors and for matching planned faults.
#[derive(Clone, Copy, Debug)]
pub struct NameInDir<'a> {
    pub directory: u64,
    pub name: &'a OsStr,
    pub path: &'a Path,
}

impl NameInDir<'_> {
    fn slot(&self) -> Slot {
        (self.directory, self.name.to_owned())
    }
}

/// A file's attributes as a host sees them. The file's handle is [`Metadata::inode`].
#[derive(Clone, Copy, Debug)]
pub struct Attributes {
    pub metadata: Metadata,
    pub rights: FilePermissions,
}

/// Attributes to set. `None` leaves an attribute unchanged.
#[derive(Clone, Copy, Debug, Default)]
pub struct SetAttributes {
    pub length: Option<u64>,
    pub modified: Option<SystemTime>,
    pub mode: Option<u16>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
}

impl SetAttributes {
    fn apply(&self, world: &mut World, file: InodeNumber) -> Result<(), Errno> {
        if let Some(length) = self.length {
            world.set_length(file, length)?;
        }
        let inode = world.inode_mut(file)?;
        let before = inode.rights;
        inode.rights = FilePermissions {
            mode: self.mode.unwrap_or(before.mode),
            uid: self.uid.unwrap_or(before.uid),
            gid: self.gid.unwrap_or(before.gid),
        };
        let modified = self.modified.unwrap_or(inode.modified);
        world.set_modified(file, modified)?;
        if world.file(file).is_ok() { world.sync(file) } else { Ok(()) }
    }
}

/// The root's handle.
pub const ROOT_HANDLE: u64 = crate::sim::world::ROOT;

impl NfsClient {
    /// Resolves a name through the host's caches.
    pub fn look_up(&self, at: NameInDir<'_>) -> Result<Attributes> {
        let mut host = self.host();
        let name = at.name.to_owned();
        let missing = || Error::new("look up", at.path, Errno::ENOENT.into());
        let file = self.lookup(&mut host, at.directory, &name, at.path)?.ok_or_else(missing)?;

        let found = match self.attributes(&mut host, file, at.path) {
            // Another host removed the file, and the name may now refer to a different one.
            Err(error) if error.kind == ErrorKind::Stale => {
                let file =
                    self.server_lookup(&mut host, at.directory, &name, at.path)?.ok_or_else(missing)?;
                self.attributes(&mut host, file, at.path)
            }
            found => found,
        };
        found.map(Attributes::from)
    }

    /// Flushes this host's writes to a file and returns its attributes, which may be cached.
    pub fn attributes_of(&self, file: u64, path: &Path) -> Result<Attributes> {
        let mut host = self.host();
        self.flush(&mut host, file, path)?;
        self.attributes(&mut host, file, path).map(Attributes::from)
    }

    /// Fetches a file's attributes from the server, as opening a file or directory does.
    pub fn fetch_attributes(&self, file: u64, path: &Path) -> Result<Attributes> {
        self.getattr(&mut self.host(), file, path).map(Attributes::from)
    }

    /// Flushes and drops a file's cached pages, so that the next read goes to the server.
    pub fn drop_pages(&self, file: u64, path: &Path) -> Result<()> {
        let mut host = self.host();
        self.flush(&mut host, file, path)?;
        host.pages.remove(&file);
        Ok(())
    }

    pub fn change_attributes(&self, file: u64, change: &SetAttributes, path: &Path) -> Result<Attributes> {
        let mut host = self.host();
        self.flush(&mut host, file, path)?;
        let attributes = self.rpc(&mut host, Operation::SetModified, path, |world| {
            self.server_attributes(world, file)?;
            change.apply(world, file)?;
            self.server_attributes(world, file)
        })?;
        if change.length.is_some() {
            host.pages.remove(&file);
        }
        Ok(self.cache_attributes(&mut host, file, attributes).into())
    }

    /// Opens and revalidates a file (close-to-open). NFS 4 opens by name: if the name now refers to another
    /// file, this returns `ESTALE` and the caller must repeat the lookup.
    pub fn open_file(&self, file: u64, named: Option<NameInDir<'_>>, path: &Path) -> Result<OpenFile> {
        let mut host = self.host();
        if self.options.version == NfsVersion::V4
            && let Some(at) = named
            && self.server_lookup(&mut host, at.directory, &at.name.to_owned(), path)? != Some(file)
        {
            return Err(Error::new("open", path, Errno::ESTALE.into()));
        }
        self.getattr(&mut host, file, path)?;
        self.opened(&mut host, path, file)
    }

    /// Creates and opens a file. A non-exclusive create opens an existing file.
    pub fn create_file(
        &self,
        at: NameInDir<'_>,
        rights: FilePermissions,
        is_exclusive: bool,
    ) -> Result<OpenFile> {
        let mut host = self.host();
        let is_old = self.options.version == NfsVersion::V3 && is_exclusive;
        let slot = at.slot();

        self.change(&mut host, Operation::Create, &[&slot], at.path, |world| {
            let there = world.slot_in(at.directory, at.name)?;
            let make = |world: &mut World| {
                world.add_at(there.clone(), Node::File(FileBytes::default()), rights).map(drop)
            };
            let made = world.change(make);

            let inode = world.inode_at(&there)?;
            match (made, inode) {
                (Ok(()), Some(inode)) if is_old => {
                    world.verifiers.insert(inode, self.identity);
                    Ok(())
                }
                // If the verifier matches, the server treats the request as a retransmission.
                (Err(Errno::EEXIST), Some(inode)) if is_old => {
                    let is_same = world.verifiers.get(&inode) == Some(&self.identity);
                    if is_same { Ok(()) } else { Err(Errno::EEXIST) }
                }
                (Err(Errno::EEXIST), Some(_)) if !is_exclusive => Ok(()),
                (answer, _) => answer,
            }
        })?;

        let inode = host.names.get(&slot).and_then(|dentry| dentry.inode);
        let inode = inode.ok_or_else(|| Error::new("create", at.path, Errno::ESTALE.into()))?;
        let file = self.opened(&mut host, at.path, inode)?;
        host.created = is_old.then_some(inode);
        Ok(file)
    }

    pub fn create_directory(&self, at: NameInDir<'_>, rights: FilePermissions) -> Result<()> {
        self.change(&mut self.host(), Operation::CreateDir, &[&at.slot()], at.path, |world| {
            let there = world.slot_in(at.directory, at.name)?;
            world.change(|world| {
                world.add_at(there.clone(), Node::Directory(Names::default()), rights).map(drop)
            })
        })
    }

    pub fn link_file(&self, file: u64, to: NameInDir<'_>) -> Result<()> {
        let mut host = self.host();
        // A real reply carries the file's attributes even on failure, so drop the cached ones.
        host.attributes.remove(&file);
        self.change(&mut host, Operation::Link, &[&to.slot()], to.path, |world| {
            self.server_attributes(world, file)?;
            let there = world.slot_in(to.directory, to.name)?;
            world.change(|world| world.link_at(file, there.clone()))
        })
    }

    pub fn rename_name(&self, from: NameInDir<'_>, to: NameInDir<'_>) -> Result<()> {
        let mut host = self.host();
        let moved = self.lookup(&mut host, from.directory, &from.name.to_owned(), from.path)?;
        if moved.is_some() {
            // The replaced file must stay readable if this host has it open.
            self.silly_rename(&mut host, to, moved)?;
        }
        self.move_name(&mut host, &from.slot(), &to.slot(), from.path)
    }

    /// Removes a name, or an empty directory.
    pub fn remove_name(&self, at: NameInDir<'_>, is_directory: bool) -> Result<()> {
        let mut host = self.host();
        if !is_directory && self.silly_rename(&mut host, at, None)? {
            return Ok(());
        }
        self.remove_slot(&mut host, &at.slot(), is_directory, at.path)
    }

    /// Lists a directory with the handle of each entry. `anew` means that the directory was just opened.
    /// Otherwise NFS 3 validates its cached listing only against cached attributes.
    pub fn list_directory(&self, directory: u64, anew: bool, path: &Path) -> Result<Vec<(u64, DirEntry)>> {
        let anew = anew || self.options.version == NfsVersion::V4;
        self.list(&mut self.host(), directory, path, anew)
    }

    pub fn sync_directory(&self, directory: u64, path: &Path) -> Result<()> {
        self.rpc(&mut self.host(), Operation::SyncDir, path, |world| world.sync_names(directory))
    }

    pub(super) fn opened(&self, host: &mut Host, path: &Path, inode: InodeNumber) -> Result<OpenFile> {
        self.rpc(host, Operation::Open, path, |world| {
            world.file(inode)?;
            if self.options.version == NfsVersion::V4 {
                *world.held.entry(inode).or_default() += 1;
            }
            Ok(())
        })?;
        *host.opens.entry(inode).or_default() += 1;
        let client = self.clone();
        let path = path.to_owned();
        Ok(OpenFile { client, path, inode, boot: host.boot, has_written: AtomicBool::new(false) })
    }

    fn move_name(&self, host: &mut Host, from: &Slot, to: &Slot, path: &Path) -> Result<()> {
        self.change(host, Operation::Rename, &[from, to], path, |world| {
            let [from, to] = [world.slot_in(from.0, &from.1)?, world.slot_in(to.0, &to.1)?];
            world.change(|world| world.rename_at(from.clone(), to.clone()))
        })
    }

    fn remove_slot(&self, host: &mut Host, at: &Slot, is_directory: bool, path: &Path) -> Result<()> {
        let operation = if is_directory { Operation::RemoveDir } else { Operation::Unlink };
        self.change(host, operation, &[at], path, |world| {
            let there = world.slot_in(at.0, &at.1)?;
            world.change(|world| world.remove_at(there.clone(), is_directory))
        })
    }

    /// Gives a file that is about to lose its name a `.nfs` name if this host has it open. Returns true if it
    /// did.
    fn silly_rename(&self, host: &mut Host, at: NameInDir<'_>, moved: Option<InodeNumber>) -> Result<bool> {
        let found = self.server_lookup(host, at.directory, &at.name.to_owned(), at.path)?;
        let Some(inode) = found.filter(|inode| Some(*inode) != moved) else { return Ok(false) };
        if !host.opens.contains_key(&inode) || host.silly.contains_key(&inode) {
            return Ok(false);
        }
        let silly = (at.directory, OsString::from(format!(".nfs{inode:016x}{:08x}", self.identity)));
        self.move_name(host, &at.slot(), &silly, at.path)?;
        host.silly.insert(inode, silly);
        Ok(true)
    }
}

impl From<super::CachedAttributes> for Attributes {
    fn from(cached: super::CachedAttributes) -> Self {
        Self { metadata: cached.attributes.metadata, rights: cached.attributes.rights }
    }
}

/// An open file, valid until the host reboots. Reads and writes go through the host's page cache.
pub struct OpenFile {
    client: NfsClient,
    path: PathBuf,
    inode: InodeNumber,
    boot: u64,
    has_written: AtomicBool,
}

impl OpenFile {
    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn handle(&self) -> u64 {
        self.inode
    }

    pub(super) fn host(&self, operation: Operation) -> Result<MutexGuard<'_, Host>> {
        let host = self.client.host();
        if host.boot != self.boot {
            return Err(CallFailure::Gone(ProcessGone::Crashed).into_error(operation, &self.path));
        }
        Ok(host)
    }

    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        let mut host = self.host(Operation::Read)?;
        let bytes = &self.client.pages(&mut host, self.inode, &self.path)?.bytes;
        let start = usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
        let count = buffer.len().min(bytes.len() - start);
        buffer[..count].copy_from_slice(&bytes[start..start + count]);
        Ok(count)
    }

    /// Writes to the page cache at `offset`. `None` appends at the end of the file as this host sees it.
    pub fn write_at(&self, bytes: &[u8], offset: Option<u64>) -> Result<()> {
        let too_large = || Error::new("write", &self.path, Errno::EFBIG.into());
        let mut host = self.host(Operation::Write)?;
        let pages = self.client.pages(&mut host, self.inode, &self.path)?;
        let start = offset.map_or(Ok(pages.bytes.len()), usize::try_from).map_err(|_| too_large())?;
        let end = start.checked_add(bytes.len()).ok_or_else(too_large)?;

        if pages.bytes.len() < end {
            pages.bytes.resize(end, 0);
        }
        pages.bytes[start..end].copy_from_slice(bytes);
        pages.dirty.push(start..end);
        self.has_written.store(true, Ordering::Release);

        if self.client.options.is_sync {
            self.client.flush(&mut host, self.inode, &self.path)?;
        }
        Ok(())
    }

    /// Makes this host's writes to the file durable on the server. A write failure is reported once, and the
    /// pages are then treated as clean (L-FS2).
    pub fn sync(&self) -> Result<()> {
        let mut host = self.host(Operation::Sync)?;
        self.client.flush(&mut host, self.inode, &self.path)
    }

    /// Models `close`, which flushes and reports errors if this descriptor has written.
    pub fn close(&self) -> Result<()> {
        if self.has_written.load(Ordering::Acquire) { self.sync() } else { Ok(()) }
    }

    pub fn attributes(&self) -> Result<Attributes> {
        drop(self.host(Operation::Metadata)?);
        self.client.attributes_of(self.inode, &self.path)
    }

    pub fn change_attributes(&self, change: &SetAttributes) -> Result<()> {
        drop(self.host(Operation::SetModified)?);
        self.client.change_attributes(self.inode, change, &self.path).map(drop)
    }
}

impl Drop for OpenFile {
    /// Closing flushes the file. Errors are lost unless the caller has synced first.
    fn drop(&mut self) {
        let _unheard = self.close();
        let mut host = self.client.host();
        if host.boot != self.boot {
            return;
        }
        if self.client.options.version == NfsVersion::V4 {
            self.client.volume.world().release(self.inode);
        }

        let opens = host.opens.entry(self.inode).or_default();
        *opens = opens.saturating_sub(1);
        if *opens == 0 {
            host.opens.remove(&self.inode);
            if let Some(silly) = host.silly.remove(&self.inode) {
                let _unheard = self.client.remove_slot(&mut host, &silly, false, &self.path);
            }
        }
    }
}
