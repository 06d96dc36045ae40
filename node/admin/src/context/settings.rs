//! Finds the settings that must agree between nodes or sites, and that differ. Only digests travel.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::LazyLock;

use auth::passdb::SecretText;
use config::{Config, ReplicationSite};
use sha2::{Digest, Sha256};

use crate::settings::keys::{NAMESPACE_PATHS, is_below, is_own, is_shared, must_agree, without_indexes};

/// By key.
pub type Digests = BTreeMap<String, String>;

/// A digest leaves defaults out, so those of a key whose default has changed cannot be compared between releases. They get
/// this suffix, which makes them another key.
const REVISED: &str = "#2";

/// Covers every key that is not a node's own. Nodes may keep a file in different places, so [`super::contents`]
/// compares what the files hold.
pub fn for_nodes(config: &Config, config_file: &Path) -> Digests {
    static COMPARED: LazyLock<Vec<String>> = LazyLock::new(|| {
        let names = config::key_names().into_iter();
        names.filter(|key| must_agree(key) && key != "replication.site").collect()
    });

    let mut all = digests(&comparable_keys(config, config_file), COMPARED.iter().map(String::as_str));
    for site in config.replication.site.iter() {
        let policy = (site.mode.name(), users_of(site), site.direction.name());
        let may: Vec<&str> = site.may.iter().map(|role| role.name()).collect();
        all.insert(
            format!("the policy for site {}{REVISED}", site.name),
            digest(format!("{policy:?} {may:?}")),
        );

        let bandwidth = [site.bandwidth, site.compare_bandwidth];
        all.insert(format!("the bandwidth for site {}", site.name), digest(format!("{bandwidth:?}")));
    }
    all
}

fn comparable_keys(config: &Config, config_file: &Path) -> BTreeMap<String, String> {
    let mut set = changed_keys(config);
    let spellings = spellings(config, config_file);
    for value in set.values_mut() {
        for (own, common) in &spellings {
            *value = value.replace(own, common);
        }
    }
    set
}

/// What this node writes in a value, each with what all nodes have in its place.
fn spellings(config: &Config, config_file: &Path) -> Vec<(String, &'static str)> {
    const SECRET: &str = "\"(hidden)\"";
    let quoted = |text: String| toml::Value::from(text).to_string();

    let mut all = Vec::new();
    for (_, secret) in config.secrets() {
        match secret {
            SecretText::Inline(text) if text.contains("://") || text.starts_with("sqlite:") => {}
            SecretText::Inline(text) => all.push((quoted(text.clone()), SECRET)),
            SecretText::File(path) => all.push((quoted(format!("file:{}", path.display())), SECRET)),
            SecretText::Environment(name) => all.push((quoted(format!("env:{name}")), SECRET)),
        }
    }
    all.extend(config.named_files().iter().map(|file| (quoted(file.path.display().to_string()), "FILE")));

    all.push((format!("{}/", config.mail.root.display()), "ROOT/"));
    let directory = config_file.parent().filter(|directory| directory.file_name().is_some());
    all.extend(directory.map(|directory| (format!("{}/", directory.display()), "")));
    all
}

/// Covers the shared keys, and the users that the two sites replicate.
pub fn for_site(config: &Config, config_file: &Path, peer: &ReplicationSite) -> Digests {
    static COMPARED: LazyLock<Vec<String>> =
        LazyLock::new(|| config::key_names().into_iter().filter(|key| is_shared(key)).collect());

    let mut set = comparable_keys(config, config_file);
    set.retain(|key, _| {
        !without_indexes(key)
            .strip_prefix("acl.namespace.")
            .is_some_and(|last| NAMESPACE_PATHS.contains(&last))
    });

    let mut all = digests(&set, COMPARED.iter().map(String::as_str));
    all.insert("replication.site.users".to_owned(), digest(users_of(peer)));
    all
}

/// The names of the site's keys that differ from their defaults, without those that depend on the machine.
pub fn set_keys(config: &Config) -> BTreeSet<String> {
    // A peer's entry shows all of its keys, also those that nobody has set.
    let mut with_peer = Config::default();
    with_peer.replication.site.0.push(ReplicationSite::default());
    let defaults: BTreeMap<String, String> =
        keys(&with_peer).into_iter().map(|(name, value)| (without_indexes(&name), value)).collect();

    let set = keys(config).into_iter().filter(|(name, _)| must_agree(name) && !is_own(name));
    set.map(|(name, value)| (without_indexes(&name), value))
        .filter(|(name, value)| defaults.get(name) != Some(value))
        .map(|(name, _)| name)
        .collect()
}

/// A key that one side does not report is not compared, so that releases can add keys.
pub fn differing(one: &Digests, other: &Digests) -> Option<String> {
    let differs =
        |(key, digest): &(&String, &String)| other.get(*key).is_some_and(|theirs| theirs != *digest);
    let keys: Vec<&str> = one.iter().filter(differs).map(|(key, _)| key.trim_end_matches(REVISED)).collect();
    (!keys.is_empty()).then(|| keys.join(", "))
}

fn users_of(site: &ReplicationSite) -> String {
    let mut users: Vec<String> = site.users.iter().map(|pattern| pattern.to_ascii_lowercase()).collect();
    users.sort();
    users.join(" ")
}

/// The keys that differ from their defaults, so that a release can add keys to a table.
fn changed_keys(config: &Config) -> BTreeMap<String, String> {
    static DEFAULTS: LazyLock<BTreeMap<String, String>> = LazyLock::new(|| keys(&Config::default()));
    let mut set = keys(config);
    set.retain(|key, value| DEFAULTS.get(key) != Some(value));
    set
}

fn digests<'a>(set: &BTreeMap<String, String>, wanted: impl Iterator<Item = &'a str>) -> Digests {
    let digest_of = |wanted: &str| {
        let below: Vec<_> = set.iter().filter(|(key, _)| is_below(key, wanted)).collect();
        let suffix = if config::has_new_default(wanted) { REVISED } else { "" };
        (format!("{wanted}{suffix}"), digest(format!("{below:?}")))
    };
    wanted.map(digest_of).collect()
}

pub(super) fn digest(text: impl AsRef<[u8]>) -> String {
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
