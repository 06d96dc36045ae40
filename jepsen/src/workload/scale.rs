//! Measures the overhead of clustering by delivering alternately to a three-node site and to a single node.
//!
//! Both use the same CPUs, so the difference is the cost of consensus and of proxying to the owner. The site
//! is `roost demo` with extra users. The single node is set up as in the other tests.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::Deserialize;
use tempfile::TempDir;

use crate::client::Failure;
use crate::client::lmtp::Lmtp;
use crate::server::{Kind, Server, Setup, password, roost_binary, user};
use crate::wait;

const USERS: usize = 60;
const CONNECTIONS: [usize; 3] = [10, 50, 100];
/// Deliveries per round, over all connections.
const DELIVERIES: usize = 4000;
/// The number of sequential deliveries used to measure latency.
const LATENCY_SAMPLES: usize = 200;
const MESSAGE_LINES: usize = 90;
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub rounds: usize,
}

/// Deliveries per second, as the median over all rounds.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    pub connections: usize,
    pub single: f64,
    pub site: f64,
}

/// The median latency of a delivery without other load.
#[derive(Clone, Copy, Debug)]
pub struct DeliveryLatency {
    pub single: Duration,
    /// Latency at the account's owner, which adds the cost of the witness.
    pub at_owner: Duration,
    /// Latency at a node that forwards to the owner.
    pub forwarded: Duration,
}

#[derive(Debug, Deserialize)]
struct DemoJson {
    sites: Vec<DemoJsonSite>,
}

#[derive(Debug, Deserialize)]
struct DemoJsonSite {
    nodes: Vec<DemoJsonNode>,
}

#[derive(Debug, Deserialize)]
struct DemoJsonNode {
    lmtp: SocketAddr,
}

/// A running `roost demo` with the test users added. Dropping it kills the demo.
struct Demo {
    child: Child,
    addresses: Vec<SocketAddr>,
    _dir: TempDir,
}

impl Drop for Demo {
    fn drop(&mut self) {
        if let Ok(group) = i32::try_from(self.child.id()) {
            // The process may already have exited.
            let _gone = killpg(Pid::from_raw(group), Signal::SIGKILL);
        }
        let _reaped = self.child.wait();
    }
}

impl Demo {
    fn start() -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("jepsen-scale-").tempdir()?;
        let at = dir.path().join("demo");
        let mut command = Command::new(roost_binary()?);
        command.arg("demo").arg("--dir").arg(&at).arg("--json").process_group(0);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let child = command.spawn().context("cannot start the demo")?;
        let mut demo = Self { child, addresses: Vec::new(), _dir: dir };
        let told = wait::until(TIMEOUT, || {
            let told = fs::read(at.join("demo.json")).ok()?;
            serde_json::from_slice::<DemoJson>(&told).ok()
        });
        let site = told.context("no demo.json")?.sites.into_iter().next().context("a demo without a site")?;
        demo.addresses = site.nodes.iter().map(|node| node.lmtp).collect();
        let users = at.join("users");
        let more: String =
            (0..USERS).map(|each| format!("{}:{{PLAIN}}{}::::::\n", user(each), password(each))).collect();
        let before = fs::read_to_string(&users)?;
        fs::write(&users, before + &more)?;
        Ok(demo)
    }
}

/// Measures the throughput and latency of a single node and of a site.
pub fn run(options: Options) -> anyhow::Result<(Vec<Rate>, DeliveryLatency)> {
    let alone = Server::start(Setup { users: USERS, ..Setup::of(Kind::Roost) })?;
    let demo = Demo::start()?;
    let single = [alone.ports().lmtp];
    for endpoints in [&single[..], &demo.addresses] {
        // Warm up, so that every account is open and has an owner.
        wait::until(TIMEOUT, || deliver(endpoints, 6, 5 * USERS).ok())
            .context("the warm-up deliveries failed")?;
    }
    let mut rates = Vec::new();
    for connections in CONNECTIONS {
        let mut measured = [Vec::new(), Vec::new()];
        for round in 0..options.rounds {
            for turn in 0..2 {
                let which = (round + turn) % 2;
                let endpoints = if which == 0 { &single[..] } else { &demo.addresses };
                measured[which].push(deliver(endpoints, connections, DELIVERIES)?);
            }
        }
        let [single, site] = measured.map(median);
        rates.push(Rate { connections, single, site });
    }
    Ok((rates, measure_latency(single[0], &demo.addresses)?))
}

