//! Destroys what is no longer needed: expired messages, the bodies in the hold, old uploads, and files that were never committed.
//!
//! The hold is swept while it may have something due. All mailboxes are swept once a day, and by an owner whose
//! predecessor did not end cleanly.
//!
//! Invariant: a sweep that comes late only defers destruction (L-UN).

use std::cell::{Cell, LazyCell};
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use model::EntryId;
use serde::{Deserialize, Serialize};
use store::format::maildir::named_size;

use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::persist::rescan::entry_in;
use crate::owner::persist::rest::DAY_US;

/// Minimum time for which a body stays in the hold (L-UN). Bodies of deleted mailboxes stay longer
/// ([`crate::owner::ops::deleted_mailboxes`]).
const HOLD_US: u64 = 300_000_000;
/// The hold has a directory for each minute, and a sweep takes only those that have ended.
const HOLD_SLOT_US: u64 = 60_000_000;
const CHECK_EVERY_US: u64 = 600_000_000;

#[derive(Default)]
pub(crate) struct SweepSchedule {
    /// When this owner last looked for something to sweep.
    checked_unix_us: Option<u64>,
    pub(crate) times: SweepTimes,
}

/// The part of the schedule that passes to the next owner.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SweepTimes {
    /// When all mailboxes were last swept.
    swept_unix_us: Option<u64>,
    /// When the last body was given up, unless all have been destroyed since.
    released_unix_us: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SweepExtent {
    Hold,
    Everything,
}

impl SweepSchedule {
    /// Records that a body has left its mailbox, or is no longer retained.
    pub(crate) fn note_release(&mut self, now: Now) {
        self.times.released_unix_us = Some(now.unix_us);
    }

    /// Whether a body has been given up, and may not be destroyed yet.
    pub(crate) fn has_released(&self) -> bool {
        self.times.released_unix_us.is_some()
    }

    /// The absolute difference keeps a clock that was ahead from suspending the sweeps.
    fn due_extent(&self, now: Now) -> Option<SweepExtent> {
        if self.times.swept_unix_us.is_none_or(|swept| now.unix_us.abs_diff(swept) >= DAY_US) {
            return Some(SweepExtent::Everything);
        }
        self.times.released_unix_us.map(|_| SweepExtent::Hold)
    }
}

impl Owner {
    /// When [`Self::sweep_if_due`] has something to do. A resting account lets retained mail expire only once a day.
    pub(crate) fn next_sweep(&self) -> u64 {
        let SweepSchedule { checked_unix_us, times } = &self.timers.sweep;
        let check = checked_unix_us.map_or(0, |checked| checked.saturating_add(CHECK_EVERY_US));
        match times.swept_unix_us {
            Some(swept) if self.rest.is_resting && times.released_unix_us.is_none() => {
                check.max(swept.saturating_add(DAY_US))
            }
            Some(_) | None => check,
        }
    }

    pub(crate) fn sweep_if_due(&mut self, now: Now) {
        if now.unix_us < self.next_sweep() {
            return;
        }
        self.timers.sweep.checked_unix_us = Some(now.unix_us);

        if self.log.reserve.is_short() {
            self.log.reserve.fill();
        }
        self.expire_retained(now);
        if !self.is_pinned() {
            self.sweep_store(now);
            self.reclaim_space(now);
        }
        self.purge_cache(now);
    }

    fn sweep_store(&mut self, now: Now) {
        let Some(extent) = self.timers.sweep.due_extent(now) else { return };
        if let Err(error) = self.unlink_unused(now, hold_cutoff(now), extent) {
            tracing::warn!(account = %self.setup.account, %error, "cannot sweep old files; will retry");
            return;
        }

        let times = &mut self.timers.sweep.times;
        times.released_unix_us.take_if(|released| now.unix_us.abs_diff(*released) > HOLD_US + HOLD_SLOT_US);
        if extent == SweepExtent::Everything {
            times.swept_unix_us = Some(now.unix_us);
        }
    }

