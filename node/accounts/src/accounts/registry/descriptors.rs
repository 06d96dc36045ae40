//! Keeps open accounts within their share of the limit on open files.
//!
//! An account with a slot keeps its journal segment open between batches. An account without one closes its
//! files after each batch. While slots are scarce, unused accounts release theirs, and those without sessions rest
//! early. A large account needs a descriptor even then, so it is closed instead.

use account::Owner;

use crate::accounts::Account;
use crate::time;

/// An account is unused if it has committed nothing for this long.
pub(super) const UNUSED_US: u64 = 5_000_000;

impl Account {
    /// Acquires a slot for the owner at the end of a batch, or closes its files.
    pub(in crate::accounts) fn within_budget(&self, mut owner: Option<Box<Owner>>) -> Option<Box<Owner>> {
        let is_surplus = self.is_surplus(time::unix_us());
        let mut slot = self.opened.slot.lock();
        let has_files = |owner: &Owner| !self.residence.is_resting() || owner.keeps_a_file_open();
        let wanted = owner.as_deref().is_some_and(has_files) && !is_surplus;
        if !wanted {
            *slot = None;
        } else if slot.is_none() {
            *slot = self.shared.slots.take();
        }
        let has_slot = slot.is_some();
        drop(slot);

        if !has_slot && let Some(owner) = &mut owner {
            owner.close_files();
        }
        owner
    }

    /// Whether the account is unused while slots are short.
    pub(in crate::accounts) fn is_surplus(&self, now_us: u64) -> bool {
        self.shared.slots.are_short() && self.times.unused_for_us(now_us) >= UNUSED_US
    }

    pub(in crate::accounts) fn wastes_slot(&self, now_us: u64) -> bool {
        self.is_surplus(now_us) && self.opened.slot.lock().is_some()
    }
}
