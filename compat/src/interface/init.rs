//! The configuration that `roost init` writes.
//!
//! A script that sets a site up gets every key in this file without asking for it. So here a new fact is a change too.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::Result;

use crate::deployment::is_root;
use crate::facts::Facts;
use crate::joining;

pub(super) fn observe(binary: &Path) -> Result<Facts> {
    let for_new_tree = written_keys(binary, "data/mail")?;
    let for_used_tree = written_keys(binary, "data/mail/example.org/ada/Maildir/cur")?;

    let mut facts = Facts::default();
    for key in for_new_tree.difference(&for_used_tree) {
        facts.add(format!("not for a tree with mail: {key}"));
    }
    for key in for_used_tree.difference(&for_new_tree) {
        facts.add(format!("only for a tree with mail: {key}"));
    }
    for key in for_new_tree {
        facts.add(key);
    }
    Ok(facts)
}

/// Each key with its table and its value. The keys of a table that can repeat stay together.
fn written_keys(binary: &Path, existing_directory: &str) -> Result<BTreeSet<String>> {
    let deployment = joining::machines(binary, &[1], None)?;
    fs::create_dir_all(deployment.path(existing_directory))?;
    deployment.give_to_server()?;

    let node = &deployment.nodes[0];
    let run_as = if is_root() { " --run-as=nobody" } else { "" };
    let places = "--mail-root=data/mail --state-dir=data/state --admin-socket=run/admin";
    node.json(&format!("init --address={} {places}{run_as}", node.peer))?;

    let text = fs::read_to_string(node.config_file())?;
    let text = text.replace(&*deployment.path("").to_string_lossy(), "DIRECTORY/");
    let text = text.replace(&node.peer.to_string(), "ADDRESS");

    let mut keys = BTreeSet::new();
    for table in text.split("\n[").skip(1) {
        let (name, body) = table.split_once('\n').unwrap_or((table, ""));
        let is_pinned =
            |line: &&str| !line.is_empty() && !line.starts_with('#') && !line.starts_with("run_as =");
        let lines: Vec<&str> = body.lines().filter(is_pinned).collect();
        if name.starts_with('[') {
            keys.insert(format!("[{name} {}", lines.join(", ")));
        } else {
            keys.extend(lines.iter().map(|line| format!("[{name} {line}")));
        }
    }
    Ok(keys)
}
