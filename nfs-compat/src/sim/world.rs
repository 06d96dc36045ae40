//! The state of the simulated volume. File contents and directories each have a live and a durable version.
//!
//! Invariants:
//! - Calls see `live`. `durable` is what remains if a crash loses every unsynced change.
//! - A sync copies from `live` to `durable`. Only a crash copies in the other direction.
//! - `unsynced_names` holds the unsynced directory changes in order.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::ops::Range;
use std::path::{Component, Path};
use std::time::{Duration, SystemTime};

use nix::errno::Errno;
use rand::RngExt;
use rand::rngs::StdRng;

use super::fault::{Faults, ServerQuirk};
use super::nfs::Locks;

pub(super) type InodeNumber = u64;
pub(super) const ROOT: InodeNumber = 1;

/// The limit on common Linux filesystems.
const NAME_BYTES_MAX: usize = 255;

/// [`ServerQuirk::LosesSomeAnswers`] loses one reply in this many, at random.
const ANSWERS_PER_LOST: u32 = 8;

/// A name in a directory.
pub(super) type Slot = (InodeNumber, OsString);

pub(super) struct World {
    pub(super) inodes: BTreeMap<InodeNumber, Inode>,
    pub(super) next_inode: InodeNumber,
    pub(super) unsynced_names: Vec<NameChange>,
    pub(super) now: SystemTime,
    /// Incremented whenever open files become invalid.
    pub(super) boot: u64,
    pub(super) rng: StdRng,
    pub(super) faults: Faults,
    /// The size of the volume in bytes, or `None` for unlimited.
    pub(super) capacity: Option<u64>,
    pub(super) habits: BTreeSet<ServerQuirk>,
    /// How far each file sync advances the clock.
    pub(super) sync_duration: Duration,
    /// NFS 3 exclusive-create verifiers: the host that created each file, kept until its attributes are set.
    pub(super) verifiers: BTreeMap<InodeNumber, u64>,
    /// Open counts of the files that NFS 4 hosts have open.
    pub(super) held: BTreeMap<InodeNumber, u64>,
    /// The hosts' byte-range locks.
    pub(super) locks: Locks,
    /// The number of hosts that have mounted the volume.
    pub(super) hosts: u64,
    /// Renames that the next listing will race with, as (old name, new name, inode).
    pub(super) moved: Vec<(Slot, Slot, InodeNumber)>,
    /// The pending second half of a two-step rename, and whether the next call completes it.
    pub(super) halfway: Option<(Slot, InodeNumber, bool)>,
}

/// A file's mode and ownership. The volume stores them but does not enforce them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FilePermissions {
    pub mode: u16,
    pub uid: u32,
    pub gid: u32,
}

#[derive(Clone)]
pub(super) struct Inode {
    pub(super) node: Node,
    pub(super) rights: FilePermissions,
    pub(super) links: u64,
    /// NFS 4's change attribute, incremented on every change.
    pub(super) change: u64,
    pub(super) modified: SystemTime,
    pub(super) modified_durable: SystemTime,
    /// The `ctime`, by the volume's clock.
    pub(super) changed: SystemTime,
}

#[derive(Clone)]
pub(super) enum Node {
    File(FileBytes),
    Directory(Names),
}

impl Node {
    /// The permissions that [`DiskFs`](crate::DiskFs) gives a new file or directory.
    pub(super) fn rights(&self) -> FilePermissions {
        let mode = match self {
            Self::File(_) => 0o600,
            Self::Directory(_) => 0o700,
        };
        FilePermissions { mode, uid: 0, gid: 0 }
    }
}

#[derive(Clone, Default)]
pub(super) struct FileBytes {
    pub(super) live: Vec<u8>,
    pub(super) durable: Vec<u8>,
    /// Bytes preallocated for the file.
    pub(super) reserved: u64,
    pub(super) unsynced: Vec<UnsyncedWrite>,
}

/// A range written since the last sync.
#[derive(Clone, Debug)]
pub(super) struct UnsyncedWrite {
    pub(super) range: Range<usize>,
    /// True if syncing this range failed. The kernel marked it clean, so no later sync writes it (L-FS2).
    pub(super) sync_failed: bool,
}

#[derive(Clone, Default)]
pub(super) struct Names {
    pub(super) live: BTreeMap<OsString, InodeNumber>,
    pub(super) durable: BTreeMap<OsString, InodeNumber>,
}

#[derive(Clone, Debug)]
pub(super) enum NameChange {
    Add { at: Slot, inode: InodeNumber },
    Remove { at: Slot, inode: InodeNumber },
    Rename { from: Slot, to: Slot, inode: InodeNumber },
}

