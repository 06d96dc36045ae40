//! Compares two-site replication in Roost and in Debian's Dovecot 2.3: the lag of site b behind site a, and
//! the catch-up speed after an outage.
//!
//! Each server runs in its own network namespace, so that the link between sites can be cut realistically.
//!
//! Invariants:
//! - Both pairs run throughout and are measured alternately, so both see the same background load.
//! - A message has arrived when a client at site b can see it.
//! - Dovecot's retry delay is bypassed by triggering its replicator, except in the test that cuts the link.

mod clients;
mod dovecot;
mod figures;
mod lag;
mod large;
mod outage;
mod pair;
mod roost;

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use jepsen::hosts;
use jepsen::server::Kind;

use crate::figure::Figure;
use figures::{Row, Unit, ms};
use lag::Client;
use large::ReconcileCost;
use outage::CatchUpTimes;
use pair::Pair;

#[derive(Args, Clone, Debug)]
pub(crate) struct Options {
    /// Repeat each measurement this many times
    #[arg(long, default_value_t = 2)]
    pub(crate) rounds: usize,
    /// Time this many sequential deliveries per round
    #[arg(long, default_value_t = 200)]
    pub(crate) deliveries: usize,
    /// Deliver this many messages while site b is down
    #[arg(long, default_value_t = 4_000)]
    pub(crate) backlog: usize,
    /// Spread the backlog over this many accounts
    #[arg(long, default_value_t = 10)]
    pub(crate) accounts: usize,
    /// Put this many messages in the account that is new to site b
    #[arg(long, default_value_t = 2_000)]
    pub(crate) copy: usize,
    /// Put this many messages in the large, unchanged account
    #[arg(long, default_value_t = 10_000)]
    pub(crate) unchanged: u32,
    /// Cut the link between the sites for this many seconds
    #[arg(long, default_value_t = 5)]
    pub(crate) cut: u64,
    /// Use this mail format on both servers
    #[arg(long, default_value = "mdbox", value_parser = ["maildir", "mdbox"])]
    pub(crate) format: String,
}

/// The account used to measure lag.
const TIMED: usize = 0;
const LARGE: usize = 1;
/// The first backlog account. After the backlog accounts comes one account per round for the initial copy.
const BACKLOG: usize = 2;
/// Number of deliveries per round that are timed with a client in IDLE.
const IDLE_DELIVERIES: usize = 10;

/// Returns the reason that the comparison cannot run on this machine, if any.
fn missing() -> Option<String> {
    Kind::Roost.missing().or_else(dovecot::missing)
}

/// The measurements of one pair in one round.
struct Round {
    polled: Vec<Duration>,
    notified: Vec<Duration>,
    unchanged: Duration,
    /// Time to verify that an account is identical at both sites.
    compared: Duration,
    /// Cost of reconciling ten changes that are no longer in a journal. `None` for Dovecot, which always
    /// compares all mailboxes.
    differing: Option<ReconcileCost>,
    backlog: CatchUpTimes,
    copy: CatchUpTimes,
    cut: Option<Duration>,
}

/// Runs the comparison and returns a Markdown table. Must run inside the private namespaces.
pub(crate) fn run(options: &Options) -> anyhow::Result<String> {
    if let Some(why) = missing() {
        anyhow::bail!(why);
    }
    let dir =
        tempfile::Builder::new().prefix("bench-").permissions(Permissions::from_mode(0o755)).tempdir()?;
    let network = Arc::new(hosts::make(4)?);
    let accounts = BACKLOG + options.accounts + options.rounds;
    let start = |system, first, name: &'static str| {
        let (at, format) = (dir.path().join(name), options.format.as_str());
        let pair = Pair::start((system, format), &network, first, &at, accounts).context(name)?;
        // Replicate every account to site b, except those reserved for the initial copy.
        let known = 0..BACKLOG + options.accounts;
        clients::fill(&pair, &known, known.len(), "first")?;
        large::make(&pair, LARGE, options.unchanged).with_context(|| pair.log_tails())?;
        anyhow::Ok(pair)
    };
    let mut pairs = [start(Kind::Dovecot, 1, "dovecot")?, start(Kind::Roost, 3, "roost")?];
    let mut rounds = [Vec::new(), Vec::new()];
    for number in 0..options.rounds {
        for turn in 0..pairs.len() {
            let which = (number + turn) % pairs.len();
            let pair = &mut pairs[which];
            let measured = round(pair, options, number);
            rounds[which].push(measured.with_context(|| pair.log_tails())?);
        }
    }
    Ok(figures::table(&rows(options, &rounds))?)
}

