//! Byte-range locks on the simulated server. Roost does not depend on them, but other mail programs do.
//!
//! Invariants:
//! - An exclusive lock never overlaps another owner's lock. An owner is a process or an open file on one
//!   host.
//! - Locking revalidates the file's pages, and unlocking flushes them.

use std::path::Path;

use nix::errno::Errno;

use super::NfsClient;
use crate::sim::fault::Operation;
use crate::sim::world::InodeNumber;
use crate::{Error, Result};

/// A held or requested lock on the inclusive range `first..=last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lock {
    pub owner: u64,
    pub first: u64,
    pub last: u64,
    pub is_exclusive: bool,
}

impl Lock {
    fn overlaps(&self, other: &Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

struct GrantedLock {
    file: InodeNumber,
    host: u64,
    lock: Lock,
}

#[derive(Default)]
pub(in crate::sim) struct Locks(Vec<GrantedLock>);

impl Locks {
    fn conflicting(&self, file: InodeNumber, host: u64, wanted: &Lock) -> Option<Lock> {
        let others = self
            .0
            .iter()
            .filter(|held| held.file == file && (held.host, held.lock.owner) != (host, wanted.owner));
        let mut others = others.filter(|held| held.lock.overlaps(wanted));
        others.find(|held| held.lock.is_exclusive || wanted.is_exclusive).map(|held| held.lock)
    }

    /// Removes a range from an owner's locks, splitting them if necessary.
    fn clear(&mut self, file: InodeNumber, host: u64, gone: &Lock) {
        let mut rest = Vec::new();
        self.0.retain(|held| {
            let is_it = (held.file, held.host, held.lock.owner) == (file, host, gone.owner)
                && held.lock.overlaps(gone);
            if is_it {
                let before = gone.first.checked_sub(1).map(|last| Lock { last, ..held.lock });
                let after = gone.last.checked_add(1).map(|first| Lock { first, ..held.lock });
                let parts = before.into_iter().chain(after).filter(|part| part.first <= part.last);
                rest.extend(parts.map(|lock| GrantedLock { file, host, lock }));
            }
            !is_it
        });
        self.0.extend(rest);
    }
}

impl NfsClient {
    /// Locks a range, replacing the owner's existing locks on it. Fails with `EAGAIN` on a conflict.
    pub fn lock(&self, file: u64, lock: Lock, path: &Path) -> Result<()> {
        let mut host = self.host();
        self.flush(&mut host, file, path)?;

        let is_free = self.rpc(&mut host, Operation::Lock, path, |world| {
            let is_free = world.locks.conflicting(file, self.identity, &lock).is_none();
            if is_free {
                world.locks.clear(file, self.identity, &lock);
                world.locks.0.push(GrantedLock { file, host: self.identity, lock });
            }
            Ok(is_free)
        })?;
        if !is_free {
            return Err(Error::new("lock", path, Errno::EAGAIN.into()));
        }

        host.pages.remove(&file);
        self.getattr(&mut host, file, path).map(drop)
    }

    pub fn unlock(&self, file: u64, lock: Lock, path: &Path) -> Result<()> {
        let mut host = self.host();
        let flushed = self.flush(&mut host, file, path);
        self.rpc(&mut host, Operation::Lock, path, |world| {
            world.locks.clear(file, self.identity, &lock);
            Ok(())
        })?;
        flushed
    }

    /// Returns a lock that conflicts with `lock`, if there is one.
    pub fn conflicting_lock(&self, file: u64, lock: &Lock, path: &Path) -> Result<Option<Lock>> {
        self.rpc(&mut self.host(), Operation::Lock, path, |world| {
            Ok(world.locks.conflicting(file, self.identity, lock))
        })
    }

    /// Releases all of this host's locks, as the server does when a client reboots.
    pub(super) fn release_locks(&self) {
        self.volume.world().locks.0.retain(|held| held.host != self.identity);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(owner: u64, first: u64, last: u64, is_exclusive: bool) -> Lock {
        Lock { owner, first, last, is_exclusive }
    }

    #[test]
    fn unlocking_part_of_a_range_keeps_the_rest() {
        let mut locks = Locks::default();
        locks.0.push(GrantedLock { file: 1, host: 1, lock: lock(7, 0, u64::MAX, true) });
        locks.clear(1, 1, &lock(7, 10, 19, false));
        assert_eq!(locks.conflicting(1, 2, &lock(7, 10, 19, true)), None);
        assert_eq!(locks.conflicting(1, 2, &lock(7, 9, 9, false)), Some(lock(7, 0, 9, true)));
        assert_eq!(locks.conflicting(1, 2, &lock(7, 20, 20, false)), Some(lock(7, 20, u64::MAX, true)));
        assert_eq!(locks.conflicting(1, 1, &lock(7, 20, 20, true)), None, "an owner's locks do not conflict");
        assert_eq!(locks.conflicting(2, 2, &lock(7, 20, 20, true)), None);
    }

    #[test]
    fn readers_share_and_a_writer_does_not() {
        let mut locks = Locks::default();
        locks.0.push(GrantedLock { file: 1, host: 1, lock: lock(7, 0, 9, false) });
        assert_eq!(locks.conflicting(1, 2, &lock(7, 5, 15, false)), None);
        assert!(locks.conflicting(1, 2, &lock(7, 5, 15, true)).is_some());
    }
}