impl NameChange {
    fn slots(&self) -> impl Iterator<Item = &Slot> {
        let (first, second) = match self {
            Self::Add { at, .. } | Self::Remove { at, .. } => (at, None),
            Self::Rename { from, to, .. } => (from, Some(to)),
        };
        std::iter::once(first).chain(second)
    }
}

impl World {
    pub(super) fn new(rng: StdRng, now: SystemTime) -> Self {
        let root = Inode {
            node: Node::Directory(Names::default()),
            rights: FilePermissions { mode: 0o755, uid: 0, gid: 0 },
            links: 1,
            change: 0,
            modified: now,
            modified_durable: now,
            changed: now,
        };
        Self {
            inodes: BTreeMap::from([(ROOT, root)]),
            next_inode: ROOT + 1,
            unsynced_names: Vec::new(),
            now,
            boot: 0,
            rng,
            faults: Faults::default(),
            capacity: None,
            habits: BTreeSet::new(),
            sync_duration: Duration::ZERO,
            verifiers: BTreeMap::new(),
            held: BTreeMap::new(),
            locks: Locks::default(),
            hosts: 0,
            halfway: None,
            moved: Vec::new(),
        }
    }

    pub(super) fn inode(&self, number: InodeNumber) -> Result<&Inode, Errno> {
        self.inodes.get(&number).ok_or(Errno::ESTALE)
    }

    pub(super) fn inode_mut(&mut self, number: InodeNumber) -> Result<&mut Inode, Errno> {
        self.inodes.get_mut(&number).ok_or(Errno::ESTALE)
    }

    pub(super) fn file(&self, number: InodeNumber) -> Result<&FileBytes, Errno> {
        match &self.inode(number)?.node {
            Node::File(file) => Ok(file),
            Node::Directory(_) => Err(Errno::EISDIR),
        }
    }

    fn file_mut(&mut self, number: InodeNumber) -> Result<&mut FileBytes, Errno> {
        match &mut self.inode_mut(number)?.node {
            Node::File(file) => Ok(file),
            Node::Directory(_) => Err(Errno::EISDIR),
        }
    }

    pub(super) fn names(&self, number: InodeNumber) -> Result<&Names, Errno> {
        match &self.inode(number)?.node {
            Node::Directory(names) => Ok(names),
            Node::File(_) => Err(Errno::ENOTDIR),
        }
    }

    pub(super) fn names_mut(&mut self, number: InodeNumber) -> Result<&mut Names, Errno> {
        match &mut self.inode_mut(number)?.node {
            Node::Directory(names) => Ok(names),
            Node::File(_) => Err(Errno::ENOTDIR),
        }
    }

    pub(super) fn has(&self, habit: ServerQuirk) -> bool {
        self.habits.contains(&habit)
    }

    /// Advances a two-step rename. The new name appears at the second call after the rename.
    pub(super) fn advance_rename(&mut self) {
        match self.halfway.take() {
            Some((to, inode, true)) => {
                if let Ok(names) = self.names_mut(to.0) {
                    names.live.insert(to.1, inode);
                }
            }
            Some((to, inode, false)) => self.halfway = Some((to, inode, true)),
            None => {}
        }
    }

    /// Executes a directory operation, and executes it again if its reply is lost.
    pub(super) fn change(&mut self, act: impl Fn(&mut Self) -> Result<(), Errno>) -> Result<(), Errno> {
        let answer = act(self);
        let is_lost = self.has(ServerQuirk::LosesAnswers)
            || (self.has(ServerQuirk::LosesSomeAnswers) && self.rng.random_ratio(1, ANSWERS_PER_LOST));
        if is_lost { act(self) } else { answer }
    }

    pub(super) fn resolve(&self, path: &Path) -> Result<InodeNumber, Errno> {
        let mut at = ROOT;
        for component in path.components() {
            at = match component {
                Component::RootDir | Component::CurDir => at,
                // It looks like its parent, but no path leads through it.
                Component::Normal(name) if self.is_reserved(name) && path.ends_with(name) => at,
                Component::Normal(name) => *self.names(at)?.live.get(name).ok_or(Errno::ENOENT)?,
                Component::ParentDir | Component::Prefix(_) => return Err(Errno::EINVAL),
            };
        }
        Ok(at)
    }

    fn is_reserved(&self, name: &OsStr) -> bool {
        name == ".snap" && self.has(ServerQuirk::ReservesSnap)
    }

