//! What one use of an account costs, with all that follows from it: the open, the write-back, the sweep and the close.
//!
//! *Closed* runs from a start of the server to the end of its stop, less a run without clients. *Spaced* is one use
//! of each account every nine minutes on a running server; Roost's wall clock skips the wait. The counts come from a
//! run of their own, under `strace`.

mod file_calls;
pub(crate) mod sizes;
pub(crate) mod uses;

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use jepsen::hosts::tool;
use jepsen::server::{Kind, Server, Setup, processor_time};
use jepsen::site::node::faketime;
use testkit::client::in_parallel;

use crate::chart::{self, Bar, Group};
use crate::machine::children_time;
use crate::servers::{self, BOTH, Format};
use crate::stores;
use crate::tls::TlsClient;
use file_calls::FileCalls;
use uses::{FOLDERS, FOREIGN_POLL, MANY_FOLDERS, MESSAGES, Use, fill, foreign_maildir};

pub(crate) const NAME: &str = "life-cycle";
pub(crate) const ABOUT: &str =
    "deliveries and polls of closed and of rarely used accounts, with their file calls";
const ACCOUNTS: usize = 400;
/// The counts are the same for each account, and tracing is slow.
const COUNTED_ACCOUNTS: usize = 20;
const SPACING: Duration = Duration::from_secs(540);
const TIMEOUT: Duration = Duration::from_secs(120);
const METRICS_PAUSE: Duration = Duration::from_millis(500);

/// The delivery is last, because the polls are to find nothing new.
const USES: [Use; 4] = [Use::ImapPoll, Use::Pop3Poll, Use::ListStatus, Use::Delivery];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Meter {
    Processor,
    Strace,
}

/// What all accounts of a run have cost.
#[derive(Clone, Copy, Default)]
struct Reading {
    processor: Duration,
    calls: FileCalls,
}

impl Reading {
    fn processor_ms(self, accounts: usize) -> f64 {
        self.processor.as_secs_f64() * 1000.0 / accounts as f64
    }

    fn counts(self, accounts: usize) -> [f64; 4] {
        self.calls.per_account(accounts.min(COUNTED_ACCOUNTS))
    }

    fn less(self, other: Self) -> Self {
        Self {
            processor: self.processor.saturating_sub(other.processor),
            calls: self.calls.less(other.calls),
        }
    }
}

struct Subject {
    server: Server,
    tls: TlsClient,
    accounts: usize,
    /// The number of the next message.
    sent: u64,
    clock_ahead: Duration,
}

/// `messages_max` limits the messages of all accounts together. The chart goes to `out`.
pub(crate) fn measure(place: &Path, messages_max: Option<u64>, out: Option<&Path>) -> Result<()> {
    let accounts = usize::try_from(messages_max.unwrap_or(u64::MAX) / MESSAGES)?.clamp(1, ACCOUNTS);
    println!(
        "| Format | Use | Dovecot: CPU, ms | Roost | Ratio | Dovecot: file calls | Roost | Dovecot: syncs | Roost | \
         Dovecot: files created | Roost | Dovecot: KiB written | Roost |\n|---|---|{}",
        "--:|".repeat(11)
    );

    let mut groups = Vec::new();
    for format in [Format::Maildir, Format::Mdbox] {
        let group =
            |what, unit| Group { name: format!("{}: {what}", format.as_str()), unit, bars: Vec::new() };
        let mut processor = group("processor time", "ms");
        let mut calls = group("file calls", "calls");

        let [dovecot, roost] =
            BOTH.map(|kind| Subject::start(kind, format, place, accounts, FOLDERS)?.costs());
        for ((name, dovecot), (_, roost)) in dovecot?.into_iter().zip(roost?) {
            println!("| {} | {name} | {} |", format.as_str(), cells([dovecot, roost], accounts));
            let bar = |of: fn(Reading, usize) -> f64| Bar {
                name: name.clone(),
                dovecot: of(dovecot, accounts),
                roost: of(roost, accounts),
            };
            processor.bars.push(bar(Reading::processor_ms));
            calls.bars.push(bar(|reading, accounts| reading.counts(accounts)[0]));
        }
        groups.extend([processor, calls]);

        let [dovecot, roost] =
            BOTH.map(|kind| Subject::start(kind, format, place, 1, MANY_FOLDERS)?.single_uses(format));
        for ((name, dovecot), (_, roost)) in dovecot?.into_iter().zip(roost?) {
            println!("| {} | {name} | | | | {} |", format.as_str(), count_cells([dovecot, roost], 1));
        }
    }

    if let Some(out) = out {
        fs::write(
            out.join("life-cycle.svg"),
            chart::svg("One use of an account: the ratio of Roost to Dovecot", &groups)?,
        )?;
    }
    Ok(())
}

