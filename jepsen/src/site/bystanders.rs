//! The bystander test on real NFS clients. One node of three owns all accounts.
//!
//! A home hangs as it does in production: it is a `hard` mount of its own, and its server's address stops answering.

use std::net::Ipv4Addr;

use anyhow::{Context as _, ensure};
use clap::Args;
use testkit::wait;

use super::{Options, Site};
use crate::hosts::HostNumber;
use crate::lab::{self, MOUNT_POINT};
use crate::server::user;
use crate::workload::bystander::crowds::deliver_to_list;
use crate::workload::bystander::requests::{mass_expunge, stalled_readers};
use crate::workload::bystander::{Clients, TIMEOUT, VICTIM, begin_login, deliver_and_read, login_reply};

const ACCOUNTS: usize = 60;
/// The account whose home hangs.
const HUNG: usize = VICTIM + 1;
const LEASE_S: u64 = 10;
const NODE: HostNumber = 1;

#[derive(Args, Clone, Debug)]
pub struct BystandersArgs {
    #[arg(long, value_enum, default_value = "4.2")]
    pub vers: lab::Version,
    /// Seed the sizes of the troubles with this value
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

/// Runs the test and returns a summary. Must run inside the private namespaces.
pub fn run(options: &BystandersArgs) -> anyhow::Result<String> {
    let BystandersArgs { vers, seed } = *options;
    let mut site =
        Site::start(&Options { nfs: Some(vers), ..Options::without_faults(seed, LEASE_S, ACCOUNTS) })?;
    match trouble(&site, seed) {
        Ok(()) => Ok("the bystanders were served throughout".to_owned()),
        Err(error) => {
            Err(site.failure_report(&error, &format!("bystanders --vers {} --seed {seed}", vers.name())))
        }
    }
}

fn trouble(site: &Site, seed: u64) -> anyhow::Result<()> {
    for other in site.nodes().filter(|node| *node != NODE) {
        site.admin(NODE, &["cluster", "drain", &other.to_string()])?;
    }

    let ports = site.node(NODE)?.ports();
    Clients::beside(ports, seed, |clients| {
        hung_home(site, clients)?;
        deliver_to_list(ports, HUNG + 1..clients.between(40, ACCOUNTS))?;
        mass_expunge(clients)?;
        stalled_readers(clients)
    })
}

fn hung_home(site: &Site, clients: &Clients) -> anyhow::Result<()> {
    let lab = site.lab()?;
    let guest = lab.client(NODE)?;
    deliver_and_read(clients.ports, HUNG, "before")?;

    let address = Ipv4Addr::from_bits(lab.server().address().to_bits() + 1);
    let change_address =
        |how: &str| lab.server().shell(&format!("ip addr {how} {address}/24 dev vec0"), TIMEOUT);
    let home = format!("mail/example.org/user{HUNG}");
    change_address("add")?;
    guest.shell(
        &format!("mount.nfs {address}:/srv/export/{home} {MOUNT_POINT}/{home} -o vers=3,nolock,noac"),
        TIMEOUT,
    )?;
    change_address("del")?;

    let logins = (0..clients.between(40, 48)).map(|_| begin_login(clients.ports, HUNG));
    let mut logins = logins.collect::<anyhow::Result<Vec<_>>>()?;
    clients.wait_for_bystanders()?;
    for login in &mut logins {
        let reply = login_reply(login)?;
        ensure!(reply.starts_with("a NO [UNAVAILABLE]"), "{reply}");
    }

    let verdict = site.admin(NODE, &["check"]).err().context("the verdict is well")?.to_string();
    ensure!(verdict.contains(&user(HUNG)), "the verdict does not name the account: {verdict}");
    ensure!(site.node(NODE)?.is_ready(), "the node serves the others, but is not ready");
    clients.wait_for_bystanders()?;

    change_address("add")?;
    guest.shell(&format!("umount --lazy {MOUNT_POINT}/{home}"), TIMEOUT)?;
    wait::until(TIMEOUT, || deliver_and_read(clients.ports, HUNG, "after").ok())
        .context("the account is not served again")
}
