//! A provider's day: skewed deliveries through Sieve and quota, polling phones, and idle sessions.
//!
//! Roost is compared with itself, at two numbers of accounts and in three deployments. The day is compressed:
//! clients do not pause, and deliveries and polls run one after the other so that their costs can be told apart.

pub(crate) mod catch_up;
pub(crate) mod large_pair;
mod link;
pub(crate) mod many_accounts;
pub(crate) mod mixed_hour;
mod nodes;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use jepsen::server::{raise_file_limit, user};
use testkit::client::in_parallel;
use testkit::wait;

use self::nodes::{Deployment, DeploymentKind};
use crate::isolation::p99_ms;
use crate::mail::message_of_size;
use crate::subject::run_command;
use crate::tls::POLL;

pub(crate) const NAME: &str = "provider";
pub(crate) const ABOUT: &str =
    "a provider's day on one node, three nodes and two sites; provider-1, -3, -sites or -link runs a part";
const ACCOUNTS: usize = 100_000;
const CLIENTS: usize = 4;
const MESSAGE_BYTES: usize = 6000;
const TIME_LIMIT: Duration = Duration::from_secs(1800);

/// `accounts` scales down all counts.
pub(crate) fn measure(place: &Path, only: &str, accounts: Option<u64>) -> Result<()> {
    raise_file_limit()?;
    let most = accounts.map_or(ACCOUNTS, |accounts| ACCOUNTS.min(accounts as usize)).max(100);
    let kinds = [
        ("provider-1", DeploymentKind::OneNode),
        ("provider-3", DeploymentKind::ThreeNodes),
        ("provider-sites", DeploymentKind::TwoSites),
    ];
    println!(
        "| Deployment | Accounts | Used | Delivery: CPU, ms | p99, ms | Poll: CPU, ms | p99, ms | Memory, MiB | Stop, s |"
    );
    println!("|---|--:|--:|--:|--:|--:|--:|--:|--:|");
    for (name, kind) in kinds.into_iter().filter(|(name, _)| name.starts_with(only)) {
        for accounts in [most / 10, most] {
            let mut deployment = Deployment::start(place, kind, accounts)?;
            println!("| {name} | {accounts} | {} |", day(&mut deployment, accounts, most / 10)?);
        }
    }
    if "provider-link".starts_with(only) {
        replication(&Deployment::start(place, DeploymentKind::TwoSites, 2)?, most / 100)?;
    }
    Ok(())
}

/// The account of an operation. An account's share is inversely proportional to its rank (Zipf's law).
fn skewed(operation: usize, accounts: usize) -> usize {
    const GOLDEN_RATIO: f64 = 1.618_033_988_749_895;
    (accounts as f64).powf((operation as f64 * GOLDEN_RATIO).fract()) as usize - 1
}

fn deliver(deployment: &Deployment, accounts: &[usize], first_message: usize) -> Result<Vec<Duration>> {
    by_clients(|client| {
        let mut connections =
            deployment.site().iter().map(|node| node.lmtp()).collect::<Result<Vec<_>, _>>()?;
        let each = |number: usize| {
            let (text, start) =
                (message_of_size((first_message + number) as u64, MESSAGE_BYTES), Instant::now());
            let lmtp = &mut connections[number % deployment.site().len()];
            lmtp.deliver("list@example.net", &[&user(accounts[number])], &text)?.pop().transpose()?;
            Ok(start.elapsed())
        };
        (client..accounts.len()).step_by(CLIENTS).map(each).collect()
    })
}

fn poll(deployment: &Deployment, accounts: &[usize]) -> Result<Vec<Duration>> {
    let each = |number: usize| {
        let (start, mut imap) = (Instant::now(), deployment.node(number).imap(accounts[number])?);
        for command in POLL {
            run_command(&mut imap, command)?;
        }
        Ok(start.elapsed())
    };
    by_clients(|client| (client..accounts.len()).step_by(CLIENTS).map(each).collect())
}

fn by_clients(work: impl Fn(usize) -> Result<Vec<Duration>> + Sync) -> Result<Vec<Duration>> {
    Ok(in_parallel(CLIENTS, |client| Ok(work(client)))
        .into_iter()
        .map(|times| times?)
        .collect::<Result<Vec<_>>>()?
        .concat())
}

