//! What users and the operator must see while one node is unfit.
//!
//! Invariants:
//! - No other fault is active, and the fault is held until all checks are made.
//! - The node owns some of the [watch's users](super::visits) when the fault begins.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use serde_json::Value;

use super::Site;
use super::clients::NodeEndpoints;
use super::visits::{PACE, eventually};
use super::volume_watch::REGULARS;
use crate::hosts::HostNumber;
use crate::rng::SeedRng;
use crate::server::user;

/// The longest that a user may go without service through the other nodes.
const WAIT_MAX: Duration = Duration::from_secs(20);
const OWNED_USERS: usize = 2;

pub(crate) struct NodeWatch<'a> {
    site: &'a Site,
    pub(crate) host: HostNumber,
    /// Another node of its site, which gets the commands.
    console: HostNumber,
    others: Vec<NodeEndpoints>,
}

impl<'a> NodeWatch<'a> {
    /// Chooses a node of the first site, once two of them take accounts. If it votes, it leads in half of the episodes.
    pub(crate) fn begin(site: &'a Site, rng: &mut SeedRng) -> Result<Self> {
        let mut fit = eventually(|| fit_nodes(site)).context("before the fault")?;
        let host = fit.swap_remove(rng.index(fit.len()));
        let console = fit[0];

        let endpoints = site.arena.endpoints.iter().zip(1..);
        let others =
            endpoints.filter(|(node, number)| node.site == 0 && *number != host).map(|(node, _)| *node);
        let watch = Self { site, host, console, others: others.collect() };

        let node = host.to_string();
        for account in watch.users().take(OWNED_USERS) {
            eventually(|| site.admin(console, &["cluster", "move", &user(account), &node]))?;
            eventually(|| site.visit(&watch.others[0], account))?;
        }
        if rng.once_in(2) {
            eventually(|| match site.admin(console, &["cluster", "transfer-leader", &node]) {
                Err(error) if error.to_string().contains("does not vote") => Ok(()),
                transferred => transferred.map(drop),
            })?;
        }
        eventually(|| site.admin(console, &["check"])).context("before the fault")?;
        Ok(watch)
    }

    /// Call it as soon as the fault has begun. The verdict must contain `cause`.
    pub(crate) fn check_troubled(&self, cause: &str) -> Result<()> {
        self.beside_users(cause, || {
            eventually(|| self.check_aside())?;
            eventually(|| self.check_named(cause))
        })
    }

    /// Waits until the node serves each user again, and the verdict is well.
    pub(crate) fn check_rejoined(&self) -> Result<()> {
        let own =
            self.site.arena.endpoints.get(usize::from(self.host) - 1).context("the node serves nobody")?;
        self.users().try_for_each(|account| eventually(|| self.site.visit(own, account)))?;
        self.check_recovered()
    }

    /// Has the other nodes serve the users for as long as `work` takes, and limits their waits.
    pub(crate) fn beside_users(&self, cause: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let is_done = &AtomicBool::new(false);
        std::thread::scope(|scope| {
            let users: Vec<_> = self
                .users()
                .map(|account| scope.spawn(move || self.keep_visiting(account, is_done)))
                .collect();
            let noticed = work();
            is_done.store(true, Ordering::Release);

            let mut longest_wait = Duration::ZERO;
            for visits in users {
                longest_wait = longest_wait.max(visits.join().map_err(|_| anyhow!("a user panicked"))??);
            }
            testkit::time_limit(&format!("service while a node is unfit ({cause})"), longest_wait, WAIT_MAX);
            noticed
        })
    }

    pub(crate) fn check_recovered(&self) -> Result<()> {
        eventually(|| self.site.admin(self.console, &["check"]).map(drop)).context("after the fault")
    }

    fn users(&self) -> impl Iterator<Item = usize> + use<> {
        self.site.watched.clone().take(REGULARS)
    }

    /// Uses the other nodes in turn, each once more after `is_done`. Returns the longest wait for service.
    fn keep_visiting(&self, account: usize, is_done: &AtomicBool) -> Result<Duration> {
        let mut longest_wait = Duration::ZERO;
        loop {
            let is_last_round = is_done.load(Ordering::Acquire);
            for node in &self.others {
                let began = Instant::now();
                eventually(|| self.site.visit(node, account))?;
                longest_wait = longest_wait.max(began.elapsed());
                std::thread::sleep(2 * PACE);
            }
            if is_last_round {
                return Ok(longest_wait);
            }
        }
    }

    fn check_aside(&self) -> Result<()> {
        let members = members(self.site, self.console)?;
        let member =
            members.iter().find(|member| member["id"] == self.host).context("the node is no member")?;

        // A node behind a firewall cannot record its weight, nor can a leader whose state disk hangs. Each loses its lease instead.
        let has_cause = member["unreachable"].is_string() || member["unfit"].is_string();
        let has_lost_lease = member["session_live"] == false && has_cause;
        let is_aside =
            (member["weight"] == 0 || has_lost_lease) && member["buckets"] == 0 && member["role"] != "leader";
        ensure!(is_aside, "the node has not stepped aside: {member}");
        Ok(())
    }

    fn check_named(&self, cause: &str) -> Result<()> {
        let Err(verdict) = self.site.admin(self.console, &["check"]) else { bail!("the verdict is well") };
        let verdict = verdict.to_string();
        let node = format!("node {}", self.site.name(self.host));
        let is_named = verdict.split("; ").any(|problem| problem.contains(&node) && problem.contains(cause));
        ensure!(
            is_named && !verdict.contains("is cut off"),
            "the verdict does not blame {node} for {cause:?}: {verdict}"
        );
        Ok(())
    }
}

fn members(site: &Site, console: HostNumber) -> Result<Vec<Value>> {
    let mut status: Value = serde_json::from_str(&site.admin(console, &["cluster", "status", "--json"])?)?;
    Ok(serde_json::from_value(status["nodes"].take())?)
}

/// Fails unless there are two.
fn fit_nodes(site: &Site) -> Result<Vec<HostNumber>> {
    let mut members = members(site, 1)?;
    members.retain(|member| member["weight"] != 0 && member["ready"] == true);
    ensure!(members.len() >= 2, "only these nodes take accounts: {members:?}");
    members.iter().map(|member| Ok(serde_json::from_value(member["id"].clone())?)).collect()
}
