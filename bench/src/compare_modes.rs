//! Measures what the replication mode `semi-prefer` adds to a delivery, at two distances between the sites.
//!
//! Both sites have one node on loopback. A proxy before each peer port holds the traffic back for half a round trip.

use std::fmt::Write as _;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use jepsen::server::{Ports, passwd_file, processor_time, roost_binary, user};
use testkit::client::in_parallel;
use testkit::proxy::{Action, Proxy};
use testkit::site::{Machine, Site};
use testkit::socket::Endpoint;
use testkit::wait;

const ROUND_TRIPS_MS: [u64; 2] = [0, 20];
const MODES: [&str; 2] = ["async", "semi-prefer"];
const SENDERS: usize = 8;
/// For each sender.
const DELIVERIES: usize = 500;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a Markdown table.
pub(crate) fn run() -> Result<String> {
    let mut table = format!(
        "| Round trip | Mode | One sender, p50 | p99 | {SENDERS} senders | CPU of both sites for each |\n|--:|---|--:|--:|--:|--:|\n"
    );
    for round_trip_ms in ROUND_TRIPS_MS {
        for mode in MODES {
            let cells = measure(mode, Duration::from_millis(round_trip_ms))?;
            writeln!(table, "| {round_trip_ms} ms | `{mode}` | {cells} |")?;
        }
    }
    Ok(table)
}

fn measure(mode: &str, round_trip: Duration) -> Result<String> {
    let mut sites = Site::builder(roost_binary()?).prepare(&[1, 1])?;
    std::fs::write(sites[0].path("users"), passwd_file(SENDERS))?;
    let delay = move |_, _: &[u8]| Action::Forward(round_trip / 2);
    let links = [0, 1].map(|slot| Proxy::with_filter(Endpoint::Tcp(sites[slot].nodes[0].peer), delay));

    for (own, other) in [(0, 1), (1, 0)] {
        let direct = format!("peers = [\"{}\"]", sites[other].nodes[0].peer);
        let delayed = format!("peers = [\"{}\"]\nmode = \"{mode}\"", links[other].address());
        sites[own].nodes[0].edit_config(&direct, &delayed)?;
    }
    sites.iter_mut().try_for_each(Site::launch)?;
    sites.iter_mut().try_for_each(Site::wait_until_ready)?;
    sites.iter().try_for_each(Site::wait_until_settled)?;

    let nodes = [&sites[0].nodes[0], &sites[1].nodes[0]];
    deliver(nodes[0], 0..SENDERS, 1)?;
    let mut alone = deliver(nodes[0], 0..1, DELIVERIES)?;
    alone.sort_unstable();
    let [p50, p99] = [50, 99].map(|percent| alone[alone.len() * percent / 100].as_secs_f64() * 1000.0);

    let before = cpu_when_caught_up(nodes)?;
    let started = Instant::now();
    let count = deliver(nodes[0], 0..SENDERS, DELIVERIES)?.len() as f64;
    let rate = count / started.elapsed().as_secs_f64();
    let cpu_ms = (cpu_when_caught_up(nodes)? - before).as_secs_f64() * 1000.0 / count;

    ensure!(!nodes[0].log().contains("no peer site confirmed"), "a delivery has not waited for site b");
    Ok(format!("{p50:.1} ms | {p99:.1} ms | {rate:.0}/s | {cpu_ms:.2} ms"))
}

/// Has one sender for each account. Returns the time of each delivery.
fn deliver(node: &Machine, accounts: Range<usize>, count: usize) -> Result<Vec<Duration>> {
    let ports = Ports::from(node);
    let text = "A line of an ordinary message, as long as mail programs make them today.\r\n".repeat(50);
    let send = |sender: usize| -> testkit::client::Result<Vec<Duration>> {
        let mut lmtp = ports.lmtp()?;
        let to = user(accounts.start + sender);

        let mut times = Vec::new();
        for number in 0..count {
            let message = format!("Subject: {number} of {count} for {}\r\n\r\n{text}", accounts.len());
            let started = Instant::now();
            lmtp.deliver("s@example.net", &[&to], message.as_bytes())?
                .into_iter()
                .try_for_each(|reply| reply)?;
            times.push(started.elapsed());
        }
        Ok(times)
    };
    Ok(in_parallel(accounts.len(), send).into_iter().collect::<Result<Vec<_>, _>>()?.concat())
}

fn cpu_when_caught_up(nodes: [&Machine; 2]) -> Result<Duration> {
    let has_caught_up = || {
        let status = nodes[0].command("replication status").output().ok()?;
        status.stdout.ends_with(b"no account is behind\n").then_some(())
    };
    wait::until(TIMEOUT, has_caught_up).context("site b does not catch up")?;
    nodes.iter().map(|node| processor_time(node.process().context("a node is down")?.pid())).sum()
}
