//! Memory, descriptors, a stop, a restart and a report of usage, when all accounts exist on disk and have just had mail.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use jepsen::server::{Server, open_files, resident_kib};
use serde_json::Value;
use testkit::wait;

use super::nodes::{Deployment, DeploymentKind, run_at};
use super::{ACCOUNTS, TIME_LIMIT, deliver};

pub(crate) const NAME: &str = "many-accounts";
pub(crate) const ABOUT: &str = "memory, descriptors, a stop, a restart and a report of usage with 100,000 accounts on disk; many-accounts-1 or -sites runs a part";
/// Small enough for the accounts to exceed it.
const ACCOUNT_MEMORY: &str = "1G";
/// The metrics include a health check, whose cost grows with the accounts, so they are read rarely.
const ACCOUNTS_PER_SAMPLE: usize = 10_000;
const STATUS_PAUSE: Duration = Duration::from_millis(500);

pub(crate) fn measure(place: &Path, only: &str, accounts: Option<u64>) -> Result<()> {
    let accounts = accounts.map_or(Ok(ACCOUNTS), usize::try_from)?;
    println!(
        "| Deployment | Accounts | Open, most | Estimate, most, MiB | Resident, most, MiB | Descriptors, most | \
         Stop, s | Sites agree, s | Opened for that | Usage of all, s | Idle wakeups a second |\n|---|{}",
        "--:|".repeat(10)
    );

    let kinds = [
        ("many-accounts-1", DeploymentKind::OneNode),
        ("many-accounts-sites", DeploymentKind::TwoAdjacentSites),
    ];
    for (name, kind) in kinds.into_iter().filter(|(name, _)| name.starts_with(only)) {
        let mut deployment = Deployment::start(place, kind, accounts)?;
        deployment.stop()?;
        for node in deployment.all_nodes() {
            node.machine().set_keys(&format!("[limits]\naccount_memory = '{ACCOUNT_MEMORY}'"))?;
        }
        deployment.restart()?;

        let Peaks { open, estimate_mib, resident_mib, descriptors } = fill(&deployment, accounts)?;
        let restart = restart(&mut deployment, accounts)?;
        println!(
            "| {name} | {accounts} | {open} | {estimate_mib} | {resident_mib} | {descriptors} | {restart} |"
        );
    }
    Ok(())
}

/// The highest values at the first node.
#[derive(Default)]
struct Peaks {
    open: u64,
    estimate_mib: u64,
    resident_mib: u64,
    descriptors: usize,
}

impl Peaks {
    fn sample(&mut self, node: &Server) -> Result<()> {
        let pid = node.pid().context("not started")?;
        self.open = self.open.max(metric(node, "roost_accounts_owned")?);
        self.estimate_mib = self.estimate_mib.max(metric(node, "roost_accounts_memory_bytes")? >> 20);
        self.resident_mib = self.resident_mib.max(resident_kib(pid)? >> 10);
        self.descriptors = self.descriptors.max(open_files(pid)?);
        Ok(())
    }
}

/// Delivers one message to each account.
fn fill(deployment: &Deployment, accounts: usize) -> Result<Peaks> {
    let all: Vec<usize> = (0..accounts).collect();
    let mut peaks = Peaks::default();
    for some in all.chunks(ACCOUNTS_PER_SAMPLE) {
        deliver(deployment, some, 0)?;
        peaks.sample(deployment.node(0))?;
    }

    wait_until_agreed(deployment)?;
    peaks.sample(deployment.node(0)).map(|()| peaks)
}

/// Returns the last cells of a table row.
fn restart(deployment: &mut Deployment, accounts: usize) -> Result<String> {
    let began = Instant::now();
    deployment.stop()?;
    let stop_s = began.elapsed().as_secs_f64();

    let began = Instant::now();
    deployment.restart()?;
    wait_until_agreed(deployment)?;
    let agree_s = began.elapsed().as_secs_f64();

    let opened = deployment.all_nodes().iter().map(|node| metric(node, "roost_accounts_opened_total"));
    let opened = opened.sum::<Result<u64>>()?;
    let usage_s = time_usage(deployment.node(0), accounts)?.as_secs_f64();
    Ok(format!(
        "{stop_s:.1} | {agree_s:.1} | {opened} | {usage_s:.2} | {}",
        idle_wakeups(deployment.node(0))?
    ))
}

/// The first report after a start, when all accounts are closed and have one message each.
fn time_usage(node: &Server, accounts: usize) -> Result<Duration> {
    let began = Instant::now();
    let sums: Value = serde_json::from_slice(&run_at(node, "quota get -A --by domain --json")?)?;
    let took = began.elapsed();

    ensure!(sums[0]["messages"] == accounts, "the report is wrong: {sums}");
    Ok(took)
}

pub(super) fn wait_until_agreed(deployment: &Deployment) -> Result<()> {
    if deployment.remote().is_none() {
        return Ok(());
    }

    let has_agreed = |node: &Server| {
        let status: Value = serde_json::from_slice(&run_at(node, "replication status --json").ok()?).ok()?;
        let peer = &status[0]["sites"][0];
        (peer["up"] == true && peer["looked"]["all"] == true && peer["behind"][0].is_null()).then_some(())
    };
    deployment.all_nodes().iter().try_for_each(|node| {
        let agreed = wait::until(TIME_LIMIT, || {
            has_agreed(node).or_else(|| {
                std::thread::sleep(STATUS_PAUSE);
                None
            })
        });
        agreed.context("the sites do not agree")
    })
}

pub(super) fn metric(node: &Server, name: &str) -> Result<u64> {
    let page = testkit::http::get(node.ports().admin_http, "/metrics", None, TIME_LIMIT)?;
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value.with_context(|| format!("no metric {name}"))?.parse()?)
}

/// How often the node's threads go to sleep in a second without clients.
fn idle_wakeups(node: &Server) -> Result<u64> {
    const SECONDS: u64 = 5;
    let so_far = || {
        let mut switches = 0;
        for thread in fs::read_dir(format!("/proc/{}/task", node.pid().context("not started")?))? {
            let status = fs::read_to_string(thread?.path().join("status")).unwrap_or_default();
            let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
            switches += count.map_or(Ok(0), |count| count.trim().parse::<u64>())?;
        }
        anyhow::Ok(switches)
    };

    // The threads of the start end when they have been unused for ten seconds.
    std::thread::sleep(Duration::from_secs(15));
    let before = so_far()?;
    std::thread::sleep(Duration::from_secs(SECONDS));
    Ok(so_far()?.saturating_sub(before) / SECONDS)
}
