//! One server with its mail, and the CPU that a round takes there.

use std::collections::HashMap;
use std::io::Write as _;
use std::ops::Range;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use jepsen::external::unprivileged_command;
use jepsen::server::{Kind, Server, Setup, processes, roost_binary, user};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use nix::time::{clock_getcpuclockid, clock_gettime};
use nix::unistd::Pid;
use testkit::client::imap::Imap;

use super::Feature;
use super::listeners::Listeners;
use crate::figure::Figure;
use crate::mail::message;
use crate::servers::{self, Format};
use crate::subject::run_command;

pub(super) const ROUNDS: usize = 3;
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
/// Its INBOX has as many messages as the size says.
pub(super) const READER: usize = 0;
/// The users from this number on only get mail.
pub(super) const RECIPIENTS: usize = 10;
/// A server has finished its work after a reply if it uses less than a hundredth of this time.
const QUIET: Duration = Duration::from_millis(30);
const QUIET_WAITS_MAX: usize = 100;
/// Roost renames a Maildir's files two seconds after their last change.
const RENAME_WAIT: Duration = Duration::from_millis(2300);
const SIEVE: &str = "protocols = $protocols sieve\nprotocol lmtp {\n  mail_plugins = sieve\n}\n\
    service managesieve {\n  service_count = 256\n}\n\
    service managesieve-login {\n  chroot =\n  service_count = 0\n  inet_listener sieve {\n    port = ";

pub(super) struct Trial {
    pub(super) server: Server,
    pub(super) listeners: Listeners,
    pub(super) size: u64,
    /// Counts the rounds of the present feature.
    pub(super) round: u64,
    format: Format,
    next_message: u64,
}

/// The CPU time of each of a server's processes, and that of the commands that have ended.
struct Usage {
    server: HashMap<u32, Duration>,
    commands: Duration,
}

impl Usage {
    fn now(server: &Server) -> Result<Self> {
        let of_process = |pid: u32| {
            let clock = clock_getcpuclockid(Pid::from_raw(pid.cast_signed())).ok()?;
            Some((pid, clock_gettime(clock).ok()?.into()))
        };
        let all = processes(server.pid().context("not started")?)?;

        let children = getrusage(UsageWho::RUSAGE_CHILDREN)?;
        let commands = (children.user_time() + children.system_time()).num_microseconds();
        Ok(Self {
            server: all.iter().filter_map(|process| of_process(process.pid)).collect(),
            commands: Duration::from_micros(commands.unsigned_abs()),
        })
    }

    /// A process of the server that has ended meanwhile does not count, which can only favour Dovecot.
    fn since(&self, before: &Self) -> Duration {
        let earlier = |pid: &u32| before.server.get(pid).copied().unwrap_or_default();
        let server: Duration = self.server.iter().map(|(pid, time)| time.saturating_sub(earlier(pid))).sum();
        server + self.commands.saturating_sub(before.commands)
    }
}

impl Trial {
    pub(super) fn start(kind: Kind, format: Format, place: &Path, size: u64) -> Result<Self> {
        let users = RECIPIENTS + usize::try_from(size / 100)? + 1;
        let listeners = Listeners::reserve()?;
        let mut setup = Setup { users, place: Some(place.to_owned()), ..servers::tuned(kind, format) };
        listeners.add_to(&mut setup);

        let mut server = Server::prepare(setup)?;
        if kind == Kind::Dovecot {
            let mut config = std::fs::File::options().append(true).open(server.config_path())?;
            writeln!(config, "{SIEVE}{}\n  }}\n}}", server.ports().managesieve.port())?;
        }
        server.restart()?;

        let mut trial = Self { server, listeners, size, round: 0, format, next_message: 0 };
        trial.upload("INBOX")?;
        trial.imap(&["SELECT INBOX"])?;
        trial.await_renames();
        Ok(trial)
    }

    pub(super) fn cpu_ms(&mut self, feature: &Feature) -> Result<f64> {
        (feature.prepare)(self)?;

        let mut times = Vec::new();
        for round in 0..=ROUNDS {
            self.round = round as u64;
            (feature.reset)(self)?;
            let before = self.usage_once_quiet()?;
            (feature.round)(self)?;
            times.push(self.usage_once_quiet()?.since(&before).as_secs_f64() * 1000.0);
        }
        Ok(Figure::median(times.split_off(1)).context("no round was measured")?.told)
    }

