//! Selects a user's replication mode. Each peer site has a mode, which per-user rules can override.

use config::{ReplicationMode, ReplicationUsers};
use model::user_pattern;

/// The per-user rules. The first match overrides the peer's mode.
pub(crate) struct AckModes(Vec<ReplicationUsers>);

impl AckModes {
    pub(crate) fn new(users: &[ReplicationUsers]) -> Self {
        Self(users.to_vec())
    }

    pub(crate) fn for_user(&self, user: &str, site: ReplicationMode) -> ReplicationMode {
        let names =
            |one: &&ReplicationUsers| one.users.iter().any(|pattern| user_pattern::matches(pattern, user));
        self.0.iter().find(names).map_or(site, |one| one.mode)
    }
}

/// Whether this mode waits for a peer to confirm new messages.
pub(crate) fn is_semi_sync(mode: ReplicationMode) -> bool {
    matches!(mode, ReplicationMode::SemiPrefer | ReplicationMode::SemiRequire)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_matching_rule_overrides_the_site_mode() {
        let users = |patterns: &[&str], mode| ReplicationUsers {
            users: patterns.iter().map(|pattern| (*pattern).to_owned()).collect(),
            mode,
        };
        let modes = AckModes::new(&[
            users(&["bulk@example.org", "*@lists.example.org"], ReplicationMode::Async),
            users(&["*@Example.org"], ReplicationMode::SemiRequire),
        ]);
        let of = |user| modes.for_user(user, ReplicationMode::SemiPrefer);
        assert_eq!(of("bulk@example.org"), ReplicationMode::Async);
        assert_eq!(of("ada@example.org"), ReplicationMode::SemiRequire);
        assert_eq!(of("ada@example.net"), ReplicationMode::SemiPrefer);
    }
}
