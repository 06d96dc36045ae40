//! FUSE filesystem that forwards the kernel's requests to one simulated NFS client.
//!
//! Invariants:
//! - The kernel caches nothing: every reply has a zero TTL, and file I/O bypasses the page cache.
//! - Errors keep their errno. This includes `ESTALE`, after which the kernel looks the name up again, as it
//!   does on NFS.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags,
    KernelConfig, LockOwner, LockType, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate,
    ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyLock, ReplyOpen, ReplyStatfs, ReplyWrite,
    Request, SecurityContext, SetAttr, TimeOrNow, WriteFlags,
};
use nfs_compat::sim::{
    Attributes, FilePermissions, Lock, NameInDir, NfsClient, OpenFile, ROOT_HANDLE, SetAttributes,
};
use nfs_compat::{DirEntry, EntryKind, Fs as _, Result};
use nix::fcntl::OFlag;
use parking_lot::{Mutex, MutexGuard};

use crate::Server;

/// The TTL of every reply, which disables the kernel's caches.
const ZERO_TTL: Duration = Duration::ZERO;
/// Handles are never reused, so one generation is enough.
const GENERATION: Generation = Generation(0);
const BLOCK: u32 = 4096;
const NAME_BYTES_MAX: u32 = 255;

fn has_flag(flags: i32, flag: OFlag) -> bool {
    flags & flag.bits() != 0
}

/// A directory that a program has open.
struct OpenDirectory {
    directory: u64,
    /// True until the first read.
    is_new: bool,
    entries: Vec<(u64, DirEntry)>,
}

/// A blocked lock request.
pub(crate) struct LockWaiter {
    client: NfsClient,
    file: u64,
    lock: Lock,
    path: PathBuf,
    reply: ReplyEmpty,
}

#[derive(Default)]
struct HandleTable {
    last: u64,
    files: BTreeMap<u64, Arc<OpenFile>>,
    listings: BTreeMap<u64, OpenDirectory>,
    /// Locks taken through each file handle. They are released with the handle.
    locks: BTreeMap<u64, Vec<(u64, Lock)>>,
    /// The directory and name under which the kernel last looked up each file.
    names: BTreeMap<u64, (u64, OsString)>,
}

pub(crate) struct FuseHost {
    server: Server,
    client: NfsClient,
    open: Mutex<HandleTable>,
}

impl FuseHost {
    pub(crate) fn new(server: Server, client: NfsClient) -> Self {
        Self { server, client, open: Mutex::default() }
    }

    fn handles(&self) -> MutexGuard<'_, HandleTable> {
        self.open.lock()
    }

    /// Reconstructs a file's path from the kernel's most recent lookups.
    fn path(&self, file: u64) -> PathBuf {
        let open = self.handles();
        let mut names = Vec::new();
        let mut at = file;
        // Limit the depth, because directory moves can leave a cycle in `names`.
        while let Some((directory, name)) = open.names.get(&at).filter(|_| names.len() < 100) {
            names.push(name);
            at = *directory;
        }
        names.into_iter().rev().fold(PathBuf::from("/"), |path, name| path.join(name))
    }

    fn lookup_child(&self, directory: INodeNo, name: &OsStr) -> Result<Attributes> {
        let path = self.path(directory.0).join(name);
        let found = self.client.look_up(NameInDir { directory: directory.0, name, path: &path })?;
        self.handles().names.insert(found.metadata.inode, (directory.0, name.to_owned()));
        Ok(found)
    }

    fn with_name<T>(
        &self,
        directory: INodeNo,
        name: &OsStr,
        act: impl FnOnce(NameInDir<'_>) -> Result<T>,
    ) -> Result<T> {
        self.server.tick();
        let path = self.path(directory.0).join(name);
        act(NameInDir { directory: directory.0, name, path: &path })
    }

    fn register_file(&self, file: OpenFile) -> FileHandle {
        let mut open = self.handles();
        open.last += 1;
        let handle = open.last;
        open.files.insert(handle, Arc::new(file));
        FileHandle(handle)
    }

    fn file(&self, handle: FileHandle) -> Result<Arc<OpenFile>, Errno> {
        self.server.tick();
        self.handles().files.get(&handle.0).cloned().ok_or(Errno::EBADF)
    }

    fn open_file(&self, file: INodeNo) -> Result<OpenFile> {
        self.server.tick();
        let path = self.path(file.0);
        let name = self.handles().names.get(&file.0).cloned();
        let named =
            name.as_ref().map(|(directory, name)| NameInDir { directory: *directory, name, path: &path });
        self.client.open_file(file.0, named, &path)
    }

    fn create_file(
        &self,
        directory: INodeNo,
        name: &OsStr,
        rights: FilePermissions,
        flags: i32,
    ) -> Result<(OpenFile, Attributes)> {
        let made = self.with_name(directory, name, |at| {
            self.client.create_file(at, rights, has_flag(flags, OFlag::O_EXCL))
        })?;
        if has_flag(flags, OFlag::O_TRUNC) {
            made.change_attributes(&SetAttributes { length: Some(0), ..SetAttributes::default() })?;
        }
        self.handles().names.insert(made.handle(), (directory.0, name.to_owned()));
        let attributes = made.attributes()?;
        Ok((made, attributes))
    }

    /// Releases a lock and retries the blocked lock requests.
    fn unlock(&self, file: u64, lock: Lock) -> Result<()> {
        let unlocked = self.client.unlock(file, lock, &self.path(file));
        self.server.retry_waiting();
        unlocked
    }

    fn list(&self, handle: FileHandle, from: u64) -> Result<Vec<(u64, DirEntry)>> {
        self.server.tick();
        let mut open = self.handles();
        let Some(listing) = open.listings.get_mut(&handle.0) else { return Ok(Vec::new()) };
        if from == 0 {
            let (directory, is_new) = (listing.directory, std::mem::take(&mut listing.is_new));
            drop(open);
            let mut entries = self.client.list_directory(directory, is_new, &self.path(directory))?;
            for name in ["..", "."] {
                entries.insert(
                    0,
                    (directory, DirEntry { name: name.into(), kind: EntryKind::Directory, inode: directory }),
                );
            }
            open = self.handles();
            if let Some(listing) = open.listings.get_mut(&handle.0) {
                listing.entries = entries;
            }
        }
        let entries = open.listings.get(&handle.0).map(|listing| listing.entries.clone());
        Ok(entries.unwrap_or_default())
    }
}

