//! Starts Roost and Dovecot on separate guests that mount the same export.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::Context as _;
use jepsen::hosts::{HostNumber, tool};
use jepsen::lab::{GuestProcess, MOUNT_POINT};
use jepsen::server::{Ports, password, user};
use jepsen::shared::{System, dovecot};
use jepsen::site::{self, MAILDIR, Site};
use testkit::client::Result;
use testkit::client::imap::Imap;
use testkit::client::lmtp::Lmtp;

use super::Options;
use super::operations::Operations;

const TIMEOUT: Duration = Duration::from_secs(60);
const IMAP: u16 = 143;
const POP3: u16 = 110;
const LMTP: u16 = 24;
const DOVECOT_LOG: &str = "dovecot.log";

/// The address at which clients reach a server.
#[derive(Clone, Copy, Debug)]
pub(super) struct GuestEndpoint(Ipv4Addr);

impl GuestEndpoint {
    pub(super) fn imap(&self, account: usize) -> Result<Imap> {
        Imap::login((self.0, IMAP).into(), &user(account), &password(account), TIMEOUT)
    }

    /// Only IMAP, POP3 and LMTP are served.
    pub(super) fn ports(&self) -> Ports {
        let at = |port| SocketAddr::from((self.0, port));
        let none = at(0);
        Ports {
            imap: at(IMAP),
            pop3: at(POP3),
            lmtp: at(LMTP),
            managesieve: none,
            imaps: none,
            admin_http: none,
            peer: none,
        }
    }

    pub(super) fn lmtp(&self) -> Result<Lmtp> {
        Lmtp::connect((self.0, LMTP).into(), TIMEOUT)
    }
}

pub(super) struct Servers {
    site: Site,
    _dovecot: GuestProcess,
    dovecot_guest: HostNumber,
}

/// The servers, in the order of the table columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ComparedServer {
    Dovecot,
    Roost,
}

pub(super) const BOTH: [ComparedServer; 2] = [ComparedServer::Dovecot, ComparedServer::Roost];

impl Servers {
    pub(super) fn start(options: &Options, accounts: usize) -> anyhow::Result<Self> {
        let Options { vers, nodes, ref observe, ref format, .. } = *options;
        let site = Site::start(&site::Options {
            nodes,
            nfs: Some(vers),
            neighbours: 1,
            observe: observe.clone(),
            format: format.clone(),
            ..site::Options::without_faults(1, 5, accounts)
        })?;
        let lab = site.lab()?;
        let line = "mkdir -p /srv/export/dovecot && chown nobody /srv/export/dovecot";
        lab.server().shell(line, TIMEOUT)?;
        let dir = site.dir().join("dovecot");
        std::fs::create_dir(&dir)?;
        // Dovecot's unprivileged processes must be able to read their configuration.
        tool("chmod", ["a+x".as_ref(), site.dir().as_os_str()])?;
        let is_same_format = options.life_cycle && format != MAILDIR;
        let system = if is_same_format { System::MdboxAdvised } else { System::MaildirAdvised };
        dovecot::write(&dir, "dovecot", system, accounts)?;
        let dovecot_guest = nodes + 1;
        let guest = lab.client(dovecot_guest)?;
        let running = dovecot::start(guest, &dir, DOVECOT_LOG)?;
        dovecot::wait_up(guest.address())
            .with_context(|| std::fs::read_to_string(lab.shared(DOVECOT_LOG)).unwrap_or_default())?;
        Ok(Self { site, _dovecot: running, dovecot_guest })
    }

    /// Returns a server's address. For Roost, this is the first node.
    pub(super) fn endpoint(&self, which: ComparedServer) -> anyhow::Result<GuestEndpoint> {
        let guest = match which {
            ComparedServer::Dovecot => self.dovecot_guest,
            ComparedServer::Roost => 1,
        };
        Ok(GuestEndpoint(self.site.lab()?.client(guest)?.address()))
    }

    fn guests(&self, which: ComparedServer) -> RangeInclusive<HostNumber> {
        match which {
            ComparedServer::Dovecot => self.dovecot_guest..=self.dovecot_guest,
            ComparedServer::Roost => 1..=self.dovecot_guest - 1,
        }
    }

    /// Runs a shell script on the file server.
    pub(super) fn on_file_server(&self, script: &str) -> anyhow::Result<()> {
        self.site.lab()?.server().shell(script, TIMEOUT).map(drop)
    }

    /// Makes a server close all accounts, and empties its hosts' caches. Returns its operations up to that point.
    pub(super) fn close_accounts(&self, which: ComparedServer) -> anyhow::Result<Operations> {
        let forget = || {
            for guest in self.guests(which) {
                self.site.lab()?.client(guest)?.shell("sync; echo 3 > /proc/sys/vm/drop_caches", TIMEOUT)?;
            }
            self.operations(which)
        };
        match which {
            ComparedServer::Roost => self.site.restart(forget),
            // Its processes close an account just after the last reply.
            ComparedServer::Dovecot => {
                std::thread::sleep(Duration::from_secs(1));
                forget()
            }
        }
    }

    /// Returns the NFS operations that a server has issued so far, summed over its nodes.
    pub(super) fn operations(&self, which: ComparedServer) -> anyhow::Result<Operations> {
        let mut all = Operations::default();
        for guest in self.guests(which) {
            let output = self.site.lab()?.client(guest)?.shell("cat /proc/self/mountstats", TIMEOUT)?;
            all.add(&Operations::of_mount(&output, MOUNT_POINT)?);
        }
        Ok(all)
    }
}
