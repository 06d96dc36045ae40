//! Finds out how the node's code treats one key, by comparing a configuration that sets it with one that does not.

use std::path::{Path, PathBuf};

use config::{Config, FileKind};
use toml::{Table, Value};

use crate::context::settings::for_site;
use crate::frontend::key_files;
use crate::roster::InvitedRole;
use crate::sandbox::AllowedPaths;
use crate::server::reconfigure::reload_plan::live_part;
use crate::server::reconfigure::shared_settings::SharedSettings;
use crate::settings::keys::{self, is_below, leaves};
use crate::settings::node_file::NodeFile;
use crate::settings::saved::SavedSettings;
use crate::settings::scripts::{self, Script, Scripts};
use crate::settings::secrets;

const FILE: &str = "/probe/etc/roost.toml";

pub(super) fn entries() -> Table {
    include_str!("entries.toml").parse().unwrap()
}

pub(super) fn new_site() -> InvitedRole {
    InvitedRole::Site { name: "b".to_owned(), slot: 1, is_standby: false }
}

/// In an array of tables, this sets the key of the first entry.
pub(super) fn set_in_entry(table: &mut Table, key: &str, value: Value) {
    let Some((first, rest)) = key.split_once('.') else {
        table.insert(key.to_owned(), value);
        return;
    };

    let mut inner = table.entry(first).or_insert_with(|| Table::new().into());
    if inner.is_array() {
        inner = &mut inner[0];
    }
    set_in_entry(inner.as_table_mut().unwrap(), rest, value);
}

fn edited(table: &Table, key: &str, value: &str) -> Table {
    let mut table = table.clone();
    keys::set(&mut table, key, value);
    table
}

fn parsed(table: &Table) -> Config {
    config::parse(&table.to_string(), Path::new(FILE)).unwrap()
}

fn listed(words: &[String]) -> String {
    if words.is_empty() { "-".to_owned() } else { words.join(", ") }
}

pub(super) struct Sample {
    key: String,
    value: Value,
    without: Table,
    with: Table,
}

impl Sample {
    /// `assignment` is a line of TOML.
    pub(super) fn new(assignment: &str) -> Self {
        let (key, value) = leaves(&assignment.parse().unwrap()).pop_first().unwrap();
        let mut without = keys::select(&entries(), |array| is_below(&key, array));
        keys::set(&mut without, "node.state_dir", "/probe/state");

        let mut with = without.clone();
        set_in_entry(&mut with, &key, value.clone());
        assert_ne!(parsed(&with), parsed(&without), "{assignment} changes nothing");
        Self { key, value, without, with }
    }

    /// The columns of `keys.txt`. This overwrites `file`.
    pub(super) fn answers(&self, file: &Path) -> String {
        let scope = self.scope();
        let not_copied = listed(&self.not_copied(file));
        let edge = self.on_role("edge");
        let arbiter = self.on_role("arbiter");
        let reload = self.reload();
        let kind = listed(&[self.in_settings(), self.as_file(), self.in_sandbox()].concat());
        format!("{scope} | {not_copied} | {edge} | {arbiter} | {reload} | {kind}")
    }

    fn scope(&self) -> &'static str {
        let between_sites = |table| {
            let config = parsed(table);
            for_site(&config, Path::new(""), &config.replication.site.first().cloned().unwrap_or_default())
        };