    /// Resolves a path to its parent directory and file name. The name need not exist.
    fn slot(&self, path: &Path) -> Result<Slot, Errno> {
        if path.iter().any(|name| self.is_reserved(name)) {
            return Err(Errno::EROFS);
        }

        let name = path.file_name().ok_or(Errno::EINVAL)?;
        self.slot_in(self.resolve(path.parent().unwrap_or(Path::new("")))?, name)
    }

    pub(super) fn slot_in(&self, directory: InodeNumber, name: &OsStr) -> Result<Slot, Errno> {
        if name.len() > NAME_BYTES_MAX {
            return Err(Errno::ENAMETOOLONG);
        }
        let names = &self.names(directory)?.live;
        if self.has(ServerQuirk::FoldsCase)
            && let Some(there) = names.keys().find(|there| there.eq_ignore_ascii_case(name))
        {
            return Ok((directory, there.clone()));
        }
        Ok((directory, name.to_owned()))
    }

    pub(super) fn inode_at(&self, slot: &Slot) -> Result<Option<InodeNumber>, Errno> {
        Ok(self.names(slot.0)?.live.get(&slot.1).copied())
    }

    pub(super) fn add(&mut self, path: &Path, node: Node) -> Result<InodeNumber, Errno> {
        let rights = node.rights();
        self.add_at(self.slot(path)?, node, rights)
    }

    pub(super) fn add_at(
        &mut self,
        at: Slot,
        node: Node,
        rights: FilePermissions,
    ) -> Result<InodeNumber, Errno> {
        if self.inode_at(&at)?.is_some() {
            return Err(Errno::EEXIST);
        }

        let inode = self.next_inode;
        self.next_inode += 1;
        let now = self.now;
        self.inodes.insert(
            inode,
            Inode { node, rights, links: 1, change: 0, modified: now, modified_durable: now, changed: now },
        );

        self.names_mut(at.0)?.live.insert(at.1.clone(), inode);
        self.touch(at.0)?;
        self.unsynced_names.push(NameChange::Add { at, inode });
        Ok(inode)
    }

    pub(super) fn link(&mut self, from: &Path, to: &Path) -> Result<(), Errno> {
        self.link_at(self.resolve(from)?, self.slot(to)?)
    }

