//! The guard of all volumes but the root, below everything that uses the mail's files.
//!
//! Invariants:
//! - On a volume with homes that does not show its marker, nothing is created, and nothing is reported as missing.
//! - A copy of the site makes no call to a volume of the live site.
//! - A lookup, or a job that can be abandoned, makes no call to a volume that hangs. Any other job waits for it.
//! - A refusal has an error number, so that nobody takes it for damage to a file.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use nfs_compat::{DirEntry, Error, File, Fs, Metadata, Result, Space};
use nix::errno::Errno;
use parking_lot::{Condvar, Mutex};

use super::mail_volume::{MailVolume, VolumeRole};
use super::marker::Presence;
use super::site_volumes::SiteVolumes;
use crate::budgets::load::{STUCK_S, StuckAlarm};
use crate::time;

/// The lookups of users that may wait for one volume.
const LOOKUPS_MAX: usize = 32;
const SLOT_POLL: Duration = Duration::from_millis(200);

pub struct GuardedFs {
    pub fs: Arc<dyn Fs>,
    pub volumes: Arc<SiteVolumes>,
}

/// What a call would do under a bare mount point.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Creates,
    FindsNothing,
}

impl GuardedFs {
    fn guard<T>(&self, path: &Path, effect: Effect, call: impl FnOnce() -> Result<T>) -> Result<T> {
        let Some(volume) = self.volumes.further_containing(path) else { return call() };
        let _slot = admit(&volume)?;
        if volume.is_kept_from_copy()? {
            return Err(absent(&volume));
        }
        if effect == Effect::Creates || !volume.presence().is_some_and(is_there) {
            require_present(&volume)?;
        }

        let outcome = call();
        if outcome.as_ref().is_err_and(Error::is_not_found) {
            require_present(&volume)?;
        }
        outcome
    }
}

fn admit(volume: &MailVolume) -> Result<Option<LookupSlot<'_>>> {
    let hung = || Error::new("reach the volume", &volume.path, Errno::ETIMEDOUT.into());
    volume.note_use();
    if auth::release_lookup_permit() {
        return LookupSlot::take(volume).map(Some).ok_or_else(hung);
    }

    if volume.monitor.is_suspended()
        && let Some(alarm) = StuckAlarm::current()
    {
        alarm.raise();
        return Err(hung());
    }
    Ok(None)
}

fn is_there(presence: Presence) -> bool {
    matches!(presence, Presence::Marked | Presence::Unmarked)
}

/// A store knows by its own marker whether its alternative storage is there, and works on without it.
fn require_present(volume: &MailVolume) -> Result<()> {
    if volume.role == VolumeRole::Alternative || is_there(volume.confirm()?) {
        return Ok(());
    }
    Err(absent(volume))
}

fn absent(volume: &MailVolume) -> Error {
    Error::new("find this site's volume at", &volume.path, Errno::ENOMEDIUM.into())
}

macro_rules! guarded {
    ($($effect:ident $path:ident: $method:ident($($argument:ident: $kind:ty),*) -> $result:ty;)*) => {
        $(fn $method(&self, $($argument: $kind),*) -> Result<$result> {
            self.guard($path, Effect::$effect, || self.fs.$method($($argument),*))
        })*
    };
}

#[expect(clippy::disallowed_methods, reason = "passes `unlink` on")]
impl Fs for GuardedFs {
    guarded! {
        Creates path: create(path: &Path) -> Box<dyn File>;
        Creates path: create_dir(path: &Path) -> ();
        Creates to: link(from: &Path, to: &Path) -> ();
        Creates link: symlink(target: &Path, link: &Path) -> ();
        FindsNothing path: open(path: &Path) -> Box<dyn File>;
        FindsNothing path: open_write(path: &Path) -> Box<dyn File>;
        FindsNothing link: read_link(link: &Path) -> PathBuf;
        FindsNothing from: rename(from: &Path, to: &Path) -> ();
        FindsNothing path: unlink(path: &Path) -> ();
        FindsNothing path: remove_dir(path: &Path) -> ();
        FindsNothing path: read_dir(path: &Path) -> Vec<DirEntry>;
        FindsNothing path: sync_dir(path: &Path) -> ();
        FindsNothing name: sync_linked(file: &dyn File, name: &Path) -> ();
        FindsNothing path: metadata(path: &Path) -> Metadata;
        FindsNothing path: fresh_dir_metadata(path: &Path) -> Metadata;
        FindsNothing path: space(path: &Path) -> Space;
        FindsNothing path: set_modified(path: &Path, to: SystemTime) -> ();
        FindsNothing to: copy_permissions(from: &Path, to: &Path) -> ();
        FindsNothing path: revalidate(path: &Path) -> ();
    }

    fn sync_new(&self, file: &dyn File) -> Result<()> {
        self.guard(file.path(), Effect::FindsNothing, || self.fs.sync_new(file))
    }
}

/// Limits the threads that lookups lose to a volume before it is known to hang.
#[derive(Default)]
pub(super) struct LookupSlots {
    taken: Mutex<usize>,
    freed: Condvar,
}

struct LookupSlot<'a>(&'a LookupSlots);

impl<'a> LookupSlot<'a> {
    /// Waits for a slot, unless the volume hangs.
    fn take(volume: &'a MailVolume) -> Option<Self> {
        let slots = &volume.lookups;
        let began = time::now();
        let mut taken = slots.taken.lock();
        while !volume.monitor.is_suspended() && began.elapsed().as_secs() < u64::from(STUCK_S) {
            if *taken < LOOKUPS_MAX {
                *taken += 1;
                return Some(Self(slots));
            }
            slots.freed.wait_for(&mut taken, SLOT_POLL);
        }
        None
    }
}

impl Drop for LookupSlot<'_> {
    fn drop(&mut self) {
        *self.0.taken.lock() -= 1;
        self.0.freed.notify_one();
    }
}
