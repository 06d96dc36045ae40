//! An account owner's view of the peer sites that share its account.
//!
//! Invariants:
//! - A peer without a direct connection is considered reachable while a reachable peer is in contact with it
//!   (R-U3). Requests are relayed through that peer.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use account::owner::setup;
use config::SiteRole;
use model::user_pattern::AccountNames;
use model::{AccountId, SiteId};

use crate::replicator::{PEER_TIMEOUT, PeerSite, Replicator};
use crate::time;

/// The sites that share the account of one user.
pub struct AccountPeers {
    replicator: Arc<Replicator>,
    /// A rename changes them while the account is open.
    names: Box<dyn Fn() -> AccountNames + Send + Sync>,
}

impl Replicator {
    pub fn peers_of(
        self: &Arc<Self>,
        names: impl Fn() -> AccountNames + Send + Sync + 'static,
    ) -> Arc<AccountPeers> {
        Arc::new(AccountPeers { replicator: Arc::clone(self), names: Box::new(names) })
    }

    /// Announces the rules of a new configuration.
    pub fn set_autoexpunge(&self, rules: setup::AutoexpungeRules) {
        *self.autoexpunge.lock() = rules;
    }

    /// Whether the peer may be the home of a mailbox and assign its UIDs.
    pub fn may_be_home(&self, site: SiteId) -> bool {
        self.peers.iter().any(|peer| peer.slot == site && peer.policy.may(SiteRole::Home))
    }

    /// The peers with a recent heartbeat, one bit per slot.
    pub(crate) fn reachable_mask(&self) -> u16 {
        let now_ms = self.now_ms();
        let heard = self.peers.iter().filter(|peer| peer.is_reachable(now_ms));
        heard.fold(0, |heard, peer| heard | 1 << peer.slot.slot())
    }
}

impl PeerSite {
    fn is_reachable(&self, now_ms: u64) -> bool {
        let silence = u64::try_from(PEER_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
        let heard_ms = self.last_reply_ms.load(Ordering::Relaxed);
        heard_ms > 0 && now_ms.saturating_sub(heard_ms) < silence
    }

    /// Whether this account's stream is making progress. It can stall even if the peer is healthy.
    pub(crate) fn is_progressing(&self, account: AccountId) -> bool {
        self.streams.lock().get(&account).is_none_or(|stream| stream.is_progressing(time::unix_us() / 1000))
    }
}

impl AccountPeers {
    fn names(&self) -> AccountNames {
        (self.names)()
    }

    fn peer(&self, site: SiteId) -> Option<&Arc<PeerSite>> {
        self.replicator.peers.iter().find(|peer| peer.slot == site)
    }

    fn peer_matches(&self, site: SiteId, may: impl FnOnce(&PeerSite) -> bool) -> bool {
        self.peer(site).is_some_and(|peer| may(peer))
    }
}

impl setup::PeerTopology for AccountPeers {
    fn count(&self) -> usize {
        self.replicator.peers.iter().filter(|peer| peer.policy.sends(&self.names())).count()
    }

    fn has(&self, site: SiteId) -> bool {
        self.peer_matches(site, |peer| peer.policy.sends(&self.names()) || peer.policy.accepts(&self.names()))
    }

    fn is_responsive(&self, site: SiteId, account: AccountId) -> bool {
        let now_ms = self.replicator.now_ms();
        let serves = |peer: &PeerSite| {
            let shares = peer.policy.sends(&self.names()) && peer.policy.accepts(&self.names());
            shares && peer.is_reachable(now_ms) && peer.is_progressing(account)
        };
        let relays = |peer: &Arc<PeerSite>| peer.reaches.load(Ordering::Relaxed) & 1 << site.slot() != 0;
        match self.peer(site) {
            Some(peer) if peer.is_reachable(now_ms) => serves(peer),
            Some(_) => self.replicator.peers.iter().any(|peer| relays(peer) && serves(peer)),
            None => false,
        }
    }

    fn sends_to(&self, site: SiteId) -> bool {
        self.peer_matches(site, |peer| peer.policy.sends(&self.names()))
    }

    fn receives_from(&self, site: SiteId) -> bool {
        self.peer_matches(site, |peer| peer.policy.accepts(&self.names()))
    }

    fn may_be_home(&self, site: SiteId) -> bool {
        self.replicator.may_be_home(site)
    }

    fn is_standby(&self) -> bool {
        self.replicator.host.get().is_some_and(|host| host.standby().reason().is_some())
    }

    fn other_autoexpunge(&self) -> Option<Vec<setup::AutoexpungeRules>> {
        let names = self.names();
        let mut all = vec![self.replicator.autoexpunge.lock().clone()];
        for peer in self.replicator.peers.iter().filter(|peer| peer.policy.sends(&names)) {
            if !*peer.up.borrow() {
                return None;
            }
            all.extend(peer.autoexpunge.lock().clone());
        }
        Some(all)
    }

    fn time_at(&self, site: SiteId) -> Option<u64> {
        self.peer(site)?.clock.unix_ms(self.replicator.now_ms())
    }
}
