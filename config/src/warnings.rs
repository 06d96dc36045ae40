//! Settings that are valid, but probably do not do what their author meant.

use crate::{Config, Key, NodeRole, OnRole};

impl Key {
    /// The warning for a node that has this key in its file, and ignores it.
    pub fn warning_on(&self, role: NodeRole) -> Option<String> {
        if self.properties.on_role(role) != OnRole::Ignored {
            return None;
        }

        let advice = if self.properties.scope.is_own() {
            "remove it from this file"
        } else {
            "the full nodes enforce their own value, so set it there and remove it from this file"
        };
        Some(format!("{} has no effect on an {}: {advice}", self.name, role.name()))
    }
}

impl Config {
    /// The virtual mailboxes that lack the messages of another one.
    pub fn unserved_sources(&self) -> Vec<String> {
        let all = &self.mail.r#virtual;
        let warning = |mailbox: &crate::VirtualMailbox| {
            let source = &mailbox.flattened(all).virtual_source(all)?.name;
            Some(format!(
                "the virtual mailbox {} lacks the messages of {source}: a virtual source must be the only one",
                mailbox.name
            ))
        };
        all.iter().filter_map(warning).collect()
    }
}
