//! Translates shared and public namespaces.

use dovecot_conf::Block;
use toml::Table;

use crate::Importer;
use crate::mail::location;
use crate::output::{Put as _, table};

const PRIVATE_INDEX: &str = "INDEXPVT=";
/// What every user may do in a public namespace if Dovecot has no ACL plugin.
const UNRESTRICTED: &str = "lrswipkxte";
/// The variables for the sharing user in Dovecot 2.4, and in 2.3.
const OWNER_VARIABLES: [(&str, &str); 4] = [
    ("%{owner_user|username}", "%%n"),
    ("%{owner_user|domain}", "%%d"),
    ("%{owner_user}", "%%u"),
    ("$user", "%%u"),
];

/// A namespace's location, with its INDEXPVT apart.
struct NamespaceLocation {
    store: String,
    private_index: Option<String>,
}

impl NamespaceLocation {
    fn of(block: &mut Block) -> Self {
        // In Dovecot 2.4, a namespace can inherit its driver and still have this setting.
        let own = block.take("mail_index_private_path");
        let text = location(block).unwrap_or_default();
        let (private, others): (Vec<_>, Vec<_>) =
            text.split(':').partition(|part| part.starts_with(PRIVATE_INDEX));

        let index =
            private.last().and_then(|part| part.strip_prefix(PRIVATE_INDEX)).map(str::to_owned).or(own);
        Self { store: others.join(":"), private_index: index.as_deref().map(with_owner_variables) }
    }

    fn put_private_seen(&self, section: &mut Table, prefix: &str) {
        if let Some(index) = &self.private_index {
            section.put(&format!("{prefix}private_seen"), true);
            section.put(&format!("{prefix}private_index"), index.as_str());
        }
    }
}

fn with_owner_variables(text: &str) -> String {
    OWNER_VARIABLES.iter().fold(text.replace(" | ", "|"), |text, (long, short)| text.replace(long, short))
}

/// Splits a prefix into its first level and the rest. `None` if Roost cannot have that level as a prefix.
fn first_level<'a>(block: &'a Block, separator: &str) -> Option<(&'a str, &'a str)> {
    let (first, rest) = block.get("prefix")?.split_once(separator)?;
    let is_fixed = !first.is_empty() && !first.contains(['%', '$']) && !first.eq_ignore_ascii_case("INBOX");
    is_fixed.then(|| (first, rest.trim_end_matches(separator)))
}

impl Importer {
    pub(crate) fn shared_namespace(&mut self, mut block: Block, separator: &str, label: &str) {
        let Some((first, rest)) = first_level(&block, separator) else {
            return self
                .unsupported(label, "its mailboxes are not shown; the prefix must begin with a fixed level");
        };
        self.out.put("acl.enabled", true);
        self.out.put("acl.prefix", first);
        if with_owner_variables(rest) != "%%u" {
            self.unsupported(label, "shared mailboxes move to a level with their owner's full name");
        }

        let anyone = self.conf.take_any(&["acl_anyone", "imap_acl_allow_anyone"]).unwrap_or_default();
        self.out.put(
            "acl.allow_anyone",
            ["allow", "authenticated", "yes"].contains(&anyone.to_lowercase().as_str()),
        );

        let key = "mail_shared_explicit_inbox";
        let is_explicit = block.take_flag(key).or(self.conf.take_flag(key));
        self.out.put("acl.explicit_inbox", is_explicit.unwrap_or(false));

        if block.get("subscriptions").is_none_or(|value| value.eq_ignore_ascii_case("yes")) {
            self.out.put("acl.adopt_owners_subscriptions", true);
            self.note(label, "users keep their subscriptions to the mailboxes that are shared with them by name, but not by group");
        }

        NamespaceLocation::of(&mut block).put_private_seen(&mut self.out, "acl.");
        self.check_namespace(&block, label);
        self.note(
            label,
            "unsubscribed shares are listed once their account is adopted; `roost quota get -A` adopts all",
        );
    }

    pub(crate) fn public_namespace(&mut self, mut block: Block, separator: &str, label: &str) {
        let Some((prefix, "")) = first_level(&block, separator) else {
            return self
                .unsupported(label, "its mailboxes are not shown; the prefix must be one fixed level");
        };
        let prefix = prefix.to_owned();

        let location = NamespaceLocation::of(&mut block);
        let store = config::MailLocation::of_user(&location.store);
        if !store.is_ok_and(|store| store.root.fixed().is_some()) {
            return self.unsupported(
                label,
                "its mailboxes are not shown; the location must be one store for all users",
            );
        }

        let name = self.namespace_name(&block.name);
        let mut entry = table([("name", name), ("prefix", prefix), ("location", location.store.clone())]);
        if !self.has_plugin("acl") {
            entry.put("rights", UNRESTRICTED);
        }
        location.put_private_seen(&mut entry, "");
        self.out.push("acl.namespace", entry);

        if location.private_index.is_none() && location.store.contains(":INDEX=~") {
            self.unsupported(
                label,
                "flags in the users' own indexes are not adopted; all users share \\Seen",
            );
        }
        self.check_namespace(&block, label);
    }

    /// A name that suits an account, and that no earlier namespace has.
    fn namespace_name(&self, written: &str) -> String {
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_".contains(letter);
        if !written.is_empty() && written.chars().all(is_plain) {
            return written.to_ascii_lowercase();
        }
        let earlier = self.out.at("acl.namespace").and_then(|all| all.as_array()).map_or(0, Vec::len);
        format!("public-{}", earlier + 1)
    }

    fn check_namespace(&mut self, block: &Block, label: &str) {
        if block.get("type") == Some("public") && block.get("subscriptions") != Some("no") {
            self.unsupported(
                label,
                "its common subscriptions are not adopted; each user subscribes for themselves",
            );
        }
        if self.out.at("quirks.imap_below_inbox").is_some() {
            self.unsupported(label, "its mailboxes move below INBOX, where all others are");
        }
        if block.blocks.iter().any(|inner| inner.kind == "mailbox") {
            self.unsupported(label, "the settings of its mailboxes are not applied");
        }
    }
}