fn cells(readings: [Reading; 2], accounts: usize) -> String {
    let [dovecot_ms, roost_ms] = readings.map(|one| one.processor_ms(accounts));
    format!(
        "{dovecot_ms:.2} | {roost_ms:.2} | {:.2} | {}",
        roost_ms / dovecot_ms,
        count_cells(readings, accounts)
    )
}

fn count_cells(readings: [Reading; 2], accounts: usize) -> String {
    let [dovecot, roost] = readings.map(|one| one.counts(accounts));
    let cells = dovecot.into_iter().zip(roost).map(|(dovecot, roost)| format!("{dovecot:.1} | {roost:.1}"));
    cells.collect::<Vec<_>>().join(" | ")
}

impl Subject {
    fn start(kind: Kind, format: Format, place: &Path, accounts: usize, folders: usize) -> Result<Self> {
        // One more user shows that the server has started, and the last has no home yet.
        let setup =
            Setup { users: accounts + 2, place: Some(place.to_owned()), ..servers::tuned(kind, format) };
        let mut server = Server::start(setup)?;
        let tls = TlsClient::of(&mut server)?;

        let ports = server.ports();
        let fill_share = |client: usize| {
            (client..accounts)
                .step_by(4)
                .try_for_each(|number| fill(ports.imap(number)?, number as u64, folders))
        };
        in_parallel(4, fill_share).into_iter().collect::<Result<(), _>>()?;
        Ok(Self { server, tls, accounts, sent: ACCOUNTS as u64 * MESSAGES, clock_ahead: Duration::ZERO })
    }

    fn costs(mut self) -> Result<Vec<(String, Reading)>> {
        let closed = [self.closed(Meter::Processor)?, self.closed(Meter::Strace)?];
        let spaced = [self.spaced(Meter::Processor)?, self.spaced(Meter::Strace)?];

        let mut costs = Vec::new();
        for (state, [timed, counted]) in [("closed", closed), ("spaced", spaced)] {
            for (used, (timed, counted)) in USES.into_iter().zip(timed.into_iter().zip(counted)) {
                costs.push((format!("{state}: {}", used.name()), Reading { calls: counted.calls, ..timed }));
            }
        }
        Ok(costs)
    }

    /// The counts of the uses that need only one account.
    fn single_uses(mut self, format: Format) -> Result<Vec<(String, Reading)>> {
        self.settle(Meter::Strace, Vec::new())?;
        self.server.stop()?;
        // The first run after the filling still writes indexes and lists.
        self.whole_run(|subject| subject.use_one(Use::ListStatus, 0))?;

        let empty = self.whole_run(|_| Ok(()))?;
        let listed = self.whole_run(|subject| subject.use_one(Use::ListStatus, 0))?;
        let mut costs = vec![(format!("closed: LIST-STATUS of {MANY_FOLDERS} folders"), listed.less(empty))];

        if format == Format::Maildir {
            let foreign = self.accounts + 1;
            let home = self.server.account_dir(foreign).display().to_string();
            tool("sh", ["-c", &foreign_maildir(&home, "Maildir")])?;
            let polled = self.whole_run(|subject| subject.use_one(Use::ImapPoll, foreign))?;
            costs.push((FOREIGN_POLL.to_owned(), polled.less(empty)));
        }
        Ok(costs)
    }

    fn closed(&mut self, meter: Meter) -> Result<Vec<Reading>> {
        self.settle(meter, Vec::new())?;
        self.server.stop()?;

        let empty = self.whole_run(|_| Ok(()))?;
        let runs = USES.map(|used| Ok(self.whole_run(|subject| subject.use_all(meter, used))?.less(empty)));
        self.restart()?;
        runs.into_iter().collect()
    }

    fn whole_run(&mut self, work: impl FnOnce(&mut Self) -> Result<()>) -> Result<Reading> {
        let before = Reading { processor: children_time()?, calls: self.calls()? };
        self.restart()?;
        self.tls.poll(self.server.ports().imaps, self.accounts)?;
        work(self)?;

        self.server.stop()?;
        Ok(Reading { processor: children_time()?, calls: self.calls()? }.less(before))
    }

