//! Knows which accounts may need attention, so that a tick or a health check does not visit the others.
//!
//! An account is *quiet* if it rests or is closed, and has no session, work or trouble. Every other one is *watched*.
//!
//! Invariants:
//! - An account becomes quiet, and watched again, under the lock of its queue.
//! - Whatever uses an account goes through its queue or through [`Registry::get`], and both have it watched.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use account::api::fencing::Volume;
use model::AccountId;
use parking_lot::Mutex;

use crate::accounts::{Account, Queue, Registry};

/// How often a quiet account is visited if it can lose its epoch, or waits to be forgotten.
const REVISIT_US: u64 = 60_000_000;

#[derive(Default)]
pub(in crate::accounts) struct Watchlist(Mutex<Lists>);

#[derive(Default)]
struct Lists {
    watched: BTreeSet<AccountId>,
    /// The quiet accounts, by the time of their next visit.
    due: BTreeSet<(u64, AccountId)>,
    /// The quiet accounts that have a descriptor.
    with_slot: BTreeSet<AccountId>,
    totals: QuietTotals,
}

#[derive(Clone, Copy, Default)]
pub(super) struct QuietTotals {
    pub(super) resting: usize,
    pub(super) memory_bytes: u64,
}

/// What a quiet account has put into the lists.
pub(in crate::accounts) struct Quiet {
    due_us: u64,
    share: QuietTotals,
}

impl Watchlist {
    pub(super) fn add(&self, account: AccountId) {
        self.0.lock().watched.insert(account);
    }

    pub(super) fn totals(&self) -> QuietTotals {
        self.0.lock().totals
    }
}

impl Account {
    pub(in crate::accounts) fn end_quiet(&self, queue: &mut Queue) {
        let Some(Quiet { due_us, share }) = queue.quiet.take() else { return };
        let mut lists = self.scheduler.watchlist.0.lock();
        lists.watched.insert(self.id);
        lists.due.remove(&(due_us, self.id));
        lists.with_slot.remove(&self.id);
        lists.totals.resting -= share.resting;
        lists.totals.memory_bytes -= share.memory_bytes;
    }

    /// Stops watching the account, unless something is going on.
    pub(super) fn become_quiet(&self, now_us: u64) {
        let is_resting = self.residence.is_resting();
        let is_unused = (is_resting || self.snapshot.borrow().is_none()) && self.has_no_users();
        if !is_unused || self.pending_bodies() > 0 || self.trouble().is_some() {
            return;
        }

        let has_slot = self.opened.slot.lock().is_some();
        let mut queue = self.queue.lock();
        if queue.scheduled
            || !queue.may_start_batch()
            || queue.quiet.is_some()
            || is_resting != self.residence.is_resting()
        {
            return;
        }

        let wanted_us = if is_resting { self.times.wanted_us.load(Ordering::Relaxed) } else { u64::MAX };
        let needs_visits = !is_resting || self.shared.volume == Volume::Shared;
        let due_us = if needs_visits { wanted_us.min(now_us + REVISIT_US) } else { wanted_us };
        let share = QuietTotals { resting: is_resting.into(), memory_bytes: self.residence.memory_bytes() };
        queue.quiet = Some(Quiet { due_us, share });

        let mut lists = self.scheduler.watchlist.0.lock();
        lists.watched.remove(&self.id);
        lists.due.insert((due_us, self.id));
        lists.with_slot.extend(has_slot.then_some(self.id));
        lists.totals.resting += share.resting;
        lists.totals.memory_bytes += share.memory_bytes;
    }
}

impl Registry {
    /// The accounts that are in use, have work to do or are in trouble.
    pub fn watched(&self) -> Vec<Arc<Account>> {
        let accounts = self.open.lock();
        let mut found = Vec::new();
        self.scheduler.watchlist.0.lock().watched.retain(|id| {
            found.extend(accounts.open.get(id).cloned());
            accounts.open.contains_key(id)
        });
        found
    }

    /// Watches the quiet accounts whose time has come, and those whose descriptors are needed.
    pub(super) fn watch_due(&self, now_us: u64) {
        let lists = self.scheduler.watchlist.0.lock();
        let due = lists.due.iter().take_while(|(due_us, _)| *due_us <= now_us).map(|(_, id)| id);
        let wasteful = self.shared.slots.are_short().then_some(&lists.with_slot).into_iter().flatten();
        let ids: Vec<AccountId> = due.chain(wasteful).copied().collect();
        drop(lists);

        for account in ids.into_iter().filter_map(|id| self.find(id)) {
            account.end_quiet(&mut account.queue.lock());
        }
    }
}
