//! Kills the server with SIGKILL at random moments while clients deliver, append, flag, move and expunge.
//!
//! After each kill the server is restarted, and sometimes killed again during startup. Every account is then
//! read completely over IMAP and POP3. Deliveries with an unknown outcome are retried with the same queue id,
//! as an MTA would, and the next round reveals any duplicates. The whole history is checked every few rounds.
//!
//! The seed determines the clients' actions and the number of acknowledgements before each kill, but not
//! thread scheduling.

mod clients;
pub(crate) mod message;
pub(crate) mod reader;

use std::fs;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::bail;
use testkit::wait;

use crate::history::{Entry, Op, Outcome, Recorder, to_edn, to_json};
use crate::rng::SeedRng;
use crate::server::{Format, Kind, Server, Setup};
use crate::storage::RunStorage;
use crate::{checker, timeline};
use clients::KillClients;

/// Accounts under load.
pub const ACCOUNTS: usize = 2;
/// A round ends after this time even if too few operations were acknowledged.
const ROUND_MAX: Duration = Duration::from_secs(5);
/// The file in the server's directory to which the history is streamed.
const HISTORY: &str = "history.json";
/// Rounds between two checks, each of which goes over the whole history.
const CHECKED_EVERY: u32 = 10;

#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub kind: Kind,
    pub format: Format,
    pub encrypt: bool,
    pub rounds: u32,
    pub seed: u64,
    /// If true, clients finish and the server stops cleanly. Any violation is then independent of crashes.
    pub gentle: bool,
}

/// The results of a run without violations.
#[derive(Clone, Copy, Debug, Default)]
pub struct Report {
    pub rounds: u32,
    pub acknowledged: usize,
    pub refused: usize,
    pub unknown: usize,
    pub restart_max: Duration,
    pub restart_total: Duration,
}

/// Runs the test. An error lists the violations, the seed, the replay command and the run's directory.
pub fn run(options: Options) -> anyhow::Result<Report> {
    if options.kind == Kind::Dovecot && options.format != Format::Maildir {
        bail!("this test runs Dovecot only with Maildir: omit --format");
    }
    let mut setup = Setup::of(options.kind);
    let storage = RunStorage::start(options.format.name(), options.encrypt, std::net::Ipv4Addr::LOCALHOST)?;
    setup.mail = options.format.keys() + &storage.keys;
    setup.users = ACCOUNTS;
    let mut server = Server::start(setup)?;
    let recorder = Recorder::writing_to(&server.dir().join(HISTORY))?;
    let arena = KillClients::new(server.ports(), !options.gentle, recorder);
    let mut report = Report::default();
    for round in 0..options.rounds {
        let outcome = one_round(&mut server, &arena, &storage, options, round, &mut report);
        let mut wrong: Vec<String> = arena.faults();
        let due = (round + 1).is_multiple_of(CHECKED_EVERY) || round + 1 == options.rounds;
        if !due && outcome.is_ok() && wrong.is_empty() {
            report.rounds += 1;
            continue;
        }
        let history = arena.recorder.history();
        wrong.extend(checker::check(&history).iter().map(ToString::to_string));
        wrong.extend(outcome.err().map(|error| format!("{error:#}")));
        if !wrong.is_empty() {
            return Err(failure_report(server, options, round, &history, &wrong)?);
        }
        report.rounds += 1;
    }
    count(&mut report, &arena.recorder.history());
    // The checkers pass vacuously if every operation is refused or unanswered.
    if report.acknowledged < usize::try_from(report.rounds)? {
        bail!("only {} operations were acknowledged, so the run is inconclusive", report.acknowledged);
    }
    Ok(report)
}

fn one_round(
    server: &mut Server,
    arena: &KillClients,
    storage: &RunStorage,
    options: Options,
    round: u32,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut rng = SeedRng::substream(options.seed, u64::from(round) << 8);
    let told = arena.acknowledged() + rng.index(80);
    let after = Duration::from_micros(rng.below(8000));
    arena.stopping.store(false, Ordering::Release);
    std::thread::scope(|scope| -> anyhow::Result<()> {
        arena.spawn(scope, options.seed, round);
        let _enough = wait::promptly(ROUND_MAX, || (arena.acknowledged() >= told).then_some(()));
        if round % 3 == 1 {
            storage.interrupt();
        }
        std::thread::sleep(after);
        let alive = server.alive();
        arena.stopping.store(true, Ordering::Release);
        if options.gentle {
            return alive;
        }
        let started = arena.recorder.now_us();
        server.kill();
        arena.recorder.record(0, 0, started, Outcome::Ok, Op::Kill);
        alive
    })?;
    if options.gentle {
        server.stop()?;
    } else if rng.once_in(6) {
        server.launch()?;
        std::thread::sleep(Duration::from_micros(rng.below(150_000)));
        server.kill();
    }
    let started = Instant::now();
    server.restart()?;
    report.restart_max = report.restart_max.max(started.elapsed());
    report.restart_total += started.elapsed();
    for account in 0..ACCOUNTS {
        reader::read_account(arena, account)?;
    }
    Ok(arena.deliver_again()?)
}

fn count(report: &mut Report, history: &[Entry]) {
    for entry in history {
        match (&entry.op, entry.outcome) {
            (Op::Met { .. } | Op::Read { .. } | Op::Popped { .. } | Op::Glance { .. }, _) => {}
            (Op::Counters { .. } | Op::Idle { .. } | Op::Kill | Op::Nemesis(_), _) => {}
            (_, Outcome::Ok) => report.acknowledged += 1,
            (_, Outcome::Fail) => report.refused += 1,
            (_, Outcome::Info) => report.unknown += 1,
        }
    }
}

/// Saves the history and timeline, and builds an error that points to them.
fn failure_report(
    server: Server,
    options: Options,
    round: u32,
    history: &[Entry],
    wrong: &[String],
) -> anyhow::Result<anyhow::Error> {
    const SHOWN_MAX: usize = 20;
    let tail = server.log_tail();
    let dir = server.keep();
    fs::write(dir.join(HISTORY), to_json(history)?)?;
    fs::write(dir.join("history.edn"), to_edn(history)?)?;
    fs::write(dir.join("timeline.html"), timeline::page("jepsen kill", history, &checker::check(history)))?;
    let shown = wrong.get(..SHOWN_MAX).unwrap_or(wrong).join("\n  ");
    let (seed, kind, dir) = (options.seed, options.kind, dir.display());
    let server = if kind == Kind::Dovecot { " --server dovecot" } else { "" };
    let gentle = if options.gentle { " --gentle" } else { "" };
    Ok(anyhow::anyhow!(
        "by round {round}: {} violations:\n  {shown}\nseed {seed}; run it again: cargo run -p jepsen -- kill --rounds {} \
         --seed {seed}{server}{gentle} --format {}\nhistory, logs and mail are in {dir}\nthe server's log ends:\n{tail}",
        wrong.len(),
        options.rounds,
        options.format.name().to_owned() + if options.encrypt { " --encrypt" } else { "" },
    ))
}
