//! A site that loses all its disks and gets those of its backup, or loses all but the messages, while the other one serves
//! (`replication.md` §11).
//!
//! Invariants
//! - It has no clients from the moment at which the other site had all that they were told until it has that again: operators
//!   do the same, and so nothing that was acknowledged may be missing, and no number may name two messages.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context as _;
use serde_json::Value;

use super::Lane;
use crate::history::Phase::{Begins, Ends, Once};
use crate::hosts::Number;
use crate::server::user;
use crate::wait;

/// As long as other nemeses keep the sites apart there is nothing to be lost.
const LEVEL: Duration = Duration::from_secs(30);
/// A site that was put back serves, and has all that the other one has, within this; links may be cut meanwhile, but the sites
/// not be parted.
const RETURNED: Duration = Duration::from_secs(120);
/// A node looks for a journal for 65 s before it counts as lost, and so does the next one to which other nemeses move the account.
const ACCEPTED: Duration = Duration::from_secs(400);

impl Lane<'_> {
    pub(super) fn put_back(&mut self) -> anyhow::Result<()> {
        let (site, host) = (self.site, self.host());
        let nodes: Vec<Number> = site.nodes().filter(|other| site.are_together(*other, host)).collect();
        let _excused = nodes.iter().map(|node| site.excuse(*node)).collect::<anyhow::Result<Vec<_>>>()?;
        self.without(&nodes, "back-up", || site.back_up(host))?;
        self.lasts(5_000, 30_000);
        site.fault("closed", &nodes, Begins);
        site.network.doors(&nodes, false)?;
        let done = self.lose(&nodes);
        site.network.doors(&nodes, true)?;
        site.fault("closed", &nodes, Ends);
        done
    }

    /// The site goes on with the messages alone, and what the other one knows of them.
    pub(super) fn unindexed(&mut self) -> anyhow::Result<()> {
        let (site, host) = (self.site, self.host());
        let nodes: Vec<Number> = site.nodes().filter(|other| site.are_together(*other, host)).collect();
        let _excused = nodes.iter().map(|node| site.excuse(*node)).collect::<anyhow::Result<Vec<_>>>()?;
        site.fault("closed", &nodes, Begins);
        site.network.doors(&nodes, false)?;
        let done = self.lose_indexes(&nodes);
        site.network.doors(&nodes, true)?;
        site.fault("closed", &nodes, Ends);
        done
    }

    fn lose_indexes(&mut self, nodes: &[Number]) -> anyhow::Result<()> {
        let (site, host) = (self.site, nodes.first().copied().context("no node")?);
        let lacks_nothing = |level: &Value| is_none(level, ["to_send", "awaited_there"]);
        if let Err(why) = self.wait_level(host, LEVEL, lacks_nothing) {
            site.fault(&format!("indexes stay: {why:#}"), nodes, Once);
            self.is_skipped = true;
            return Ok(());
        }
        self.without(nodes, "unindexed", || site.unindex(host))?;
        // What several nodes can mount does not go on with less by itself.
        for account in 0..site.accounts() {
            let words = ["account", "accept-loss", &user(account), "--yes"];
            let mut last = None;
            let accepted = wait::until(ACCEPTED, || {
                last = Some(site.ask_site_of(host, &words));
                last.as_ref().is_some_and(Result::is_ok).then_some(())
            });
            accepted.with_context(|| format!("account {account} is not gone on with: {last:?}"))?;
        }
        self.wait_returned(host)
            .with_context(|| format!("the site of {} had lost its indexes", site.name(host)))
    }

    fn lose(&mut self, nodes: &[Number]) -> anyhow::Result<()> {
        let (site, host) = (self.site, nodes.first().copied().context("no node")?);
        let lacks_nothing = |level: &Value| is_none(level, ["to_send", "awaited_there"]);
        if let Err(why) = self.wait_level(host, LEVEL, lacks_nothing) {
            site.fault(&format!("not put back: {why:#}"), nodes, Once);
            self.is_skipped = true;
            return Ok(());
        }
        self.without(nodes, "put-back", || site.put_back(host))?;
        self.wait_returned(host)
            .with_context(|| format!("the site of {} was put back to its backup", site.name(host)))
    }

    /// All nodes are killed, and come up after this.
    fn without(
        &self,
        nodes: &[Number],
        why: &str,
        act: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        nodes.iter().try_for_each(|node| self.site.take_down(*node, why))?;
        let done = act();
        nodes.iter().try_for_each(|node| self.site.bring_up(*node, why))?;
        done
    }

    /// Waits until the site has all that the other one has. Sites are parted for up to ten minutes, and nothing comes back meanwhile.
    fn wait_returned(&self, host: Number) -> anyhow::Result<()> {
        loop {
            let partings = self.partings.load(Ordering::Acquire);
            let level =
                self.wait_level(host, RETURNED, |level| is_none(level, ["to_receive", "awaited_here"]));
            let were_together =
                partings.is_multiple_of(2) && partings == self.partings.load(Ordering::Acquire);
            if level.is_ok() || were_together {
                return level;
            }
        }
    }

    /// Waits until every account is so beside the other site.
    fn wait_level(
        &self,
        host: Number,
        patience: Duration,
        is_so: impl Fn(&Value) -> bool,
    ) -> anyhow::Result<()> {
        let other = if self.site.name(host).starts_with('a') { "b" } else { "a" };
        let mut left: Vec<usize> = (0..self.site.accounts()).collect();
        let mut last = None;
        let level = wait::until(patience, || {
            left.retain(|account| {
                let words = ["dsync", "plan", &user(*account), "--with", other, "--json"];
                let told = self.site.ask_site_of(host, &words);
                let value = told.and_then(|told| Ok(serde_json::from_str::<Value>(&told)?));
                let done = value.as_ref().is_ok_and(|value| is_so(value.get(0).unwrap_or(value)));
                last = Some(value.map_err(|error| format!("{error:#}")));
                !done
            });
            left.is_empty().then_some(())
        });
        level.with_context(|| {
            format!("accounts {left:?} are not as at site {other} within {patience:?}: {last:?}")
        })
    }
}

fn is_none(level: &Value, names: [&str; 2]) -> bool {
    names.iter().all(|name| level.get(name).and_then(Value::as_u64) == Some(0))
}
