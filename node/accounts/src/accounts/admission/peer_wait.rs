//! Waits in the background until the peer sites have sent what they have of an account, and then lets its owner do the
//! work that it has postponed ([`account::owner::recovery::outside_stores`]).
//!
//! Invariant: the wait continues only while a reachable peer has changes that this site lacks, or while this site is a
//! copy, and cannot ask.

use std::sync::Arc;
use std::time::Duration;

use account::owner::recovery::outside_stores::Postponed;
use model::VersionVector;
use model::user_pattern::AccountNames;
use replication::agreement::Agreement;

use crate::accounts::homes::AccountLocation;
use crate::accounts::{Account, RegistryContext};
use crate::pool::Urgency;
use crate::time;

/// A peer that is up has this long to say what it has.
const ANSWER_WAIT: Duration = Duration::from_secs(10);
const ISOLATION_POLL: Duration = Duration::from_secs(1);

/// What waits for the peers when this node begins serving an account.
pub(super) fn initially_postponed(
    shared: &RegistryContext,
    user: &str,
    names: &AccountNames,
    location: &AccountLocation,
) -> Postponed {
    let has_mbox = || location.mbox(shared.location.as_ref(), user).is_some();
    if shared.replicator.is_refilling() && (shared.storage.bucket.is_some() || has_mbox()) {
        Postponed::Everything
    } else if shared.replicator.replicates(names) && has_mbox() {
        Postponed::NewMboxMail
    } else {
        Postponed::Nothing
    }
}

impl Account {
    /// Starts the wait, if the open account needs one and it is not running.
    pub fn begin_peer_wait(self: &Arc<Self>) {
        let check = &self.rollback_check;
        if check.known.postponed() == Postponed::Nothing || check.awaits_peers.send_replace(true) {
            return;
        }

        let this = Arc::clone(self);
        tokio::spawn(async move {
            Urgency::Bulk.scope(this.receive_from_peers()).await;
            this.end_rollback_wait();

            if this.snapshot().is_some() {
                this.end_peer_wait();
            } else {
                // The wait starts again when the account is next opened.
                this.rollback_check.awaits_peers.send_replace(false);
            }
        });
    }

    async fn receive_from_peers(self: &Arc<Self>) {
        while self.shared.replicator.is_isolated() && !self.is_retired() {
            tokio::time::sleep(ISOLATION_POLL).await;
        }

        let replica = self.replica();
        loop {
            let until = time::now() + ANSWER_WAIT;
            let agreement = self.shared.replicator.agree(&replica, &VersionVector::default(), until).await;
            if agreement != Agreement::Incomplete
                || self.is_retired()
                || !*self.rollback_check.awaits_peers.borrow()
            {
                return;
            }
        }
    }

    pub(in crate::accounts) fn end_peer_wait(&self) {
        self.rollback_check.known.postpone(Postponed::Nothing);
        if self.rollback_check.awaits_peers.send_replace(false) {
            self.schedule(|queue| queue.tick = true);
        }
    }
}
