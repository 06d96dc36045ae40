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
use testkit::wait;

use super::Lane;
use crate::history::Phase::{Begins, Ends, Once};
use crate::hosts::HostNumber;
use crate::server::user;

/// Time allowed for the peer site to catch up. If another fault prevents that, the episode is skipped.
const PEER_SYNC_TIMEOUT: Duration = Duration::from_secs(30);
/// Time allowed for a restored site to serve and catch up. It applies even if single links are cut, but not
/// while the sites are partitioned.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
/// A node waits 65 s for a missing journal before it declares it lost. The wait restarts whenever another
/// fault moves the account.
const ACCEPT_LOSS_TIMEOUT: Duration = Duration::from_secs(400);

impl Lane<'_> {
    pub(super) fn restore_backup(&mut self) -> anyhow::Result<()> {
        let (site, host) = (self.site, self.random_host());
        let nodes: Vec<HostNumber> = site.nodes().filter(|other| site.same_site(*other, host)).collect();
        let _excused = nodes.iter().map(|node| site.allow_exit(*node)).collect::<anyhow::Result<Vec<_>>>()?;
        self.while_down(&nodes, "back-up", || site.back_up(host))?;
        self.sleep_between(5_000, 30_000);
        site.fault("closed", &nodes, Begins);
        site.network.set_client_ports(&nodes, false)?;
        let done = self.restore_disks(&nodes);
        site.network.set_client_ports(&nodes, true)?;
        site.fault("closed", &nodes, Ends);
        done
    }

    /// Deletes a site's journals and indexes. It must recover from its message files and the peer site.
    pub(super) fn unindexed(&mut self) -> anyhow::Result<()> {
        let (site, host) = (self.site, self.random_host());
        let nodes: Vec<HostNumber> = site.nodes().filter(|other| site.same_site(*other, host)).collect();
        let _excused = nodes.iter().map(|node| site.allow_exit(*node)).collect::<anyhow::Result<Vec<_>>>()?;
        site.fault("closed", &nodes, Begins);
        site.network.set_client_ports(&nodes, false)?;
        let done = self.lose_indexes(&nodes);
        site.network.set_client_ports(&nodes, true)?;
        site.fault("closed", &nodes, Ends);
        done
    }

    fn lose_indexes(&mut self, nodes: &[HostNumber]) -> anyhow::Result<()> {
        let (site, host) = (self.site, nodes.first().copied().context("no node")?);
        let lacks_nothing = |level: &Value| all_zero(level, ["to_send", "awaited_there"]);
        if let Err(why) = self.wait_for_plans(host, PEER_SYNC_TIMEOUT, lacks_nothing) {
            site.fault(&format!("indexes stay: {why:#}"), nodes, Once);
            self.is_skipped = true;
            return Ok(());
        }
        self.while_down(nodes, "unindexed", || site.delete_indexes(host))?;
        // On a shared volume, a node does not accept data loss without an operator's command.
        for account in 0..site.accounts() {
            let words = ["account", "accept-loss", &user(account), "--yes"];
            let mut last = None;
            let accepted = wait::until(ACCEPT_LOSS_TIMEOUT, || {
                last = Some(site.admin_in_site(host, &words));
                last.as_ref().is_some_and(Result::is_ok).then_some(())
            });
            accepted.with_context(|| format!("accept-loss failed for account {account}: {last:?}"))?;
        }
        self.wait_caught_up(host)
            .with_context(|| format!("the site of {} had lost its indexes", site.name(host)))
    }

    fn restore_disks(&mut self, nodes: &[HostNumber]) -> anyhow::Result<()> {
        let (site, host) = (self.site, nodes.first().copied().context("no node")?);
        let lacks_nothing = |level: &Value| all_zero(level, ["to_send", "awaited_there"]);
        if let Err(why) = self.wait_for_plans(host, PEER_SYNC_TIMEOUT, lacks_nothing) {
            site.fault(&format!("not put back: {why:#}"), nodes, Once);
            self.is_skipped = true;
            return Ok(());
        }
        self.while_down(nodes, "put-back", || site.restore_backup(host))?;
        self.wait_caught_up(host)
            .with_context(|| format!("the site of {} was restored from its backup", site.name(host)))
    }

    /// Kills the nodes, runs `act`, and restarts them.
    fn while_down(
        &self,
        nodes: &[HostNumber],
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
    fn wait_caught_up(&self, host: HostNumber) -> anyhow::Result<()> {
        loop {
            let partings = self.partings.load(Ordering::Acquire);
            let level = self.wait_for_plans(host, RECOVERY_TIMEOUT, |level| {
                all_zero(level, ["to_receive", "awaited_here"])
            });
            let were_together =
                partings.is_multiple_of(2) && partings == self.partings.load(Ordering::Acquire);
            if level.is_ok() || were_together {
                return level;
            }
        }
    }

    /// Waits until every account's `dsync plan` against each peer site satisfies `is_so`.
    fn wait_for_plans(
        &self,
        host: HostNumber,
        timeout: Duration,
        is_so: impl Fn(&Value) -> bool,
    ) -> anyhow::Result<()> {
        let peers = self.site.peer_sites(host);
        peers.iter().try_for_each(|other| self.wait_for_plans_with(host, other, timeout, &is_so))
    }

    fn wait_for_plans_with(
        &self,
        host: HostNumber,
        other: &str,
        timeout: Duration,
        is_so: impl Fn(&Value) -> bool,
    ) -> anyhow::Result<()> {
        let mut left: Vec<usize> = (0..self.site.accounts()).collect();
        let mut last = None;
        let level = wait::until(timeout, || {
            left.retain(|account| {
                let words = ["dsync", "plan", &user(*account), "--with", other, "--json"];
                let output = self.site.admin_in_site(host, &words);
                let value = output.and_then(|output| Ok(serde_json::from_str::<Value>(&output)?));
                let done = value.as_ref().is_ok_and(|value| is_so(value.get(0).unwrap_or(value)));
                last = Some(value.map_err(|error| format!("{error:#}")));
                !done
            });
            left.is_empty().then_some(())
        });
        level.with_context(|| {
            format!("accounts {left:?} did not sync with site {other} within {timeout:?}: {last:?}")
        })
    }
}

fn all_zero(level: &Value, names: [&str; 2]) -> bool {
    names.iter().all(|name| level.get(name).and_then(Value::as_u64) == Some(0))
}
