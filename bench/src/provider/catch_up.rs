//! A peer returns and catches up on many new accounts, with default settings, while the healthy site takes mail.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use jepsen::server::{Server, resident_kib};

use super::many_accounts::wait_until_agreed;
use super::nodes::{Deployment, DeploymentKind};
use super::{ACCOUNTS, deliver};
use crate::isolation::p99_ms;
use crate::mail::message;

pub(crate) const NAME: &str = "catch-up";
pub(crate) const ABOUT: &str =
    "a peer catches up on 100,000 accounts; fails if a delivery is deferred or a lease is lost";
const DELIVERY_INTERVAL: Duration = Duration::from_millis(500);

/// What the sites show during the catch-up.
#[derive(Default)]
struct Samples {
    deliveries: Vec<Duration>,
    deferred: usize,
    sender_mib_max: u64,
    receiver_mib_max: u64,
}

pub(crate) fn measure(place: &Path, accounts: Option<u64>) -> Result<()> {
    let accounts = accounts.map_or(Ok(ACCOUNTS), usize::try_from)?;
    let mut deployment = Deployment::start(place, DeploymentKind::TwoAdjacentSites, accounts)?;
    deployment.without_remote(|deployment| deliver(deployment, &Vec::from_iter(0..accounts), 0).map(drop))?;
    let before_mib = resident_mib(deployment.node(0))?;

    let began = Instant::now();
    let Samples { deliveries, deferred, sender_mib_max, receiver_mib_max } =
        sample_until_agreed(&deployment)?;
    let seconds = began.elapsed().as_secs();
    let logs = deployment.all_nodes().iter().map(|node| node.log());
    let lost_leases: usize = logs.map(|log| log.matches("the session expired").count()).sum();

    println!(
        "| Accounts | Catch-up, s | Deliveries | Deferred | p99, ms | Lost leases | Sender before, MiB | Sender, most, MiB | Receiver, most, MiB |\n|{}",
        "--:|".repeat(9)
    );
    let count = deliveries.len();
    let p99 = p99_ms(deliveries);
    println!(
        "| {accounts} | {seconds} | {count} | {deferred} | {p99:.0} | {lost_leases} | {before_mib} | {sender_mib_max} | {receiver_mib_max} |"
    );

    let last = deployment.remote().context("no second site")?.imap(accounts - 1)?.select("INBOX")?;
    ensure!(last.exists > 0, "the sites agree, but the peer lacks mail");
    ensure!(deferred == 0 && lost_leases == 0, "the catch-up has disturbed the service");
    Ok(())
}

fn sample_until_agreed(deployment: &Deployment) -> Result<Samples> {
    std::thread::scope(|scope| {
        let agreeing = scope.spawn(|| wait_until_agreed(deployment));
        let mut samples = Samples::default();
        while !agreeing.is_finished() {
            let text = message(samples.deliveries.len() as u64);
            let began = Instant::now();
            samples.deferred += usize::from(deployment.node(0).deliver(0, &text).is_err());
            samples.deliveries.push(began.elapsed());

            let receiver = deployment.remote().context("no second site")?;
            samples.sender_mib_max = samples.sender_mib_max.max(resident_mib(deployment.node(0))?);
            samples.receiver_mib_max = samples.receiver_mib_max.max(resident_mib(receiver)?);
            std::thread::sleep(DELIVERY_INTERVAL);
        }

        agreeing.join().ok().context("a thread panicked")??;
        Ok(samples)
    })
}

fn resident_mib(node: &Server) -> Result<u64> {
    Ok(resident_kib(node.pid().context("not started")?)? >> 10)
}
