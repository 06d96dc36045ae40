//! Runs many idle sessions and some busy ones, to measure memory per session and detect leaks.
//!
//! The test samples the resident memory of the server's process. It takes the baseline after every account
//! has been opened once, so that the increase is due to sessions. To detect leaks, it compares two full
//! cycles, because the allocator retains memory after the first.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use testkit::client::imap::Imap;
use testkit::client::imap_value::Untagged;
use testkit::client::{Failure, Result};
use testkit::wait;

use crate::corpus;
use crate::server::{Ports, Server, Setup, open_files, raise_file_limit, resident_kib};

/// Idle sessions per user. The server's limit is 50.
const PER_USER: usize = 25;
/// Busy sessions per account. The first delivers, and the others read and expunge.
const WORKERS: usize = 5;
/// Busy sessions expunge all but this many messages.
const MESSAGES_MAX: u32 = 20;
/// The memory budget of an idle session.
pub const IDLE_KIB_MAX: u64 = 30;
/// Memory growth allowed between the two cycles, for allocator overhead.
const LEFT_KIB_MAX: u64 = 16 << 10;
/// Allowed increase in open files, because accounts keep their journals open for a while.
const LEFT_FILES_MAX: usize = 64;
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub struct Options {
    pub setup: Setup,
    pub idle: usize,
    pub busy: usize,
    pub seconds: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Report {
    pub kib_without_sessions: u64,
    pub kib_with_idle: u64,
    pub kib_per_idle_session: u64,
    pub kib_after_first_cycle: u64,
    pub kib_after_second_cycle: u64,
    pub files_before: usize,
    pub files_after: usize,
    pub commands: u64,
    pub slowest_ms: u64,
}

struct Idler {
    imap: Imap,
    tag: String,
}

/// Runs the test. Fails if an idle session exceeds its budget, or if memory or files leak.
pub fn run(options: &Options) -> anyhow::Result<Report> {
    let files_max = raise_file_limit()?;
    let wanted = u64::try_from(options.idle + options.busy)? + 200;
    ensure!(files_max >= wanted, "only {files_max} files may be open, {wanted} are needed");
    let mut setup = options.setup.clone();
    setup.users = options.idle.div_ceil(PER_USER).max(options.busy.div_ceil(WORKERS)).max(1);
    let users = setup.users;
    let mut server = Server::start(setup)?;
    let pid = server.pid().context("not started")?;
    let ports = server.ports();
    let mut report = Report::default();

    for user in 0..users {
        server.deliver(user, &corpus::message(1, 0).bytes)?;
        let mut imap = server.imap(user)?;
        imap.select("INBOX")?;
        imap.uid_fetch("1:*", "(UID FLAGS ENVELOPE)")?;
        imap.logout()?;
    }
    report.kib_without_sessions = resident_kib(pid)?;
    report.files_before = open_files(pid)?;

    let idlers = open_idlers(ports, options.idle, users)?;
    report.kib_with_idle = resident_kib(pid)?;
    let cost = report.kib_with_idle.saturating_sub(report.kib_without_sessions);
    report.kib_per_idle_session = cost / u64::try_from(options.idle.max(1))?;
    let half = Duration::from_secs(options.seconds) / 2;
    work(ports, options.busy, users, half, &mut report)?;
    close_idlers(idlers)?;
    sample_after_cycle(pid, &mut report, 1)?;

    let idlers = open_idlers(ports, options.idle, users)?;
    work(ports, options.busy, users, half, &mut report)?;
    close_idlers(idlers)?;
    sample_after_cycle(pid, &mut report, 2)?;
    server.alive()?;
    check_limits(&report)?;
    Ok(report)
}

fn check_limits(report: &Report) -> anyhow::Result<()> {
    let mut wrong = Vec::new();
    if report.kib_per_idle_session >= IDLE_KIB_MAX {
        wrong.push(format!("an idle session costs {} KiB", report.kib_per_idle_session));
    }
    let left = report.kib_after_second_cycle.saturating_sub(report.kib_after_first_cycle);
    if left > LEFT_KIB_MAX {
        wrong.push(format!("{left} KiB more after the second cycle than after the first"));
    }
    if report.files_after > report.files_before + LEFT_FILES_MAX {
        wrong.push(format!("{} open files, {} before", report.files_after, report.files_before));
    }
    if report.commands == 0 {
        wrong.push("no command completed".to_owned());
    }
    if !wrong.is_empty() {
        bail!("{}\n{report:#?}", wrong.join("; "));
    }
    Ok(())
}

fn open_idlers(ports: Ports, count: usize, users: usize) -> anyhow::Result<Vec<Idler>> {
    let mut idlers = Vec::new();
    for number in 0..count {
        let mut imap = ports.imap(number % users).with_context(|| format!("idle session {number}"))?;
        imap.select("INBOX")?;
        let tag = imap.idle()?;
        idlers.push(Idler { imap, tag });
    }
    Ok(idlers)
}

/// Logs out the idle sessions. Fails if any was disconnected.
fn close_idlers(idlers: Vec<Idler>) -> anyhow::Result<()> {
    for (number, mut idler) in idlers.into_iter().enumerate() {
        idler.imap.idle_end(&idler.tag).with_context(|| format!("idle session {number} was lost"))?;
        idler.imap.logout()?;
    }
    Ok(())
}

/// Waits until the server has closed its sockets, then samples its memory and open files.
fn sample_after_cycle(pid: u32, report: &mut Report, cycle: u32) -> anyhow::Result<()> {
    let files_max = report.files_before + LEFT_FILES_MAX;
    let _in_time = wait::until(SETTLE_TIMEOUT, || (open_files(pid).ok()? <= files_max).then_some(()));
    report.files_after = open_files(pid)?;
    let resident = resident_kib(pid)?;
    if cycle == 1 {
        report.kib_after_first_cycle = resident;
    } else {
        report.kib_after_second_cycle = resident;
    }
    Ok(())
}

fn work(ports: Ports, count: usize, users: usize, time: Duration, report: &mut Report) -> anyhow::Result<()> {
    let (stopping, commands, slowest) = (AtomicBool::new(false), AtomicU64::new(0), AtomicU64::new(0));
    let outcomes: Vec<Result<()>> = std::thread::scope(|scope| {
        let start = |number: usize| {
            let (stopping, commands, slowest) = (&stopping, &commands, &slowest);
            scope.spawn(move || {
                while !stopping.load(Ordering::Acquire) {
                    let started = Instant::now();
                    let user = number / WORKERS % users;
                    let delivers = number.is_multiple_of(WORKERS);
                    let done = if delivers { deliver(ports, user) } else { read(ports, user) }?;
                    commands.fetch_add(done, Ordering::Relaxed);
                    let took = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
                    slowest.fetch_max(took, Ordering::Relaxed);
                }
                Ok(())
            })
        };
        let threads: Vec<_> = (0..count).map(start).collect();
        let ended = wait::until(time, || threads.iter().any(|thread| thread.is_finished()).then_some(()));
        stopping.store(true, Ordering::Release);
        let early = ended.is_some();
        let died = || Err(Failure::Broken(format!("a client panicked; a client stopped early: {early}")));
        threads.into_iter().map(|thread| thread.join().unwrap_or_else(|_| died())).collect()
    });
    for outcome in outcomes {
        outcome.context("a busy session")?;
    }
    report.commands += commands.into_inner();
    report.slowest_ms = report.slowest_ms.max(slowest.into_inner());
    Ok(())
}

/// Delivers ten messages over one connection. Returns the number of commands.
fn deliver(ports: Ports, user: usize) -> Result<u64> {
    let mut lmtp = ports.lmtp()?;
    let recipient = crate::server::user(user);
    for number in 0..10 {
        for verdict in lmtp.deliver("s@example.net", &[&recipient], &corpus::message(2, number).bytes)? {
            verdict?;
        }
    }
    lmtp.quit()?;
    Ok(30)
}

/// Runs a typical mail client session: select, fetch, flag, search, expunge and a brief IDLE.
fn read(ports: Ports, user: usize) -> Result<u64> {
    let mut imap = ports.imap(user)?;
    let selected = imap.select("INBOX")?;
    let all = imap.uid_fetch("1:*", "(UID FLAGS ENVELOPE RFC822.SIZE BODYSTRUCTURE)")?;
    imap.command("UID STORE 1:* +FLAGS.SILENT (\\Seen)")?;
    imap.uid_search("SINCE 1-Jan-2024 FROM example")?;
    // Use UIDs. Other sessions also expunge, so sequence numbers could shift to the newest messages.
    let uids: BTreeSet<u32> = all.iter().filter_map(|one| one.uid()).collect();
    if let Some(last) = uids.iter().rev().nth(MESSAGES_MAX as usize) {
        imap.command(&format!("UID STORE 1:{last} +FLAGS.SILENT (\\Deleted)"))?;
        imap.command("EXPUNGE")?;
    }
    let newest = imap.command("UID FETCH * (UID BODY.PEEK[])")?;
    let fetched = newest.untagged.iter().filter(|one| matches!(one, Untagged::Fetch(_))).count();
    if fetched == 0 && selected.exists > MESSAGES_MAX {
        return Err(Failure::Broken("UID FETCH * returned nothing for a non-empty mailbox".to_owned()));
    }
    let tag = imap.idle()?;
    imap.idle_end(&tag)?;
    imap.logout()?;
    Ok(9)
}
