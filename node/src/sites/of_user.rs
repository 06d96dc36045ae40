//! An account owner's view of the peer sites that share its account.
//!
//! Invariants:
//! - A peer without a direct connection is considered reachable while a reachable peer is in contact with it
//!   (R-U3). Requests are relayed through that peer.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use account::setup;
use config::SiteRole;
use model::{AccountId, SiteId};

use super::{Other, SILENCE, Sites, lock};
use crate::time;

/// The sites that share the account of one user.
pub struct OfUser {
    sites: Arc<Sites>,
    user: String,
}

impl Sites {
    pub fn of_user(self: &Arc<Self>, user: &str) -> Arc<OfUser> {
        Arc::new(OfUser { sites: Arc::clone(self), user: user.to_owned() })
    }

    /// Whether the peer may be the home of a mailbox and assign its UIDs.
    pub fn may_be_home(&self, site: SiteId) -> bool {
        self.others.iter().any(|other| other.slot == site && other.policy.may(SiteRole::Home))
    }

    /// The peers with a recent heartbeat, one bit per slot.
    pub(super) fn heard(&self) -> u16 {
        let now_ms = self.now_ms();
        let heard = self.others.iter().filter(|other| other.is_heard(now_ms));
        heard.fold(0, |heard, other| heard | 1 << other.slot.slot())
    }
}

impl Other {
    fn is_heard(&self, now_ms: u64) -> bool {
        let silence = u64::try_from(SILENCE.as_millis()).unwrap_or(u64::MAX);
        let heard_ms = self.heard_ms.load(Ordering::Relaxed);
        heard_ms > 0 && now_ms.saturating_sub(heard_ms) < silence
    }

    /// Whether this account's stream is making progress. It can stall even if the peer is healthy.
    pub(super) fn keeps_up(&self, account: AccountId) -> bool {
        lock(&self.lines).get(&account).is_none_or(|line| line.is_kept_up(time::unix_us() / 1000))
    }
}

impl OfUser {
    fn other(&self, site: SiteId) -> Option<&Arc<Other>> {
        self.sites.others.iter().find(|other| other.slot == site)
    }

    fn may(&self, site: SiteId, may: impl FnOnce(&Other) -> bool) -> bool {
        self.other(site).is_some_and(|other| may(other))
    }
}

impl setup::Sites for OfUser {
    fn count(&self) -> usize {
        self.sites.others.iter().filter(|other| other.policy.gives(&self.user)).count()
    }

    fn has(&self, site: SiteId) -> bool {
        self.may(site, |other| other.policy.gives(&self.user) || other.policy.takes(&self.user))
    }

    fn answers(&self, site: SiteId, account: AccountId) -> bool {
        let now_ms = self.sites.now_ms();
        let serves = |other: &Other| {
            let shares = other.policy.gives(&self.user) && other.policy.takes(&self.user);
            shares && other.is_heard(now_ms) && other.keeps_up(account)
        };
        let relays = |other: &Arc<Other>| other.hears.load(Ordering::Relaxed) & 1 << site.slot() != 0;
        match self.other(site) {
            Some(other) if other.is_heard(now_ms) => serves(other),
            Some(_) => self.sites.others.iter().any(|other| relays(other) && serves(other)),
            None => false,
        }
    }

    fn gives_to(&self, site: SiteId) -> bool {
        self.may(site, |other| other.policy.gives(&self.user))
    }

    fn takes_from(&self, site: SiteId) -> bool {
        self.may(site, |other| other.policy.takes(&self.user))
    }

    fn may_be_home(&self, site: SiteId) -> bool {
        self.sites.may_be_home(site)
    }

    fn stands_by(&self) -> bool {
        self.sites.services.get().is_some_and(|services| services.standby.reason().is_some())
    }

    fn time_at(&self, site: SiteId) -> Option<u64> {
        self.other(site)?.clock.unix_ms(self.sites.now_ms())
    }
}