/// Delivers to all accounts over connections spread across these addresses. Returns deliveries per second.
fn deliver(endpoints: &[SocketAddr], connections: usize, messages: usize) -> Result<f64, Failure> {
    let started = Instant::now();
    let share = |connection: usize| -> Result<(), Failure> {
        let mut lmtp = Lmtp::connect(endpoints[connection % endpoints.len()], TIMEOUT)?;
        for number in 0..messages / connections {
            deliver_one(&mut lmtp, (connection + 7 * number) % USERS, &format!("{connection}-{number}"))?;
        }
        lmtp.quit()
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..connections).map(|each| scope.spawn(move || share(each))).collect();
        let died = || Err(Failure::Broken("a client panicked".to_owned()));
        threads.into_iter().try_for_each(|thread| thread.join().unwrap_or_else(|_| died()))
    })?;
    Ok((messages / connections * connections) as f64 / started.elapsed().as_secs_f64())
}

fn deliver_one(lmtp: &mut Lmtp, recipient: usize, what: &str) -> Result<(), Failure> {
    let body = "All work and no play makes Jack a dull boy.\r\n".repeat(MESSAGE_LINES);
    let text = format!("From: s@example.net\r\nSubject: {what}\r\n\r\n{body}");
    lmtp.deliver("s@example.net", &[&user(recipient)], text.as_bytes())?.into_iter().collect()
}

/// Measures delivery latency at each node. The fastest node of the site is assumed to be the owner.
fn measure_latency(single: SocketAddr, site: &[SocketAddr]) -> anyhow::Result<DeliveryLatency> {
    let time = |endpoint: SocketAddr| -> anyhow::Result<f64> {
        let mut lmtp = Lmtp::connect(endpoint, TIMEOUT)?;
        let mut times = Vec::new();
        for number in 0..LATENCY_SAMPLES {
            let started = Instant::now();
            deliver_one(&mut lmtp, 0, &number.to_string())?;
            times.push(started.elapsed().as_secs_f64());
        }
        Ok(median(times))
    };
    let mut of_site = site.iter().map(|endpoint| time(*endpoint)).collect::<anyhow::Result<Vec<f64>>>()?;
    of_site.sort_by(f64::total_cmp);
    let (at_owner, carried) = of_site.split_first().context("a site without nodes")?;
    Ok(DeliveryLatency {
        single: Duration::from_secs_f64(time(single)?),
        at_owner: Duration::from_secs_f64(*at_owner),
        forwarded: Duration::from_secs_f64(median(carried.to_vec())),
    })
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

/// Formats the results as a text table.
pub fn table(rates: &[Rate], lone: &DeliveryLatency) -> anyhow::Result<String> {
    ensure!(!rates.is_empty(), "nothing was measured");
    let mut text = format!("{:<26} {:>10} {:>12} {:>6}\n", "", "one node", "three nodes", "ratio");
    for Rate { connections, single, site } in rates {
        let what = format!("deliver, {connections} connections");
        text.push_str(&format!("{what:<26} {single:>8.0}/s {site:>10.0}/s {:>6.2}\n", site / single));
    }
    let ms = |time: Duration| time.as_secs_f64() * 1000.0;
    let DeliveryLatency { single, at_owner, forwarded } = lone;
    text.push_str(&format!(
        "a delivery alone: {:.2} ms at one node, {:.2} ms at the owner in a site, {:.2} ms at another node of it\n",
        ms(*single),
        ms(*at_owner),
        ms(*forwarded)
    ));
    Ok(text)
}
