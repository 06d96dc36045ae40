//! Two replicating servers on separate hosts: site a, which receives the mail, and site b.
//!
//! Invariants:
//! - A cut silently drops traffic between the two servers only. Clients can still reach both.
//! - The Roost pair and the Dovecot pair use the same disk and the same network path from clients.

use std::fs::{self, OpenOptions};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use super::{dovecot, roost};
use crate::hosts::network::Network;
use crate::hosts::{self, HostNumber, address};
use crate::server::{Ports, is_ready, password, user};
use crate::wait;

const UP_WITHIN: Duration = Duration::from_secs(60);
const DOWN_WITHIN: Duration = Duration::from_secs(60);
const LOG_TAIL_BYTES: usize = 4000;

/// The servers, in the order of the table columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum System {
    Dovecot,
    Roost,
}

pub(super) struct Pair {
    pub(super) system: System,
    pub(super) a: PairServer,
    pub(super) b: PairServer,
    network: Arc<Network>,
}

impl Pair {
    /// Starts site a on host `first` and site b on the next host.
    pub(super) fn start(
        (system, format): (System, &str),
        network: &Arc<Network>,
        first: HostNumber,
        dir: &Path,
        accounts: usize,
    ) -> anyhow::Result<Self> {
        let end = |site, host| PairServer { system, site, host, dir: dir.join(site), child: None };
        let (a, b) = (end("a", first), end("b", first + 1));
        for end in [&a, &b] {
            fs::create_dir_all(end.mail())?;
            fs::create_dir_all(end.state())?;
        }
        let users: String = (0..accounts)
            .map(|account| format!("{}:{{PLAIN}}{}::::::\n", user(account), password(account)))
            .collect();
        // Dovecot and Roost use the same passwd-file syntax.
        fs::write(dir.join("users"), users)?;
        match system {
            System::Dovecot => dovecot::write(dir, [&a, &b], format)?,
            System::Roost => roost::write(dir, [&a, &b], format)?,
        }
        let mut pair = Self { system, a, b, network: Arc::clone(network) };
        pair.a.start()?;
        pair.b.start()?;
        Ok(pair)
    }

    /// Cuts or restores the link between the two servers.
    pub(super) fn cut(&self, cut: bool) -> anyhow::Result<()> {
        let ours = [self.a.host, self.b.host];
        self.network.change(|from, to, link| {
            if ours.contains(&from) && ours.contains(&to) {
                link.cut = cut;
            }
        })
    }

    /// Returns the end of both logs, for error messages.
    pub(super) fn log_tails(&self) -> String {
        let [a, b] = [&self.a, &self.b].map(PairServer::log_tail);
        format!("{:?}; the log of site a ends:\n{a}\nand that of site b:\n{b}", self.system)
    }

    /// Triggers replication to site b, as an operator would. Roost needs no trigger.
    pub(super) fn trigger_replication(&self) -> anyhow::Result<()> {
        match self.system {
            System::Dovecot => dovecot::replicate(&self.a),
            System::Roost => Ok(()),
        }
    }
}

/// The server of one site.
pub(super) struct PairServer {
    pub(super) system: System,
    /// The site's name.
    pub(super) site: &'static str,
    pub(super) host: HostNumber,
    pub(super) dir: PathBuf,
    child: Option<Child>,
}

impl PairServer {
    /// The mail root.
    pub(super) fn mail(&self) -> PathBuf {
        self.dir.join("mail")
    }

    pub(super) fn state(&self) -> PathBuf {
        self.dir.join("state")
    }

    pub(super) fn ports(&self) -> Ports {
        let at = |port: u16| SocketAddr::from((address(self.host), port));
        Ports {
            imap: at(143),
            pop3: at(110),
            managesieve: at(4190),
            lmtp: at(24),
            imaps: at(993),
            admin_http: at(8080),
            peer: at(7001),
        }
    }

    /// Starts the server and waits until it is ready.
    pub(super) fn start(&mut self) -> anyhow::Result<()> {
        let (program, words) = match self.system {
            System::Dovecot => dovecot::command(self),
            System::Roost => roost::command(self)?,
        };
        let log = OpenOptions::new().create(true).append(true).open(self.log())?;
        let mut command = hosts::command(self.host, 0, &program);
        command.args(words).stdout(log.try_clone()?).stderr(log).process_group(0).current_dir(&self.dir);
        command.envs(dovecot::environment(self));
        self.child = Some(command.spawn().with_context(|| format!("cannot start {}", program.display()))?);
        let up = wait::until(UP_WITHIN, || match self.system {
            System::Dovecot => TcpStream::connect(self.ports().imap).is_ok().then_some(()),
            System::Roost => is_ready(self.ports().admin_http).then_some(()),
        });
        up.with_context(|| {
            format!("{:?} at site {} did not become ready: {}", self.system, self.site, self.log_tail())
        })
    }

    /// Stops the server with SIGTERM and waits for it to exit.
    pub(super) fn stop(&mut self) -> anyhow::Result<()> {
        let Some(mut child) = self.child.take() else { return Ok(()) };
        // Signal only the main process, which stops its own children.
        kill(Pid::from_raw(i32::try_from(child.id())?), Signal::SIGTERM)?;
        if wait::until(DOWN_WITHIN, || child.try_wait().transpose()).transpose()?.is_none() {
            self.child = Some(child);
            bail!("{:?} at site {} did not stop: {}", self.system, self.site, self.log_tail());
        }
        Ok(())
    }

    /// Whether the account has a message on disk. Checking over IMAP would create the mailbox.
    pub(super) fn has_mail(&self, account: usize) -> bool {
        let directories = ["Maildir/new", "Maildir/cur", "mdbox/storage", "sdbox/storage"];
        let home = self.mail().join("example.org").join(format!("user{account}"));
        let mut entries =
            directories.iter().flat_map(|directory| fs::read_dir(home.join(directory))).flatten();
        // Skip the index files that Dovecot keeps in the sdbox and mdbox directories.
        entries
            .any(|entry| entry.is_ok_and(|entry| !entry.file_name().to_string_lossy().starts_with("dovecot")))
    }

    /// Returns the log from byte offset `before`.
    pub(super) fn log_since(&self, before: usize) -> String {
        let log = fs::read(self.log()).unwrap_or_default();
        String::from_utf8_lossy(log.get(before..).unwrap_or_default()).into_owned()
    }

    fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    pub(super) fn log_tail(&self) -> String {
        let log = fs::read(self.log()).unwrap_or_default();
        String::from_utf8_lossy(&log[log.len().saturating_sub(LOG_TAIL_BYTES)..]).into_owned()
    }
}

impl Drop for PairServer {
    fn drop(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        if let Ok(group) = i32::try_from(child.id()) {
            // The process may already have exited.
            let _gone = killpg(Pid::from_raw(group), Signal::SIGKILL);
        }
        let _reaped = child.wait();
    }
}
