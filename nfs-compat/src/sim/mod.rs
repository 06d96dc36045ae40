//! A seeded in-memory volume that loses or tears unsynced data in a simulated crash.
//!
//! Invariants:
//! - The same seeds and calls produce the same data, names and errors.
//! - Synced data survives every crash, as `Fs` guarantees. Unsynced data survives at random.
//! - The simulator exploits whatever `Fs` leaves unspecified: reads may be short, listings are shuffled, and
//!   a failed write may be partly applied.
//! - The clock advances only under the test's control.

mod client;
mod crash;
mod fault;
mod nfs;
mod steps;
mod world;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::errno::Errno;
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use crate::{DirEntry, EntryKind, Error, ErrorKind, File, Fs, Metadata, Result, Space, retransmit};
use fault::Verdict;
use world::{FileBytes, Inode, InodeNumber, NameChange, Names, Node, World};

pub use client::{SimClient, StaleFileView};
pub use fault::{Call, Operation, ServerQuirk};
pub use nfs::{
    Attributes, Lock, LookupCache, NameInDir, NfsClient, NfsOptions, NfsVersion, OpenFile, ROOT_HANDLE,
    SetAttributes,
};
pub use steps::{FaultStep, at_every_step};

pub use world::FilePermissions;

/// The initial clock of a new volume, in UNIX seconds.
pub const CLOCK_START_UNIX: u64 = 1_767_225_600;

/// A simulated volume. Clones share the same volume.
#[derive(Clone)]
pub struct SimFs {
    world: Arc<Mutex<World>>,
}

/// A point-in-time copy of a volume, for [`SimFs::restore`].
#[derive(Clone)]
pub struct Snapshot {
    inodes: BTreeMap<InodeNumber, Inode>,
    unsynced_names: Vec<NameChange>,
}

impl SimFs {
    /// Creates a volume with an empty root directory.
    pub fn new(seed: u64) -> Self {
        let start = UNIX_EPOCH + Duration::from_secs(CLOCK_START_UNIX);
        Self { world: Arc::new(Mutex::new(World::new(StdRng::seed_from_u64(seed), start))) }
    }

    fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock()
    }

    /// Simulates a power cut and reboot. `seed` decides which unsynced changes are kept, lost or torn. Files
    /// that were open fail every call, and [`stop_after`](Self::stop_after) is cancelled. Planned faults
    /// remain.
    pub fn crash(&self, seed: u64) {
        self.world().crash(seed);
    }

    /// Simulates a process restart, which invalidates open files and cancels `stop_after`. No data is lost.
    pub fn restart(&self) {
        let mut world = self.world();
        world.boot += 1;
        world.faults.stop_after(None);
    }

    /// Takes a snapshot, as a storage system does.
    pub fn snapshot(&self) -> Snapshot {
        let world = self.world();
        Snapshot { inodes: world.inodes.clone(), unsynced_names: world.unsynced_names.clone() }
    }

    /// Rolls the volume back to `snapshot`, discarding even synced changes, and invalidates open files.
    pub fn restore(&self, snapshot: &Snapshot) {
        let mut world = self.world();
        world.inodes = snapshot.inodes.clone();
        world.unsynced_names = snapshot.unsynced_names.clone();
        world.verifiers.clear();
        world.held.clear();
        world.halfway = None;
        world.boot += 1;
    }

    /// The number of calls so far, excluding those made after a simulated kill.
    pub fn operations(&self) -> u64 {
        self.world().faults.calls()
    }

    /// Allows `more` calls and then kills the simulated process. Until a crash or restart, every further call
    /// fails with an error that [`was_killed`](Self::was_killed) recognizes.
    pub fn stop_after(&self, more: u64) {
        self.world().faults.stop_after(Some(more));
    }

    /// Whether an error comes from [`stop_after`](Self::stop_after), or from a file opened before a crash.
    pub fn was_killed(error: &Error) -> bool {
        error.source.get_ref().is_some_and(|inner| inner.is::<ProcessGone>())
    }

    /// Fails the `number`-th call of this operation from now on, counted from 1.
    pub fn fail(&self, operation: Operation, number: u64, kind: ErrorKind) {
        let mut seen = 0;
        self.fail_when(kind, move |call| {
            seen += u64::from(call.operation == operation);
            call.operation == operation && seen == number
        });
    }

    /// Fails every call that matches `predicate`. A failed sync poisons its descriptor, and its data may or
    /// may not be durable. A failed write is partly applied. Other failed calls change nothing.
    pub fn fail_when(&self, kind: ErrorKind, predicate: impl FnMut(&Call<'_>) -> bool + Send + 'static) {
        self.world().faults.add(Box::new(predicate), kind);
    }

    /// Removes all planned faults.
    pub fn clear_faults(&self) {
        self.world().faults.clear();
    }

    /// Limits the free space to `bytes`. `None` removes the limit.
    pub fn full_after(&self, bytes: Option<u64>) {
        let mut world = self.world();
        world.capacity = bytes.map(|bytes| world.used_bytes().saturating_add(bytes));
    }

    /// Turns on a server misbehaviour.
    pub fn enable_quirk(&self, habit: ServerQuirk) {
        self.world().habits.insert(habit);
    }

    /// Turns off a server misbehaviour.
    pub fn disable_quirk(&self, habit: ServerQuirk) {
        self.world().habits.remove(&habit);
    }

    /// Turns off all server misbehaviour.
    pub fn clear_quirks(&self) {
        self.world().habits.clear();
    }

    /// Sets how far each file sync advances the clock.
    pub fn set_sync_latency(&self, time: Duration) {
        self.world().sync_duration = time;
    }

    pub fn now(&self) -> SystemTime {
        self.world().now
    }

    pub fn set_now(&self, now: SystemTime) {
        self.world().now = now;
    }

    fn call<T>(
        &self,
        operation: Operation,
        path: &Path,
        act: impl FnOnce(&mut World) -> Result<T, Errno>,
    ) -> Result<T> {
        let mut world = self.world();
        world.advance_rename();
        let refused = match world.faults.decide(operation, path) {
            Verdict::Proceed => match act(&mut world) {
                Ok(value) => return Ok(value),
                Err(errno) => CallFailure::Errno(errno),
            },
            Verdict::Fail(kind) => CallFailure::Injected(kind),
            Verdict::Killed => CallFailure::Gone(ProcessGone::Killed),
        };
        Err(refused.into_error(operation, path))
    }

    fn opened(&self, world: &World, path: &Path, inode: InodeNumber, writable: bool) -> Box<dyn File> {
        Box::new(SimFile {
            fs: self.clone(),
            path: path.to_owned(),
            inode,
            boot: world.boot,
            writable,
            poisoned: AtomicBool::new(false),
        })
    }

    fn open_as(&self, path: &Path, writable: bool) -> Result<Box<dyn File>> {
        self.call(Operation::Open, path, |world| {
            let inode = world.resolve(path)?;
            world.file(inode)?;
            Ok(self.opened(world, path, inode, writable))
        })
    }
}

impl Fs for SimFs {
    fn open(&self, path: &Path) -> Result<Box<dyn File>> {
        self.open_as(path, false)
    }

    fn open_write(&self, path: &Path) -> Result<Box<dyn File>> {
        self.open_as(path, true)
    }

    fn create(&self, path: &Path) -> Result<Box<dyn File>> {
        self.call(Operation::Create, path, |world| {
            if world.has(ServerQuirk::LosesAnswers) {
                world.add(path, Node::File(FileBytes::default()))?;
            }
            let inode = world.add(path, Node::File(FileBytes::default()))?;
            Ok(self.opened(world, path, inode, true))
        })
    }

    fn link(&self, from: &Path, to: &Path) -> Result<()> {
        self.call(Operation::Link, to, |world| {
            let answer = world.change(|world| world.link(from, to));
            retransmit::linked(answer, || world.resolve(from).is_ok_and(|file| world.resolve(to) == Ok(file)))
        })
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.call(Operation::Rename, from, |world| {
            let before = world.resolve(from).ok();
            let answer = world.change(|world| world.rename(from, to));
            retransmit::renamed(answer, before, || world.resolve(to).ok())
        })
    }

