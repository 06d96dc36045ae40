//! The permissions of a peer site and the accounts that are shared with it.
//!
//! Invariants:
//! - An operation that the peer is not permitted to send is never committed, whichever origin it claims
//!   (I12).
//! - An account that is not shared behaves as if the peer did not exist.

use config::{Direction, ReplicationSite, SiteRole};
use model::SiteId;
use rpc::replication::Receipt;

use crate::cli::wildcard;

pub(super) const NOT_TAKEN: &str =
    "this account's changes are not accepted from that site (replication.site.users, direction)";
const CHANGES_NOTHING: &str = "it may change nothing here (replication.site.may)";

pub(super) struct Policy {
    peer: SiteId,
    users: Vec<String>,
    direction: Direction,
    may: Vec<SiteRole>,
}

impl Policy {
    pub(super) fn new(peer: SiteId, site: &ReplicationSite) -> Self {
        let users = site.users.iter().map(|pattern| pattern.to_ascii_lowercase()).collect();
        Self { peer, users, direction: site.direction, may: site.may.clone() }
    }

    pub(super) fn may(&self, role: SiteRole) -> bool {
        self.may.contains(&role)
    }

    fn shares(&self, user: &str) -> bool {
        self.users.iter().any(|pattern| wildcard::matches(pattern, user))
    }

    /// Whether this user's changes are sent to the peer.
    pub(super) fn gives(&self, user: &str) -> bool {
        self.direction != Direction::Receive && self.shares(user)
    }

    /// Whether this user's changes are accepted from the peer.
    pub(super) fn takes(&self, user: &str) -> bool {
        self.direction != Direction::Send && self.shares(user)
    }

    /// Why the peer's own changes to this user's account are refused, if they are.
    pub(super) fn refuses(&self, user: &str) -> Option<&'static str> {
        if !self.takes(user) {
            return Some(NOT_TAKEN);
        }
        (!self.may(SiteRole::Originate)).then_some(CHANGES_NOTHING)
    }

    /// Whether the peer may send operations from any origin.
    pub(super) fn is_open(&self) -> bool {
        self.may(SiteRole::Originate) && self.may(SiteRole::Relay)
    }

    /// The receipt to return if the peer may not send operations that originated at `site`.
    pub(super) fn refusal(&self, site: SiteId) -> Option<Receipt> {
        if site == self.peer {
            let refused = || Receipt::Unavailable(CHANGES_NOTHING.into());
            return (!self.may(SiteRole::Originate)).then(refused);
        }
        // This is transient: the operations will arrive from their origin or from a permitted relay.
        let why = || format!("the sending site is not permitted to relay changes from the site in slot {site} \
         (replication.site.may)");
        (!self.may(SiteRole::Relay)).then(|| Receipt::NotYet(why()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_site_has_the_accounts_and_does_the_things_that_it_may() {
        let site = |slot| SiteId::new(slot).unwrap();
        let configured =
            ReplicationSite { users: vec!["*@Example.org".into()], ..ReplicationSite::default() };
        let policy = Policy::new(site(1), &configured);
        assert!(policy.gives("ada@example.org") && policy.takes("ada@example.org") && policy.is_open());
        assert!(!policy.gives("ada@example.net") && !policy.takes("ada@example.net"));
        assert_eq!((policy.refusal(site(1)), policy.refusal(site(2))), (None, None));

        let one_way = |direction| Policy::new(site(1), &ReplicationSite { direction, ..configured.clone() });
        let ways = |policy: Policy| (policy.gives("ada@example.org"), policy.takes("ada@example.org"));
        assert_eq!(ways(one_way(Direction::Send)), (true, false));
        assert_eq!(ways(one_way(Direction::Receive)), (false, true));
        assert_eq!(one_way(Direction::Send).refuses("ada@example.org"), Some(NOT_TAKEN));
        assert_eq!(one_way(Direction::Receive).refuses("ada@example.org"), None);

        let may = |may: &[SiteRole]| {
            Policy::new(site(1), &ReplicationSite { may: may.into(), ..configured.clone() })
        };
        let originates = may(&[SiteRole::Originate]);
        assert_eq!(originates.refusal(site(1)), None);
        assert!(matches!(originates.refusal(site(2)), Some(Receipt::NotYet(_))));
        let relays = may(&[SiteRole::Relay]);
        assert_eq!(relays.refusal(site(2)), None);
        assert!(matches!(relays.refusal(site(1)), Some(Receipt::Unavailable(_))));
        assert_eq!(relays.refuses("ada@example.org"), Some(CHANGES_NOTHING));
    }
}
