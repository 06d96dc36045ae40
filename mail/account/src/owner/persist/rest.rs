//! What an owner does when its account is no longer used: it rests, hands the account over, or closes it.
//!
//! A resting owner has finished its write-back and closed its files. It keeps the account in memory, so the next use
//! costs no more than if the account had stayed in use.
//!
//! Invariants:
//! - A resting owner can be dropped without any further work. The next owner replays the journal.
//! - It does no I/O until it is used, mail expires, the hold has something due, or a day has passed.
//! - It commits nothing after a rest if the journal has lost its end meanwhile.

use std::sync::Arc;

use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::persist::commit::CommitFailure;
use crate::owner::persist::writeback::RETRY_US;
use crate::owner::recovery::outside_stores::Postponed;
use crate::owner::replica::outbound::OutboundBuffer;
use crate::owner::state::paging::PagingState;

pub(crate) const DAY_US: u64 = 24 * 3600 * 1_000_000;
/// More records than this since the last checkpoint justify another before a handover.
const HAND_OVER_RECORDS: u64 = 200;

/// The memory of an open account, and what each of its parts adds. The first three are rounded from the growth of a
/// node's resident memory with Maildir accounts.
const ACCOUNT_BYTES: u64 = 48 << 10;
const MAILBOX_BYTES: u64 = 2 << 10;
const MESSAGE_BYTES: u64 = 800;
const PAGED_MESSAGE_BYTES: u64 = 64;
const RETAINED_MESSAGE_BYTES: u64 = 96;

/// The result of [`Owner::rest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rest {
    Resting,
    /// Some work cannot be finished now. Close the account, so that its next owner tries again.
    Unfinished,
}

pub(crate) struct RestState {
    pub(crate) is_resting: bool,
    /// When the journal was last checked and checkpointed for a rest, or else when the owner began.
    daily_unix_us: u64,
    /// The hashes of the clean-close file and of the scan state, as this owner knows them to be on disk.
    pub(crate) clean_close_hash: Option<u64>,
    pub(crate) scan_state_hash: Option<u64>,
}

impl RestState {
    pub(crate) fn new(began: Now) -> Self {
        Self {
            is_resting: false,
            daily_unix_us: began.unix_us,
            clean_close_hash: None,
            scan_state_hash: None,
        }
    }
}

impl Owner {
    /// Finishes the write-back, and releases the descriptors and the memory that only serve clients. Readers from
    /// before must be replaced.
    pub fn rest(&mut self, now: Now) -> Rest {
        self.wake(now);
        self.report_cache_damage();
        let is_daily = now.unix_us.abs_diff(self.rest.daily_unix_us) >= DAY_US;
        if is_daily {
            self.rest.daily_unix_us = now.unix_us;
            self.repair_journal(now);
        }
        if !self.is_healthy() || self.has_pending() || self.needs_next_owner() {
            return Rest::Unfinished;
        }

        // A clean-close file applies only after a checkpoint.
        let wants_checkpoint = is_daily || self.log.pinned().is_none();
        if self.write_back(now, wants_checkpoint && self.is_worth_a_checkpoint()).is_err() {
            return Rest::Unfinished;
        }

        self.expire_retained(now);
        self.tidy_up(now);
        self.close_files();
        self.evict_all();
        self.setup.cache = self.setup.cache.as_ref().map(|cache| Arc::new(cache.unopened()));
        self.replication.outbound = OutboundBuffer::after(self.image.state.version());

        self.rest.is_resting = true;
        let is_quiet = self.wants_tick().is_some_and(|due| due > now.unix_us.saturating_add(RETRY_US));
        if is_quiet { Rest::Resting } else { Rest::Unfinished }
    }

    /// Whether something is left that is only tried again when the account is opened.
    fn needs_next_owner(&self) -> bool {
        !self.scan.has_all_mailboxes
            || self.scan.has_unreadable
            || self.adoption.subscriptions_unreadable
            || self.recovery.postponed != Postponed::Nothing
            || self.conversion.is_some()
    }

    /// Ends a rest. If the journal has lost its end and cannot be repaired, the owner stops.
    pub fn wake(&mut self, now: Now) {
        if !std::mem::take(&mut self.rest.is_resting) || !self.log.is_cut_short() {
            return;
        }

        self.repair_journal(now);
        if self.is_healthy() && self.log.is_cut_short() {
            let what = "the journal has lost committed records while the account was unused".to_owned();
            self.stop(&CommitFailure::NotStored { full: false, what });
        }
    }

    /// When a resting account is to get a checkpoint of its latest records.
    pub(crate) fn next_daily_checkpoint(&self) -> Option<u64> {
        let has_records = self.rest.is_resting && self.log.records_since_checkpoint() > 0;
        has_records.then(|| self.rest.daily_unix_us.saturating_add(DAY_US))
    }

    /// Whether the owner keeps a descriptor even while it rests.
    pub fn keeps_a_file_open(&self) -> bool {
        self.image.paging.as_ref().is_some_and(PagingState::needs_descriptor)
    }

    /// An estimate of the memory that the account takes while it rests.
    pub fn memory_bytes(&self) -> u64 {
        let message_bytes = if self.image.paging.is_some() { PAGED_MESSAGE_BYTES } else { MESSAGE_BYTES };
        ACCOUNT_BYTES
            + self.image.paging.as_ref().map_or(0, PagingState::file_bytes_in_memory)
            + self.snapshot.mailboxes.len() as u64 * MAILBOX_BYTES
            + self.image.state.entry_count() as u64 * message_bytes
            + self.image.expunged.len() as u64 * RETAINED_MESSAGE_BYTES
    }

    /// Flushes all write-back before the owner is dropped. If this is skipped, the next owner does the work.
    pub fn close(&mut self, now: Now) {
        self.report_cache_damage();
        // A segment without records has nothing to read again, so its length is enough.
        if self.log.records_since_checkpoint() > 0 || self.log.is_cut_short() {
            self.repair_journal(now);
        }
        if self.is_healthy()
            && !self.has_pending()
            && let Err(refused) =
                self.write_back(now, self.is_worth_a_checkpoint() && !self.is_cheaper_to_replay())
        {
            self.log_failure("cannot finish the write-back; the next owner will complete it", &refused);
        }

        if self.is_healthy() {
            self.tidy_up(now);
        }
    }

    /// Reclaims space, for which an account that is only ever open briefly has no other chance, and leaves the
    /// scan state.
    fn tidy_up(&mut self, now: Now) {
        // A purge passes over a file that is open for writing.
        self.setup.format.close_files();
        if !self.is_pinned() {
            self.reclaim_space(now);
        }
        self.discard_prepared();
        self.purge_cache(now);
        self.save_scan_state();
    }

    /// Prepares the account so that another node can open it quickly. Deferred write-back is left to the next
    /// owner.
    pub fn hand_over(&mut self, now: Now) {
        if !self.is_healthy() || self.has_pending() || self.rest.is_resting {
            return;
        }

        if self.log.records_since_checkpoint() > HAND_OVER_RECORDS {
            self.apply_writeback(now);
            if !self.is_worth_a_checkpoint() {
                self.write_clean_close(now);
            } else if let Err(what) = self.checkpoint(now) {
                self.log_failure(
                    "cannot write a checkpoint before the handover; the next owner will replay the journal",
                    &what,
                );
            }
        }

        if self.is_healthy() {
            self.save_scan_state();
        }
    }
}
