//! The keys and the commands of Roost's pair, which has default settings where possible.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use jepsen::server::user;
use serde_json::Value;
use testkit::roost::TOKEN;

use super::pair::PairServer;

pub(super) fn keys(format: &str) -> String {
    format!(
        "[mail]\nformat = \"{format}\"\n[auth]\nplaintext_without_tls = \"always\"\n[metrics]\ntoken = \"{TOKEN}\"\n"
    )
}

/// Runs an admin command against this node and returns its output.
pub(super) fn admin(end: &PairServer, words: &[&str]) -> anyhow::Result<String> {
    let output = end.machine.command(&words.join(" ")).output()?;
    ensure!(output.status.success(), "roost {words:?}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Returns the time that the node takes to verify that an account matches the peer site, excluding command
/// startup.
pub(super) fn compare(end: &PairServer, account: usize) -> anyhow::Result<Duration> {
    let output = admin(end, &["dsync", "plan", &user(account), "--with", "b", "--json"])?;
    let output: Value = serde_json::from_str(&output)?;
    let output = if output.is_array() { &output[0] } else { &output };
    let (same, cost) = (&output["same"], &output["cost"]);
    ensure!(*same == true, "the account differs between the sites: {output}");
    let round_trips = cost["round_trips"].as_u64().context("the plan has no cost.round_trips")?;
    ensure!(round_trips <= 2, "{round_trips} round trips");
    Ok(Duration::from_micros(cost["took_us"].as_u64().context("the plan has no cost.took_us")?))
}
