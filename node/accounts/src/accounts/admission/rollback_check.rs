//! Checks for a rollback before a node first serves an account.
//!
//! If this site was restored from a backup, it could reassign UIDs that clients already know. Only the peer
//! sites can detect that, so the node first learns which of this site's changes they have seen. For a new
//! account, it also agrees with them on the initial mailboxes.
//!
//! Invariants:
//! - Clients do not wait for an unresponsive site. A rollback is not ruled out until that site reports,
//!   because it may be the only one that had every change.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::time::Duration;

use account::Request;
use account::handle::AccountHandle;
use account::owner::recovery::outside_stores::Postponed;
use model::user_pattern::AccountNames;
use model::{MailboxName, SiteId, VersionVector};
use replication::agreement::Agreement;
use replication::host::{GenerationId, RETURN_WAIT, Replica as _};
use tokio::sync::watch;

use super::peer_wait;
use crate::accounts::error::AccountError;
use crate::accounts::homes::AccountLocation;
use crate::accounts::{Account, RegistryContext};
use crate::time;

/// Maximum wait for the peer sites' reports, which normally take one round trip.
const WAIT: Duration = Duration::from_secs(1);
/// The first use of an account waits at most this long for the peer sites to agree on its mailboxes.
const AGREEMENT_WAIT: Duration = Duration::from_secs(3);

/// What to do with an account whose first copy is still on its way from a peer site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfArriving {
    /// A client that saw an empty or partial account would discard its cache.
    Refuse,
    Proceed,
}

/// Progress of the rollback check since this node began serving the account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RollbackWait {
    Unheard,
    /// A peer site has changes that were made and lost here, and is sending them back.
    Returning,
    /// Nothing was lost, or requests no longer wait for it.
    Settled,
}

/// The rollback check of one account on this node.
pub(in crate::accounts) struct RollbackCheck {
    /// The state that requests wait on.
    wait: watch::Sender<RollbackWait>,
    /// The peer sites that have reported no lost changes, with one bit per site slot.
    confirmed_by: AtomicU16,
    /// The rollback state shared with the account's owner.
    pub(in crate::accounts) known: Arc<account::owner::replica::rollback::RollbackState>,
    /// Held during the agreement on new mailboxes, so that concurrent first uses wait for the same one.
    agreeing: tokio::sync::Mutex<()>,
    /// True once this site has had everything that the peer sites had.
    has_arrived: AtomicBool,
    /// True while an account that another site has created is still empty or partial here.
    pub(in crate::accounts) awaits_first_copy: AtomicBool,
    /// True while the wait of [`peer_wait`] runs.
    pub(super) awaits_peers: watch::Sender<bool>,
}

impl RollbackCheck {
    /// The initial state when this node begins serving an account.
    pub(in crate::accounts) fn new(
        shared: &RegistryContext,
        id: GenerationId,
        user: &str,
        names: &AccountNames,
        location: &AccountLocation,
    ) -> Self {
        let replicator = &shared.replicator;
        let (mut pending, known) = match replicator.replicates(names) {
            false => (RollbackWait::Settled, account::owner::replica::rollback::RollbackState::confirmed()),
            true if replicator.has_strict_uids => {
                (RollbackWait::Unheard, account::owner::replica::rollback::RollbackState::strict())
            }
            true => (RollbackWait::Unheard, account::owner::replica::rollback::RollbackState::default()),
        };
        known.postpone(peer_wait::initially_postponed(shared, user, names, location));
        if let Some(unix_ms) = replicator.reset_unix_ms() {
            known.note_reset(unix_ms);
        }

        let surveyed_by = replicator.take_surveyed_sites(id);
        if surveyed_by != 0 && replicator.unreported_peers(names, surveyed_by).next().is_none() {
            known.confirm();
            pending = RollbackWait::Settled;
        }

        Self {
            wait: watch::Sender::new(pending),
            confirmed_by: AtomicU16::new(surveyed_by),
            known: Arc::new(known),
            agreeing: Default::default(),
            has_arrived: AtomicBool::new(false),
            awaits_first_copy: AtomicBool::new(false),
            awaits_peers: watch::Sender::new(false),
        }
    }

    /// Makes requests wait again, because the account has lost changes that a peer will send back.
    pub(in crate::accounts) fn restart(&self) {
        self.wait.send_replace(RollbackWait::Returning);
        self.has_arrived.store(false, Ordering::Release);
        self.awaits_first_copy.store(true, Ordering::Release);
    }
}