/// Runs `count` idle sessions, deliveries and polls. Returns the cells of a table row.
fn day(deployment: &mut Deployment, accounts: usize, count: usize) -> Result<String> {
    const IDLE_PER_USER: usize = 10;
    let chosen: Vec<usize> = (0..2 * count).map(|operation| skewed(operation, accounts)).collect();
    let idle: Vec<usize> =
        (0..count).map(|number| number / IDLE_PER_USER * (accounts / count) * IDLE_PER_USER).collect();
    // Only the accounts that the day uses are created. The others are just in the user database.
    let mut used = [&chosen[..], &idle].concat();
    used.sort_unstable();
    used.dedup();
    // A new account waits for the other site, so many are created at a time.
    let parts: Vec<_> = used.chunks(used.len().div_ceil(16)).collect();
    in_parallel(parts.len(), |part| Ok(deliver(deployment, parts[part], 0)))
        .into_iter()
        .try_for_each(|done| done?.map(drop))?;
    deployment.wait_for_replicas(&used, 1)?;
    deployment.stop()?;
    deployment.restart()?;

    let mut sessions = Vec::new();
    for (number, account) in idle.into_iter().enumerate() {
        let mut imap = deployment.node(number).imap(account)?;
        run_command(&mut imap, "SELECT INBOX")?;
        imap.idle()?;
        sessions.push(imap);
    }
    let cells = |work: &dyn Fn() -> Result<Vec<Duration>>| {
        let (before, times) = (deployment.processor_time()?, work()?);
        let each = (deployment.processor_time()? - before).as_secs_f64() * 1000.0 / count as f64;
        anyhow::Ok(format!("{each:.2} | {:.1}", p99_ms(times)))
    };
    let deliveries = cells(&|| deliver(deployment, &chosen[..count], used.len()))?;
    let polls = cells(&|| poll(deployment, &chosen[count..]))?;
    let (memory, start) = (deployment.resident_mib()?, Instant::now());
    drop(sessions);
    deployment.stop()?;
    Ok(format!("{} | {deliveries} | {polls} | {memory} | {:.1}", used.len(), start.elapsed().as_secs_f64()))
}

/// Measures the delay of single messages, and the speed of an account's first copy.
fn replication(deployment: &Deployment, count: usize) -> Result<()> {
    const COPIED_BYTES: usize = 100_000;
    let (here, there) = (deployment.node(0), deployment.remote().context("no second site")?);
    here.deliver(0, &message_of_size(0, MESSAGE_BYTES))?;
    deployment.wait_for_replicas(&[0], 1)?;
    let (mut imap, mut lmtp, mut delays) = (there.imap(0)?, here.lmtp()?, Vec::new());
    imap.select("INBOX")?;
    imap.idle()?;
    for number in 1..=count.div_ceil(4) as u64 {
        lmtp.deliver("list@example.net", &[&user(0)], &message_of_size(number, MESSAGE_BYTES))?
            .pop()
            .transpose()?;
        let start = Instant::now();
        while !imap.wire().line()?.trim_ascii_end().ends_with(b"EXISTS") {}
        delays.push(start.elapsed().saturating_sub(link::DELAY));
    }
    delays.sort();
    let median = delays[delays.len() / 2].as_secs_f64() * 1000.0;
    println!(
        "\nReplication adds {median:.1} ms to the link's delay at the median, and {:.1} ms at p99.",
        p99_ms(delays)
    );

    deployment.run_remote("replication pause a")?;
    (0..count as u64).try_for_each(|number| here.deliver(1, &message_of_size(number, COPIED_BYTES)))?;
    deployment.run_remote("replication resume a")?;
    let start = Instant::now();
    deployment.wait_for_replicas(&[1], count)?;
    let share = (count * COPIED_BYTES) as f64 / start.elapsed().as_secs_f64() / link::BYTES_PER_SECOND;
    println!("A first copy of {count} messages of 100 KB fills {:.0} % of the link.", share * 100.0);
    Ok(())
}

impl Deployment {
    /// Waits until the other site, if there is one, has this many message files for each account.
    fn wait_for_replicas(&self, accounts: &[usize], messages: usize) -> Result<()> {
        let Some(remote) = self.remote() else { return Ok(()) };
        let files = |account: usize, part: &str| {
            std::fs::read_dir(remote.account_dir(account).join(part)).map_or(0, Iterator::count)
        };
        accounts.iter().try_for_each(|&account| {
            let has_all = || files(account, "Maildir/new") + files(account, "Maildir/cur") >= messages;
            wait::promptly(TIME_LIMIT, || has_all().then_some(()))
                .context("the other site did not get the mail")
        })
    }
}
