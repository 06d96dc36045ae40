//! What users and the operator must see before, during and after the fault of one volume.
//!
//! The watch has [users of its own](super::visits). Those on the troubled volume are its *victims*, and the others are *bystanders*. A *newcomer* is a victim who has never
//! had mail, so that a missing home looks normal.
//!
//! Invariants:
//! - No other fault is active, so any failure of a bystander's request is a violation.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use serde_json::Value;
use testkit::client::Failure;

use super::clients::NodeEndpoints;
use super::visits::{PACE, REQUEST_TIMEOUT, eventually};
use super::volumes::{Homes, VOLUMES, Volume};
use super::{Options, Site, uid_replies};
use crate::hosts::HostNumber;
use crate::server::user;

/// The users who get mail in every episode.
pub(super) const REGULARS: usize = 2 * VOLUMES;
const NEWCOMERS: usize = 8 * VOLUMES;
const NEWCOMER_TIMEOUT: Duration = Duration::from_secs(2);

/// The accounts that only the watches use: the regulars, and then the newcomers.
pub(super) fn accounts(options: &Options) -> Range<usize> {
    let first = uid_replies::accounts(options).end;
    match Homes::of(options) {
        Homes::OnRoot | Homes::Automounted => first..first + REGULARS,
        Homes::Spread => first..first + REGULARS + NEWCOMERS,
    }
}

pub(crate) struct VolumeWatch<'a> {
    site: &'a Site,
    volume: Volume,
    path: String,
    /// The node that gets the commands.
    console: HostNumber,
    nodes: Vec<NodeEndpoints>,
    bystanders: Vec<usize>,
    victims: Vec<usize>,
    /// A long run uses them up.
    newcomer: Option<usize>,
}

impl<'a> VolumeWatch<'a> {
    /// Waits until the site has recovered from earlier faults.
    pub(crate) fn begin(site: &'a Site, volume: Volume) -> Result<Self> {
        let regulars = site.watched.clone().take(REGULARS);
        let (victims, bystanders) = regulars.partition(|account| volume.has_home_of(*account));
        let is_unused = |account: usize| !site.homes.home(site.dir(), volume.site, account).exists();
        let mut newcomers = site.watched.clone().skip(REGULARS);

        let watch = Self {
            site,
            volume,
            path: volume.path(site.dir()).display().to_string(),
            console: site.nodes().find(|node| site.site_of(*node) == volume.site).context("no node")?,
            nodes: site.arena.endpoints.iter().filter(|node| node.site == volume.site).copied().collect(),
            bystanders,
            victims,
            newcomer: newcomers.find(|account| volume.has_home_of(*account) && is_unused(*account)),
        };
        watch.wait_served(watch.bystanders.iter().chain(&watch.victims)).context("before the fault")?;
        eventually(|| watch.check_well()).context("before the fault")?;
        Ok(watch)
    }

    /// Serves the bystanders for as long as `work` takes.
    pub(crate) fn beside_bystanders(&self, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let served = scope.spawn(|| {
                let visits = self.bystander_visits().cycle();
                for (node, account) in visits.take_while(|_| !is_done.load(Ordering::Acquire)) {
                    self.site.visit(node, account).context("bystander")?;
                    std::thread::sleep(PACE);
                }
                anyhow::Ok(())
            });

            let outcome = work();
            is_done.store(true, Ordering::Release);
            served.join().map_err(|_| anyhow!("a bystander panicked"))?.and(outcome)
        })
    }

    /// Call it as soon as the fault has begun, and hold the fault until it returns.
    pub(crate) fn check_troubled(&self) -> Result<()> {
        // The site has not noticed yet. The reply may take until the fault ends, and a full disk may still have room.
        if let Some(newcomer) = self.newcomer
            && let Err(failure) = self.site.deliver_unrecorded(&self.nodes[0], newcomer, NEWCOMER_TIMEOUT)
        {
            ensure!(is_deferral(&failure) || matches!(failure, Failure::Lost(_)), "a newcomer: {failure}");
        }

        eventually(|| self.check_reported())?;
        for node in &self.nodes {
            for account in self.victims.iter().chain(&self.newcomer) {
                let reply = self.site.deliver_unrecorded(node, *account, REQUEST_TIMEOUT);
                ensure!(
                    reply.as_ref().is_err_and(is_deferral),
                    "{} is not deferred: {reply:?}",
                    user(*account)
                );
            }
        }

        for node in self.hosts() {
            ensure!(self.site.node(node)?.is_ready(), "{} is not ready", self.site.name(node));
        }
        self.bystander_visits()
            .try_for_each(|(node, account)| self.site.visit(node, account))
            .context("bystander")
    }

    pub(crate) fn check_recovered(&self) -> Result<()> {
        self.wait_served(self.victims.iter().chain(&self.newcomer)).context("after the fault")?;
        eventually(|| self.check_well()).context("after the fault")
    }

    /// The hosts of the volume's site.
    pub(crate) fn hosts(&self) -> Vec<HostNumber> {
        self.site.nodes().filter(|node| self.site.site_of(*node) == self.volume.site).collect()
    }

    fn bystander_visits(&self) -> impl Iterator<Item = (&NodeEndpoints, usize)> + Clone {
        self.nodes.iter().flat_map(|node| self.bystanders.iter().map(move |account| (node, *account)))
    }

    fn wait_served<'b>(&self, accounts: impl Iterator<Item = &'b usize>) -> Result<()> {
        for account in accounts {
            self.nodes.iter().try_for_each(|node| eventually(|| self.site.visit(node, *account)))?;
        }
        Ok(())
    }

    fn check_well(&self) -> Result<()> {
        self.site.admin(self.console, &["check"])?;
        self.check_states(None)
    }

    fn check_reported(&self) -> Result<()> {
        let Err(verdict) = self.site.admin(self.console, &["check"]) else { bail!("the verdict is well") };
        // The path of a home does not count.
        let verdict = verdict.to_string();
        let is_named = verdict.split(&self.path).skip(1).any(|rest| !rest.starts_with('/'));
        ensure!(is_named, "the verdict does not name the volume: {verdict}");

        self.check_states(Some(&self.path))
    }

    /// Fails unless every node finds each volume but the troubled one in order.
    fn check_states(&self, troubled: Option<&str>) -> Result<()> {
        let listed: Value =
            serde_json::from_str(&self.site.admin(self.console, &["volume", "list", "--json"])?)?;
        let volumes = listed["volumes"].as_array().context("`roost volume list` has no volumes")?;
        ensure!(volumes.len() == VOLUMES, "the site does not list {VOLUMES} volumes: {listed}");

        for volume in volumes {
            let views = volume["nodes"].as_array().into_iter().flatten();
            let in_order = views.filter(|view| view["state"] == "ok").count();
            let expected = if volume["path"].as_str() == troubled { 0 } else { self.nodes.len() };
            ensure!(in_order == expected, "{in_order} nodes instead of {expected} report \"ok\": {volume}");
        }
        Ok(())
    }
}

/// Whether an MTA would try again (RFC 5321 §4.2.1).
fn is_deferral(failure: &Failure) -> bool {
    matches!(failure, Failure::Refused(reply) if reply.starts_with('4'))
}
