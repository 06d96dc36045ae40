//! The exit codes of a node that cannot start. A supervisor decides by them whether to try again.

use std::fs;
use std::net::TcpListener;
use std::path::Path;

use anyhow::Result;

use crate::account_changes::layout;
use crate::deployment::{ADA, Deployment, Node};
use crate::facts::Facts;

/// Each mistake, and the lines that it adds to a sound configuration.
const ADDITIONS: [(&str, &str); 7] = [
    ("a syntax error", "[quota"),
    ("an unknown key", "[quota]\nno_such_key = 1"),
    ("an invalid value", "[quota]\nstorage = 'plenty'"),
    ("a missing Sieve script", "[sieve]\nafter = ['absent.sieve']"),
    ("an invalid Sieve script", "[sieve]\nafter = ['users']"),
    ("a metrics.token that names an unset variable", "[metrics]\ntoken = 'env:ROOST_COMPAT_UNSET'"),
    ("a metrics.token that names a missing file", "[metrics]\ntoken = 'file:absent'"),
];

pub(super) fn observe(binary: &Path) -> Result<Facts> {
    let mut deployment = Deployment::start(binary, layout(&[1]), None)?;
    let [mail, aside, pki] = ["data/mail-a", "data/aside", "pki"].map(|name| deployment.path(name));
    let node = &mut deployment.nodes[0];
    node.deliver(ADA, "one")?;
    node.stop()?;

    let mut facts = Facts::default();
    let sound = fs::read_to_string(node.config_file())?;
    for (mistake, lines) in ADDITIONS {
        fs::write(node.config_file(), format!("{sound}{lines}\n"))?;
        try_start(node, mistake, &mut facts)?;
    }
    fs::remove_file(node.config_file())?;
    try_start(node, "no configuration", &mut facts)?;
    fs::write(node.config_file(), sound)?;

    let occupant = TcpListener::bind(node.imap)?;
    try_start(node, "a port that is taken", &mut facts)?;
    drop(occupant);

    fs::rename(&pki, &aside)?;
    try_start(node, "missing certificates", &mut facts)?;
    fs::rename(&aside, &pki)?;

    fs::rename(&mail, &aside)?;
    try_start(node, "nothing in place of its volume", &mut facts)?;
    fs::create_dir_all(&mail)?;
    try_start(node, "an empty directory in place of its volume", &mut facts)?;
    fs::remove_dir(&mail)?;
    fs::rename(&aside, &mail)?;

    try_start(node, "all mistakes mended", &mut facts)?;
    node.wait_for_inbox(ADA, &["one"])?;
    Ok(facts)
}

fn try_start(node: &mut Node, situation: &str, facts: &mut Facts) -> Result<()> {
    facts.add(match node.try_start()? {
        Some(code) => format!("with {situation}, a node exits with {code}"),
        None => format!("with {situation}, a node starts"),
    });
    Ok(())
}
