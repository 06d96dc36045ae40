//! One copy of a site's settings, which `roost config apply` changes. `docs/internals/settings.md` explains it.
//!
//! The versions are kept beside the roster. Each node takes the newest into its state directory ([`taken`]), and its
//! configuration is that with its own keys ([`node_file`]).
//!
//! Invariants:
//! - The settings hold no secret and none of a node's own keys.
//! - A key that the operator writes into a node's file afterwards is obeyed, and reported.

pub mod difference;
pub mod history;
pub mod keys;
pub mod node_file;
pub mod peer_rules;
pub mod running;
pub mod saved;
pub mod scripts;
pub mod secrets;
pub mod taken;

use serde::{Deserialize, Serialize};
use toml::Table;

use scripts::Scripts;

/// The limit on [`SiteSettings`] as JSON.
pub const BYTES_MAX: usize = 3 << 20;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SiteSettings {
    /// Without a node's own keys. Paths are as the operator wrote them.
    pub toml: String,
    pub scripts: Scripts,
}

impl SiteSettings {
    pub fn table(&self) -> Result<Table, String> {
        // The parser's message would quote the line.
        self.toml.parse().map_err(|_| "the site's settings are not valid TOML".to_owned())
    }

    /// The keys that `is_wanted` selects, with their scripts.
    pub fn select(&self, is_wanted: impl Fn(&str) -> bool) -> Result<Self, String> {
        let table = keys::select(&self.table()?, is_wanted);
        let named = scripts::named_in(&table).into_iter();
        let scripts =
            named.filter_map(|named| Some((named.name.clone(), self.scripts.get(&named.name)?.clone())));
        Ok(Self { scripts: scripts.collect(), toml: table.to_string() })
    }

    /// These settings, with a peer's in place of all that [are shared](keys::is_shared).
    pub fn with_shared_keys_of(&self, peer: &Self) -> Result<Self, String> {
        let own = self.select(|key| !keys::is_shared(key))?;
        let mut shared = peer.select(keys::is_shared)?;

        // The peer must not give the text of a Lua script by naming it as a Sieve script.
        for named in scripts::named_in(&own.table()?) {
            shared.scripts.remove(&named.name);
        }

        let mut table = shared.table()?;
        keys::overlay(&mut table, &own.table()?);
        keep_namespace_paths(&mut table, &self.table()?);
        shared.scripts.extend(own.scripts);
        Ok(Self { toml: table.to_string(), scripts: shared.scripts })
    }

    /// Fails with what may not be in a site's settings.
    pub fn validate(&self) -> Result<(), Vec<String>> {
        let mut table = self.table().map_err(|error| vec![error])?;
        let mut errors = Vec::new();
        for key in keys::leaves(&table).into_keys().filter(|key| keys::is_own(key)) {
            errors.push(format!("{key}: each node has its own; write it in the node's file"));
        }
        for key in secrets::withhold(&mut table) {
            errors.push(format!(
                "{key}: the site's settings hold no secrets; put it into a file on each node, and write \"file:PATH\""
            ));
        }

        if serde_json::to_vec(self).map_or(true, |json| json.len() > BYTES_MAX) {
            errors.push("the settings and their scripts have more than 2 MiB".to_owned());
        }
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }
}

/// Gives each public namespace the paths that it has in `own`.
fn keep_namespace_paths(table: &mut Table, own: &Table) {
    let known = own.get("acl").and_then(|acl| acl.get("namespace")?.as_array());
    let entries = table.get_mut("acl").and_then(|acl| acl.get_mut("namespace")?.as_array_mut());

    for entry in entries.into_iter().flatten().filter_map(toml::Value::as_table_mut) {
        let Some(same) = known.into_iter().flatten().find(|own| own.get("name") == entry.get("name")) else {
            continue;
        };
        for key in keys::NAMESPACE_PATHS {
            entry.remove(key);
            entry.extend(same.get(key).map(|path| (key.to_owned(), path.clone())));
        }
    }
}

#[cfg(test)]
mod tests;
