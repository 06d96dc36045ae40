//! A site's modes and restrictions for its peers. The peers keep a copy, which the site gets back if it is reset.

use config::{Config, ReplicationSite};
use toml::{Table, Value};

use super::keys::{self, set};

const SITES: &str = "replication.site";
/// These are the roster's business.
const CONTACT_KEYS: [&str; 2] = ["ca", "peers"];

/// The copy for `peer`, in TOML. A restricted peer learns nothing about the others.
pub fn for_peer(config: &Config, peer: &ReplicationSite) -> String {
    let all: Table = config::show(config, false).parse().unwrap_or_default();
    let mut rules =
        keys::select(&all, |key| matches!(key, SITES | "replication.accounts" | "replication.strict_uids"));

    let mut sites = sites_of(&rules);
    sites.retain(|site| !peer.is_restricted() || is_named(site, &peer.name));
    for site in &mut sites {
        site.retain(|key, _| !CONTACT_KEYS.contains(&key));
    }
    set(&mut rules, SITES, sites);
    rules.to_string()
}

/// The keys to set at a site that joins anew through `inviter`. That peer keeps its limit to some users, but no
/// restriction that would keep it from sending their mail back.
pub fn restored(copy: &str, inviter: &str) -> keys::Leaves {
    let all: Table = copy.parse().unwrap_or_default();
    let mut rules = keys::select(&all, |key| keys::is_below(key, "replication") && !keys::is_own(key));

    let mut sites = sites_of(&rules);
    for site in sites.iter_mut().filter(|site| is_named(site, inviter)) {
        site.retain(|key, value| key != "may" && (key, value.as_str()) != ("direction", Some("send")));
    }

    if !sites.is_empty() {
        set(&mut rules, SITES, sites);
    }
    keys::leaves(&rules)
}

fn sites_of(rules: &Table) -> Vec<Table> {
    let sites = rules.get("replication").and_then(|replication| replication.get("site")?.as_array());
    sites.into_iter().flatten().filter_map(Value::as_table).cloned().collect()
}

fn is_named(site: &Table, name: &str) -> bool {
    site.get("name").and_then(Value::as_str) == Some(name)
}
