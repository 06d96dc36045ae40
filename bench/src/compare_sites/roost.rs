//! Configures two single-node Roost sites that replicate, with default settings where possible.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use serde_json::Value;

use super::pair::PairServer;
use crate::hosts::{address, tool};
use crate::server::{TOKEN, roost_binary, unprivileged, user};
use crate::site::chown_to_server;

const CONFIG: &str = "roost.toml";

pub(super) fn write(dir: &Path, ends: [&PairServer; 2], format: &str) -> anyhow::Result<()> {
    certificates(&dir.join("pki"), ends)?;
    for (slot, end, other) in [(0, ends[0], ends[1]), (1, ends[1], ends[0])] {
        fs::write(end.dir.join(CONFIG), config(dir, slot, (end, other), format)?)?;
        for path in [&end.dir, &end.mail(), &end.state()] {
            chown_to_server(path)?;
        }
    }
    Ok(())
}

fn certificates(pki: &Path, ends: [&PairServer; 2]) -> anyhow::Result<()> {
    let roost = roost_binary()?.display().to_string();
    let path = pki.to_str().context("the path of the pair is not UTF-8")?;
    tool(&roost, ["cluster", "pki", "init", path])?;
    for end in ends {
        let address = address(end.host).to_string();
        tool(
            &roost,
            ["cluster", "pki", "issue", "--site", end.site, "--node", "1", "--address", &address, path],
        )?;
    }
    for entry in fs::read_dir(pki)? {
        chown_to_server(&entry?.path())?;
    }
    chown_to_server(pki)
}

fn config(
    dir: &Path,
    slot: u8,
    (end, other): (&PairServer, &PairServer),
    format: &str,
) -> anyhow::Result<String> {
    let run_as = if unprivileged()?.is_some() { "run_as = \"nobody\"\n" } else { "" };
    let (ports, peer, site) = (end.ports(), other.ports().peer, end.site);
    Ok(format!(
        "[node]\nid = 1\nname = \"{site}1\"\nstate_dir = \"{state}\"\nadmin_socket = \"{socket}\"\n{run_as}\n\
         [mail]\nroot = \"{mail}\"\nformat = \"{format}\"\n\n\
         [listen]\nimap = [\"{imap}\"]\nimaps = []\npop3 = []\nlmtp = [\"{lmtp}\"]\nadmin_http = [\"{http}\"]\n\
         peer = \"{own}\"\n\n\
         [auth]\nplaintext_without_tls = \"always\"\n\n[[auth.passdb]]\ndriver = \"passwd-file\"\npath = \"{dir}/users\"\n\n\
         [metrics]\ntoken = \"{TOKEN}\"\n\n[cluster]\nsite = \"{site}\"\n\n\
         [cluster.tls]\nca = \"{dir}/pki/ca.pem\"\ncertificate = \"{dir}/pki/{site}-1.pem\"\n\
         key = \"{dir}/pki/{site}-1.key\"\n\n\
         [replication]\nslot = {slot}\n\n[[replication.site]]\nname = \"{name}\"\nslot = {other_slot}\npeers = [\"{peer}\"]\n",
        state = end.state().display(),
        socket = end.dir.join("admin.sock").display(),
        mail = end.mail().display(),
        imap = ports.imap,
        lmtp = ports.lmtp,
        http = ports.admin_http,
        own = ports.peer,
        dir = dir.display(),
        name = other.site,
        other_slot = 1 - slot,
    ))
}

pub(super) fn command(end: &PairServer) -> anyhow::Result<(PathBuf, Vec<String>)> {
    let config = end.dir.join(CONFIG).display().to_string();
    Ok((roost_binary()?, vec!["serve".to_owned(), "--config".to_owned(), config]))
}

/// Runs an admin command against this node and returns its output.
pub(super) fn admin(end: &PairServer, words: &[&str]) -> anyhow::Result<String> {
    let socket = end.dir.join("admin.sock").display().to_string();
    tool(&roost_binary()?.display().to_string(), words.iter().copied().chain(["--socket", &socket]))
}

/// Returns the time that the node takes to verify that an account matches the peer site, excluding command
/// startup.
pub(super) fn compare(end: &PairServer, account: usize) -> anyhow::Result<Duration> {
    let output = admin(end, &["dsync", "plan", &user(account), "--with", "b", "--json"])?;
    let output: Value = serde_json::from_str(&output)?;
    let output = if output.is_array() { &output[0] } else { &output };
    let (same, cost) = (&output["same"], &output["cost"]);
    anyhow::ensure!(*same == true, "the account differs between the sites: {output}");
    let round_trips = cost["round_trips"].as_u64().context("the plan has no cost.round_trips")?;
    anyhow::ensure!(round_trips <= 2, "{round_trips} round trips");
    Ok(Duration::from_micros(cost["took_us"].as_u64().context("the plan has no cost.took_us")?))
}