/// Retries blocked lock requests, and returns those that are still blocked.
pub(crate) fn retry_locks(waiting: Vec<LockWaiter>) -> Vec<LockWaiter> {
    let mut still = Vec::new();
    for waiting in waiting {
        match waiting.client.lock(waiting.file, waiting.lock, &waiting.path) {
            Err(error) if is_lock_conflict(&error) => still.push(waiting),
            taken => reply_empty(taken, waiting.reply),
        }
    }
    still
}

fn is_lock_conflict(error: &nfs_compat::Error) -> bool {
    errno(error) == Errno::EAGAIN
}

fn errno(error: &nfs_compat::Error) -> Errno {
    Errno::from_i32(error.source.raw_os_error().unwrap_or(0))
}

fn whole_file_lock(owner: LockOwner) -> Lock {
    Lock { owner: owner.0, first: 0, last: u64::MAX, is_exclusive: false }
}

fn rights(mode: u32, owner: Owner) -> FilePermissions {
    FilePermissions { mode: permissions(mode), uid: owner.uid, gid: owner.gid }
}

fn permissions(mode: u32) -> u16 {
    u16::try_from(mode & 0o7777).unwrap_or_default()
}

fn file_type(kind: EntryKind) -> FileType {
    match kind {
        EntryKind::Directory => FileType::Directory,
        EntryKind::File | EntryKind::Other => FileType::RegularFile,
    }
}

fn attributes(found: &Attributes) -> FileAttr {
    let (metadata, rights) = (&found.metadata, &found.rights);
    FileAttr {
        ino: INodeNo(metadata.inode),
        size: metadata.length,
        blocks: metadata.length.div_ceil(512),
        atime: metadata.modified,
        mtime: metadata.modified,
        ctime: metadata.changed,
        crtime: metadata.modified,
        kind: file_type(metadata.kind),
        perm: rights.mode,
        nlink: u32::try_from(metadata.links).unwrap_or(u32::MAX),
        uid: rights.uid,
        gid: rights.gid,
        rdev: 0,
        blksize: BLOCK,
        flags: 0,
    }
}

fn reply_empty(result: Result<()>, reply: ReplyEmpty) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(errno(&error)),
    }
}

fn reply_entry(found: Result<Attributes>, reply: ReplyEntry) {
    match found {
        Ok(found) => reply.entry(&ZERO_TTL, &attributes(&found), GENERATION),
        Err(error) => reply.error(errno(&error)),
    }
}

impl Filesystem for FuseHost {
    fn init(&mut self, _request: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // Locks must reach the simulator. Mapping direct-I/O files is optional, because it needs Linux 6.6.
        if let Err(missing) =
            config.add_capabilities(InitFlags::FUSE_POSIX_LOCKS | InitFlags::FUSE_FLOCK_LOCKS)
        {
            return Err(io::Error::other(format!("this kernel has no {missing:?}")));
        }
        if let Err(missing) = config.add_capabilities(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP) {
            eprintln!("shared maps of files will fail: this kernel has no {missing:?}");
        }
        Ok(())
    }