    pub(super) fn link_at(&mut self, inode: InodeNumber, at: Slot) -> Result<(), Errno> {
        if let Node::Directory(_) = self.inode(inode)?.node {
            return Err(Errno::EPERM);
        }
        if self.inode_at(&at)?.is_some() {
            return Err(Errno::EEXIST);
        }
        self.names_mut(at.0)?.live.insert(at.1.clone(), inode);
        self.inode_mut(inode)?.links += 1;
        self.touch(at.0)?;
        self.unsynced_names.push(NameChange::Add { at, inode });
        Ok(())
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> Result<(), Errno> {
        self.rename_at(self.slot(from)?, self.slot(to)?)
    }

    pub(super) fn rename_at(&mut self, from_slot: Slot, to_slot: Slot) -> Result<(), Errno> {
        let inode = self.inode_at(&from_slot)?.ok_or(Errno::ENOENT)?;
        let replaced = self.inode_at(&to_slot)?;
        // POSIX: renaming one link of a file onto another does nothing.
        if replaced == Some(inode) {
            return Ok(());
        }

        let is_directory = matches!(self.inode(inode)?.node, Node::Directory(_));
        if is_directory && self.is_ancestor(inode, to_slot.0) {
            return Err(Errno::EINVAL);
        }
        if let Some(replaced) = replaced {
            match (&self.inode(replaced)?.node, is_directory) {
                (Node::File(_), false) => {}
                (Node::File(_), true) => return Err(Errno::ENOTDIR),
                (Node::Directory(_), false) => return Err(Errno::EISDIR),
                (Node::Directory(names), true) if names.live.is_empty() => {}
                (Node::Directory(_), true) => return Err(Errno::ENOTEMPTY),
            }
            self.drop_link(replaced)?;
        }

        self.names_mut(from_slot.0)?.live.remove(&from_slot.1);
        if self.has(ServerQuirk::RenamesInTwoSteps) {
            self.names_mut(to_slot.0)?.live.remove(&to_slot.1);
            self.halfway = Some((to_slot.clone(), inode, false));
        } else {
            self.names_mut(to_slot.0)?.live.insert(to_slot.1.clone(), inode);
        }

        self.touch(from_slot.0)?;
        self.touch(to_slot.0)?;
        if self.has(ServerQuirk::ListsWhileNamesChange) {
            self.moved.push((from_slot.clone(), to_slot.clone(), inode));
        }
        self.unsynced_names.push(NameChange::Rename { from: from_slot, to: to_slot, inode });
        Ok(())
    }

    /// Lists a directory, including the effects of racing renames.
    pub(super) fn listed(
        &mut self,
        directory: InodeNumber,
    ) -> Result<BTreeMap<OsString, InodeNumber>, Errno> {
        let mut names = self.names(directory)?.live.clone();
        for (from, to, inode) in
            self.moved.extract_if(.., |(from, to, _)| from.0 == directory || to.0 == directory)
        {
            let shows_old = self.rng.random_bool(0.5);
            let shows_new = self.rng.random_bool(0.5);
            if from.0 == directory && shows_old {
                names.entry(from.1).or_insert(inode);
            }
            if to.0 == directory && !shows_new {
                names.remove(&to.1);
            }
        }
        Ok(names)
    }

    /// True if `directory` is `from` or one of its descendants.
    fn is_ancestor(&self, from: InodeNumber, directory: InodeNumber) -> bool {
        let below = |names: &Names| names.live.values().any(|inode| self.is_ancestor(*inode, directory));
        from == directory || self.names(from).is_ok_and(below)
    }

    /// Removes a file's name, or that of an empty directory.
    pub(super) fn remove(&mut self, path: &Path, directory: bool) -> Result<(), Errno> {
        self.remove_at(self.slot(path)?, directory)
    }

    pub(super) fn remove_at(&mut self, at: Slot, directory: bool) -> Result<(), Errno> {
        let inode = self.inode_at(&at)?.ok_or(Errno::ENOENT)?;
        match (&self.inode(inode)?.node, directory) {
            (Node::File(_), false) => {}
            (Node::Directory(names), true) if names.live.is_empty() => {}
            (Node::Directory(_), true) => return Err(Errno::ENOTEMPTY),
            (Node::File(_), true) => return Err(Errno::ENOTDIR),
            (Node::Directory(_), false) => return Err(Errno::EISDIR),
        }
        self.names_mut(at.0)?.live.remove(&at.1);
        self.drop_link(inode)?;
        self.touch(at.0)?;
        self.unsynced_names.push(NameChange::Remove { at, inode });
        Ok(())
    }

    fn drop_link(&mut self, inode: InodeNumber) -> Result<(), Errno> {
        let inode = self.inode_mut(inode)?;
        inode.links = inode.links.saturating_sub(1);
        Ok(())
    }

    fn touch(&mut self, directory: InodeNumber) -> Result<(), Errno> {
        let now = self.now;
        self.set_modified(directory, now)
    }

    pub(super) fn set_modified(&mut self, inode: InodeNumber, to: SystemTime) -> Result<(), Errno> {
        let now = self.now;
        let inode = self.inode_mut(inode)?;
        inode.modified = to;
        inode.changed = now;
        inode.change += 1;
        Ok(())
    }

    pub(super) fn release(&mut self, inode: InodeNumber) {
        let opens = self.held.entry(inode).or_default();
        *opens = opens.saturating_sub(1);
        if *opens == 0 {
            self.held.remove(&inode);
        }
    }

    pub(super) fn used_bytes(&self) -> u64 {
        let length = |inode: &Inode| match &inode.node {
            Node::File(file) if inode.links > 0 => (file.live.len() as u64).max(file.reserved),
            Node::File(_) | Node::Directory(_) => 0,
        };
        self.inodes.values().map(length).sum()
    }

    /// Writes as much as fits. As on a real disk, a write that runs out of space leaves a prefix behind.
    pub(super) fn write(&mut self, inode: InodeNumber, bytes: &[u8], offset: u64) -> Result<(), Errno> {
        let start = usize::try_from(offset).map_err(|_| Errno::EFBIG)?;
        let end = start.checked_add(bytes.len()).ok_or(Errno::EFBIG)?;
        let file = self.file(inode)?;
        let held = file.live.len().max(usize::try_from(file.reserved).unwrap_or(usize::MAX));
        let space = match self.capacity {
            None => usize::MAX,
            Some(capacity) => {
                let free = capacity.saturating_sub(self.used_bytes());
                held.saturating_add(usize::try_from(free).unwrap_or(usize::MAX))
            }
        };

        let fits = end.min(space);
        if let Some(bytes) = fits.checked_sub(start).and_then(|count| bytes.get(..count)) {
            self.put(inode, bytes, start)?;
        }
        if fits < end { Err(Errno::ENOSPC) } else { Ok(()) }
    }

    /// Preallocates space for a file, either fully or not at all.
    pub(super) fn reserve(&mut self, inode: InodeNumber, bytes: u64) -> Result<(), Errno> {
        let free = self.capacity.map_or(u64::MAX, |capacity| capacity.saturating_sub(self.used_bytes()));
        let file = self.file_mut(inode)?;
        let held = (file.live.len() as u64).max(file.reserved);
        if bytes.saturating_sub(held) > free {
            return Err(Errno::ENOSPC);
        }
        file.reserved = file.reserved.max(bytes);
        Ok(())
    }

    pub(super) fn stored_bytes(&self, inode: InodeNumber) -> Result<u64, Errno> {
        let file = self.file(inode)?;
        Ok((file.live.len() as u64).max(file.reserved))
    }

    /// Truncates a file, or extends it with zeros.
    pub(super) fn set_length(&mut self, inode: InodeNumber, length: u64) -> Result<(), Errno> {
        let length = usize::try_from(length).map_err(|_| Errno::EFBIG)?;
        let before = self.file(inode)?.live.len();
        if length > before {
            return self.write(inode, &vec![0; length - before], before as u64);
        }
        let file = self.file_mut(inode)?;
        file.live.truncate(length);
        file.unsynced.retain_mut(|written| {
            written.range.end = written.range.end.min(length);
            !written.range.is_empty()
        });
        let now = self.now;
        self.set_modified(inode, now)
    }

    fn put(&mut self, inode: InodeNumber, bytes: &[u8], start: usize) -> Result<(), Errno> {
        let now = self.now;
        let end = start + bytes.len();
        let file = self.file_mut(inode)?;
        if bytes.is_empty() {
            return Ok(());
        }
        if file.live.len() < end {
            file.live.resize(end, 0);
        }
        file.live[start..end].copy_from_slice(bytes);
        file.unsynced.push(UnsyncedWrite { range: start..end, sync_failed: false });
        self.set_modified(inode, now)
    }

    pub(super) fn sync(&mut self, inode: InodeNumber) -> Result<(), Errno> {
        if self.has(ServerQuirk::SyncsNothing) {
            return Ok(());
        }

        self.now += self.sync_duration;
        let file = self.file_mut(inode)?;
        file.durable.truncate(file.live.len());
        for written in file.unsynced.extract_if(.., |written| !written.sync_failed) {
            if file.durable.len() < written.range.end {
                file.durable.resize(written.range.end, 0);
            }
            file.durable[written.range.clone()].copy_from_slice(&file.live[written.range]);
        }

        let inode = self.inode_mut(inode)?;
        inode.modified_durable = inode.modified;
        Ok(())
    }

    /// Records a failed sync. The next crash decides which of the affected writes survive.
    pub(super) fn fail_sync(&mut self, inode: InodeNumber) {
        if let Ok(file) = self.file_mut(inode) {
            for written in &mut file.unsynced {
                written.sync_failed = true;
            }
        }
    }

    /// Makes a directory's changes durable, together with the earlier changes that they depend on.
    pub(super) fn sync_names(&mut self, directory: InodeNumber) -> Result<(), Errno> {
        self.names(directory)?;
        if self.has(ServerQuirk::SyncsNothing) {
            return Ok(());
        }

        let mut wanted: Vec<Slot> = Vec::new();
        let mut covered = vec![false; self.unsynced_names.len()];
        for (change, covered) in self.unsynced_names.iter().zip(&mut covered).rev() {
            *covered = change.slots().any(|slot| slot.0 == directory || wanted.contains(slot));
            if *covered {
                wanted.extend(change.slots().cloned());
            }
        }

        let changes = std::mem::take(&mut self.unsynced_names);
        for (change, covered) in changes.into_iter().zip(covered) {
            if covered {
                self.make_durable(&change);
            } else {
                self.unsynced_names.push(change);
            }
        }
        Ok(())
    }

    pub(super) fn make_durable(&mut self, change: &NameChange) {
        match change {
            NameChange::Add { at, inode } => self.durable_insert(at, *inode),
            NameChange::Remove { at, inode } => self.durable_remove(at, *inode),
            NameChange::Rename { from, to, inode } => {
                self.durable_remove(from, *inode);
                self.durable_insert(to, *inode);
            }
        }
    }

    fn durable_insert(&mut self, at: &Slot, inode: InodeNumber) {
        if let Ok(names) = self.names_mut(at.0) {
            names.durable.insert(at.1.clone(), inode);
        }
    }

    fn durable_remove(&mut self, at: &Slot, inode: InodeNumber) {
        if let Ok(names) = self.names_mut(at.0)
            && names.durable.get(&at.1) == Some(&inode)
        {
            names.durable.remove(&at.1);
        }
    }
}
