//! Robustness cases: invalid input, exhausted resources and damaged files.
//!
//! Each case starts its own server and targets one account, the victim. A second user, the neighbour, reads
//! mail throughout. The server must respond clearly, keep running, keep all acknowledged mail and serve the
//! neighbour normally.

mod damage;
mod protocol;
mod resources;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use testkit::client::Result;

use crate::corpus;
use crate::server::{Kind, Ports, Server, Setup, password, user};

/// The account that a case targets. `NEIGHBOUR` must be unaffected.
pub(super) const VICTIM: usize = 0;
const NEIGHBOUR: usize = 1;
const MESSAGES: u64 = 3;
/// The longest acceptable response time for the neighbour. It is generous, for slow build machines.
const NEIGHBOUR_LATENCY_MAX: Duration = Duration::from_secs(15);

/// The server and test data of one case.
pub struct GarbageFixture {
    pub server: Server,
    /// UIDs of the victim's acknowledged messages.
    pub uids: Vec<u32>,
}

/// The result of a case that did not fail.
pub enum Verdict {
    Passed,
    /// The case cannot run here, for the given reason.
    Skipped(String),
}

#[derive(Clone, Copy)]
pub struct Case {
    pub name: &'static str,
    prepare: fn(&mut Setup) -> anyhow::Result<Option<String>>,
    run: fn(&mut GarbageFixture) -> anyhow::Result<()>,
    /// True if the case restarts the server. The neighbour then reads only afterwards.
    restarts: bool,
}

const fn plain(name: &'static str, run: fn(&mut GarbageFixture) -> anyhow::Result<()>) -> Case {
    Case { name, prepare: |_| Ok(None), run, restarts: false }
}

const fn restarting(name: &'static str, run: fn(&mut GarbageFixture) -> anyhow::Result<()>) -> Case {
    Case { name, prepare: |_| Ok(None), run, restarts: true }
}

/// Skips a case on Dovecot, because it tests a Roost-specific guarantee.
fn roost_only(setup: &mut Setup) -> anyhow::Result<Option<String>> {
    Ok((setup.kind == Kind::Dovecot).then(|| "Dovecot does not make this guarantee".to_owned()))
}

pub const CASES: &[Case] = &[
    plain("malformed-commands", protocol::malformed_commands),
    plain("endless-lines", protocol::endless_lines),
    Case {
        name: "oversize-literals",
        prepare: roost_only,
        run: protocol::oversize_literals,
        restarts: false,
    },
    plain("nuls", protocol::nuls),
    plain("deep-parentheses", protocol::deep_parentheses),
    plain("bad-names", protocol::bad_names),
    plain("many-recipients", protocol::many_recipients),
    plain("deep-mime", protocol::deep_mime),
    plain("long-header", protocol::long_header),
    plain("half-open", resources::half_open),
    Case {
        name: "slow-reader",
        prepare: resources::short_stall,
        run: resources::slow_reader,
        restarts: false,
    },
    Case { name: "full-disk", prepare: resources::small_disk, run: resources::full_disk, restarts: true },
    plain("unwritable-directory", resources::unwritable_directory),
    Case {
        name: "stepped-clock",
        prepare: resources::fake_clock,
        run: resources::stepped_clock,
        restarts: false,
    },
    plain("message-removed", damage::message_removed),
    plain("message-garbled", damage::message_garbled),
    restarting("index-garbled", damage::index_garbled),
    Case {
        name: "journal-tail-garbled",
        prepare: roost_only,
        run: damage::journal_tail_garbled,
        restarts: true,
    },
    restarting("uidlist-garbled", damage::uidlist_garbled),
];

pub fn case(name: &str) -> anyhow::Result<&'static Case> {
    CASES.iter().find(|case| case.name == name).with_context(|| format!("no case {name}"))
}

/// Starts a server, runs one case and makes the final checks.
pub fn run(case: &Case, mut setup: Setup) -> anyhow::Result<Verdict> {
    setup.users = 4;
    if let Some(why) = (case.prepare)(&mut setup)? {
        return Ok(Verdict::Skipped(why));
    }
    let server = Server::start(setup)?;
    let mut scene = GarbageFixture { server, uids: Vec::new() };
    let outcome = scene.run_case(case);
    let tail = || format!("case {}; the server's log ends:\n{}", case.name, scene.server.log_tail());
    let outcome = outcome.with_context(tail);
    resources::clean_up(&scene);
    outcome.map(|()| Verdict::Passed)
}

