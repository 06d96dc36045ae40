//! Configures two single-node Roost sites that replicate, with default settings where possible.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use jepsen::hosts::{self, address, tool};
use jepsen::server::{roost_binary, user};
use serde_json::Value;
use testkit::process::{ServerProcess, chown_to_server};
use testkit::roost::{self, TOKEN};

use super::pair::PairServer;

const CONFIG: &str = "roost.toml";

pub(super) fn write(dir: &Path, ends: [&PairServer; 2], format: &str) -> anyhow::Result<()> {
    roost::create_ca(&roost_binary()?, &dir.join("pki"))?;
    for (slot, end, other) in [(0, ends[0], ends[1]), (1, ends[1], ends[0])] {
        roost::issue_certificate(&roost_binary()?, &dir.join("pki"), end.site, 1, address(end.host))?;
        fs::write(end.dir.join(CONFIG), config(dir, slot, (end, other), format))?;
        for path in [&end.dir, &end.mail(), &end.state()] {
            chown_to_server(path)?;
        }
    }
    Ok(())
}

fn config(dir: &Path, slot: u8, (end, other): (&PairServer, &PairServer), format: &str) -> String {
    let run_as = roost::run_as();
    let (ports, peer, site) = (end.ports(), other.ports().peer, end.site);
    format!(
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
    )
}

pub(super) fn serve(end: &PairServer) -> anyhow::Result<ServerProcess> {
    let mut command = hosts::command(end.host, 0, &roost_binary()?);
    roost::serve(command.current_dir(&end.dir), &end.dir.join(CONFIG), &end.log())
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
