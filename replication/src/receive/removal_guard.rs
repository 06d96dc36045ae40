//! Tracks the accounts for which the removal guard has rejected a peer's state (R-L3G).
//!
//! Merging that state would remove many messages that have no recorded removal. Only an operator who knows
//! what happened at the peer can decide which state is correct.

use std::collections::BTreeSet;
use std::sync::Arc;

use account::owner::replica::inbound::BlockedMerge;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;

use crate::AUDIT;
use crate::host::{GenerationId, Replica};
use crate::replicator::Replicator;

/// The guarded accounts for one peer site.
pub(crate) struct GuardedAccounts {
    accounts: Mutex<BTreeSet<GenerationId>>,
    count: Gauge,
}

impl GuardedAccounts {
    pub(crate) fn new(count: Gauge) -> Self {
        Self { accounts: Mutex::default(), count }
    }

    pub(crate) fn contains(&self, account: GenerationId) -> bool {
        self.accounts.lock().contains(&account)
    }

    /// Returns `true` if the account was not already guarded.
    fn add(&self, account: GenerationId) -> bool {
        let is_new = self.accounts.lock().insert(account);
        self.count.inc_by(i64::from(is_new));
        is_new
    }

    /// Returns `true` if the account was guarded.
    fn remove(&self, account: GenerationId) -> bool {
        let was_there = self.accounts.lock().remove(&account);
        self.count.dec_by(i64::from(was_there));
        was_there
    }

    /// Drops accounts that have moved to another node, which counts them instead.
    pub(crate) fn retain(&self, is_here: impl Fn(GenerationId) -> bool) {
        let mut accounts = self.accounts.lock();
        accounts.retain(|account| is_here(*account));
        self.count.set(i64::try_from(accounts.len()).unwrap_or(i64::MAX));
    }

    /// Clears the account's guard because the peer's state has been merged.
    pub(crate) fn release(&self, account: &Arc<dyn Replica>, site: &str) {
        if self.remove(account.generation_id()) {
            let user = account.user();
            tracing::info!(target: AUDIT, user, site, "removal guard cleared; the peer site's state is merged again");
        }
    }
}

impl Replicator {
    /// Records that the removal guard rejected a peer's state, and logs the first occurrence.
    pub fn record_guarded(&self, account: &dyn Replica, guarded: BlockedMerge) {
        let Some(peer) = self.peers.iter().find(|peer| peer.slot == guarded.site) else { return };
        if peer.guards.add(account.generation_id()) {
            let user = account.user();
            let site = &peer.name;
            let removals = guarded.removals;
            tracing::warn!(
                target: AUDIT,
                user,
                site,
                removals,
                "a peer site's state was not merged because it would remove local messages that \
                 have no recorded removal. Review them with `roost dsync plan USER --with SITE`, \
                 and confirm with `roost dsync sync USER --with SITE --yes`. If the peer has lost \
                 them, reset it as docs/recover/when-a-site-is-lost.md describes, and it will receive \
                 everything from this site"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guarded_account_is_counted_once() {
        let guards = GuardedAccounts::new(Gauge::default());
        let [one, other] = [1, 2].map(|byte| GenerationId::from_bytes([byte; 16]));
        assert_eq!([one, one, other].map(|account| guards.add(account)), [true, false, true]);
        assert_eq!(guards.count.get(), 2);
        assert_eq!([one, one].map(|account| guards.remove(account)), [true, false]);
        assert_eq!(guards.count.get(), 1);
        guards.retain(|account| account == one);
        assert_eq!(guards.count.get(), 0, "it is another node's");
    }
}
