//! Measures failover time: from an owner's death or an account's move to the next delivery acknowledged
//! through a surviving node. Other users deliver and read all the while, and the owner leads in every second round.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum};
use testkit::wait;

use super::visits::eventually;
use super::{Options, Site, SiteWorkload, commands};
use crate::hosts::HostNumber;
use crate::rng::SeedRng;
use crate::server::user;

/// A delivery that takes longer than this fails the test.
const TIMEOUT: Duration = Duration::from_secs(60);
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How many of the owner's users are measured in a round.
const MEASURED_USERS: usize = 3;

/// The cause of an ownership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum TakeoverScenario {
    /// Kill the owner and leave it down
    Dead,
    /// Kill the owner and restart it immediately
    Restarted,
    /// Kill the owner and declare it dead immediately
    Declared,
    /// Move the account from a running owner to another node
    Moved,
}

impl TakeoverScenario {
    /// The `roost cluster` subcommand that this scenario needs.
    fn command(self) -> Option<&'static str> {
        match self {
            Self::Dead | Self::Restarted => None,
            Self::Declared => Some("declare-dead"),
            Self::Moved => Some("move"),
        }
    }

    /// The target for the 99th percentile.
    fn p99_target(self) -> Duration {
        match self {
            Self::Dead | Self::Restarted | Self::Declared => Duration::from_millis(1_500),
            Self::Moved => Duration::from_millis(300),
        }
    }
}

#[derive(Args, Clone, Debug)]
pub struct TakeoverArgs {
    /// Repeat each scenario this many times
    #[arg(long, default_value_t = 100)]
    pub rounds: u64,
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = TakeoverScenario::value_variants().to_vec())]
    pub ways: Vec<TakeoverScenario>,
    /// Set `cluster.lease`, in seconds
    #[arg(long, value_parser = super::lease_seconds, default_value = "5s")]
    pub lease: u64,
    /// Put load on this many accounts
    #[arg(long, default_value_t = 12)]
    pub accounts: usize,
}

/// Runs the measurements and returns a Markdown table. Must run inside the private namespaces.
pub fn run(measured: &TakeoverArgs) -> anyhow::Result<String> {
    let site = Site::start(&Options::without_faults(measured.seed, measured.lease, measured.accounts))?;
    std::thread::scope(|scope| {
        site.arena.spawn(scope, measured.seed, &[SiteWorkload::Deliver, SiteWorkload::Uid]);
        let table = measure(&site, measured);
        site.arena.stop();
        table
    })
}

fn measure(site: &Site, measured: &TakeoverArgs) -> anyhow::Result<String> {
    let mut rng = SeedRng::substream(measured.seed, 3);
    let mut table = "| how the owner goes | rounds | deliveries | p50 | p99 | max | goal for p99 |\n\
                     |---|---|---|---|---|---|---|\n"
        .to_owned();
    for scenario in &measured.ways {
        let name = scenario.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default();
        if let Some(command) = scenario.command().filter(|command| !commands::has_cluster_command(command)) {
            writeln!(table, "| {name} | SKIPPED: no `roost cluster {command}` here |||||")?;
            continue;
        }
        let mut times = Vec::new();
        for round in 0..measured.rounds {
            times.extend(site.measure_takeover(*scenario, round, &mut rng)?);
        }
        times.sort_unstable();
        let at = |hundredths: usize| {
            let place = (times.len() * hundredths).div_ceil(100).saturating_sub(1);
            times.get(place).copied().unwrap_or_default().as_secs_f64() * 1_000.0
        };
        let promised = scenario.p99_target().as_millis();
        let (rounds, count) = (measured.rounds, times.len());
        let (p50, p99, max) = (at(50), at(99), at(100));
        writeln!(
            table,
            "| {name} | {rounds} | {count} | {p50:.0} ms | {p99:.0} ms | {max:.0} ms | {promised} ms |"
        )?;
    }
    Ok(table)
}

impl Site {
    /// Runs the scenario on one owner. Returns the failover time of each affected account.
    fn measure_takeover(
        &self,
        scenario: TakeoverScenario,
        round: u64,
        rng: &mut SeedRng,
    ) -> anyhow::Result<Vec<Duration>> {
        self.wait_ready(READY_TIMEOUT)?;
        let leader = eventually(|| self.leader())?;
        let followers: Vec<HostNumber> = self.nodes().filter(|node| *node != leader).collect();
        let owner = if round.is_multiple_of(2) { leader } else { followers[rng.index(followers.len())] };
        let others: Vec<HostNumber> = self.nodes().filter(|node| *node != owner).collect();
        let through = others[rng.index(others.len())];

        let count = if scenario == TakeoverScenario::Moved { 1 } else { MEASURED_USERS };
        let owned: Vec<usize> = self.watched.clone().take(count).collect();
        for account in &owned {
            eventually(|| self.admin(through, &["cluster", "move", &user(*account), &owner.to_string()]))?;
            self.deliver(through, *account)?;
        }

        // The rounds would pass for a crash loop.
        let state = self.node(owner)?.state();
        self.node(owner)?.shell(&format!("rm -f {}", state.join("short-runs").display()))?;

        // Start at a random point between two renewals of the owner's session.
        std::thread::sleep(Duration::from_millis(rng.below(2_000)));
        let started = Instant::now();
        match scenario {
            TakeoverScenario::Dead | TakeoverScenario::Declared => self.take_down(owner, "takeover")?,
            TakeoverScenario::Restarted => {
                self.take_down(owner, "takeover")?;
                self.bring_up(owner, "takeover")?;
            }
            TakeoverScenario::Moved => {}
        }
        let times = std::thread::scope(|scope| -> anyhow::Result<Vec<Duration>> {
            let commanded = scope.spawn(|| match scenario {
                TakeoverScenario::Dead | TakeoverScenario::Restarted => Ok(()),
                TakeoverScenario::Declared => self
                    .admin(through, &["cluster", "declare-dead", "--yes-it-is-dead", &owner.to_string()])
                    .map(drop),
                TakeoverScenario::Moved => {
                    let account = owned.first().copied().unwrap_or(0);
                    self.admin(through, &["cluster", "move", &user(account), &through.to_string()]).map(drop)
                }
            });
            let each: Vec<_> = owned
                .iter()
                .map(|account| {
                    scope.spawn(move || {
                        self.deliver(through, *account)?;
                        Ok(started.elapsed())
                    })
                })
                .collect();
            let times = each.into_iter().map(|one| one.join().unwrap_or_else(|_| Ok(TIMEOUT))).collect();
            commanded.join().unwrap_or(Ok(()))?;
            times
        });
        if !self.node(owner)?.is_running() {
            self.bring_up(owner, "takeover")?;
        }
        times
    }

    fn leader(&self) -> anyhow::Result<HostNumber> {
        let status: serde_json::Value =
            serde_json::from_str(&self.admin(1, &["cluster", "status", "--json"])?)?;
        Ok(serde_json::from_value(status["leader"].clone())?)
    }

    /// Retries a delivery until it is acknowledged or times out.
    fn deliver(&self, through: HostNumber, account: usize) -> anyhow::Result<()> {
        let endpoints = self.arena.endpoints.get(usize::from(through) - 1).context("no such node")?;
        let delivered = wait::promptly(TIMEOUT, || self.deliver_unrecorded(endpoints, account, TIMEOUT).ok());
        ensure!(delivered.is_some(), "{} got no mail through a{through} within {TIMEOUT:?}", user(account));
        Ok(())
    }
}
