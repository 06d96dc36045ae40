//! Configures two Debian Dovecot servers to replicate as their documentation describes. The replicator runs
//! dsync over TCP whenever the plugin reports a change.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::ensure;

use super::pair::PairServer;
use crate::external::{ProgramOutput, find, run_with};
use crate::hosts::{self, address};
use crate::server::user;
use crate::site::chown_to_server;

pub(super) const PROGRAMS: [&str; 2] = ["dovecot", "doveadm"];
const REPLICATOR: &str = "/usr/lib/dovecot/replicator";
const TIMEOUT: Duration = Duration::from_secs(600);
const CONFIG: &str = "dovecot.conf";

/// Returns the reason that Dovecot cannot run on this machine, if any.
pub(super) fn missing() -> Option<String> {
    let program = PROGRAMS.into_iter().find(|program| find(program).is_none());
    let program = program.or_else(|| (!Path::new(REPLICATOR).exists()).then_some(REPLICATOR));
    program.map(|program| format!("{program} not found: install dovecot-imapd and dovecot-lmtpd"))
}

pub(super) fn write(dir: &Path, ends: [&PairServer; 2], format: &str) -> anyhow::Result<()> {
    for (end, other) in [(ends[0], ends[1]), (ends[1], ends[0])] {
        fs::write(end.dir.join(CONFIG), config(dir, (end, other), format))?;
        chown_to_server(&end.mail())?;
    }
    Ok(())
}

/// Follows `https://doc.dovecot.org/2.3/configuration_manual/replication/` and otherwise uses defaults.
fn config(dir: &Path, (end, other): (&PairServer, &PairServer), format: &str) -> String {
    let place = if format == "maildir" { "Maildir" } else { format };
    format!(
        "base_dir = {state}\nstate_dir = {state}\nprotocols = imap lmtp\nlog_path = /dev/stderr\nssl = no\nlisten = *\n\
         disable_plaintext_auth = no\nmail_max_userip_connections = 0\nauth_failure_delay = 0\n\
         first_valid_uid = 1\nfirst_valid_gid = 1\nmail_location = {format}:~/{place}\n\
         passdb {{\n  driver = passwd-file\n  args = {users}\n}}\n\
         userdb {{\n  driver = passwd-file\n  args = {users}\n\
         \x20 override_fields = uid=nobody gid=nogroup home={mail}/%d/%n\n}}\n\
         namespace inbox {{\n  inbox = yes\n  separator = /\n}}\n\
         protocol lmtp {{\n  postmaster_address = postmaster@example.org\n  auth_username_format = %u\n}}\n\
         service imap-login {{\n  inet_listener imaps {{\n    port = 0\n  }}\n}}\n\
         service lmtp {{\n  inet_listener lmtp {{\n    port = {lmtp}\n  }}\n}}\n\
         mail_plugins = notify replication\n\
         service replicator {{\n  process_min_avail = 1\n  unix_listener replicator-doveadm {{\n    mode = 0600\n    user = nobody\n  }}\n}}\n\
         service aggregator {{\n  fifo_listener replication-notify-fifo {{\n    user = nobody\n  }}\n\
         \x20 unix_listener replication-notify {{\n    user = nobody\n  }}\n}}\n\
         service doveadm {{\n  inet_listener {{\n    port = 12345\n  }}\n}}\n\
         doveadm_port = 12345\ndoveadm_password = secret\nplugin {{\n  mail_replica = tcp:{other}\n}}\n",
        state = end.state().display(),
        mail = end.mail().display(),
        users = dir.join("users").display(),
        lmtp = end.ports().lmtp.port(),
        other = address(other.host),
    )
}

pub(super) fn command(end: &PairServer) -> (PathBuf, Vec<String>) {
    let config = end.dir.join(CONFIG).display().to_string();
    ("/usr/sbin/dovecot".into(), vec!["-F".to_owned(), "-c".to_owned(), config])
}

/// Gives each replica a distinct host name, which Dovecot requires. The namespaces share the machine's name.
pub(super) fn environment(end: &PairServer) -> [(&'static str, String); 2] {
    ["DOVECOT_HOSTNAME", "DOVECOT_HOSTDOMAIN"].map(|name| (name, format!("{}.example.org", end.site)))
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
    command.arg("-c").arg(end.dir.join(CONFIG)).args(words).envs(environment(end));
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
