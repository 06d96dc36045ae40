//! Configures two Debian Dovecot servers to replicate as their documentation describes. The replicator runs
//! dsync over TCP whenever the plugin reports a change.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::ensure;
use jepsen::external::{ProgramOutput, find, run_with};
use jepsen::hosts::{self, address};
use jepsen::server::user;
use testkit::dovecot::{self, Place, REPLICATOR, Setup, Userdb, Version};
use testkit::process::chown_to_server;

use super::pair::PairServer;

pub(super) const PROGRAMS: [&str; 2] = ["dovecot", "doveadm"];
const DOVEADM_PORT: u16 = 12345;
const TIMEOUT: Duration = Duration::from_secs(600);
pub(super) const CONFIG: &str = "dovecot.conf";

/// Returns the reason that Dovecot cannot run on this machine, if any.
pub(super) fn missing() -> Option<String> {
    let program = PROGRAMS.into_iter().find(|program| find(program).is_none());
    let program = program.or_else(|| (!Path::new(REPLICATOR).exists()).then_some(REPLICATOR));
    program.map(|program| format!("{program} not found: install dovecot-imapd and dovecot-lmtpd"))
}

pub(super) fn write(dir: &Path, ends: [&PairServer; 2], format: &str) -> anyhow::Result<()> {
    for (end, other) in [(ends[0], ends[1]), (ends[1], ends[0])] {
        fs::write(end.machine.path(CONFIG), config(dir, (end, other), format)?)?;
        chown_to_server(&end.mail())?;
    }
    Ok(())
}

fn config(dir: &Path, (end, other): (&PairServer, &PairServer), format: &str) -> anyhow::Result<String> {
    let setup = Setup {
        version: Version::V2_3,
        place: Place::OwnHost,
        state: &end.state(),
        users: &dir.join("users"),
        userdb: Userdb::PasswdFile,
        home: &format!("{}/%d/%n", end.mail().display()),
        ports: &[("imap", end.ports().imap.port()), ("lmtp", end.ports().lmtp.port())],
    };

    let store = if format == "maildir" { "Maildir" } else { format };
    let replication = dovecot::replication(DOVEADM_PORT, (address(other.host), DOVEADM_PORT).into());
    Ok(format!("{}mail_location = {format}:~/{store}\n{replication}", setup.config()?))
}

pub(super) fn command(end: &PairServer) -> Command {
    let mut command = hosts::command(end.host, 0, Path::new(dovecot::BINARY));
    command.current_dir(&end.machine.directory).envs(environment(end));
    command
}

/// Gives each replica a distinct host name, which Dovecot requires. The namespaces share the machine's name.
fn environment(end: &PairServer) -> [(&'static str, String); 2] {
    ["DOVECOT_HOSTNAME", "DOVECOT_HOSTDOMAIN"].map(|name| (name, format!("{}.example.org", end.machine.site)))
}

/// Triggers replication now. After a failure, the replicator would otherwise wait five minutes.
pub(super) fn replicate(end: &PairServer) -> anyhow::Result<()> {
    doveadm(end, &["replicator", "replicate", "*"]).map(drop)
}

/// Times a full sync of an account, as the replicator runs after losing its state.
pub(super) fn compare(end: &PairServer, account: usize) -> anyhow::Result<Duration> {
    let started = Instant::now();
    doveadm(end, &["sync", "-u", &user(account), "-d", "-N", "-l", "30"])?;
    Ok(started.elapsed())
}

fn doveadm(end: &PairServer, words: &[&str]) -> anyhow::Result<ProgramOutput> {
    let mut command: Command = hosts::command(end.host, 0, Path::new("/usr/bin/doveadm"));
    command.arg("-c").arg(end.machine.path(CONFIG)).args(words).envs(environment(end));
    let ran = run_with(&mut command, b"", TIMEOUT)?;
    ensure!(
        ran.status.success(),
        "doveadm {}: {}; server log: {}",
        words.join(" "),
        ran.combined_output(),
        end.log_tail()
    );
    Ok(ran)
}
