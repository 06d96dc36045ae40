//! Compares the NFS operation counts and throughput of Roost and Dovecot on one file server.
//!
//! Each server has its own guest, which mounts the export with the kernel's default options. Dovecot is
//! Debian's build, with Maildir and the options that its documentation recommends for NFS.
//!
//! Invariants:
//! - The counts come from the kernel's NFS client. They are read before an action, and again once the server
//!   has had time to finish deferred work ([`SETTLE_TIME`]).
//! - Throughput rounds alternate between the servers, so both see the same background load. The median is
//!   reported.

mod actions;
mod life_cycle;
mod operations;
mod servers;
mod speed;

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use jepsen::hosts::HostNumber;
use jepsen::lab;
use jepsen::site::{MAILDIR, OBSERVE};
use testkit::client::imap::Imap;

use actions::{ACTIONS, Action, DELIVERY_ACCOUNTS, MESSAGES, SESSION_ACCOUNTS};
use operations::Operations;
use servers::{BOTH, ComparedServer, Servers};
use speed::TASKS;

/// Time allowed for deferred work. Maildir files are renamed a few seconds after their flags change.
const SETTLE_TIME: Duration = Duration::from_secs(5);

#[derive(Args, Clone, Debug)]
pub(crate) struct Options {
    #[arg(long, value_enum, default_value = "4.2")]
    pub(crate) vers: lab::Version,
    /// Run this many Roost nodes and sum their counts
    #[arg(long, default_value_t = 1)]
    pub(crate) nodes: HostNumber,
    /// Measure each throughput this many times per server
    #[arg(long, default_value_t = 5)]
    pub(crate) rounds: usize,
    /// Run each measurement for this many seconds
    #[arg(long, default_value_t = 5)]
    pub(crate) seconds: u64,
    /// Set Roost's `mail.observe`; use "0s" if no other program changes the mail
    #[arg(long, default_value = OBSERVE)]
    pub(crate) observe: String,
    /// Set Roost's `mail.format`; "mdbox" assumes that no other program changes the mail
    #[arg(long, default_value = MAILDIR)]
    pub(crate) format: String,
    /// Count only the actions whose name contains this text
    #[arg(long, default_value = "")]
    pub(crate) only: String,
    /// Count the uses of closed accounts instead, with the same format at both servers
    #[arg(long)]
    pub(crate) life_cycle: bool,
}

struct ActionCounts {
    action: &'static Action,
    /// The NFS operations of each server, in the order of [`BOTH`].
    operations: [Operations; 2],
}

struct Speed {
    task: &'static str,
    rates: [f64; 2],
}

/// Runs the comparison and returns Markdown tables. Must run inside the private namespaces.
pub(crate) fn run(options: &Options) -> anyhow::Result<String> {
    if options.life_cycle {
        return life_cycle::run(options);
    }

    let servers = Servers::start(options, DELIVERY_ACCOUNTS + SESSION_ACCOUNTS)?;
    for which in BOTH {
        fill(&servers, which).with_context(|| format!("{which:?}"))?;
    }
    let counted: anyhow::Result<Vec<ActionCounts>> = ACTIONS
        .iter()
        .filter(|one| one.name.contains(&options.only))
        .map(|one| count(&servers, one))
        .collect();
    let counted = counted?;
    let speeds = measure(&servers, options)?;
    table(&counted, &speeds)
}

fn fill(servers: &Servers, which: ComparedServer) -> anyhow::Result<()> {
    let endpoint = servers.endpoint(which)?;
    let mut lmtp = endpoint.lmtp()?;
    for account in 0..DELIVERY_ACCOUNTS + SESSION_ACCOUNTS {
        for number in 0..MESSAGES {
            actions::deliver_one(&mut lmtp, account, number)?;
        }
    }
    Ok(lmtp.quit()?)
}