    fn unlink(&self, path: &Path) -> Result<()> {
        self.call(Operation::Unlink, path, |world| {
            let was_there = world.resolve(path).is_ok();
            let answer = world.change(|world| world.remove(path, false));
            retransmit::removed(answer, was_there)
        })
    }

    fn create_dir(&self, path: &Path) -> Result<()> {
        self.call(Operation::CreateDir, path, |world| {
            world.add(path, Node::Directory(Names::default())).map(drop)
        })
    }

    fn remove_dir(&self, path: &Path) -> Result<()> {
        self.call(Operation::RemoveDir, path, |world| {
            let was_there = world.resolve(path).is_ok();
            let answer = world.change(|world| world.remove(path, true));
            retransmit::removed(answer, was_there)
        })
    }

    fn read_dir(&self, path: &Path) -> Result<Vec<DirEntry>> {
        self.call(Operation::ReadDir, path, |world| {
            let names = world.listed(world.resolve(path)?)?;
            let entry = |(name, inode)| Ok(DirEntry { name, kind: kind(world.inode(inode)?), inode });
            let mut entries = names.into_iter().map(entry).collect::<Result<Vec<_>, Errno>>()?;
            entries.shuffle(&mut world.rng);
            Ok(entries)
        })
    }

    fn sync_dir(&self, path: &Path) -> Result<()> {
        self.call(Operation::SyncDir, path, |world| {
            let directory = world.resolve(path)?;
            world.sync_names(directory)
        })
    }

    fn metadata(&self, path: &Path) -> Result<Metadata> {
        self.call(Operation::Metadata, path, |world| {
            let number = world.resolve(path)?;
            Ok(metadata(number, world.inode(number)?))
        })
    }

    fn fresh_dir_metadata(&self, path: &Path) -> Result<Metadata> {
        self.metadata(path)
    }

    fn space(&self, path: &Path) -> Result<Space> {
        self.call(Operation::Space, path, |world| {
            world.resolve(path)?;
            let total_bytes = world.capacity.unwrap_or(1 << 40);
            Ok(Space {
                available_bytes: total_bytes.saturating_sub(world.used_bytes()),
                total_bytes,
                inodes: None,
            })
        })
    }

    fn set_modified(&self, path: &Path, to: SystemTime) -> Result<()> {
        self.call(Operation::SetModified, path, |world| {
            let inode = world.resolve(path)?;
            world.set_modified(inode, to)
        })
    }

    /// The volume has no cache to refresh. Only clients such as [`SimClient`] do.
    fn revalidate(&self, path: &Path) -> Result<()> {
        self.call(Operation::Metadata, path, |_| Ok(()))
    }
}

/// An open file, valid until the next crash or restart.
struct SimFile {
    fs: SimFs,
    path: PathBuf,
    inode: InodeNumber,
    boot: u64,
    writable: bool,
    poisoned: AtomicBool,
}

impl SimFile {
    /// Runs a call. If a planned fault fails it, `spoil` applies its partial effects.
    fn call<T>(
        &self,
        operation: Operation,
        act: impl FnOnce(&mut World) -> Result<T, Errno>,
        spoil: impl FnOnce(&mut World),
    ) -> Result<T> {
        let mut world = self.fs.world();
        let refused = match world.faults.decide(operation, &self.path) {
            Verdict::Killed => CallFailure::Gone(ProcessGone::Killed),
            Verdict::Proceed | Verdict::Fail(_) if self.boot != world.boot => {
                CallFailure::Gone(ProcessGone::Crashed)
            }
            Verdict::Proceed | Verdict::Fail(_) if self.poisoned.load(Ordering::Acquire) => {
                return Err(crate::disk::poisoned(operation.verb(), &self.path));
            }
            Verdict::Proceed => match act(&mut world) {
                Ok(value) => return Ok(value),
                Err(errno) => CallFailure::Errno(errno),
            },
            Verdict::Fail(kind) => {
                spoil(&mut world);
                CallFailure::Injected(kind)
            }
        };
        Err(refused.into_error(operation, &self.path))
    }

    fn may_write(&self) -> Result<(), Errno> {
        if self.writable { Ok(()) } else { Err(Errno::EBADF) }
    }
}

