//! Caches how much of each account's journal a peer has acknowledged, so that the catch-up scan need not open
//! fully replicated accounts.
//!
//! Invariants:
//! - The cache is cleared when the peer comes back, because it may have been restored from a backup. It is
//!   kept only if the restart check shows that the peer ran continuously.
//! - Journal positions keep rising across changes of owner, so an entry never covers another node's later
//!   changes.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::host::GenerationId;

/// The acknowledged journal position of each account.
#[derive(Default)]
pub(crate) struct AckedPositions {
    positions: Mutex<HashMap<GenerationId, u64>>,
    resets: AtomicU64,
    forgotten: AtomicU64,
}

impl AckedPositions {
    /// Records that the peer has everything up to `lsn`.
    pub(crate) fn record(&self, account: GenerationId, lsn: u64) {
        self.positions.lock().insert(account, lsn);
    }

    /// Records that there is nothing more to send now, although the peer may not have everything.
    pub(crate) fn settle(&self, account: GenerationId) {
        self.positions.lock().entry(account).or_insert(0);
    }

    /// Whether everything that can be sent has been, at some time since the peer could last have lost data.
    pub(crate) fn is_settled(&self, account: GenerationId) -> bool {
        self.positions.lock().contains_key(&account)
    }

    pub(crate) fn covers(&self, account: GenerationId, lsn: u64) -> bool {
        self.positions.lock().get(&account).is_some_and(|reached| *reached >= lsn)
    }

    pub(crate) fn forget(&self, account: GenerationId) {
        self.positions.lock().remove(&account);
        self.forgotten.fetch_add(1, Ordering::AcqRel);
    }

    /// Discards all positions, because the peer may have lost data.
    pub(crate) fn clear(&self) {
        let mut positions = self.positions.lock();
        self.resets.fetch_add(1, Ordering::AcqRel);
        *positions = HashMap::new();
    }

    /// How often any position was discarded.
    pub(crate) fn discards(&self) -> u64 {
        self.resets() + self.forgotten.load(Ordering::Acquire)
    }

    /// How often all positions were discarded.
    pub(crate) fn resets(&self) -> u64 {
        self.resets.load(Ordering::Acquire)
    }
}
