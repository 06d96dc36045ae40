//! Divides a change of the configuration into what a running node applies and what needs a restart.

use config::{Config, Reload, ScriptSource};

use crate::context::settings::keys;
use crate::settings::taken;

/// The running configuration, with those keys of `new` that a reload applies.
pub(super) fn live_part(running: &Config, new: &Config) -> Config {
    let reaches_scripts = can_reach_scripts(running, new);
    running.reloaded(new, |reload| match reload {
        Reload::Restart => false,
        Reload::Live => true,
        Reload::WithScripts => reaches_scripts,
        Reload::WithCertificates => new.cluster.tls.ca.is_some(),
    })
}

/// The sandbox and the allowed programs are fixed at the start. The copies of the site's scripts are always in reach.
fn can_reach_scripts(running: &Config, new: &Config) -> bool {
    let copies = taken::scripts_directory(&running.node.state_dir);
    let is_reachable = |source: &ScriptSource| {
        matches!(source, ScriptSource::Required(path) if path.starts_with(&copies))
            || running.sieve.sources().any(|(_, known)| known == source)
    };
    let is_allowed = |command: &Vec<String>| {
        command.is_empty() || running.sieve.imap.iter().any(|known| known.command == *command)
    };

    new.sieve.sources().all(|(_, source)| is_reachable(source))
        && (new.sieve.global == running.sieve.global
            || new.sieve.global.iter().all(|path| path.starts_with(&copies)))
        && new.sieve.imap.iter().all(|entry| is_allowed(&entry.command))
}

/// Names of the keys that differ.
pub(super) fn changed(old: &Config, new: &Config) -> Vec<String> {
    let old_keys = keys(old);
    let new_keys = keys(new);
    let names = old_keys.keys().chain(new_keys.keys());
    let mut names: Vec<_> = names.filter(|key| old_keys.get(*key) != new_keys.get(*key)).cloned().collect();

    // Secrets are hidden in the compared text.
    if old.auth != new.auth && !names.iter().any(|name| name.starts_with("auth.")) {
        names.push("auth".to_owned());
    }
    names.sort();
    names.dedup();
    names
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn config(text: &str) -> Config {
        config::load(text, Path::new("/etc/roost/roost.toml")).unwrap()
    }

    #[test]
    fn every_key_that_differs_is_named() {
        let old = config(
            "[[auth.passdb]]\ndriver = \"passwd-file\"\npath = \"users\"\n[listen]\nimap = [\"127.0.0.1:1\"]\n",
        );
        let new = config(
            "[[auth.passdb]]\ndriver = \"passwd-file\"\npath = \"others\"\n[log]\nlevel = \"debug\"\n",
        );
        assert_eq!(changed(&old, &new), ["auth.passdb[0].path", "listen.imap", "log.level"]);
        assert_eq!(changed(&old, &old.clone()), Vec::<String>::new());
    }
}
