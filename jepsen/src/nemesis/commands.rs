//! Operator actions on a site under load: account moves, drains, leader transfers and changes of members and voters.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use testkit::wait;

use super::Lane;
use crate::history::Phase::{Begins, Ends, Once};
use crate::hosts::HostNumber;
use crate::server::user;
use crate::site::layout::set_voters;

/// Time allowed for a command that must have its effect, even if links are cut meanwhile.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(90);

impl Lane<'_> {
    /// Moves random accounts between nodes. Failures are only recorded, because no node may be reachable.
    pub(super) fn moves(&mut self) -> anyhow::Result<()> {
        self.site.fault("move", &[], Begins);
        for _ in 0..self.rng.between(5, 30) {
            let (account, host) = (self.rng.index(self.site.accounts()), self.random_host());
            let output =
                self.site.admin_in_site(host, &["cluster", "move", &user(account), &host.to_string()]);
            self.site.fault(&format!("move of account {account}: {}", summarize(&output)), &[host], Once);
            if !self.sleep_between(50, 1_000) {
                break;
            }
        }
        self.site.fault("move", &[], Ends);
        Ok(())
    }

    pub(super) fn drain(&mut self) -> anyhow::Result<()> {
        let host = self.random_host();
        self.site.fault("drain", &[host], Begins);
        let output = self.site.admin_in_site(host, &["cluster", "drain", "--no-wait", &host.to_string()]);
        self.site.fault(&format!("drain: {}", summarize(&output)), &[host], Once);
        self.sleep_between(2_000, 15_000);
        // Undrain even if the drain command failed, so that the node cannot stay drained.
        let deadline = Instant::now() + COMMAND_TIMEOUT;
        let mut last = Ok(String::new());
        let back = wait::until(COMMAND_TIMEOUT, || {
            last = self.site.admin_in_site(host, &["cluster", "undrain", &host.to_string()]);
            (last.is_ok() || Instant::now() > deadline).then_some(())
        });
        self.site.fault("drain", &[host], Ends);
        back.context("no answer")?;
        last.map(drop).with_context(|| format!("{} can't be undrained", self.site.name(host)))
    }

    pub(super) fn leader(&mut self) -> anyhow::Result<()> {
        for _ in 0..self.rng.between(1, 5) {
            let host = self.random_host();
            let output = self.site.admin_in_site(host, &["cluster", "transfer-leader", &host.to_string()]);
            self.site.fault(&format!("leader: {}", summarize(&output)), &[host], Once);
            if !self.sleep_between(200, 3_000) {
                break;
            }
        }
        Ok(())
    }

    /// The leader acts on the new limit within a second. A voter that stays down for long is replaced too.
    pub(super) fn change_voters(&mut self) -> anyhow::Result<()> {
        let host = self.random_host();
        let voters = self.voters_seen_from(host).unwrap_or_default();
        let most = if voters.len() > 3 { 3 } else { 5 };
        self.site.fault(&format!("voters: from {voters:?} to {most}"), &[], Once);
        for node in self.site.nodes() {
            set_voters(&self.site.node(node)?.config(), most)?;

            // A node that is not running reads the file at its start. One that is starting has read it already.
            let reload = || self.site.admin(node, &["config", "reload"]);
            let is_starting = || reload().is_err_and(|error| format!("{error:#}").contains("is starting"));
            wait::until(COMMAND_TIMEOUT, || (!is_starting()).then_some(()));
        }

        self.sleep_between(0, 1_000);
        let victim = self.rng.pick(&voters).copied().unwrap_or(host);
        self.site.take_down(victim, "kill")?;
        self.sleep_between(500, 20_000);
        self.site.bring_up(victim, "kill")
    }

    fn voters_seen_from(&self, host: HostNumber) -> Option<Vec<HostNumber>> {
        let status = self.site.admin(host, &["cluster", "status", "--json"]).ok()?;
        let status: serde_json::Value = serde_json::from_str(&status).ok()?;
        let voters = status["nodes"].as_array()?.iter().filter(|node| node["role"] != "learner");
        voters.map(|node| node["id"].as_u64()?.try_into().ok()).collect()
    }
}

/// Returns the first line of a command's output, or its error.
fn summarize(output: &anyhow::Result<String>) -> String {
    match output {
        Ok(output) => output.trim().lines().next().unwrap_or("done").to_owned(),
        Err(error) => format!("{error:#}"),
    }
}
