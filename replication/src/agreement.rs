//! Waits for the peer sites before a new account is used, so that all sites show the same UIDVALIDITY for its
//! mailboxes.
//!
//! A peer that has acknowledged a mailbox never creates it itself. UIDVALIDITY is therefore final once every
//! peer has acknowledged this site's mailboxes and this site has received everything that each peer had at
//! that point.
//!
//! Invariants:
//! - The wait skips a peer that is down or refuses the account.

use std::sync::Arc;
use std::time::{Duration, Instant};

use config::SiteRole;
use futures::future::BoxFuture;
use futures::future::join_all;
use model::VersionVector;
use model::user_pattern::AccountNames;

use super::replicator::{PEER_POLL, PeerSite, Replicator};
use super::send::probe_peer;
use crate::Lane;
use crate::host::Replica;

/// The first delay between polls of a peer. It doubles up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// How a wait for the peer sites ended. Of several peers, the last variant counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Agreement {
    Reached,
    /// There is no peer, or one is down or refuses the account.
    Skipped,
    /// A peer is up, but has not reported in time.
    Unanswered,
    /// A peer has changes that have not arrived in time.
    Incomplete,
}

/// What a reachable peer can send to a site that has lost part of an account, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerCopy {
    Absent,
    /// The peer lacks changes or bodies.
    Behind,
    /// This site does not know which changes it had.
    Unproven,
    Complete,
}

