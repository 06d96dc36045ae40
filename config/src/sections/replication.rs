//! `[replication]`: the peer sites, and what is exchanged with each.

use model::user_pattern::AccountNames;

use super::Config;
use crate::file::Reader;
use crate::key::OnRole::Used;
use crate::key::{Copied, Reload, Scope};
use crate::named::IdentityFile;
use crate::section::{Tables, section};
use crate::value::{Direction, ReplicationMode, SiteRole, Size};

section! {
    /// `[replication]`
    Replication requires [] {
        /// This site's slot number, 0 to 15. Never reuse the slot of another site, because it is recorded in
        /// the accounts.
        #[key(scope = Scope::Node, arbiter = Used)]
        slot: u8 = 0,
        /// Whether this site is a standby, which receives changes but serves no users until
        /// `roost replication promote`.
        #[key(copied = Copied::AtFirst)]
        standby: bool = false,
        /// Whether a standby allows read-only IMAP access, so that users can check that their mail is there.
        #[key(copied = Copied::WithinSite)]
        standby_imap: bool = false,
        /// A node that opens an account cannot distinguish a restart from a restore from backup until every
        /// peer site has reported its state. New mail is accepted meanwhile. If `false`, it is shown with
        /// much higher UIDs. If `true`, it stays hidden until then, so that no UID can be assigned twice.
        #[key(copied = Copied::AtFirst)]
        strict_uids: bool = false,
        /// Peer sites that replicate the same accounts. Omit this for a standalone site.
        #[key(copied = Copied::WithinSite)]
        site: Tables<ReplicationSite> = Tables::default(),
        /// Per-user overrides of the replication mode. The first entry that matches a user applies.
        #[key(copied = Copied::AtFirst)]
        accounts: Tables<ReplicationUsers> = Tables::default(),
    }
}

section! {
    /// `[[replication.site]]`
    ReplicationSite requires ["name", "slot"] {
        /// The peer's `cluster.site`.
        name: String = String::new(),
        /// The peer's `replication.slot`.
        slot: u8 = 0,
        /// The CA that signs the peer's node certificates. Defaults to cluster.tls.ca.
        #[key(reload = Reload::WithCertificates)]
        ca: Option<IdentityFile> = None,
        /// The `listen.peer` addresses of the peer's nodes. A site that has joined by a token needs neither these
        /// nor a CA. Addresses that the peer reports are tried after these.
        peers: Vec<String> = Vec::new(),
        /// Replication mode, which decides whether acknowledgements wait for this peer: "async",
        /// "semi-prefer", "semi-require" or "standby". Nothing waits for a peer that is sent nothing.
        mode: ReplicationMode = ReplicationMode::SemiPrefer,
        /// Users to replicate with this peer: "ada@example.org", or "*@example.org" for a whole domain. "!"
        /// excludes. An account's former names count too. Must be the same at both sites.
        users: Vec<String> = vec!["*".to_owned()],
        /// Direction of replication: "both", "send" (accept nothing from the peer) or "receive" (send nothing
        /// to the peer).
        direction: Direction = Direction::Both,
        /// The peer's permissions for accounts at this site. "originate": make changes. "relay": forward
        /// changes of other sites, including those that this site lost in a restore from backup. "home":
        /// assign UIDs to new messages. "bodies": send message bodies.
        may: Vec<SiteRole> = vec![SiteRole::Originate, SiteRole::Relay, SiteRole::Home, SiteRole::Bodies],
        /// Maximum bytes per second that each node sends to the peer. "0" means no limit. Single changes and
        /// small messages are not delayed.
        #[key(reload = Reload::Live)]
        bandwidth: Size = Size(0),
        /// The part of that bandwidth available for comparing accounts and for sending missing data that is
        /// no longer in any journal.
        #[key(reload = Reload::Live)]
        compare_bandwidth: Size = Size(0),
    }
}

section! {
    /// `[[replication.accounts]]`
    ReplicationUsers requires ["users", "mode"] {
        /// Users to match: "ada@example.org", or "*@example.org" for a whole domain. "!" excludes. A renamed account
        /// has the strictest mode of all its names.
        users: Vec<String> = Vec::new(),
        /// Replication mode of these users, for all peer sites: "async", "semi-prefer" or "semi-require".
        mode: ReplicationMode = ReplicationMode::Async,
    }
}

impl ReplicationUsers {
    /// An account's mode with a peer whose own mode is `of_site`. Each name has the mode of the first rule that selects
    /// it, and the strictest of these applies.
    pub fn mode_of(rules: &[Self], names: &AccountNames, of_site: ReplicationMode) -> ReplicationMode {
        let of_name = |name| {
            let rule = rules.iter().find(|rule| names.is_selected_as(name, &rule.users));
            rule.map_or(of_site, |rule| rule.mode)
        };
        names.iter().map(of_name).max_by_key(|mode| mode.strictness()).unwrap_or(of_site)
    }
}

