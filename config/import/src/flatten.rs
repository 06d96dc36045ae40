//! Brings the different ways to write a setting into one form, and finds the protocols and the plugins.

use dovecot_conf::Block;

use crate::Importer;
use crate::logins::changes_names;
use crate::output::Put as _;

/// The protocols that can load plugins and that Roost replaces.
const PROTOCOLS: [&str; 5] = ["imap", "pop3", "sieve", "lmtp", "lda"];
const AUTOCREATE: &str = "lda_mailbox_autocreate";
/// Inside a `protocol` block, settings with these prefixes mean the same as outside it.
const OF_ONE_PROTOCOL: [&str; 12] = [
    "imap",
    "pop3_",
    "lmtp_",
    "lda_",
    "managesieve_",
    "sieve",
    "antispam_",
    "last_login",
    "quota_full_tempfail",
    "recipient_delimiter",
    "submission_",
    "mail_max_userip_connections",
];

impl Importer {
    /// Dovecot still takes `imaps` and `pop3s` of version 1. Alone, each turns its protocol on without the plain port.
    fn replace_old_protocols(&mut self) {
        for protocol in ["imap", "pop3"] {
            let Some(at) = self.protocols.iter().position(|on| on.strip_suffix('s') == Some(protocol)) else {
                continue;
            };
            self.protocols.remove(at);
            if !self.protocols.iter().any(|on| on == protocol) {
                self.protocols.push(protocol.to_owned());
                self.conf
                    .child("service", &format!("{protocol}-login"))
                    .child("inet_listener", protocol)
                    .set("port", "0");
            }
        }
    }

    /// An empty value in a `protocol` block turns the global one off, and so matters as much as that one does.
    fn report_emptied(&mut self, block: &mut Block) {
        let place = format!("protocol {}: ", block.name);
        for (key, _) in block.settings.clone().into_iter().filter(|(_, value)| value.is_empty()) {
            if let Some(global) = self.conf.get(&key).map(str::to_owned) {
                block.remove(&key);
                self.report_setting(&place, &key, &global);
            }
        }
    }

    pub(crate) fn flatten(&mut self) {
        self.is_2_4 = self.conf.take_any(&["dovecot_config_version", "dovecot_storage_version"]).is_some();
        normalize(&mut self.conf);
        self.base_dir = self.conf.take("base_dir").unwrap_or_else(|| "/run/dovecot".to_owned()).into();

        if !self.is_2_4 && self.conf.get("protocols").is_none() {
            self.conf.set("protocols", "imap pop3 lmtp");
        }
        self.protocols = self.conf.take_list("protocols");
        self.replace_old_protocols();
        let global = self.conf.take_list("mail_plugins");
        self.plugins.extend(
            global.iter().flat_map(|plugin| PROTOCOLS.map(|protocol| (plugin.clone(), protocol.to_owned()))),
        );

        let mut blocks = self.conf.take_blocks("protocol");
        // Where two protocols disagree, the more common one wins.
        blocks.sort_by_key(|block| PROTOCOLS.iter().position(|name| *name == block.name));
        let of_lmtp =
            blocks.iter().find(|block| block.name == "lmtp").and_then(|block| block.get(AUTOCREATE));
        let creates = of_lmtp.or(self.conf.get(AUTOCREATE));
        self.lmtp_creates_mailboxes = creates.is_some_and(|value| value.eq_ignore_ascii_case("yes"));

        let mut hoisted = Block::default();
        for mut block in blocks {
            let negated = block.name.strip_prefix('!').map(str::to_owned);
            let names: Vec<&str> = PROTOCOLS
                .into_iter()
                .filter(|name| negated.as_ref().map_or(*name == block.name, |other| name != other))
                .collect();

            // Only the form `mail_plugins { .. }` adds to the global list.
            if block.get("mail_plugins").is_some() {
                self.plugins.retain(|(_, protocol)| !names.contains(&protocol.as_str()));
            }
            for plugin in block.take_list("mail_plugins") {
                self.plugins.extend(names.iter().map(|name| (plugin.clone(), (*name).to_owned())));
            }

            if block.name == "lmtp" {
                let format = block.take("auth_username_format");
                self.out.put_some("lmtp.username_format", format.filter(|format| changes_names(format)));
            }

            let is_own =
                |key: &str| !names.is_empty() && OF_ONE_PROTOCOL.iter().any(|prefix| key.starts_with(prefix));
            for (key, value) in &block.settings {
                if is_own(key) && hoisted.get(key).is_none() {
                    hoisted.set(key, value);
                    self.conf.set(key, value);
                }
            }

            block.settings.retain(|(key, value)| self.conf.get(key) != Some(value));
            if !names.is_empty() {
                self.report_emptied(&mut block);
            }
            self.conf.blocks.extend(block.blocks.extract_if(.., |inner| is_own(&inner.kind)));
            self.conf.blocks.push(block);
        }
    }
}

/// Dissolves `plugin { }` and `ssl_server { }`. Also removes a block's kind from the start of its keys,
/// where Dovecot 2.4 allows it.
fn normalize(block: &mut Block) {
    for (kind, prefix) in [("plugin", ""), ("ssl_server", "ssl_server_"), ("ssl_client", "ssl_client_")] {
        for (key, value) in block.take_pairs(kind) {
            block.set(&if key.starts_with("ssl_") { key } else { format!("{prefix}{key}") }, value);
        }
    }

    // In Dovecot 2.3, the keys of an unnamed `dict { }` are the operator's own names.
    if block.kind != "dict" || !block.name.is_empty() {
        // The block has lost the start of its own kind already.
        let prefix = if block.kind == "map" { "dict_map_".to_owned() } else { format!("{}_", block.kind) };
        let keys = block.settings.iter_mut().map(|(key, _)| key);
        for name in keys.chain(block.blocks.iter_mut().map(|inner| &mut inner.kind)) {
            if let Some(rest) = name.strip_prefix(&prefix) {
                *name = rest.to_owned();
            }
        }
    }

    for inner in &mut block.blocks {
        normalize(inner);
    }
}
