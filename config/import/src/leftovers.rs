//! Accounts for the settings that no module has translated, with the table in `leftovers.txt`.

use std::collections::BTreeSet;

use dovecot_conf::Block;
use model::wildcard;

use crate::{Impact, Importer};

const TABLE: &str = include_str!("leftovers.txt");
const UNKNOWN: &str = "Roost has no equivalent of this setting or value, so it has no effect";
const TRANSLATED_PLUGINS: &[&str] = &[
    "virtual",
    "push_notification",
    "imap_zlib",
    "quota",
    "imap_quota",
    "quota_clone",
    "acl",
    "imap_acl",
    "sieve",
    "imap_sieve",
    "last_login",
    "antispam",
];
/// Top-level settings of Dovecot 2.4 that the databases have read without taking them.
const INHERITED: &str = "sql_driver sqlite_path passwd_file_path passdb_default_password_scheme *db_sql_*query \
    *db_ldap_*filter passdb_ldap_bind* ldap_uris ldap_auth_dn* ldap_auth_sasl_mechanisms ldap_base ldap_scope ldap_deref ldap_starttls \
    mysql_user mysql_password mysql_port mysql_dbname mysql_ssl redis_*";

impl Importer {
    pub(crate) fn leftovers(&mut self) {
        for (plugin, prefix) in [
            ("fts", "fts"),
            ("fts", "language"),
            ("acl", "acl"),
            ("push_notification", "push_notification"),
            ("zlib", "zlib_"),
            ("mailbox_alias", "mailbox_alias"),
        ] {
            if !self.has_plugin(plugin) {
                self.drop_unused(prefix);
            }
        }

        let plugins: BTreeSet<String> = self.plugins.iter().map(|(plugin, _)| plugin.clone()).collect();
        for plugin in plugins.iter().filter(|plugin| !TRANSLATED_PLUGINS.contains(&plugin.as_str())) {
            let (impact, text) = classify("", "mail_plugins", plugin);
            self.report(impact, &format!("mail_plugins: {plugin}"), text);
        }

        let mut conf = std::mem::take(&mut self.conf);
        conf.settings.retain(|(key, _)| !INHERITED.split(' ').any(|pattern| wildcard::matches(pattern, key)));
        // These only define databases, and each use of one is accounted for.
        conf.blocks.retain(|block| {
            !["dict", "dict_server", "mysql", "pgsql", "sqlite"].contains(&block.kind.as_str())
        });
        self.report_block(&conf, "");
    }

    /// Reports all settings in a block. Returns whether one of them is not supported.
    pub(crate) fn report_block(&mut self, block: &Block, outer: &str) -> bool {
        let mut is_unsupported = false;
        for (place, key, value) in settings(block, outer) {
            is_unsupported |= self.report_setting(&place, key, value) == Impact::Unsupported;
        }
        is_unsupported
    }

    pub(crate) fn report_setting(&mut self, place: &str, key: &str, value: &str) -> Impact {
        let (impact, text) = classify(place, key, value);
        self.report(impact, &format!("{place}{key}"), text);
        impact
    }

    pub(crate) fn drop_block(&mut self, block: &Block) {
        for (place, key, _) in settings(block, "") {
            self.report(Impact::NotNeeded, &format!("{place}{key}"), "");
        }
    }

    /// Drops the settings of a feature that is turned off.
    pub(crate) fn drop_unused(&mut self, prefix: &str) {
        let settings = self.conf.settings.extract_if(.., |(key, _)| key.starts_with(prefix)).collect();
        let blocks = self.conf.blocks.extract_if(.., |block| block.kind.starts_with(prefix)).collect();
        self.drop_block(&Block { settings, blocks, ..Block::default() });
    }
}

/// Each setting below a block, with the names of the blocks around it.
fn settings<'a>(block: &'a Block, outer: &str) -> Vec<(String, &'a str, &'a str)> {
    let place = if block.kind.is_empty() {
        outer.to_owned()
    } else {
        format!("{outer}{}: ", format!("{} {}", block.kind, block.name).trim_end())
    };
    let own = block.settings.iter().map(|(key, value)| (place.clone(), key.as_str(), value.as_str()));
    own.chain(block.blocks.iter().flat_map(|inner| settings(inner, &place))).collect()
}

fn classify(place: &str, key: &str, value: &str) -> (Impact, &'static str) {
    let full = format!("{place}{key}").replace(": ", ":").replace(' ', "_");
    let value = value.to_ascii_lowercase().replace(' ', "_");
    let matches = |pattern: &str| {
        let (name, wanted) = pattern.split_once('=').unwrap_or((pattern, "*"));
        wildcard::matches(name, if name.contains(':') { &full } else { key })
            && wildcard::matches(wanted, &value)
    };

    let entry = TABLE
        .split("\n\n")
        .skip(1)
        .filter_map(|paragraph| paragraph.split_once('\n'))
        .find(|(_, patterns)| patterns.split_whitespace().any(matches));
    let (impact, text) = entry.and_then(|(heading, _)| heading.split_once(": ")).unwrap_or(("", UNKNOWN));
    (
        [Impact::NotNeeded, Impact::Note]
            .into_iter()
            .find(|known| known.name() == impact)
            .unwrap_or(Impact::Unsupported),
        text,
    )
}
