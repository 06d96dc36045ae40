//! Pins how nodes treat each configuration key, because nodes of different releases must treat it alike.
//!
//! `keys.txt` has a sample value for each key, and what the node's code does with it. `digests.txt` has the digests
//! that nodes compare, for a configuration with all of the samples.
#![expect(clippy::disallowed_methods, reason = "these tests write configuration files")]

mod sample;

use std::path::Path;

use config::Config;
use toml::Table;

use super::shared_settings::SharedSettings;
use crate::context::contents;
use crate::context::settings::{for_nodes, for_site};
use crate::frontend::key_files::KeyFiles;
use crate::roster::InvitedRole;
use crate::settings::keys::leaves;
use sample::{Sample, entries, new_site, set_in_entry};

fn pinned_lines() -> impl Iterator<Item = &'static str> {
    include_str!("keys.txt").lines().filter(|line| !line.starts_with('#'))
}

fn assignment(line: &str) -> &str {
    line.split(" | ").next().unwrap()
}

/// Writes a configuration with all samples, and each file that it names.
fn with_all_samples(file: &Path) -> Config {
    let mut table = entries();
    for line in pinned_lines() {
        let (key, value) = leaves(&assignment(line).parse::<Table>().unwrap()).pop_first().unwrap();
        set_in_entry(&mut table, &key, value);
    }
    set_in_entry(&mut table, "node.role", "full".into());
    set_in_entry(&mut table, "auth.userdb.password", "inline".into());
    set_in_entry(&mut table, "auth.userdb.url", vec!["sqlite:users.db", "postgres://u:p@db/mail"].into());

    let directory = file.parent().unwrap();
    let text = table.to_string().replace("/probe", directory.to_str().unwrap());
    std::fs::write(file, &text).unwrap();

    let config = config::parse(&text, file).unwrap();
    for named in config.named_files() {
        std::fs::create_dir_all(named.path.parent().unwrap()).unwrap();
        std::fs::write(named.path, named.path.strip_prefix(directory).unwrap().to_str().unwrap()).unwrap();
    }
    config
}

#[test]
fn each_key_is_treated_as_pinned() {
    let directory = tempfile::tempdir().unwrap();
    let mut changed = Vec::new();
    for line in pinned_lines() {
        let answers = Sample::new(assignment(line)).answers(&directory.path().join("roost.toml"));
        let found = format!("{} | {answers}", assignment(line));
        if found != line {
            changed.push(found);
        }
    }
    assert!(changed.is_empty(), "these lines differ from keys.txt:\n{}\n", changed.join("\n"));
}

#[test]
fn the_digests_that_nodes_compare_are_as_pinned() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("roost.toml");
    let config = with_all_samples(&file);

    let mut found = Vec::new();
    for (between, digests) in [
        ("nodes", for_nodes(&config, &file)),
        ("nodes", contents::of_secrets(&config, &KeyFiles::default())),
        ("sites", for_site(&config, &file, &config.replication.site[0])),
    ] {
        found.extend(digests.iter().map(|(name, digest)| format!("{digest} between {between}: {name}")));
    }

    let is_found = |line: &&str| found.iter().any(|found| found == line);
    let lost: Vec<&str> = include_str!("digests.txt").lines().filter(|line| !is_found(line)).collect();
    assert!(lost.is_empty(), "{lost:#?} are not among:\n{}\n", found.join("\n"));
}

#[test]
fn invited_machines_get_what_is_pinned() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("roost.toml");
    let config = with_all_samples(&file);
    let shared = |role| SharedSettings::for_role(&config, &file, &role).unwrap();

    assert_eq!(shared(InvitedRole::Edge).table, "cluster.site = 'word'".parse().unwrap());
    let for_arbiter = "cluster = { site = 'word', lease = '7000ms', groups = 7 }\nreplication.slot = 7";
    assert_eq!(shared(InvitedRole::Arbiter).table, for_arbiter.parse().unwrap());
    assert_eq!(shared(InvitedRole::Node).withheld, [""; 0]);

    let withheld = shared(new_site()).withheld;
    for key in [
        "api.tokens",
        "backup",
        "cluster.tls.revoked",
        "mail.objects",
        "metrics.token",
        "replication.site",
        "replication.standby_imap",
        "search.ca",
        "search.url",
    ] {
        assert!(withheld.iter().any(|name| name == key), "{key} is not in {withheld:?}");
    }
    assert!(!withheld.iter().any(|name| name.starts_with("listen") || name.starts_with("node")));
}
