//! Two replicating servers on separate hosts: site a, which receives the mail, and site b.
//!
//! Invariants:
//! - A cut silently drops traffic between the two servers only. Clients can still reach both.
//! - The Roost pair and the Dovecot pair use the same disk and the same network path from clients.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jepsen::hosts::network::Network;
use jepsen::hosts::{self, HostNumber, address};
use jepsen::server::{Kind, Ports, passwd_file, roost_binary};
use testkit::process::{chown_to_server, tail_of};
use testkit::site::{Listener, Machine, Site};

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
        fs::create_dir_all(dir)?;
        fs::write(dir.join("users"), passwd_file(accounts))?;

        let host = |machine: &Machine| first + HostNumber::from(machine.site == 'b');
        let builder = Site::builder(roost_binary()?).directory(dir).listeners(&[]);
        let builder = builder.adjust(|machine| place(machine, host(machine)));
        let mut sites = match system {
            Kind::Dovecot => builder.unconfigured(&[1, 1])?,
            Kind::Roost => builder.keys(|_| roost::keys(format)).prepare(&[1, 1])?,
        };

        let [a, b] = [0, 1].map(|slot| {
            let machine = sites[slot].nodes.remove(0);
            PairServer { system, host: host(&machine), machine }
        });
        for path in [a.mail(), a.state(), b.mail(), b.state()] {
            fs::create_dir_all(&path)?;
            if system == Kind::Roost {
                chown_to_server(&path)?;
            }
        }
        if system == Kind::Roost {
            // The lag counts from the acknowledgement, so neither server may wait for its peer before that.
            [&a, &b]
                .iter()
                .try_for_each(|end| end.machine.edit_config("peers = ", "mode = \"async\"\npeers = "))?;
        }
        if system == Kind::Dovecot {
            dovecot::write(dir, [&a, &b], format)?;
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

/// Gives a machine a mail tree of its own, and the usual ports at the address of its host.
fn place(machine: &mut Machine, host: HostNumber) {
    machine.paths.mail = "mail".into();
    machine.listeners = &[Listener::Imap, Listener::Lmtp, Listener::AdminHttp, Listener::Peer];

    let at = |port: u16| SocketAddr::from((address(host), port));
    machine.imap = at(143);
    machine.lmtp = at(24);
    machine.http = at(8080);
    machine.peer = at(7001);
}

/// The server of one site.
pub(super) struct PairServer {
    pub(super) system: Kind,
    pub(super) host: HostNumber,
    pub(super) machine: Machine,
}

impl PairServer {
    /// The mail root.
    pub(super) fn mail(&self) -> PathBuf {
        self.machine.path("mail")
    }

    pub(super) fn state(&self) -> PathBuf {
        self.machine.path("state")
    }

    pub(super) fn ports(&self) -> Ports {
        Ports::from(&self.machine)
    }

    /// Starts the server and waits until it is ready.
    pub(super) fn start(&mut self) -> anyhow::Result<()> {
        let dir = self.machine.directory.clone();
        match self.system {
            Kind::Dovecot => {
                let mut command = dovecot::command(self);
                self.machine.launch_with(|_, log| {
                    testkit::dovecot::serve(&mut command, &dir.join(dovecot::CONFIG), log)
                })?;
            }
            Kind::Roost => {
                let mut command = hosts::command(self.host, 0, &self.machine.binary);
                self.machine.launch_with(|config, log| {
                    testkit::roost::serve(command.current_dir(dir), config, log)
                })?;
            }
        }

        let ports = self.ports();
        self.machine.process_mut()?.wait_until(|_| self.system.is_ready(ports))
    }

    /// Stops the server with SIGTERM and waits for it to exit.
    pub(super) fn stop(&mut self) -> anyhow::Result<()> {
        self.machine.process_mut()?.stop().map(drop)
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
        self.machine.log().get(before..).unwrap_or_default().to_owned()
    }

    pub(super) fn log_tail(&self) -> String {
        tail_of(&self.machine.log())
    }
}
