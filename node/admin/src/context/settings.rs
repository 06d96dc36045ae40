//! Finds the settings that must agree between nodes or sites, and that differ. Only digests travel.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use config::{Config, ReplicationSite};
use sha2::{Digest, Sha256};

/// Keys, or tables of keys, that all sites must share.
const AT_ALL_SITES: &str =
    "auth.default_realm retention acl.prefix acl.explicit_inbox acl.private_seen quirks.pop3_uidl_format";
/// What the nodes of one site must share too. Paths and secrets are left out, because nodes may spell them differently.
const ON_ALL_NODES: &str = "mail.account_dir mail.name_escape mail.owner mail.hold mail.hold_expunged \
    mail.recipient_delimiter mail.mailbox mail.virtual mail.objects.url acl.enabled acl.allow_anyone backup.every \
    backup.keep cluster.lease replication.standby replication.strict_uids replication.accounts \
    quirks.imap_separator quirks.imap_below_inbox";

/// By key.
pub type Digests = BTreeMap<String, String>;

pub(crate) fn for_nodes(config: &Config) -> Digests {
    let mut all = digests(config, AT_ALL_SITES.split(' ').chain(ON_ALL_NODES.split(' ')));
    for site in config.replication.site.iter() {
        let policy = (site.mode.name(), users_of(site), site.direction.name());
        let may: Vec<&str> = site.may.iter().map(|role| role.name()).collect();
        all.insert(format!("the policy for site {}", site.name), digest(&format!("{policy:?} {may:?}")));
    }
    all
}

pub fn for_site(config: &Config, peer: &ReplicationSite) -> Digests {
    let mut all = digests(config, AT_ALL_SITES.split(' '));
    all.insert("replication.site.users".to_owned(), digest(&users_of(peer)));
    all
}

/// A key that one side does not report is not compared, so that releases can add keys.
pub(crate) fn differing(one: &Digests, other: &Digests) -> Option<String> {
    let differs =
        |(key, digest): &(&String, &String)| other.get(*key).is_some_and(|theirs| theirs != *digest);
    let keys: Vec<&str> = one.iter().filter(differs).map(|(key, _)| key.as_str()).collect();
    (!keys.is_empty()).then(|| keys.join(", "))
}

fn users_of(site: &ReplicationSite) -> String {
    let mut users: Vec<String> = site.users.iter().map(|pattern| pattern.to_ascii_lowercase()).collect();
    users.sort();
    users.join(" ")
}

fn digests<'a>(config: &Config, wanted: impl Iterator<Item = &'a str>) -> Digests {
    static DEFAULTS: LazyLock<BTreeMap<String, String>> = LazyLock::new(|| keys(&Config::default()));
    let mut set = keys(config);
    set.retain(|key, value| DEFAULTS.get(key) != Some(value));

    let digest_of = |wanted: &str| {
        let is_below = |key: &str| {
            key.strip_prefix(wanted).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        };
        let below: Vec<_> = set.iter().filter(|(key, _)| is_below(key)).collect();
        (wanted.to_owned(), digest(&format!("{below:?}")))
    };
    wanted.map(digest_of).collect()
}

fn digest(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..6])
}

/// Every key that has a value, by its dotted name, as text.
pub fn keys(config: &Config) -> BTreeMap<String, String> {
    let mut keys = BTreeMap::new();
    let shown = config::show(config, false);
    match toml::from_str::<toml::Table>(&shown) {
        Ok(table) => flatten("", &toml::Value::Table(table), &mut keys),
        Err(error) => tracing::error!(%error, "bug: the rendered configuration cannot be parsed"),
    }
    keys
}

fn flatten(name: &str, value: &toml::Value, keys: &mut BTreeMap<String, String>) {
    match value {
        toml::Value::Table(table) => {
            for (key, value) in table {
                let inner = if name.is_empty() { key.clone() } else { format!("{name}.{key}") };
                flatten(&inner, value, keys);
            }
        }
        toml::Value::Array(items) if items.iter().any(toml::Value::is_table) => {
            for (index, item) in items.iter().enumerate() {
                flatten(&format!("{name}[{index}]"), item, keys);
            }
        }
        toml::Value::String(_)
        | toml::Value::Integer(_)
        | toml::Value::Float(_)
        | toml::Value::Boolean(_)
        | toml::Value::Datetime(_)
        | toml::Value::Array(_) => {
            keys.insert(name.to_owned(), value.to_string());
        }
    }
}