    fn spaced(&mut self, meter: Meter) -> Result<Vec<Reading>> {
        let clock = self.clock_wrapper()?;
        self.settle(meter, clock)?;
        // A server's first delivery to an account starts new files.
        self.use_all(meter, Use::Delivery)?;
        // The first poll moves that message out of `new`, and the next two list the changed directories.
        for _ in 0..3 {
            self.use_all(meter, Use::ImapPoll)?;
            self.skip_wait(meter)?;
        }

        let mut readings = Vec::new();
        for used in USES {
            let before = self.read_running()?;
            self.use_all(meter, used)?;
            self.skip_wait(meter)?;
            readings.push(self.read_running()?.less(before));
        }
        Ok(readings)
    }

    /// Leaves the accounts as they are when their last mail was read some hours ago, and the server running.
    fn settle(&mut self, meter: Meter, wrapper: Vec<String>) -> Result<()> {
        self.use_all(meter, Use::ImapPoll)?;
        self.server.stop()?;
        stores::backdate_directories(&self.server.mail_root())?;

        let tracer = if meter == Meter::Strace { file_calls::wrapper(&self.server)? } else { Vec::new() };
        self.restart()?;
        self.server.restart_with_wrapper([tracer, wrapper].concat())?;
        self.use_all(meter, Use::ListStatus)?;

        // Roost sweeps an account that it has not swept today, a second after opening it.
        std::thread::sleep(3 * METRICS_PAUSE);
        Ok(())
    }

    /// Dovecot binds its ports one by one, so only a login shows that it has them all.
    fn restart(&mut self) -> Result<()> {
        self.server.restart()?;
        Ok(self.server.imap(self.accounts)?.logout()?)
    }

    fn used_accounts(&self, meter: Meter) -> usize {
        if meter == Meter::Strace { self.accounts.min(COUNTED_ACCOUNTS) } else { self.accounts }
    }

    fn use_all(&mut self, meter: Meter, used: Use) -> Result<()> {
        (0..self.used_accounts(meter)).try_for_each(|number| self.use_one(used, number))
    }

    fn use_one(&mut self, used: Use, number: usize) -> Result<()> {
        self.sent += 1;
        used.run(self.server.ports(), Some(&self.tls), number, self.sent)
    }

    /// Dovecot keeps nothing of an account between its uses, so it needs no clock.
    fn clock_wrapper(&self) -> Result<Vec<String>> {
        if self.server.kind() == Kind::Dovecot {
            return Ok(Vec::new());
        }

        self.write_clock()?;
        let library = faketime().context("install Debian's libfaketime")?.display();
        let clock = self.server.dir().join("clock");
        let words = format!(
            "env LD_PRELOAD={library} FAKETIME_TIMESTAMP_FILE={} FAKETIME_CACHE_DURATION=1 \
             FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1",
            clock.display()
        );
        Ok(words.split(' ').map(str::to_owned).collect())
    }

    fn write_clock(&self) -> Result<()> {
        let new = self.server.dir().join("clock.new");
        fs::write(&new, format!("+{}\n", self.clock_ahead.as_secs()))?;
        Ok(fs::rename(new, self.server.dir().join("clock"))?)
    }

    /// Advances Roost's clock to the next use, and waits until the accounts have done what falls due before it.
    fn skip_wait(&mut self, meter: Meter) -> Result<()> {
        if self.server.kind() == Kind::Dovecot {
            std::thread::sleep(METRICS_PAUSE);
            return Ok(());
        }

        self.wait_until_resting(0)?;
        self.clock_ahead += SPACING;
        self.write_clock()?;
        self.wait_until_resting(self.used_accounts(meter))
    }

    fn wait_until_resting(&self, accounts: usize) -> Result<()> {
        let wanted = format!("\nroost_accounts_resting {accounts}\n");
        let began = std::time::Instant::now();
        loop {
            // The node counts once a second, and each request for the metrics adds to its CPU time.
            std::thread::sleep(2 * METRICS_PAUSE);
            if testkit::http::get(self.server.ports().admin_http, "/metrics", None, TIMEOUT)?
                .contains(&wanted)
            {
                return Ok(());
            }
            ensure!(began.elapsed() < TIMEOUT, "the number of resting accounts does not reach {accounts}");
        }
    }

    fn read_running(&self) -> Result<Reading> {
        let processor = processor_time(self.server.pid().context("not started")?)?;
        Ok(Reading { processor, calls: self.calls()? })
    }

    fn calls(&self) -> Result<FileCalls> {
        file_calls::so_far(&self.server)
    }
}