    fn usage_once_quiet(&self) -> Result<Usage> {
        let mut usage = Usage::now(&self.server)?;
        for _ in 0..QUIET_WAITS_MAX {
            std::thread::sleep(QUIET);
            let before = std::mem::replace(&mut usage, Usage::now(&self.server)?);
            if usage.since(&before) < QUIET / 100 {
                break;
            }
        }
        Ok(usage)
    }

    pub(super) fn await_renames(&self) {
        if self.server.kind() == Kind::Roost && self.format == Format::Maildir {
            std::thread::sleep(RENAME_WAIT);
        }
    }

    /// A tenth of the size, for jobs that have a round trip for each item.
    pub(super) fn tenth(&self) -> u64 {
        (self.size / 10).max(1)
    }

    pub(super) fn hundredth(&self) -> u64 {
        (self.size / 100).max(1)
    }

    /// Closes all accounts. Dovecot keeps none open.
    pub(super) fn close_accounts(&mut self) -> Result<()> {
        if self.server.kind() == Kind::Roost {
            self.server.stop()?;
            self.server.restart()?;
        }
        self.imap_as(RECIPIENTS, &["SELECT INBOX"])
    }

    /// Restarts Dovecot with more settings, which would slow the earlier features.
    pub(super) fn add_dovecot_settings(&mut self, settings: &str) -> Result<()> {
        if self.server.kind() == Kind::Dovecot {
            self.server.stop()?;
            writeln!(std::fs::File::options().append(true).open(self.server.config_path())?, "{settings}")?;
            self.server.restart()?;
        }
        Ok(())
    }

    pub(super) fn dovecot_location(&self) -> &'static str {
        self.format.dovecot_location()
    }

    /// Numbers that no message has had, because a server may detect duplicates.
    pub(super) fn new_messages(&mut self, count: u64) -> Range<u64> {
        self.next_message += count;
        self.next_message - count..self.next_message
    }

    /// One session of [`READER`].
    pub(super) fn imap(&self, commands: &[&str]) -> Result<()> {
        self.imap_as(READER, commands)
    }

    pub(super) fn imap_as(&self, number: usize, commands: &[impl AsRef<str>]) -> Result<()> {
        let mut imap = self.server.imap(number)?;
        commands.iter().try_for_each(|command| run_command(&mut imap, command.as_ref()))?;
        Ok(imap.logout()?)
    }

    /// Appends as many messages as the size says, a hundred with each command.
    pub(super) fn upload(&mut self, mailbox: &str) -> Result<()> {
        let mut imap: Imap = self.server.imap(READER)?;
        for numbers in Vec::from_iter(self.new_messages(self.size)).chunks(100) {
            let mut command = format!("APPEND {mailbox}");
            for text in numbers.iter().copied().map(message) {
                command += &format!(" (\\Seen) {{{}+}}\r\n{}", text.len(), String::from_utf8(text)?);
            }
            run_command(&mut imap, &command)?;
        }
        Ok(imap.logout()?)
    }

    /// `USER` stands for [`READER`].
    pub(super) fn doveadm(&self, words: &[&str]) -> Result<()> {
        self.command(&[&["doveadm"], words].concat(), words)
    }

    /// Runs the words that this server takes: those of `roost`, or those of `doveadm`.
    pub(super) fn command(&self, roost: &[&str], doveadm: &[&str]) -> Result<()> {
        let (mut command, option, words) = match self.server.kind() {
            Kind::Roost => (Command::new(roost_binary()?), "--config", roost),
            Kind::Dovecot => (unprivileged_command("doveadm")?, "-c", doveadm),
        };
        command.arg(option).arg(self.server.config_path());
        command.args(words.iter().map(|word| word.replace("USER", &user(READER))));

        let ran = command.current_dir(self.server.dir()).stdout(Stdio::null()).output()?;
        ensure!(ran.status.success(), "{words:?}: {}", String::from_utf8_lossy(&ran.stderr));
        Ok(())
    }
}
