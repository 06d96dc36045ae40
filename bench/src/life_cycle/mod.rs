//! What one use of an account costs, with all that follows from it: the open, the write-back, the sweep and the close.
//!
//! *Closed* runs from a start of the server to the end of its stop, less a run without clients. *Spaced* is one use
//! of each account every nine minutes on a running server; Roost's wall clock skips the wait. The counts come from a
//! run of their own, under `strace`.

mod file_calls;

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use jepsen::hosts::tool;
use jepsen::server::{Kind, Server, Setup, processor_time, user};
use jepsen::site::node::faketime;
use testkit::client::imap::Imap;
use testkit::client::in_parallel;

use crate::machine::children_time;
use crate::mail::message_of_size;
use crate::servers::{self, BOTH, Format};
use crate::subject::run_command;
use crate::tls::TlsClient;
use file_calls::FileCalls;

pub(crate) const NAME: &str = "life-cycle";
pub(crate) const ABOUT: &str =
    "deliveries and polls of closed and of rarely used accounts, with their file calls";
const ACCOUNTS: usize = 400;
/// The counts are the same for each account, and tracing is slow.
const COUNTED_ACCOUNTS: usize = 20;
const FOLDERS: usize = 10;
const MESSAGES: u64 = 200;
const DELIVERY_BYTES: usize = 6000;
const SPACING: Duration = Duration::from_secs(540);
const TIMEOUT: Duration = Duration::from_secs(120);
const METRICS_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy)]
enum Use {
    ImapPoll,
    Pop3Poll,
    ListStatus,
    Delivery,
}

/// The delivery is last, because the polls are to find nothing new.
const USES: [Use; 4] = [Use::ImapPoll, Use::Pop3Poll, Use::ListStatus, Use::Delivery];

impl Use {
    fn name(self) -> &'static str {
        match self {
            Self::ImapPoll => "IMAP poll over TLS",
            Self::Pop3Poll => "POP3 poll",
            Self::ListStatus => "LIST-STATUS",
            Self::Delivery => "delivery",
        }
    }
}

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

/// `messages_max` limits the messages of all accounts together.
pub(crate) fn measure(place: &Path, messages_max: Option<u64>) -> Result<()> {
    let accounts = usize::try_from(messages_max.unwrap_or(u64::MAX) / MESSAGES)?.clamp(1, ACCOUNTS);
    println!(
        "| Format | Use | Dovecot: CPU, ms | Roost | Share | Dovecot: file calls | Roost | Dovecot: syncs | Roost | \
         Dovecot: files created | Roost | Dovecot: KiB written | Roost |\n|---|---|{}",
        "--:|".repeat(11)
    );

    for format in [Format::Maildir, Format::Mdbox] {
        let [dovecot, roost] = BOTH.map(|kind| Subject::start(kind, format, place, accounts)?.costs());
        for ((name, dovecot), (_, roost)) in dovecot?.into_iter().zip(roost?) {
            println!("| {} | {name} | {} |", format.as_str(), cells([dovecot, roost], accounts));
        }
    }
    Ok(())
}

fn cells(readings: [Reading; 2], accounts: usize) -> String {
    let [dovecot_ms, roost_ms] = readings.map(|one| one.processor.as_secs_f64() * 1000.0 / accounts as f64);
    let mut cells = vec![format!("{dovecot_ms:.2} | {roost_ms:.2} | {:.2}", roost_ms / dovecot_ms)];

    let [dovecot, roost] = readings.map(|one| one.calls.per_account(accounts.min(COUNTED_ACCOUNTS)));
    cells.extend(dovecot.into_iter().zip(roost).map(|(dovecot, roost)| format!("{dovecot:.1} | {roost:.1}")));
    cells.join(" | ")
}

impl Subject {
    fn start(kind: Kind, format: Format, place: &Path, accounts: usize) -> Result<Self> {
        // One more user shows that the server has started.
        let setup =
            Setup { users: accounts + 1, place: Some(place.to_owned()), ..servers::tuned(kind, format) };
        let mut server = Server::start(setup)?;
        let tls = TlsClient::of(&mut server)?;

        let ports = server.ports();
        let fill_share = |client: usize| {
            (client..accounts).step_by(4).try_for_each(|number| fill(ports.imap(number)?, number as u64))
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

    fn closed(&mut self, meter: Meter) -> Result<Vec<Reading>> {
        self.settle(meter, Vec::new())?;
        self.server.stop()?;

        let empty = self.whole_run(meter, None)?;
        let runs = USES.map(|used| Ok(self.whole_run(meter, Some(used))?.less(empty)));
        self.restart()?;
        runs.into_iter().collect()
    }

    fn whole_run(&mut self, meter: Meter, used: Option<Use>) -> Result<Reading> {
        let before = Reading { processor: children_time()?, calls: self.calls()? };
        self.restart()?;
        self.tls.poll(self.server.ports().imaps, self.accounts)?;
        if let Some(used) = used {
            self.use_all(meter, used)?;
        }

        self.server.stop()?;
        Ok(Reading { processor: children_time()?, calls: self.calls()? }.less(before))
    }

    fn spaced(&mut self, meter: Meter) -> Result<Vec<Reading>> {
        let clock = self.clock_wrapper()?;
        self.settle(meter, clock)?;
        // A server's first delivery to an account starts new files.
        self.use_all(meter, Use::Delivery)?;
        self.use_all(meter, Use::ImapPoll)?;
        self.skip_wait(meter)?;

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
        let root = self.server.mail_root().display().to_string();
        tool("find", [&root, "-type", "d", "-exec", "touch", "-d", "3 hours ago", "{}", "+"])?;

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
        let ports = self.server.ports();
        match used {
            Use::ImapPoll => self.tls.poll(ports.imaps, number),
            Use::Pop3Poll => {
                let mut pop3 = ports.pop3(number)?;
                pop3.uidl()?;
                pop3.quit()?;
                Ok(())
            }
            Use::ListStatus => {
                let mut imap = ports.imap(number)?;
                run_command(&mut imap, "LIST \"\" * RETURN (STATUS (MESSAGES UNSEEN))")?;
                Ok(imap.logout()?)
            }
            Use::Delivery => {
                self.sent += 1;
                let text = message_of_size(self.sent, DELIVERY_BYTES);
                let mut lmtp = ports.lmtp()?;
                lmtp.deliver("list@example.net", &[&user(number)], &text)?.pop().transpose()?;
                Ok(lmtp.quit()?)
            }
        }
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

/// Creates the folders, and fills INBOX with one MULTIAPPEND.
fn fill(mut imap: Imap, account: u64) -> testkit::client::Result<()> {
    for folder in 1..FOLDERS {
        imap.command(&format!("CREATE Folder{folder}"))?;
    }

    let mut command = b"APPEND INBOX".to_vec();
    for number in account * MESSAGES..(account + 1) * MESSAGES {
        let text = message_of_size(number, 1000);
        command.extend(format!(" (\\Seen) {{{}+}}\r\n", text.len()).bytes());
        command.extend(text);
    }
    let tag = imap.send(&command)?;
    imap.answer(&tag)?;
    imap.logout()
}