impl File for SimFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        let read = |world: &mut World| {
            let unlucky = buffer.len() > 1 && world.rng.random_bool(0.125);
            let limit = if unlucky { world.rng.random_range(1..buffer.len()) } else { buffer.len() };
            let bytes = &world.file(self.inode)?.live;
            let start = usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
            let count = limit.min(bytes.len() - start);
            buffer[..count].copy_from_slice(&bytes[start..start + count]);
            Ok(count)
        };
        self.call(Operation::Read, read, |_| {})
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        let write = |world: &mut World| {
            self.may_write()?;
            world.write(self.inode, bytes, offset)
        };
        let spoil = |world: &mut World| {
            let part = world.rng.random_range(0..=bytes.len());
            // The partial write may run out of space too, which is just another partial write.
            let _spoilt = world.write(self.inode, &bytes[..part], offset);
        };
        self.call(Operation::Write, write, spoil)
    }

    fn sync(&self) -> Result<()> {
        let spoil = |world: &mut World| {
            world.fail_sync(self.inode);
            self.poisoned.store(true, Ordering::Release);
        };
        self.call(Operation::Sync, |world| world.sync(self.inode), spoil)
    }

    fn allocate(&self, length: u64) -> Result<()> {
        let reserve = |world: &mut World| {
            self.may_write()?;
            world.reserve(self.inode, length)
        };
        self.call(Operation::Allocate, reserve, |_| {})
    }

    fn stored_bytes(&self) -> Result<u64> {
        self.call(Operation::Metadata, |world| world.stored_bytes(self.inode), |_| {})
    }

    fn set_modified(&self, to: SystemTime) -> Result<()> {
        self.call(Operation::SetModified, |world| world.set_modified(self.inode, to), |_| {})
    }

    fn metadata(&self) -> Result<Metadata> {
        self.call(Operation::Metadata, |world| Ok(metadata(self.inode, world.inode(self.inode)?)), |_| {})
    }

    fn path(&self) -> &Path {
        &self.path
    }
}

fn kind(inode: &Inode) -> EntryKind {
    match inode.node {
        Node::File(_) => EntryKind::File,
        Node::Directory(_) => EntryKind::Directory,
    }
}

fn metadata(number: InodeNumber, inode: &Inode) -> Metadata {
    let length = match &inode.node {
        Node::File(file) => file.live.len() as u64,
        Node::Directory(_) => 0,
    };
    Metadata {
        kind: kind(inode),
        length,
        modified: inode.modified,
        changed: inode.changed,
        inode: number,
        links: inode.links,
    }
}

/// The simulated process that made the call no longer exists.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum ProcessGone {
    #[error("the simulated process was killed")]
    Killed,
    #[error("the file was opened before the simulated crash")]
    Crashed,
}

/// Why a call failed.
enum CallFailure {
    Errno(Errno),
    Injected(ErrorKind),
    Gone(ProcessGone),
}

impl CallFailure {
    fn into_error(self, operation: Operation, path: &Path) -> Error {
        match self {
            Self::Errno(errno) => Error::new(operation.verb(), path, errno.into()),
            Self::Gone(gone) => Error::new(operation.verb(), path, io::Error::other(gone)),
            Self::Injected(ErrorKind::Poisoned) => crate::disk::poisoned(operation.verb(), path),
            Self::Injected(kind) => Error::new(operation.verb(), path, errno_of(kind).into()),
        }
    }
}

fn errno_of(kind: ErrorKind) -> Errno {
    match kind {
        ErrorKind::NotFound => Errno::ENOENT,
        ErrorKind::Exists => Errno::EEXIST,
        ErrorKind::NotPermitted => Errno::EACCES,
        ErrorKind::NoSpace => Errno::ENOSPC,
        ErrorKind::OverQuota => Errno::EDQUOT,
        ErrorKind::ReadOnly => Errno::EROFS,
        ErrorKind::Stale => Errno::ESTALE,
        ErrorKind::NotADirectory => Errno::ENOTDIR,
        ErrorKind::NotEmpty => Errno::ENOTEMPTY,
        ErrorKind::TooManyOpen => Errno::EMFILE,
        ErrorKind::Poisoned | ErrorKind::Failed => Errno::EIO,
    }
}
