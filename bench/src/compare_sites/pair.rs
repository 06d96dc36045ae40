//! Two replicating servers on separate hosts: site a, which receives the mail, and site b.
//!
//! Invariants:
//! - A cut silently drops traffic between the two servers only. Clients can still reach both.
//! - The Roost pair and the Dovecot pair use the same disk and the same network path from clients.

use std::fs::{self};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jepsen::hosts::network::Network;
use jepsen::hosts::{HostNumber, address};
use jepsen::server::{Kind, Ports, passwd_file};
use testkit::process::{ServerProcess, tail_of};

use super::{dovecot, roost};

pub(super) struct Pair {
    pub(super) system: Kind,
    pub(super) a: PairServer,
    pub(super) b: PairServer,
    network: Arc<Network>,
}

impl Pair {
    /// Starts site a on host `first` and site b on the next host.
    pub(super) fn start(
        (system, format): (Kind, &str),
        network: &Arc<Network>,
        first: HostNumber,
        dir: &Path,
        accounts: usize,
    ) -> anyhow::Result<Self> {
        let end = |site, host| PairServer { system, site, host, dir: dir.join(site), process: None };
        let (a, b) = (end("a", first), end("b", first + 1));
        for end in [&a, &b] {
            fs::create_dir_all(end.mail())?;
            fs::create_dir_all(end.state())?;
        }
        fs::write(dir.join("users"), passwd_file(accounts))?;
        match system {
            Kind::Dovecot => dovecot::write(dir, [&a, &b], format)?,
            Kind::Roost => roost::write(dir, [&a, &b], format)?,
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
            Kind::Dovecot => dovecot::replicate(&self.a),
            Kind::Roost => Ok(()),
        }
    }
}

/// The server of one site.
pub(super) struct PairServer {
    pub(super) system: Kind,
    /// The site's name.
    pub(super) site: &'static str,
    pub(super) host: HostNumber,
    pub(super) dir: PathBuf,
    process: Option<ServerProcess>,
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
        let mut process = match self.system {
            Kind::Dovecot => dovecot::serve(self)?,
            Kind::Roost => roost::serve(self)?,
        };
        process.wait_until(|_| self.system.is_ready(self.ports()))?;
        self.process = Some(process);
        Ok(())
    }

    /// Stops the server with SIGTERM and waits for it to exit.
    pub(super) fn stop(&mut self) -> anyhow::Result<()> {
        if let Some(mut process) = self.process.take() {
            process.stop()?;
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

    pub(super) fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    pub(super) fn log_tail(&self) -> String {
        tail_of(&self.log_since(0))
    }
}
