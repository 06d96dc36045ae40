//! What accounts cost a pair of sites while nobody uses them, and how soon a new pair is well.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use jepsen::server::{Server, processor_time, resident_kib};
use testkit::wait;

use super::many_accounts::wait_until_agreed;
use super::nodes::{Deployment, DeploymentKind, run_at};
use super::{TIME_LIMIT, deliver};

pub(crate) const NAME: &str = "idle-pair";
pub(crate) const ABOUT: &str =
    "a new pair's start, then idle CPU and a scrape at two sizes, also while the peer is down";
/// The larger number of users. A tenth of them has mail.
const USERS: u64 = 20_000;
/// An account rests after about five minutes, but its stream ends sooner.
const SETTLING: Duration = Duration::from_secs(35);
const IDLE: Duration = Duration::from_secs(10);
const SCRAPES: u32 = 20;

pub(crate) fn measure(place: &Path, users: Option<u64>) -> Result<()> {
    let users = usize::try_from(users.unwrap_or(USERS))?;
    println!(
        "| Users | With mail | New pair is well, s | Idle, CPU ms a second | Scrape, CPU ms | Peer down: idle | Scrape | \
         After a restart: MiB |\n|{}",
        "--:|".repeat(8)
    );

    for users in [users / 10, users] {
        let mut deployment = Deployment::start(place, DeploymentKind::TwoAdjacentSites, users)?;
        let began = Instant::now();
        let is_well = || run_at(deployment.node(0), "check").ok();
        wait_until_agreed(&deployment)?;
        wait::until(TIME_LIMIT, is_well).context("the new pair is not well")?;
        let well_s = began.elapsed().as_secs_f64();

        let accounts: Vec<usize> = (0..users / 10).collect();
        deliver(&deployment, &accounts, 0)?;
        wait_until_agreed(&deployment)?;
        let up = idle_costs(deployment.node(0))?;

        let mut down = String::new();
        deployment.without_remote(|deployment| {
            deliver(deployment, &accounts, accounts.len())?;
            idle_costs(deployment.node(0)).map(|costs| down = costs)
        })?;

        wait_until_agreed(&deployment)?;
        deployment.stop()?;
        deployment.restart()?;
        wait_until_agreed(&deployment)?;
        let resident_mib = resident_kib(deployment.node(0).pid().context("not started")?)? >> 10;
        println!("| {users} | {} | {well_s:.1} | {up} | {down} | {resident_mib} |", accounts.len());
    }
    Ok(())
}

/// Returns two cells of the table.
fn idle_costs(node: &Server) -> Result<String> {
    let pid = node.pid().context("not started")?;
    let cost_ms = |work: &dyn Fn() -> Result<()>| {
        let before = processor_time(pid)?;
        work()?;
        anyhow::Ok(processor_time(pid)?.saturating_sub(before).as_secs_f64() * 1000.0)
    };

    std::thread::sleep(SETTLING);
    let idle = cost_ms(&|| {
        std::thread::sleep(IDLE);
        Ok(())
    })?;
    let scrape = |_| testkit::http::get(node.ports().admin_http, "/metrics", None, TIME_LIMIT).map(drop);
    let scrapes = cost_ms(&|| Ok((0..SCRAPES).try_for_each(scrape)?))?;
    Ok(format!("{:.1} | {:.1}", idle / IDLE.as_secs_f64(), scrapes / f64::from(SCRAPES)))
}
