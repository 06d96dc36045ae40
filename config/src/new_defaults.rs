//! The defaults that differ from those of the last release, which `roost config check` names before an upgrade.

use crate::{Config, Direction, RelayTls};

struct NewDefault {
    key: &'static str,
    /// What holds now.
    effect: &'static str,
    /// The former value, as TOML.
    former: &'static str,
    /// Whether the key matters for a configuration.
    matters: fn(&Config) -> bool,
}

const MODE: NewDefault = NewDefault {
    key: "replication.site.mode",
    effect: "a new message is acknowledged once a reachable peer site has it",
    former: "\"async\"",
    // Sites that have joined by a token need no entry.
    matters: |config| config.can_invite() && config.replication.site.is_empty(),
};

const OTHERS: [NewDefault; 4] = [
    NewDefault {
        key: "mail.keep_deleted",
        effect: "a deleted account takes space for seven days",
        former: "\"0s\"",
        matters: |_| true,
    },
    NewDefault {
        key: "auth.unauthenticate",
        effect: "UNAUTHENTICATE is not offered",
        former: "true",
        matters: |_| true,
    },
    NewDefault {
        key: "acl.allow_anyone",
        effect: "a user's new grant to anyone ends at her domain",
        former: "true",
        matters: |config| config.acl.enabled,
    },
    NewDefault {
        key: "relay.tls",
        effect: "the MTA must offer STARTTLS, because it gets a password",
        former: "\"none\"",
        matters: |config| config.relay.encryption() != RelayTls::None,
    },
];

impl NewDefault {
    fn note(&self, key: &str) -> String {
        format!("{key} has a new default: {}. Until 0.5.0 it was {}", self.effect, self.former)
    }
}

pub fn has_new_default(key: &str) -> bool {
    OTHERS.iter().any(|new| new.key == key)
}

impl Config {
    /// A note for each new default that applies. `is_written` is asked for names such as `replication.site[0].mode`.
    pub fn new_defaults(&self, is_written: impl Fn(&str) -> bool) -> Vec<String> {
        if !self.is_full_node() {
            return Vec::new();
        }

        let applying =
            [&MODE].into_iter().chain(&OTHERS).filter(|new| (new.matters)(self) && !is_written(new.key));
        let mut notes: Vec<String> = applying.map(|new| new.note(new.key)).collect();

        for (index, site) in self.replication.site.iter().enumerate() {
            let key = format!("replication.site[{index}].mode");
            if site.direction != Direction::Receive && !is_written(&key) {
                notes.push(MODE.note(&key));
            }
        }
        notes
    }
}