impl Replicator {
    /// Waits until every peer site has the operations in `offered`, and this site has all that each peer had by then.
    pub fn agree<'a>(
        self: &'a Arc<Self>,
        account: &'a Arc<dyn Replica>,
        offered: &'a VersionVector,
        until: Instant,
    ) -> BoxFuture<'a, Agreement> {
        Box::pin(async move {
            let names = account.names();
            let peers = self.peers.iter().filter(|peer| peer.policy.sends(&names));
            let each = peers.map(|peer| self.agree_until(peer, account, offered, until));
            match join_all(each).await.into_iter().max() {
                Some(agreement) => agreement,
                None => self.await_first_copy(account, until).await,
            }
        })
    }

    /// Waits as [`Self::agree`] does. Returns the sites that have the account, and may still lack a part of `offered`.
    pub async fn unconfirmed_sites(
        self: &Arc<Self>,
        account: &Arc<dyn Replica>,
        offered: &VersionVector,
        until: Instant,
    ) -> Vec<String> {
        let names = account.names();
        let peers = self.peers.iter().filter(|peer| peer.policy.sends(&names) || peer.policy.accepts(&names));
        let names = &names;
        let each = peers.map(|peer| async move {
            let is_confirmed = peer.policy.sends(names)
                && matches!(
                    self.agree_until(peer, account, offered, until).await,
                    Agreement::Reached | Agreement::Incomplete
                );
            (!is_confirmed).then(|| peer.name.clone())
        });
        join_all(each).await.into_iter().flatten().collect()
    }

    async fn agree_until(
        self: &Arc<Self>,
        peer: &Arc<PeerSite>,
        account: &Arc<dyn Replica>,
        offered: &VersionVector,
        until: Instant,
    ) -> Agreement {
        let mut progress = Agreement::Unanswered;
        tokio::select! {
            agreed = self.agree_with(peer, account, offered, &mut progress) => {
                agreed.map_or(Agreement::Skipped, |()| Agreement::Reached)
            }
            () = peer.wait_until_down() => Agreement::Skipped,
            () = tokio::time::sleep_until(until.into()) => progress,
        }
    }

    /// Whether [`Agreement::Reached`] means that no peer has more of this user's account.
    pub fn gets_all_from_peers(&self, names: &AccountNames) -> bool {
        self.peers.iter().map(|peer| &peer.policy).all(|policy| {
            match (policy.sends(names), policy.accepts(names)) {
                (true, true) => policy.allows_any_origin() && policy.may(SiteRole::Bodies),
                (false, false) => true,
                (true, false) | (false, true) => false,
            }
        })
    }

    /// The best copy at a reachable peer that may send all of it. `had` is this site's version before its loss.
    pub fn best_copy<'a>(
        self: &'a Arc<Self>,
        account: &'a Arc<dyn Replica>,
        had: Option<&'a VersionVector>,
    ) -> BoxFuture<'a, PeerCopy> {
        Box::pin(async move {
            let mut best = PeerCopy::Absent;
            for peer in &self.peers {
                let policy = &peer.policy;
                if policy.accepts(&account.names())
                    && policy.allows_any_origin()
                    && policy.may(SiteRole::Bodies)
                    && let Ok(there) = probe_peer(self, peer, account, &VersionVector::default()).await
                    && there.seen.iter().next().is_some()
                {
                    best = best.max(match had {
                        _ if !there.pending_bodies.is_empty() => PeerCopy::Behind,
                        Some(had) if there.seen.covers_all(had) => PeerCopy::Complete,
                        Some(_) => PeerCopy::Behind,
                        None => PeerCopy::Unproven,
                    });
                }
            }
            best
        })
    }

    /// Waits for the peers that only send, and therefore cannot be asked what they have.
    async fn await_first_copy(&self, account: &Arc<dyn Replica>, until: Instant) -> Agreement {
        let may_send = |peer: &Arc<PeerSite>| {
            let policy = &peer.policy;
            *peer.up.borrow()
                && policy.user_refusal(&account.names()).is_none()
                && policy.may(SiteRole::Bodies)
        };
        while account.awaits_first_copy() && self.peers.iter().any(may_send) {
            if crate::time::now() >= until {
                return Agreement::Incomplete;
            }
            tokio::time::sleep(PEER_POLL).await;
        }
        Agreement::Skipped
    }

    async fn agree_with(
        self: &Arc<Self>,
        peer: &Arc<PeerSite>,
        account: &Arc<dyn Replica>,
        offered: &VersionVector,
        progress: &mut Agreement,
    ) -> Option<()> {
        let mut pause = PAUSE_MIN;
        let (there, has_all_bodies) = loop {
            match probe_peer(self, peer, account, &version(account).await?).await {
                Ok(looked) if looked.seen.covers_all(offered) => {
                    break (looked.seen, looked.pending_bodies.is_empty());
                }
                Ok(_) | Err(_) if *peer.up.borrow() && peer.refuses(account) => return None,
                Ok(_) | Err(_) => tokio::time::sleep(pause).await,
            }
            pause = PAUSE_MAX.min(pause * 2);
        };
        // What the removal guard holds back does not arrive by waiting.
        if peer.guards.contains(account.generation_id()) {
            return None;
        }
        if !peer.policy.accepts(&account.names()) {
            return Some(());
        }

        let mut snapshots = account.watch();
        let gets_bodies = has_all_bodies && peer.policy.may(SiteRole::Bodies);
        let needs_bodies = || self.is_refilling() || (gets_bodies && account.awaits_first_copy());
        let lacks_bodies = || needs_bodies() && account.snapshot().is_some_and(|all| all.shown.is_none());
        while !version(account).await?.covers_all(&there) || lacks_bodies() {
            // What the peer may not send never arrives.
            if peer.policy.allows_any_origin() {
                *progress = Agreement::Incomplete;
            }
            // The end of the first copy is recorded after its last snapshot.
            if let Ok(changed) = tokio::time::timeout(PAUSE_MAX, snapshots.changed()).await {
                changed.ok()?;
            }
        }
        Some(())
    }
}

impl PeerSite {
    pub(crate) fn refuses(&self, account: &Arc<dyn Replica>) -> bool {
        self.streams.lock().get(&account.id()).is_some_and(|stream| stream.is_refused())
    }

    /// Ends the delay after a refusal. The peer has shown that it has the account open, and may be waiting for it.
    pub(crate) fn retry_if_refused(&self, account: &Arc<dyn Replica>) {
        if let Some(stream) = self.streams.lock().get(&account.id()).filter(|stream| stream.is_refused()) {
            stream.promote(Lane::Live);
            stream.retry();
        }
    }

    /// Waits until the peer is known to be down.
    async fn wait_until_down(&self) {
        while !self.is_down() {
            tokio::time::sleep(PEER_POLL).await;
        }
    }
}

async fn version(account: &Arc<dyn Replica>) -> Option<VersionVector> {
    Some(account.sync_status().await.ok()?.version)
}
