//! Faults in which one site is restored from a backup, or loses its journals and indexes, while its peer
//! keeps serving.
//!
//! Invariants:
//! - Clients are blocked from the site, as an operator would block them, from before the peer has all its
//!   changes until it has recovered them. No acknowledged change may therefore be missing, and no UID may
//!   name two messages.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context as _;
use serde_json::Value;

use super::Lane;
use crate::history::Phase::{Begins, Ends, Once};
use crate::hosts::Number;
use crate::server::user;
use crate::wait;

/// Time allowed for the peer site to catch up. If another fault prevents that, the episode is skipped.
const LEVEL: Duration = Duration::from_secs(30);
/// Time allowed for a restored site to serve and catch up. It applies even if single links are cut, but not
/// while the sites are partitioned.
const RETURNED: Duration = Duration::from_secs(120);
/// A node waits 65 s for a missing journal before it declares it lost. The wait restarts whenever another
/// fault moves the account.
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

    /// Deletes a site's journals and indexes. It must recover from its message files and the peer site.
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
        // On a shared volume, a node does not accept data loss without an operator's command.
        for account in 0..site.accounts() {
            let words = ["account", "accept-loss", &user(account), "--yes"];
            let mut last = None;
            let accepted = wait::until(ACCEPTED, || {
                last = Some(site.ask_site_of(host, &words));
                last.as_ref().is_some_and(Result::is_ok).then_some(())
            });
            accepted.with_context(|| format!("accept-loss failed for account {account}: {last:?}"))?;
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
            .with_context(|| format!("the site of {} was restored from its backup", site.name(host)))
    }

    /// Kills the nodes, runs `act`, and restarts them.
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

    /// Waits until the site has caught up with its peer. The timeout restarts after a partition of the sites,
    /// which can last ten minutes.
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

    /// Waits until every account's `dsync plan` against the peer site satisfies `is_so`.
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
            format!("accounts {left:?} did not sync with site {other} within {patience:?}: {last:?}")
        })
    }
}

fn is_none(level: &Value, names: [&str; 2]) -> bool {
    names.iter().all(|name| level.get(name).and_then(Value::as_u64) == Some(0))
}
