//! One user's latency beside a greedy user, and the processor time that an edge adds.

use std::net::SocketAddr;
use std::path::Path;
use std::slice;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use jepsen::server::edge::Edge;
use jepsen::server::{Kind, Server, Setup, processor_time, resident_kib, user};
use jepsen::workload::session;
use testkit::client::in_parallel;
use testkit::site::member_keys;

use crate::mail::{message, message_of_size};
use crate::servers::{self, Format};
use crate::subject::run_command;
use crate::tls::{self, TlsClient};

pub(crate) const NAME: &str = "isolation";
pub(crate) const ABOUT: &str =
    "latency beside 50 sessions of searches and large fetches; the cost of an edge";
const GREEDY_SESSIONS: usize = 50;
const SAMPLES: u64 = 1500;
/// The pause before each measured command.
const THINK_TIME: Duration = Duration::from_millis(3);

pub(crate) fn measure(place: &Path) -> Result<()> {
    let mut server = Server::start(Setup {
        users: 5,
        place: Some(place.to_owned()),
        ..servers::tuned(Kind::Roost, Format::Maildir)
    })?;
    (0..2000).try_for_each(|number| {
        server.deliver(0, &message_of_size(number, if number < 20 { 1_000_000 } else { 6000 }))
    })?;
    (0..800).try_for_each(|number| server.deliver(1 + number as usize % 4, &message(number)))?;
    fair_shares(&server)?;
    edge_cost(&mut server)
}

pub(crate) fn p99_ms(mut times: Vec<Duration>) -> f64 {
    times.sort();
    times.get(times.len() * 99 / 100).map_or(0.0, |time| time.as_secs_f64() * 1000.0)
}

/// The p99 of SELECT, FETCH and delivery, and the server's peak memory in MiB.
fn probe(server: &Server, first_message: u64) -> Result<[f64; 4]> {
    let (mut imap, mut lmtp, mut times, mut peak_kib) =
        (server.imap(1)?, server.lmtp()?, [const { Vec::new() }; 3], 0);
    for number in 0..SAMPLES * 3 {
        let text = message(first_message + number);
        peak_kib = resident_kib(server.pid().context("not started")?)?.max(peak_kib);
        std::thread::sleep(THINK_TIME);
        let start = Instant::now();
        match number % 3 {
            0 => run_command(&mut imap, "SELECT INBOX")?,
            1 => run_command(&mut imap, "FETCH 7 BODY.PEEK[]")?,
            _ => _ = lmtp.deliver("list@example.net", &[&user(1)], &text)?.pop().transpose()?,
        }
        times[number as usize % 3].push(start.elapsed());
    }
    let [select, fetch, delivery] = times.map(p99_ms);
    Ok([select, fetch, delivery, peak_kib as f64 / 1024.0])
}

fn fair_shares(server: &Server) -> Result<()> {
    let (quiet, is_over) = (probe(server, 10_000)?, AtomicBool::new(false));
    let greedy = |number: usize| -> testkit::client::Result<()> {
        // Real clients do not use the server's processors.
        let _ = rustix::process::setpriority_process(None, 19);
        let mut imap = server.imap(0)?;
        imap.select("INBOX")?;
        // The text index cannot narrow a search for two letters.
        while !is_over.load(Ordering::Relaxed) {
            imap.command(["SEARCH BODY qx", "FETCH 1:10 BODY.PEEK[]"][number % 2])?;
        }
        Ok(())
    };
    let loaded = std::thread::scope(|scope| {
        let probing = scope.spawn(|| (probe(server, 20_000), is_over.store(true, Ordering::Relaxed)).0);
        in_parallel(GREEDY_SESSIONS, greedy).into_iter().collect::<Result<(), _>>()?;
        probing.join().ok().context("the probe panicked")?
    })?;
    println!("| | Quiet | Loaded | Ratio |\n|---|--:|--:|--:|");
    for ((name, quiet), loaded) in
        ["SELECT, p99 ms", "FETCH, p99 ms", "Delivery, p99 ms", "Memory of the node, MiB"]
            .iter()
            .zip(quiet)
            .zip(loaded)
    {
        println!("| {name} | {quiet:.2} | {loaded:.2} | {:.1} |", loaded / quiet);
    }
    Ok(())
}

fn edge_cost(server: &mut Server) -> Result<()> {
    server.add_certificates()?;
    let client = TlsClient::of(server)?;
    let keys = member_keys(slice::from_ref(server.machine())) + &tls::roost_section(server);
    let edge = Edge::start(server.dir(), "a", 1, &keys)?;
    edge.wait_ready()?;
    let used =
        || anyhow::Ok(processor_time(server.pid().context("not started")?)? + processor_time(edge.pid())?);
    println!("\n| Load over TLS | Direct, ms | Through an edge, ms | Ratio |\n|---|--:|--:|--:|");
    for (name, count) in
        [("Mixed IMAP load, 9 commands", 400), ("Short session", 600), ("Download of 1 MB", 400)]
    {
        let mut totals = [0.0; 2];
        for which in [0, 1, 1, 0] {
            let before = used()?;
            work(name, count, &client, [server.ports().imaps, edge.imaps][which])?;
            totals[which] += (used()? - before).as_secs_f64() * 1000.0 / (2 * count) as f64;
        }
        println!("| {name} | {:.2} | {:.2} | {:.2} |", totals[0], totals[1], totals[1] / totals[0]);
    }
    Ok(())
}

fn work(name: &str, count: u64, client: &TlsClient, address: SocketAddr) -> Result<()> {
    if name.starts_with("Short") {
        return (0..count).try_for_each(|_| client.poll(address, 2));
    }
    if name.starts_with("Download") {
        let mut imap = client.login(address, 0)?;
        imap.select("INBOX")?;
        return (0..count).try_for_each(|_| Ok(imap.command("FETCH 1 BODY.PEEK[]").map(drop)?));
    }
    let sessions = (0..8)
        .map(|number| client.login(address, 2 + number % 3).map(parking_lot::Mutex::new))
        .collect::<Result<Vec<_>>>()?;
    let rounds = |number: usize| {
        (0..count / 8)
            .try_for_each(|round| session::round(&mut sessions[number].lock(), &message(round)).map(drop))
    };
    Ok(in_parallel(sessions.len(), rounds).into_iter().collect::<Result<(), _>>()?)
}