    pub(crate) fn purge_cache(&self, now: Now) {
        let is_live = |entry| self.image.state.place_of(entry).is_some();
        if let Some(Err(error)) = self.setup.cache.as_ref().map(|cache| cache.purge(now, &is_live)) {
            tracing::warn!(account = %self.setup.account, %error, "cannot purge the field cache; unused fields stay in it");
        }
    }

    /// The bases of the retained messages, and of those that a mass removal may still come to include.
    pub(crate) fn recoverable_messages(&self, now: Now) -> BTreeMap<EntryId, Arc<str>> {
        let expiry = self.expiry_time(now);
        let in_grace = self.image.expunged.iter().filter(|(_, gone)| self.is_in_grace(gone, expiry));
        let base_of =
            |entry: EntryId| Some((entry, Arc::clone(&self.image.state.entry(entry)?.header().base)));

        let mut messages = self.retained_messages(now);
        messages.extend(in_grace.filter_map(|(entry, _)| base_of(*entry)));
        messages
    }

    /// The bases that no sweep, purge or conversion may destroy.
    pub(crate) fn needed_bases(&self, now: Now) -> Vec<Arc<str>> {
        self.image.state.placed_bases().chain(self.recoverable_messages(now).into_values()).collect()
    }

    /// Unlinks the unused files that left their mailboxes before a time. Returns the sizes that their names state.
    pub(crate) fn unlink_unused(
        &self,
        now: Now,
        before_unix_s: i64,
        extent: SweepExtent,
    ) -> nfs_compat::Result<u64> {
        let held = self.recoverable_messages(now);
        let state = &self.image.state;
        let foreign = LazyCell::new(|| {
            let bases = state.placed_bases().chain(held.values().cloned());
            bases.filter(|base| entry_in(base).is_none()).collect::<HashSet<_>>()
        });

        let octets = Cell::new(0_u64);
        let is_live = |base: &str| {
            let stays = match entry_in(base) {
                Some(entry) => state.place_of(entry).is_some() || held.contains_key(&entry),
                None => foreign.contains(base),
            };
            if !stays {
                octets.set(octets.get().saturating_add(named_size(base).unwrap_or(0)));
            }
            stays
        };

        let format = &self.setup.format;
        let epoch = self.setup.fencing.epoch;
        let files = match extent {
            SweepExtent::Hold => format.sweep_hold(before_unix_s, epoch, &is_live)?,
            SweepExtent::Everything => {
                self.remove_expired_uploads(now);
                format.sweep(before_unix_s, epoch, &is_live)?
            }
        };
        Ok(if files == 0 { 0 } else { octets.get() })
    }

    fn remove_expired_uploads(&self, now: Now) {
        let now = SystemTime::UNIX_EPOCH + Duration::from_micros(now.unix_us);
        if let Err(error) = store::uploads::remove_expired(&*self.setup.fs, self.setup.home.home(), now) {
            tracing::warn!(account = %self.setup.account, %error, "cannot remove old uploads; will retry");
        }
    }

    /// Purges the files that messages share. A pass is bounded, so one that frees space is followed by another.
    pub(crate) fn reclaim_space(&mut self, now: Now) {
        let all = || self.needed_bases(now);
        let format = &self.setup.format;
        let before = hold_cutoff(now);
        let legacy = if self.setup.limits.purge_adopted { format.purge_legacy(before, &all) } else { Ok(0) };
        let own = format.purge(before, &all);

        for purged in [legacy, own] {
            match purged {
                Ok(0) => continue,
                Ok(octets) => {
                    tracing::info!(account = %self.setup.account, octets, "reclaimed the space of removed messages")
                }
                Err(error) => {
                    tracing::warn!(account = %self.setup.account, %error, "cannot reclaim the space of removed messages; will retry");
                }
            }
            self.timers.sweep.note_release(now);
        }
    }
}

/// No reader still uses a body that was retired before this time, in UNIX seconds (L-UN).
pub(crate) fn hold_cutoff(now: Now) -> i64 {
    Now { unix_us: now.unix_us.saturating_sub(HOLD_US) }.unix_s()
}