    fn lookup(&self, _request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        self.server.tick();
        reply_entry(self.lookup_child(parent, name), reply);
    }

    fn getattr(&self, _request: &Request, file: INodeNo, _handle: Option<FileHandle>, reply: ReplyAttr) {
        self.server.tick();
        match self.client.attributes_of(file.0, &self.path(file.0)) {
            Ok(found) => reply.attr(&ZERO_TTL, &attributes(&found)),
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn setattr(
        &self,
        _request: &Request,
        file: INodeNo,
        changes: SetAttr,
        _handle: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        self.server.tick();
        let SetAttr { mode, uid, gid, size: length, mtime, .. } = changes;
        let modified = mtime.map(|time| match time {
            TimeOrNow::SpecificTime(time) => time,
            TimeOrNow::Now => self.server.volume().now(),
        });
        let change = SetAttributes {
            length,
            modified,
            mode: mode.map(|mode| permissions(mode.bits().into())),
            uid,
            gid,
        };
        match self.client.change_attributes(file.0, &change, &self.path(file.0)) {
            Ok(found) => reply.attr(&ZERO_TTL, &attributes(&found)),
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn mkdir(
        &self,
        _request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _umask: Mode,
        owner: Owner,
        _contexts: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let made = self.with_name(parent, name, |at| {
            self.client.create_directory(at, rights(mode.bits().into(), owner))
        });
        reply_entry(made.and_then(|()| self.lookup_child(parent, name)), reply);
    }

    fn unlink(&self, _request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply_empty(self.with_name(parent, name, |at| self.client.remove_name(at, false)), reply);
    }

    fn rmdir(&self, _request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply_empty(self.with_name(parent, name, |at| self.client.remove_name(at, true)), reply);
    }

    fn rename(
        &self,
        _request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if !flags.is_empty() {
            // NFS supports no rename flags.
            return reply.error(Errno::EINVAL);
        }
        let renamed = self.with_name(parent, name, |from| {
            self.with_name(new_parent, new_name, |to| self.client.rename_name(from, to))
        });
        reply_empty(renamed, reply);
    }

    fn link(&self, _request: &Request, file: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let linked = self.with_name(parent, name, |at| self.client.link_file(file.0, at));
        reply_entry(linked.and_then(|()| self.lookup_child(parent, name)), reply);
    }

    fn open(&self, _request: &Request, file: INodeNo, _flags: OpenFlags, _kill: bool, reply: ReplyOpen) {
        match self.open_file(file) {
            Ok(file) => reply.opened(self.register_file(file), FopenFlags::FOPEN_DIRECT_IO),
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn create(
        &self,
        _request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _umask: Mode,
        flags: OpenFlags,
        _kill: bool,
        owner: Owner,
        _contexts: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        match self.create_file(parent, name, rights(mode.bits().into(), owner), flags.0) {
            Ok((file, found)) => {
                let handle = self.register_file(file);
                reply.created(
                    &ZERO_TTL,
                    &attributes(&found),
                    GENERATION,
                    handle,
                    FopenFlags::FOPEN_DIRECT_IO,
                );
            }
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn read(
        &self,
        _request: &Request,
        _file: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let file = match self.file(handle) {
            Ok(file) => file,
            Err(error) => return reply.error(error),
        };
        let mut bytes = vec![0; usize::try_from(size).unwrap_or_default()];
        match file.read_at(&mut bytes, offset) {
            Ok(count) => reply.data(&bytes[..count]),
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn write(
        &self,
        _request: &Request,
        _file: INodeNo,
        handle: FileHandle,
        offset: u64,
        bytes: &[u8],
        _write_flags: WriteFlags,
        flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let file = match self.file(handle) {
            Ok(file) => file,
            Err(error) => return reply.error(error),
        };
        let at = (!has_flag(flags.0, OFlag::O_APPEND)).then_some(offset);
        match file.write_at(bytes, at) {
            Ok(()) => reply.written(u32::try_from(bytes.len()).unwrap_or(u32::MAX)),
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn flush(
        &self,
        _request: &Request,
        file: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        let closed = match self.file(handle) {
            Ok(open) => open.close(),
            Err(error) => return reply.error(error),
        };
        // Closing a file releases all of the process's locks on it.
        let is_locked =
            self.handles().locks.values().flatten().any(|(at, lock)| (*at, lock.owner) == (file.0, owner.0));
        if is_locked && let Err(error) = self.unlock(file.0, whole_file_lock(owner)) {
            return reply.error(errno(&error));
        }
        reply_empty(closed, reply);
    }

    fn getlk(
        &self,
        _request: &Request,
        file: INodeNo,
        _handle: FileHandle,
        owner: LockOwner,
        first: u64,
        last: u64,
        kind: LockType,
        reply: ReplyLock,
    ) {
        self.server.tick();
        let lock = Lock { owner: owner.0, first, last, is_exclusive: kind == LockType::Write };
        match self.client.conflicting_lock(file.0, &lock, &self.path(file.0)) {
            Ok(None) => reply.locked(first, last, LockType::Unlock, 0),
            Ok(Some(held)) => {
                let kind = if held.is_exclusive { LockType::Write } else { LockType::Read };
                reply.locked(held.first, held.last, kind, 0);
            }
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn setlk(
        &self,
        _request: &Request,
        file: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        first: u64,
        last: u64,
        kind: LockType,
        _process: u32,
        waits: bool,
        reply: ReplyEmpty,
    ) {
        self.server.tick();
        let lock = Lock { owner: owner.0, first, last, is_exclusive: kind == LockType::Write };
        if kind == LockType::Unlock {
            return reply_empty(self.unlock(file.0, lock), reply);
        }
        let path = self.path(file.0);
        self.handles().locks.entry(handle.0).or_default().push((file.0, lock));
        match self.client.lock(file.0, lock, &path) {
            Err(error) if waits && is_lock_conflict(&error) => {
                let client = self.client.clone();
                self.server.wait(LockWaiter { client, file: file.0, lock, path, reply });
            }
            taken => reply_empty(taken, reply),
        }
    }

    fn fsync(&self, _request: &Request, _file: INodeNo, handle: FileHandle, _data: bool, reply: ReplyEmpty) {
        match self.file(handle) {
            Ok(file) => reply_empty(file.sync(), reply),
            Err(error) => reply.error(error),
        }
    }

    fn release(
        &self,
        _request: &Request,
        _file: INodeNo,
        handle: FileHandle,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        let mut open = self.handles();
        let (closed, locks) = (open.files.remove(&handle.0), open.locks.remove(&handle.0));
        drop(open);
        for (file, lock) in locks.into_iter().flatten() {
            // The file is already closed, so there is no caller to report an error to.
            let _unheard = self.unlock(file, lock);
        }
        drop(closed);
        reply.ok();
    }

    fn opendir(&self, _request: &Request, directory: INodeNo, _flags: OpenFlags, reply: ReplyOpen) {
        self.server.tick();
        if let Err(error) = self.client.fetch_attributes(directory.0, &self.path(directory.0)) {
            return reply.error(errno(&error));
        }
        let mut open = self.handles();
        open.last += 1;
        let handle = open.last;
        open.listings
            .insert(handle, OpenDirectory { directory: directory.0, is_new: true, entries: Vec::new() });
        drop(open);
        reply.opened(FileHandle(handle), FopenFlags::empty());
    }

    fn readdir(
        &self,
        _request: &Request,
        _directory: INodeNo,
        handle: FileHandle,
        from: u64,
        mut reply: ReplyDirectory,
    ) {
        let entries = match self.list(handle, from) {
            Ok(entries) => entries,
            Err(error) => return reply.error(errno(&error)),
        };
        for (next, (file, entry)) in (1..).zip(&entries).skip(usize::try_from(from).unwrap_or(usize::MAX)) {
            if reply.add(INodeNo(*file), next, file_type(entry.kind), &entry.name) {
                break;
            }
        }
        reply.ok();
    }

    fn releasedir(
        &self,
        _request: &Request,
        _directory: INodeNo,
        handle: FileHandle,
        _flags: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.handles().listings.remove(&handle.0);
        reply.ok();
    }

    fn fsyncdir(
        &self,
        _request: &Request,
        directory: INodeNo,
        _handle: FileHandle,
        _data: bool,
        reply: ReplyEmpty,
    ) {
        self.server.tick();
        reply_empty(self.client.sync_directory(directory.0, &self.path(directory.0)), reply);
    }

    fn statfs(&self, _request: &Request, _file: INodeNo, reply: ReplyStatfs) {
        match self.client.space(Path::new("/")) {
            Ok(space) => {
                let blocks = |bytes: u64| bytes / u64::from(BLOCK);
                let free = blocks(space.available_bytes);
                reply.statfs(blocks(space.total_bytes), free, free, 0, 0, BLOCK, NAME_BYTES_MAX, BLOCK);
            }
            Err(error) => reply.error(errno(&error)),
        }
    }
}

const _: () = assert!(ROOT_HANDLE == 1, "FUSE requires the root to have inode number 1");