        match (keys::is_own(&self.key), keys::must_agree(&self.key)) {
            (true, true) => "node but equal",
            (true, false) => "node",
            (false, false) => "site or node",
            (false, true) if between_sites(&self.with) == between_sites(&self.without) => "site",
            (false, true) => "all sites",
        }
    }

    fn not_copied(&self, file: &Path) -> Vec<String> {
        std::fs::write(file, self.with.to_string()).unwrap();
        let config = parsed(&self.with);
        let invited = |role| SharedSettings::for_role(&config, file, &role).unwrap().table;

        let saved = SavedSettings::of(&NodeFile::read(file).unwrap()).unwrap();
        let mut restored = saved.site.table().unwrap();
        keys::overlay(&mut restored, &saved.machine.parse().unwrap());

        let mut lacking = Vec::new();
        for (receiver, table) in [
            ("new node", invited(InvitedRole::Node)),
            ("new site", invited(new_site())),
            ("restored node", restored),
        ] {
            if !leaves(&table).keys().any(|name| is_below(&self.key, name)) {
                lacking.push(receiver.to_owned());
            }
        }
        lacking
    }

    fn on_role(&self, role: &str) -> &'static str {
        let text = edited(&self.with, "node.role", role).to_string();
        let file = NodeFile::parse(Path::new(FILE), text).unwrap();
        let errors = file.load().err().unwrap_or_default();

        let refusal = format!("an {role} does not use");
        if errors.iter().any(|error| error.contains(&refusal)) { "refused" } else { "accepted" }
    }

    fn reload(&self) -> &'static str {
        let is_applied = |without: &Table, with: &Table| {
            let new = parsed(with);
            live_part(&parsed(without), &new) == new
        };
        let is_applied_beside =
            |key, value| is_applied(&edited(&self.without, key, value), &edited(&self.with, key, value));

        if is_applied(&self.without, &self.with) {
            "reload"
        } else if is_applied_beside("cluster.tls.ca", "ca.pem") {
            "reload if there is a CA"
        } else if self.key != "node.state_dir" && is_applied_beside("node.state_dir", "/probe") {
            "reload if the site has the script"
        } else {
            "restart"
        }
    }

    /// What the site's settings do with the value.
    fn in_settings(&self) -> Vec<String> {
        let with_text = |text: &str| {
            let mut table = self.without.clone();
            set_in_entry(&mut table, &self.key, text.into());
            table
        };
        let is_withheld = |text| {
            let withheld = secrets::withhold(&mut with_text(text));
            withheld.iter().any(|name| keys::without_indexes(name) == self.key)
        };

        let mut found = Vec::new();
        if is_withheld("word") {
            found.push("secret".to_owned());
        } else if is_withheld("https://user:password@example.org/") {
            found.push("secret if it has credentials".to_owned());
        }

        let scripts = Scripts::from([("script".to_owned(), Script::File(String::new()))]);
        let mut redirected = with_text("script");
        scripts::redirect(&mut redirected, &scripts, Path::new("/copies"));
        if redirected != with_text("script") {
            found.push("travels with the settings".to_owned());
        }
        found
    }

    fn as_file(&self) -> Vec<String> {
        let config = parsed(&self.with);
        let is_sample = |path: &PathBuf| self.value.to_string().contains(path.to_str().unwrap());
        let Some(file) = config.named_files().into_iter().find(|file| is_sample(file.path)) else {
            return Vec::new();
        };

        let mut found = vec![match file.kind {
            // Nodes compare these under the name of the key.
            FileKind::Script | FileKind::PasswdFile | FileKind::Secret => {
                format!("{:?} of {}", file.kind, file.key)
            }
            FileKind::Authority | FileKind::Identity => format!("{:?}", file.kind),
        }];
        if key_files::configured(&config).contains(file.path) {
            found.push("root reads it".to_owned());
        }
        if config.secret_files_read_once().any(is_sample) {
            found.push("read once".to_owned());
        }
        found
    }

    fn in_sandbox(&self) -> Vec<String> {
        let allowed = |table| AllowedPaths::of(&parsed(table), Path::new(FILE), &|_| String::new()).unwrap();
        let before = allowed(&self.without);
        let after = allowed(&self.with);

        if after.writable.iter().any(|path| !before.writable.contains(path)) {
            vec!["writable".to_owned()]
        } else if after.readable.iter().any(|path| !before.readable.contains(path)) {
            vec!["readable".to_owned()]
        } else {
            Vec::new()
        }
    }
}
