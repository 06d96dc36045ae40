//! What accounts cost a pair of sites while nobody uses them: a start, idle time, commands, and a cut of the link.
//!
//! All users are in the passwd-file and in both catalogs, and a tenth of them has mail. Costs are those of the first
//! site's node.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use catalog::{AccountRecord, Catalog, Entry};
use jepsen::server::{Server, processor_time, resident_kib, user};
use model::user::UserName;
use nfs_compat::DiskFs;
use testkit::proxy::Proxy;
use testkit::wait;

use super::many_accounts::{metric, wait_until_agreed};
use super::nodes::{Deployment, DeploymentKind, run_at};
use super::{TIME_LIMIT, deliver};

pub(crate) const NAME: &str = "large-pair";
pub(crate) const ABOUT: &str = "a pair with 100,000 and a million accounts: start, idle, commands and a link cut; --messages N runs one size";
const USERS: [u64; 2] = [100_000, 1_000_000];
/// The time in which a stream ends.
const SETTLING: Duration = Duration::from_secs(35);
const IDLE: Duration = Duration::from_secs(20);
const RESTING_POLL: Duration = Duration::from_secs(5);
const SCRAPES: u32 = 100;
const CATALOG_BATCH: usize = 50_000;

pub(crate) fn measure(place: &Path, users: Option<u64>) -> Result<()> {
    println!("| Accounts | Step | Time, s | CPU, ms | Memory afterwards, MiB |\n|--:|---|--:|--:|--:|");
    let sizes = users.map_or(USERS.to_vec(), |users| vec![users]);
    sizes.into_iter().try_for_each(|users| measure_at(place, users.try_into()?))
}

struct Pair {
    deployment: Deployment,
    users: usize,
}

fn measure_at(place: &Path, users: usize) -> Result<()> {
    let deployment = Deployment::prepare(place, DeploymentKind::TwoSeparableSites, users)?;
    let mut pair = Pair { deployment, users };
    pair.start("A new pair, until it is well")?;

    pair.deployment.stop()?;
    let created_us = std::time::UNIX_EPOCH.elapsed()?.as_micros().try_into()?;
    pair.deployment
        .all_nodes()
        .iter()
        .try_for_each(|node| fill_catalog(node, users / 10..users, created_us))?;
    pair.start("A start without mail")?;

    let with_mail = Vec::from_iter(0..users / 10);
    pair.step("A first message for a tenth", 1, |deployment| {
        deliver(deployment, &with_mail, 0)?;
        wait_until_agreed(deployment)
    })?;
    pair.deployment.stop()?;
    pair.start("A start, until it is well")?;

    pair.idle("")?;
    pair.step("`roost check`", 5, |deployment| run_at(deployment.node(0), "check").map(drop))?;
    pair.step("`roost account list`", 1, |deployment| {
        let lines = run_at(deployment.node(0), "account list")?.split(|byte| *byte == b'\n').count();
        ensure!(lines > users, "only {lines} lines are listed");
        Ok(())
    })?;

    pair.deployment.links().iter().for_each(Proxy::cut);
    let behind = &with_mail[..users / 100];
    pair.step("Link cut: a message for a hundredth", 1, |deployment| {
        deliver(deployment, behind, users).map(drop)
    })?;
    wait_until_resting(&pair.deployment)?;
    pair.idle("Link cut: ")?;

    pair.deployment.links().iter().for_each(Proxy::heal);
    pair.step("The end of the cut, until it is well", 1, wait_until_well)?;
    pair.deployment.wait_for_replicas(behind, 2)
}

impl Pair {
    fn start(&mut self, name: &str) -> Result<()> {
        let began = Instant::now();
        self.deployment.restart()?;
        wait_until_well(&self.deployment)?;
        self.print_row(name, began.elapsed(), processor_time(self.pid()?)?)
    }

    /// Prints the mean of `times` runs.
    fn step(&self, name: &str, times: u32, work: impl Fn(&Deployment) -> Result<()>) -> Result<()> {
        let began = Instant::now();
        let before = processor_time(self.pid()?)?;
        (0..times).try_for_each(|_| work(&self.deployment)).context(name.to_owned())?;

        let used = processor_time(self.pid()?)?.saturating_sub(before);
        self.print_row(name, began.elapsed() / times, used / times)
    }

    fn idle(&self, prefix: &str) -> Result<()> {
        std::thread::sleep(SETTLING);
        self.step(&format!("{prefix}An idle second"), IDLE.as_secs().try_into()?, |_| {
            std::thread::sleep(Duration::from_secs(1));
            Ok(())
        })?;

        self.step(&format!("{prefix}A scrape"), SCRAPES, |deployment| {
            testkit::http::get(deployment.node(0).ports().admin_http, "/metrics", None, TIME_LIMIT)?;
            Ok(())
        })
    }

    fn pid(&self) -> Result<u32> {
        self.deployment.node(0).pid().context("not started")
    }

    fn print_row(&self, name: &str, time: Duration, used: Duration) -> Result<()> {
        let mib = resident_kib(self.pid()?)? >> 10;
        let used_ms = used.as_secs_f64() * 1000.0;
        println!("| {} | {name} | {:.2} | {used_ms:.1} | {mib} |", self.users, time.as_secs_f64());
        Ok(())
    }
}

fn wait_until_well(deployment: &Deployment) -> Result<()> {
    wait_until_agreed(deployment)?;
    wait::until(TIME_LIMIT, || run_at(deployment.node(0), "check").ok())
        .context("the pair is not well")
        .map(drop)
}

/// An account counts as in use for five minutes after a delivery.
fn wait_until_resting(deployment: &Deployment) -> Result<()> {
    let node = deployment.node(0);
    let is_resting = || {
        std::thread::sleep(RESTING_POLL);
        (metric(node, "roost_accounts_resting").ok()? >= metric(node, "roost_accounts_owned").ok()?)
            .then_some(())
    };
    wait::until(TIME_LIMIT, is_resting).context("the accounts do not rest")
}

/// Adds accounts that have no home yet.
fn fill_catalog(node: &Server, numbers: std::ops::Range<usize>, created_us: u64) -> Result<()> {
    let directory = node.mail_root().join(".roost/catalog");
    let catalog = Catalog::open(Arc::new(DiskFs::new()), directory.clone())?;
    for batch in Vec::from_iter(numbers).chunks(CATALOG_BATCH) {
        let mut entries = Vec::new();
        for number in batch {
            let mut record = AccountRecord::new(UserName::parse(&user(*number), None)?);
            record.create(created_us);
            entries.push(Entry::from(record));
        }
        catalog.write(entries)?;
    }

    for file in fs::read_dir(&directory)? {
        node.chown(&file?.path())?;
    }
    node.chown(&directory)
}
