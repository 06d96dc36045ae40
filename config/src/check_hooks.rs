//! Validation of the settings that involve other programs: dictionaries, commands and the policy service.

use std::time::Duration;

use auth::variables::Template;

use crate::check::check_duration;
use crate::file::Reader;
use crate::keys::{Config, Dict, Sieve};
use crate::scripts::ScriptSource;
use crate::section::Section as _;
use crate::value::{DictDriver, Size};

pub(crate) fn check(config: &Config, reader: &mut Reader<'_>) {
    dicts(config, reader);
    crate::keys_search::check(config, reader);
    crate::keys_storage::check(config, reader);
    let Config { quota, sieve, auth, .. } = config;
    for (index, warning) in quota.warning.iter().enumerate() {
        command(&warning.command, &format!("quota.warning[{index}].command"), reader);
    }
    for (index, rule) in sieve.imap.iter().enumerate() {
        if !rule.command.is_empty() || (rule.before.is_none() && rule.after.is_none()) {
            command(&rule.command, &format!("sieve.imap[{index}].command"), reader);
        }
    }
    let mut actions = [&quota.policy_success, &quota.policy_nouser, &quota.policy_overquota]
        .into_iter()
        .chain(&quota.policy_toolarge);
    if actions.any(|action| action.is_empty() || action.contains(char::is_control)) {
        reader.complain_at("quota", "each policy action must be one line, such as \"DUNNO\"");
    }
    if let Err(error) = Template::parse(&auth.last_login_key) {
        reader.complain_at("auth.last_login_key", error.to_string());
    }
    if sieve
        .imap_url
        .as_ref()
        .is_some_and(|url| !url.starts_with("sieve://") || !url.bytes().all(|byte| byte.is_ascii_graphic()))
    {
        reader.complain_at("sieve.imap_url", "write a URL such as \"sieve://mail.example.org\"");
    }
    if !(Size(1)..=Size::mebibytes(2)).contains(&sieve.max_script_size) {
        reader.complain_at("sieve.max_script_size", "write a size from 1 byte to 2M");
    }
    if !(1..=1000).contains(&sieve.max_actions) {
        reader.complain_at("sieve.max_actions", "write a number from 1 to 1000");
    }
    check_duration(
        reader,
        "sieve.program_timeout",
        sieve.program_timeout,
        Duration::from_millis(100),
        Duration::from_secs(120),
    );
}

fn dicts(config: &Config, reader: &mut Reader<'_>) {
    for (index, dict) in config.dict.iter().enumerate() {
        if config.dict[..index].iter().any(|other| other.name == dict.name) {
            reader.complain_at(&format!("dict[{index}].name"), "another dictionary has this name");
        }
        let used: &[&str] = match dict.driver {
            DictDriver::Sql => &["url", "dovecot_file", "sql_driver", "map"],
            DictDriver::Redis => &["url", "prefix"],
            DictDriver::Socket => &["path", "remote_name"],
            DictDriver::File => &["path"],
        };
        let unused = Dict::KEYS.iter().filter(|key| !used.contains(key) && !Dict::REQUIRED.contains(key));
        for key in unused.map(|key| format!("dict[{index}].{key}")) {
            if reader.has(&key) {
                reader.complain_at(
                    &key,
                    format!("driver {} does not use this key; remove it", dict.driver.name()),
                );
            }
        }
    }
    let of_scripts = config.sieve.sources().map(|(key, source)| {
        (key, if let ScriptSource::Dict { dict, .. } = source { Some(dict) } else { None })
    });
    let reports = [
        ("quota.report_to", config.quota.report_to.as_ref()),
        ("auth.last_login_to", config.auth.last_login_to.as_ref()),
    ];
    for (key, name) in of_scripts.chain(reports) {
        if let Some(name) = name.filter(|name| config.dict.iter().all(|dict| dict.name != **name)) {
            reader.complain_at(key, format!("there is no [[dict]] with name = {name:?}"));
        }
    }
}

fn command(words: &[String], key: &str, reader: &mut Reader<'_>) {
    let has_program = words.first().is_some_and(|program| program.starts_with('/') && !program.contains('%'));
    if !has_program || words.iter().any(|word| Template::of_user(word).is_none()) {
        reader.complain_at(
            key,
            "write an absolute path and its arguments, such as [\"/usr/local/bin/notify\", \"%u\"]",
        );
    }
}

impl Sieve {
    /// All of the operator's scripts, each with its key.
    pub fn sources(&self) -> impl Iterator<Item = (&'static str, &ScriptSource)> {
        let lists = [
            ("sieve.before", &self.before[..]),
            ("sieve.after", &self.after),
            ("sieve.default", self.default.as_slice()),
        ];
        let of_imap = self
            .imap
            .iter()
            .flat_map(|rule| [&rule.before, &rule.after])
            .map(|source| ("sieve.imap", source.as_slice()));
        lists.into_iter().chain(of_imap).flat_map(|(key, list)| list.iter().map(move |source| (key, source)))
    }
}
