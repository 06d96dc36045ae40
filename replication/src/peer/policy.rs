//! The permissions of a peer site and the accounts that are shared with it.
//!
//! Invariants:
//! - An operation that the peer is not permitted to send is never committed, whichever origin it claims
//!   (I12).
//! - An account that is not shared behaves as if the peer did not exist.

use config::{Direction, ReplicationSite, SiteRole};
use model::SiteId;
use model::user_pattern::AccountNames;
use rpc::replication::Receipt;

pub(crate) const NOT_ACCEPTED: &str =
    "this account's changes are not accepted from that site (replication.site.users, direction)";
const MAY_NOT_ORIGINATE: &str = "it may change nothing here (replication.site.may)";

pub(crate) struct PeerPolicy {
    peer: SiteId,
    users: Vec<String>,
    direction: Direction,
    may: Vec<SiteRole>,
}

impl PeerPolicy {
    pub(crate) fn new(peer: SiteId, site: &ReplicationSite) -> Self {
        Self { peer, users: site.users.clone(), direction: site.direction, may: site.may.clone() }
    }

    pub(crate) fn may(&self, role: SiteRole) -> bool {
        self.may.contains(&role)
    }

    pub(crate) fn sends_any(&self) -> bool {
        self.direction != Direction::Receive
    }

    pub(crate) fn accepts_any(&self) -> bool {
        self.direction != Direction::Send
    }

    /// Whether this account's changes are sent to the peer.
    pub(crate) fn sends(&self, names: &AccountNames) -> bool {
        self.sends_any() && names.is_selected_by(&self.users)
    }

    /// Whether this account's changes are accepted from the peer.
    pub(crate) fn accepts(&self, names: &AccountNames) -> bool {
        self.accepts_any() && names.is_selected_by(&self.users)
    }

    /// Why the peer's own changes to this account are refused, if they are.
    pub(crate) fn user_refusal(&self, names: &AccountNames) -> Option<&'static str> {
        if !self.accepts(names) {
            return Some(NOT_ACCEPTED);
        }
        (!self.may(SiteRole::Originate)).then_some(MAY_NOT_ORIGINATE)
    }

    /// Whether the peer may send operations from any origin.
    pub(crate) fn allows_any_origin(&self) -> bool {
        self.may(SiteRole::Originate) && self.may(SiteRole::Relay)
    }

    /// The receipt to return if the peer may not send operations that originated at `site`.
    pub(crate) fn origin_refusal(&self, site: SiteId) -> Option<Receipt> {
        if site == self.peer {
            let refused = || Receipt::Unavailable(MAY_NOT_ORIGINATE.into());
            return (!self.may(SiteRole::Originate)).then(refused);
        }
        // This is transient: the operations will arrive from their origin or from a permitted relay.
        let why = || {
            format!(
                "the sending site is not permitted to relay changes from the site in slot {site} \
         (replication.site.may)"
            )
        };
        (!self.may(SiteRole::Relay)).then(|| Receipt::NotYet(why()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_limits_users_direction_and_roles() {
        let site = |slot| SiteId::new(slot).unwrap();
        let [ada, other] = ["ada@example.org", "ada@example.net"].map(AccountNames::only);
        let configured =
            ReplicationSite { users: vec!["*@Example.org".into()], ..ReplicationSite::default() };
        let policy = PeerPolicy::new(site(1), &configured);
        assert!(policy.sends(&ada) && policy.accepts(&ada) && policy.allows_any_origin());
        assert!(!policy.sends(&other) && !policy.accepts(&other));
        assert_eq!((policy.origin_refusal(site(1)), policy.origin_refusal(site(2))), (None, None));

        let one_way =
            |direction| PeerPolicy::new(site(1), &ReplicationSite { direction, ..configured.clone() });
        let ways = |policy: PeerPolicy| (policy.sends(&ada), policy.accepts(&ada));
        assert_eq!(ways(one_way(Direction::Send)), (true, false));
        assert_eq!(ways(one_way(Direction::Receive)), (false, true));
        assert_eq!(one_way(Direction::Send).user_refusal(&ada), Some(NOT_ACCEPTED));
        assert_eq!(one_way(Direction::Receive).user_refusal(&ada), None);

        let may = |may: &[SiteRole]| {
            PeerPolicy::new(site(1), &ReplicationSite { may: may.into(), ..configured.clone() })
        };
        let originates = may(&[SiteRole::Originate]);
        assert_eq!(originates.origin_refusal(site(1)), None);
        assert!(matches!(originates.origin_refusal(site(2)), Some(Receipt::NotYet(_))));
        let relays = may(&[SiteRole::Relay]);
        assert_eq!(relays.origin_refusal(site(2)), None);
        assert!(matches!(relays.origin_refusal(site(1)), Some(Receipt::Unavailable(_))));
        assert_eq!(relays.user_refusal(&ada), Some(MAY_NOT_ORIGINATE));
    }
}
