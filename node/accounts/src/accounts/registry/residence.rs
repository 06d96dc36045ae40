//! Decides what becomes of an account that is no longer used. It rests in memory, and is closed only when the open
//! accounts exceed `limits.account_memory`, least recently used first.
//!
//! Invariants:
//! - Every use of a resting or evicted account goes through its queue, which wakes it first.
//! - An account with a session or a backup is never closed for memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use account::{Owner, Rest};

use super::descriptors::UNUSED_US;
use crate::accounts::homes::caches;
use crate::accounts::homes::location::has_never_had_mail;
use crate::accounts::queue::Phase;
use crate::accounts::{Account, Registry, now};
use crate::time;

#[derive(Default)]
pub(in crate::accounts) struct Residence {
    is_resting: AtomicBool,
    /// True once the account has been chosen to be closed.
    is_evicted: AtomicBool,
    /// The owner's estimate, or 0 without an owner.
    memory_bytes: AtomicU64,
}

impl Residence {
    pub(in crate::accounts) fn is_awake(&self) -> bool {
        !self.is_resting() && !self.is_evicted()
    }

    pub(in crate::accounts) fn is_resting(&self) -> bool {
        self.is_resting.load(Ordering::Acquire)
    }

    pub(in crate::accounts) fn is_evicted(&self) -> bool {
        self.is_evicted.load(Ordering::Acquire)
    }

    /// The memory that stays in use unless the account is evicted.
    pub(in crate::accounts) fn memory_bytes(&self) -> u64 {
        if self.is_evicted() { 0 } else { self.memory_bytes.load(Ordering::Relaxed) }
    }

    pub(in crate::accounts) fn measure(&self, owner: &Owner) {
        self.memory_bytes.store(owner.memory_bytes(), Ordering::Relaxed);
    }

    /// Records that the owner is gone.
    pub(in crate::accounts) fn clear(&self) {
        self.is_resting.store(false, Ordering::Release);
        self.is_evicted.store(false, Ordering::Release);
        self.memory_bytes.store(0, Ordering::Relaxed);
    }
}

impl Account {
    /// Whether the account should rest or be closed.
    pub(in crate::accounts) fn is_unused(&self, now_us: u64) -> bool {
        let is_over = self.is_backup_only() || !self.residence.is_awake();
        self.has_no_users() && (is_over || self.times.is_idle(now_us) || self.is_surplus(now_us))
    }

    pub(super) fn has_no_users(&self) -> bool {
        self.activity.sessions() == 0 && self.backups.running.load(Ordering::Acquire) == 0
    }

    /// Prepares the owner for a use. Blocking.
    pub(in crate::accounts) fn wake(&self, owner: &mut Owner) {
        self.residence.is_evicted.store(false, Ordering::Release);
        if !self.residence.is_resting() {
            return;
        }

        owner.wake(now());
        caches::mark_used(&*self.shared.fs, &self.shared.caches, self.id);
        self.residence.is_resting.store(false, Ordering::Release);
    }

    /// Lets an unused account rest, or closes it. Returns the owner to keep. Blocking.
    pub(in crate::accounts) fn rest_or_close(&self, mut owner: Box<Owner>) -> Option<Box<Owner>> {
        // Opening an account without mail looks for a store that has appeared since.
        let must_close = self.is_backup_only()
            || self.residence.is_evicted()
            || has_never_had_mail(&owner.snapshot())
            || owner.keeps_a_file_open() && self.is_surplus(time::unix_us());
        if must_close {
            self.close_owner(Some(owner));
            return None;
        }

        self.residence.is_resting.store(true, Ordering::Release);
        if owner.rest(now()) == Rest::Unfinished {
            // The caller drops an owner that has failed.
            if !owner.is_healthy() {
                return Some(owner);
            }
            self.close_owner(Some(owner));
            return None;
        }

        *self.opened.reader.lock() = Some(owner.reader());
        self.unload_indexes();
        self.finish_batch(&mut owner);
        self.note_last_version(&owner);
        Some(owner)
    }

    /// Closes a resting account's queue for good, unless it has work. Its owner then needs no closing.
    pub(super) fn seal_if_resting(&self) -> bool {
        let mut queue = self.queue.lock();
        let is_free = self.residence.is_resting() && !queue.scheduled && queue.may_start_batch();
        if is_free {
            queue.advance(Phase::Closed);
        }
        is_free
    }
}

impl Registry {
    /// Closes the least recently used accounts until they have freed `excess_bytes`.
    pub(super) fn evict(&self, mut excess_bytes: u64, now_us: u64) {
        let mut candidates = Vec::new();
        for account in self.open.lock().open.values() {
            // A caller without a session holds a reference for as long as it needs the account.
            let is_free = Arc::strong_count(account) == 1 || account.times.unused_for_us(now_us) >= UNUSED_US;
            if is_free && account.residence.memory_bytes() > 0 && account.has_no_users() {
                candidates.push((account.times.used_us.load(Ordering::Relaxed), Arc::clone(account)));
            }
        }
        candidates.sort_unstable_by_key(|(used_us, _)| *used_us);

        for (used_us, account) in candidates {
            if excess_bytes == 0 {
                break;
            }
            if account.times.used_us.load(Ordering::Relaxed) == used_us {
                excess_bytes = excess_bytes.saturating_sub(account.residence.memory_bytes());
                account.residence.is_evicted.store(true, Ordering::Release);
                account.schedule_upkeep();
            }
        }
    }
}
