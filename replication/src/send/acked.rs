//! Caches how much of each account's journal a peer has acknowledged, so that the catch-up scan need not open
//! fully replicated accounts.
//!
//! Invariants:
//! - The cache is cleared when the peer comes back, because it may have been restored from a backup. It is
//!   kept only if the restart check shows that the peer ran continuously.
//! - Journal positions keep rising across changes of owner, so an entry never covers another node's later
//!   changes.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::host::GenerationId;

/// The acknowledged journal position of each account.
#[derive(Default)]
pub(crate) struct AckedPositions(Mutex<HashMap<GenerationId, u64>>);

impl AckedPositions {
    /// Records that the peer has everything up to `lsn`.
    pub(crate) fn record(&self, account: GenerationId, lsn: u64) {
        self.0.lock().insert(account, lsn);
    }

    /// Records that there is nothing more to send now, although the peer may not have everything.
    pub(crate) fn settle(&self, account: GenerationId) {
        self.0.lock().entry(account).or_insert(0);
    }

    /// Whether everything that can be sent has been, at some time since the peer could last have lost data.
    pub(crate) fn is_settled(&self, account: GenerationId) -> bool {
        self.0.lock().contains_key(&account)
    }

    pub(crate) fn covers(&self, account: GenerationId, lsn: u64) -> bool {
        self.0.lock().get(&account).is_some_and(|reached| *reached >= lsn)
    }

    pub(crate) fn forget(&self, account: GenerationId) {
        self.0.lock().remove(&account);
    }

    /// Discards all positions, because the peer may have lost data.
    pub(crate) fn clear(&self) {
        *self.0.lock() = HashMap::new();
    }
}
