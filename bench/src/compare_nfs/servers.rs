//! Starts Roost and Dovecot on separate guests that mount the same export.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Context as _;
use jepsen::hosts::{HostNumber, tool};
use jepsen::lab::{GuestProcess, MOUNT_POINT};
use jepsen::server::{password, user};
use jepsen::shared::{System, dovecot};
use jepsen::site::{self, Site};
use testkit::client::Result;
use testkit::client::imap::Imap;
use testkit::client::lmtp::Lmtp;

use super::Options;
use super::operations::Operations;

const TIMEOUT: Duration = Duration::from_secs(60);
const IMAP: u16 = 143;
const LMTP: u16 = 24;
const DOVECOT_LOG: &str = "dovecot.log";

/// The address at which clients reach a server.
#[derive(Clone, Copy, Debug)]
pub(super) struct GuestEndpoint(Ipv4Addr);

impl GuestEndpoint {
    pub(super) fn imap(&self, account: usize) -> Result<Imap> {
        Imap::login((self.0, IMAP).into(), &user(account), &password(account), TIMEOUT)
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
        dovecot::write(&dir, "dovecot", System::MaildirAdvised, accounts)?;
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

    /// Returns the NFS operations that a server has issued so far, summed over its nodes.
    pub(super) fn operations(&self, which: ComparedServer) -> anyhow::Result<Operations> {
        let guests = match which {
            ComparedServer::Dovecot => self.dovecot_guest..=self.dovecot_guest,
            ComparedServer::Roost => 1..=self.dovecot_guest - 1,
        };
        let mut all = Operations::default();
        for guest in guests {
            let output = self.site.lab()?.client(guest)?.shell("cat /proc/self/mountstats", TIMEOUT)?;
            all.add(&Operations::of_mount(&output, MOUNT_POINT)?);
        }
        Ok(all)
    }
}