fn round(pair: &mut Pair, options: &Options, number: usize) -> anyhow::Result<Round> {
    let token = |task: &str| format!("{task}-{number}");
    let unchanged = lag::measure(pair, LARGE, 1, Client::Polling, &token("unchanged"))?;
    let compared = match pair.system {
        Kind::Dovecot => dovecot::compare(&pair.a, LARGE)?,
        Kind::Roost => roost::compare(&pair.a, LARGE)?,
    };
    let differing = match pair.system {
        Kind::Dovecot => None,
        Kind::Roost => Some(large::measure_reconcile(pair, LARGE)?),
    };
    let polled = lag::measure(pair, TIMED, options.deliveries, Client::Polling, &token("asked"))?;
    let notified = lag::measure(pair, TIMED, IDLE_DELIVERIES, Client::Listens, &token("heard"))?;
    let several = BACKLOG..BACKLOG + options.accounts;
    let backlog = outage::catch_up(pair, &several, options.backlog, &token("backlog"))?;
    let fresh = several.end + number;
    let copy = outage::catch_up(pair, &(fresh..fresh + 1), options.copy, &token("copy"))?;
    let cut = outage::cut(pair, TIMED, Duration::from_secs(options.cut), &token("cut"))?;
    let unchanged = unchanged.into_iter().sum();
    Ok(Round { polled, notified, unchanged, compared, differing, backlog, copy, cut })
}

fn rows(options: &Options, rounds: &[Vec<Round>; 2]) -> Vec<Row> {
    let row = |what: String, unit, figure: &dyn Fn(&[Round]) -> Option<Figure>| Row {
        what,
        unit,
        figures: [figure(&rounds[0]), figure(&rounds[1])],
    };
    let times = |what: String, of: fn(&Round) -> Option<Duration>| {
        row(what, Unit::Milliseconds, &|rounds| {
            Figure::median(rounds.iter().filter_map(of).map(ms).collect())
        })
    };
    let rate = |what: String, messages: usize, of: fn(&Round) -> Duration| {
        let a_second = |round: &Round| messages as f64 / of(round).as_secs_f64();
        row(what, Unit::ASecond, &|rounds| Figure::median(rounds.iter().map(a_second).collect()))
    };
    let lag = |what: &str, thousandths, of: fn(&Round) -> &Vec<Duration>| {
        row(what.to_owned(), Unit::Milliseconds, &|rounds| {
            Figure::pooled_quantile(
                &rounds.iter().map(|round| of(round).clone()).collect::<Vec<_>>(),
                thousandths,
            )
        })
    };
    let Options { backlog, accounts, copy, unchanged, cut, .. } = options;
    let single = format!("a single message for an account of {unchanged}");
    let comparing = "to find out that nothing has changed in that account".to_owned();
    let differing = "ten changes in it of which no journal tells any more".to_owned();
    let after_outage = format!("{backlog} messages for {accounts} accounts, after an outage of site b");
    let first = "of these the first, after site b is back".to_owned();
    vec![
        lag("a message is at site b after: p50", 500, |round| &round.polled),
        lag("p99", 990, |round| &round.polled),
        lag("p99.9", 999, |round| &round.polled),
        lag("p50 for a client in IDLE", 500, |round| &round.notified),
        times(single, |round| Some(round.unchanged)),
        times(comparing, |round| Some(round.compared)),
        times(differing, |round| Some(round.differing.as_ref()?.took)),
        row("what the sites say to each other for that".to_owned(), Unit::Kilobytes, &|rounds| {
            let octets = rounds.iter().filter_map(|round| round.differing.as_ref());
            Figure::median(octets.map(|differing| differing.octets as f64 / 1000.0).collect())
        }),
        rate(after_outage, *backlog, |round| round.backlog.all),
        times(first, |round| Some(round.backlog.first)),
        rate(format!("first copy of an account of {copy}"), *copy, |round| round.copy.all),
        times(format!("a message, after the link was cut for {cut} s"), |round| round.cut),
    ]
}