/// Counts an action's NFS operations on both servers. Nothing is timed, so they run concurrently.
fn count(servers: &Servers, action: &'static Action) -> anyhow::Result<ActionCounts> {
    let operations = std::thread::scope(|scope| {
        let counting = BOTH.map(|which| scope.spawn(move || count_at(servers, which, action)));
        counting.map(|one| one.join().unwrap_or_else(|_| Err(anyhow::anyhow!("a client panicked"))))
    });
    let [dovecot, roost] = operations;
    let operations = [dovecot.context("Dovecot")?, roost.context("Roost")?];
    Ok(ActionCounts { action, operations })
}

fn count_at(servers: &Servers, which: ComparedServer, action: &Action) -> anyhow::Result<Operations> {
    let endpoint = servers.endpoint(which)?;
    let mut sessions = Vec::new();
    for number in 0..action.sessions {
        let mut imap = endpoint.imap(DELIVERY_ACCOUNTS + number % SESSION_ACCOUNTS)?;
        imap.select("INBOX")?;
        imap.command("FETCH 1:* (FLAGS)")?;
        sessions.push(imap);
    }
    std::thread::sleep(SETTLE_TIME);
    let before = servers.operations(which)?;
    (action.act)(&endpoint, &mut sessions, action.times).context(action.name)?;
    std::thread::sleep(if action.times == 1 { Duration::ZERO } else { SETTLE_TIME });
    let operations = servers.operations(which)?.since(&before);
    sessions.into_iter().try_for_each(Imap::logout)?;
    Ok(operations)
}

fn measure(servers: &Servers, options: &Options) -> anyhow::Result<Vec<Speed>> {
    let lasting = Duration::from_secs(options.seconds);
    let endpoints = [servers.endpoint(ComparedServer::Dovecot)?, servers.endpoint(ComparedServer::Roost)?];
    let mut speeds = Vec::new();
    for task in TASKS.iter().filter(|_| options.rounds > 0) {
        let mut rates = [Vec::new(), Vec::new()];
        for round in 0..options.rounds {
            for turn in 0..endpoints.len() {
                let which = (round + turn) % endpoints.len();
                let rate = speed::rate(task, &endpoints[which], lasting);
                rates[which].push(rate.with_context(|| format!("{:?}: {}", BOTH[which], task.name))?);
            }
        }
        speeds.push(Speed { task: task.name, rates: rates.map(median) });
    }
    Ok(speeds)
}

fn median(mut rates: Vec<f64>) -> f64 {
    rates.sort_by(f64::total_cmp);
    rates.get(rates.len() / 2).copied().unwrap_or_default()
}

fn table(counted: &[ActionCounts], speeds: &[Speed]) -> anyhow::Result<String> {
    let mut output = "| NFS operations | Dovecot | Roost | ratio |\n|---|---|---|---|\n".to_owned();
    let mut row = |name: &str, figures: [f64; 2]| {
        let [dovecot, roost] = figures;
        writeln!(output, "| {name} | {dovecot:.1} | {roost:.1} | {:.2} |", roost / dovecot.max(0.1))
    };
    let mut all = [0.0; 2];
    for ActionCounts { action, operations } in counted {
        let totals = [0, 1].map(|which| operations[which].total() as f64);
        all = [0, 1].map(|which| all[which] + totals[which]);
        row(action.name, totals.map(|total| total / action.times as f64))?;
    }
    row("**all that was counted**", all)?;
    writeln!(output, "\n| | Dovecot | Roost | times |\n|---|---|---|---|")?;
    for Speed { task, rates: [dovecot, roost] } in speeds {
        writeln!(output, "| {task} | {dovecot:.0} | {roost:.0} | {:.1} |", roost / dovecot.max(0.1))?;
    }
    writeln!(output, "\n| by name | Dovecot | Roost |\n|---|---|---|")?;
    for ActionCounts { action, operations: [dovecot, roost] } in counted {
        let times = action.times;
        writeln!(
            output,
            "| {} | {} | {} |",
            action.name,
            dovecot.per_action(times),
            roost.per_action(times)
        )?;
    }
    Ok(output)
}