impl Account {
    /// Gives a replicated account its missing INBOX and configured mailboxes: those of a peer site if one has them, and otherwise
    /// new ones, which the peers acknowledge before a client sees them.
    pub async fn agree_on_mailboxes(self: &Arc<Self>, if_arriving: IfArriving) -> Result<(), AccountError> {
        // The postponed work can bring mailboxes and mail.
        let mut awaits_peers = self.rollback_check.awaits_peers.subscribe();
        let _ = tokio::time::timeout(AGREEMENT_WAIT, awaits_peers.wait_for(|awaits| !awaits)).await;

        let known = &self.rollback_check.known;
        let replicator = &self.shared.replicator;
        if if_arriving == IfArriving::Refuse && self.lacks_refill() {
            replicator.await_first_link(&self.names()).await;
        }

        let until = time::now() + AGREEMENT_WAIT;
        let _agreeing = self.rollback_check.agreeing.lock().await;
        let is_arriving = if_arriving == IfArriving::Refuse
            && (replicator.is_refilling() || self.awaits_first_copy())
            && !self.rollback_check.has_arrived.load(Ordering::Acquire);
        if !known.needs_agreement() && !is_arriving {
            return Ok(());
        }

        replicator.hurry(self.id);
        let agreement = replicator.agree(&self.replica(), &VersionVector::default(), until).await;
        match agreement {
            Agreement::Reached => self.rollback_check.has_arrived.store(true, Ordering::Release),
            Agreement::Incomplete if if_arriving == IfArriving::Refuse => return Err(AccountError::Arriving),
            Agreement::Unanswered if is_arriving => return Err(AccountError::Arriving),
            Agreement::Skipped if is_arriving && self.lacks_refill() => return Err(AccountError::Arriving),
            Agreement::Incomplete | Agreement::Unanswered | Agreement::Skipped => {}
        }
        if !known.needs_agreement() {
            return Ok(());
        }

        let has_heard_peers = agreement == Agreement::Reached;
        let status = match self.first_use(has_heard_peers).await {
            Ok(status) => status,
            // Mail stays readable while nothing can be committed, and the next use tries again.
            Err(_) if self.snapshot().is_some_and(|shown| shown.by_name(&MailboxName::inbox()).is_some()) => {
                return Ok(());
            }
            Err(refused) => return Err(refused.into()),
        };
        replicator.hurry(self.id);
        replicator.agree(&self.replica(), &status.version, until).await;
        known.end_agreement();
        Ok(())
    }

    /// Whether the account is empty or partial at a site that is being refilled, and a peer that may have it is down.
    fn lacks_refill(&self) -> bool {
        let is_whole = |snapshot: Arc<account::Snapshot>| {
            snapshot.shown.is_some()
                && snapshot.by_name(&MailboxName::inbox()).is_some_and(|inbox| inbox.view.is_some())
        };
        self.shared.replicator.refill_awaits_link(&self.names())
            && (self.awaits_first_copy() || !self.snapshot().is_some_and(is_whole))
    }

    /// Whether the check is over, so that all that remains of it is which sites have confirmed it.
    pub(in crate::accounts) fn has_heard_all_peers(&self) -> bool {
        let check = &self.rollback_check;
        let replicator = &self.shared.replicator;
        let told = check.confirmed_by.load(Ordering::Acquire);
        *check.wait.borrow() == RollbackWait::Settled
            && replicator.unreported_peers(&self.names(), told).next().is_none()
            && !check.known.needs_agreement()
            && check.known.postponed() == Postponed::Nothing
            && !self.awaits_first_copy()
            && !replicator.is_refilling()
    }

    /// Leaves the result to the account's next entry, which could not learn it while the peers are down.
    pub(in crate::accounts) fn keep_rollback_check(&self) {
        let id = GenerationId { account: self.id, generation: self.generation() };
        self.shared
            .replicator
            .keep_surveyed_sites(id, self.rollback_check.confirmed_by.load(Ordering::Acquire));
    }

    /// Records that a peer site has changes that were made and lost here.
    pub fn on_rollback_detected(&self) {
        self.rollback_check.wait.send_replace(RollbackWait::Returning);
    }

    /// Records that `site` has no changes that are lost here, or has returned them all.
    pub fn on_no_rollback(&self, site: SiteId) {
        let bit = 1 << site.slot();
        let told = self.rollback_check.confirmed_by.fetch_or(bit, Ordering::AcqRel) | bit;
        let answering: Vec<bool> = self.shared.replicator.unreported_peers(&self.names(), told).collect();
        // Messages may have been waiting for UIDs.
        if answering.is_empty() && self.rollback_check.known.confirm() {
            self.schedule(|queue| queue.tick = true);
        }
        if !answering.contains(&true) {
            // This site's own changes say how far its mbox files were read.
            if self.rollback_check.known.postponed() == Postponed::NewMboxMail {
                self.end_peer_wait();
            }
            self.end_rollback_wait();
        }
    }

    /// Releases the waiting requests. Until all sites have reported, new changes use identifiers and UIDs
    /// that cannot collide with lost ones (`account::owner::replica::rollback`).
    pub fn end_rollback_wait(&self) {
        let was = self.rollback_check.wait.send_replace(RollbackWait::Settled);
        if was != RollbackWait::Settled && self.rollback_check.known.withholds_uids() {
            tracing::warn!(
                user = self.user,
                "new mail is not shown until the peer sites have reported what they have seen of \
                 this account, because replication.strict_uids is set. It is still accepted and \
                 stored. If a site stays unreachable, restart the nodes here without that setting"
            );
        }
    }

    /// Waits for the rollback check, if the request depends on it and a peer site is reachable.
    pub(in crate::accounts) async fn wait_for_rollback_check(&self, request: &Request) {
        if *self.rollback_check.wait.borrow() == RollbackWait::Settled || !request.uses_account() {
            return;
        }

        self.shared.replicator.hurry(self.id);
        let mut past = self.rollback_check.wait.subscribe();
        let heard = tokio::time::timeout(WAIT, async {
            tokio::select! {
                heard = past.wait_for(|past| *past != RollbackWait::Unheard) => heard.is_ok_and(|past| *past == RollbackWait::Returning),
                () = self.shared.replicator.wait_until_all_down() => false,
            }
        });
        if heard.await == Ok(true) {
            // Continue after the timeout even if the changes have not been returned.
            let _ =
                tokio::time::timeout(RETURN_WAIT, past.wait_for(|past| *past == RollbackWait::Settled)).await;
        }

        self.end_rollback_wait();
    }
}