impl ReplicationMode {
    /// Orders the modes by what they promise for an acknowledged message.
    pub fn strictness(self) -> u8 {
        match self {
            Self::Async | Self::Standby => 0,
            Self::SemiPrefer => 1,
            Self::SemiRequire => 2,
        }
    }

    /// Whether this mode waits for a peer to confirm new messages.
    pub fn is_semi_sync(self) -> bool {
        self.strictness() > 0
    }
}

impl ReplicationSite {
    /// Whether `users`, `may` or `direction` limits the peer.
    pub fn is_restricted(&self) -> bool {
        let default = Self::default();
        self.users != default.users || self.may != default.may || self.direction != default.direction
    }
}

pub(super) fn check(config: &Config, reader: &mut Reader<'_>) {
    if config.replication.slot > 15 {
        reader.complain_at("replication.slot", "write a number from 0 to 15");
    }
    if config.replication.standby_imap && !config.replication.standby {
        reader.complain_at("replication.standby_imap", "this key applies only to a standby site; remove it");
    }

    let sites = &config.replication.site.0;
    if sites.is_empty() {
        if config.replication.standby && !config.can_invite() {
            reader.complain_at(
                "replication.standby",
                "a standby needs at least one peer site; add a [[replication.site]]",
            );
        }
        return;
    }

    if config.listen.peer.is_none() {
        reader
            .complain_at("listen.peer", "peer sites need to connect to this node; set its address and port");
    }
    if config.cluster.tls.ca.is_none() && sites.iter().any(|site| !site.peers.is_empty()) {
        let advice = "sites check each other's certificates: make them with `roost cluster pki`, and name them in \
                      [cluster.tls]";
        reader.complain_at("replication.site", advice);
    }

    for (index, site) in sites.iter().enumerate() {
        let key = |key: &str| format!("replication.site[{index}].{key}");
        if site.name == config.cluster.site || sites.iter().take(index).any(|other| other.name == site.name) {
            reader.complain_at(
                &key("name"),
                "write the other site's own cluster.site; list each site only once",
            );
        }

        let taken =
            site.slot == config.replication.slot || sites.iter().take(index).any(|o| o.slot == site.slot);
        if taken || site.slot > 15 {
            let advice = "write the other site's own replication.slot, 0 to 15; slots must be unique";
            reader.complain_at(&key("slot"), advice);
        }

        if site.peers.is_empty() && !config.can_invite() {
            reader.complain_at(&key("peers"), "write the listen.peer of the other site's nodes");
        }
        if site.direction == Direction::Receive && site.mode.is_semi_sync() && reader.has(&key("mode")) {
            let advice = "a semi-synchronous mode cannot wait for a site that is sent nothing; set mode = \
                 \"async\"";
            reader.complain_at(&key("direction"), advice);
        }
    }

    for (index, accounts) in config.replication.accounts.0.iter().enumerate() {
        if accounts.mode == ReplicationMode::Standby {
            let advice =
                "standby applies to a whole site, not to accounts; use async, semi-prefer or semi-require";
            reader.complain_at(&format!("replication.accounts[{index}].mode"), advice);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_has_the_mode_of_its_first_rule_and_the_strictest_applies() {
        let rule = |patterns: &[&str], mode| ReplicationUsers {
            users: patterns.iter().map(|pattern| (*pattern).to_owned()).collect(),
            mode,
        };
        let rules = [
            rule(&["bulk@example.org", "*@lists.example.org"], ReplicationMode::Async),
            rule(&["*@Example.org", "!left@example.net"], ReplicationMode::SemiRequire),
        ];

        for (user, former, expected) in [
            ("bulk@example.org", None, ReplicationMode::Async),
            ("ada@example.org", None, ReplicationMode::SemiRequire),
            ("ada@example.net", None, ReplicationMode::SemiPrefer),
            ("ada@example.net", Some("ada@example.org"), ReplicationMode::SemiRequire),
            ("bulk@example.org", Some("ada@example.org"), ReplicationMode::SemiRequire),
            ("bulk@example.org", Some("ada@example.net"), ReplicationMode::SemiPrefer),
            ("left@example.net", Some("ada@example.org"), ReplicationMode::SemiPrefer),
        ] {
            let mut names = AccountNames::only(user);
            names.add(former.unwrap_or(user));
            let mode = ReplicationUsers::mode_of(&rules, &names, ReplicationMode::SemiPrefer);
            assert_eq!(mode, expected, "{names:?}");
        }
    }
}