impl GarbageFixture {
    fn run_case(&mut self, case: &Case) -> anyhow::Result<()> {
        for account in [VICTIM, NEIGHBOUR] {
            let mut imap = self.server.imap(account)?;
            for number in 0..MESSAGES {
                let placed = imap.append("INBOX", "", &corpus::message(5, number).bytes)?;
                let (_, uid) = placed.context("no APPENDUID")?;
                if account == VICTIM {
                    self.uids.push(uid);
                }
            }
            imap.logout()?;
        }
        let pid = self.server.pid();
        if case.restarts {
            (case.run)(self)?;
        } else {
            self.run_with_neighbour(case)?;
            ensure!(self.server.pid() == pid, "the server was restarted");
        }
        self.server.alive()?;
        self.check_messages()?;
        read_inbox(self.server.ports(), NEIGHBOUR)
            .context("the neighbour cannot read mail after the case")?;
        Ok(())
    }

    fn run_with_neighbour(&mut self, case: &Case) -> anyhow::Result<()> {
        let (ports, stopping) = (self.server.ports(), AtomicBool::new(false));
        std::thread::scope(|scope| {
            let neighbour = scope.spawn(|| run_neighbour(ports, &stopping));
            let outcome = (case.run)(self);
            stopping.store(true, Ordering::Release);
            let Ok(noticed) = neighbour.join() else { bail!("the neighbour's thread panicked") };
            outcome?;
            let slowest = noticed.context("the neighbour's session failed during the case")?;
            testkit::time_limit("another user's slowest answer", slowest, NEIGHBOUR_LATENCY_MAX);
            Ok(())
        })
    }

    /// Checks that the victim's messages still have their UIDs and contents.
    pub fn check_messages(&self) -> anyhow::Result<()> {
        self.check_messages_except(&[])
    }

    /// Checks the victim's messages, except those that the case destroyed.
    pub fn check_messages_except(&self, destroyed: &[u32]) -> anyhow::Result<()> {
        let mut imap = self.server.imap(VICTIM)?;
        imap.select("INBOX")?;
        for (uid, number) in self.uids.iter().zip(0..).filter(|(uid, _)| !destroyed.contains(uid)) {
            let fetched = imap.uid_fetch(&uid.to_string(), "(UID BODY.PEEK[])")?;
            let body = fetched.first().and_then(|one| one.body());
            let body = body.with_context(|| format!("acknowledged UID {uid} is lost"))?;
            ensure!(body == corpus::message(5, number).bytes, "acknowledged UID {uid} has changed");
        }
        imap.logout()?;
        Ok(())
    }
}

/// Reads the neighbour's mail until `stopping` is set. Returns the duration of the slowest iteration.
fn run_neighbour(ports: Ports, stopping: &AtomicBool) -> anyhow::Result<Duration> {
    let mut slowest = Duration::ZERO;
    let mut imap = ports.imap(NEIGHBOUR)?;
    imap.select("INBOX")?;
    while !stopping.load(Ordering::Acquire) {
        let started = Instant::now();
        let fetched = imap.uid_fetch("1:*", "(UID FLAGS BODY.PEEK[])")?;
        ensure!(fetched.len() as u64 == MESSAGES, "{} messages instead of {MESSAGES}", fetched.len());
        imap.command("NOOP")?;
        read_inbox(ports, NEIGHBOUR)?;
        slowest = slowest.max(started.elapsed());
    }
    imap.logout()?;
    Ok(slowest)
}

/// Logs in, fetches all of INBOX and logs out.
fn read_inbox(ports: Ports, account: usize) -> Result<()> {
    let mut imap = ports.imap(account)?;
    imap.select("INBOX")?;
    imap.uid_fetch("1:*", "(UID BODY.PEEK[])")?;
    imap.logout()
}

/// The victim's LOGIN command, for cases that write to the socket directly.
fn login_line() -> String {
    format!("l LOGIN \"{}\" \"{}\"\r\n", user(VICTIM), password(VICTIM))
}
