//! Settings that are valid, but probably do not do what their author meant.

use crate::Config;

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
