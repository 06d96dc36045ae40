//! The fixture of a site that `roost init` and `roost join` have made: two nodes and an arbiter, with their roster,
//! configuration files and keys.
//!
//! The roster and the Raft log hold the members' addresses, so those are the same in every run. Each member has a
//! loopback address that no other test uses, and the runs of all such fixtures take turns.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context, Result};
use testkit::roost;
use testkit::site::Role;

use super::{Contents, SMALL, Setup, ensure_nothing_healed, view};
use crate::V0_3;
use crate::deployment::{ADA, Deployment, GRACE, Node, eventually};
use crate::facts::Facts;
use crate::joining;

pub(super) const WITH_ARBITER: Contents = Contents { since: V0_3, setup: Setup::ByTokens, observe, ..SMALL };

/// This file has the directory in which the archive was made. The paths in the configuration begin with that.
const ORIGIN: &str = "data/origin";

/// Unpacks the site, or makes it if there is no archive. Its members are down afterwards.
pub(super) fn prepare(binary: &Path, sites: &[usize], archive: Option<&Path>) -> Result<Deployment> {
    let mut deployment = joining::machines(binary, sites, archive)?;
    for node in &mut deployment.nodes {
        let host = Ipv4Addr::new(127, 3, 0, node.id.try_into()?);
        node.peer = SocketAddr::from((host, 19_001));
        node.lmtp = SocketAddr::from((host, 19_024));
        node.http = SocketAddr::from((host, 19_080));
        node.pop3 = SocketAddr::from((host, 19_110));
        node.imap = SocketAddr::from((host, 19_143));
    }

    deployment.lock_address(deployment.nodes[0].peer)?;

    if archive.is_some() {
        relocate(&deployment)?;
    } else {
        make_site(&mut deployment)?;
    }
    Ok(deployment)
}

fn make_site(deployment: &mut Deployment) -> Result<()> {
    fs::write(deployment.path(ORIGIN), deployment.path("").display().to_string())?;

    let [first, second, arbiter] = members(deployment)?;
    first.init()?;
    first.start()?;
    for (node, role) in [(second, Role::Node), (arbiter, Role::Arbiter)] {
        node.join(first, role, &[])?;
        node.start()?;
        first.wait_for_voters(node.id)?;
    }
    deployment.nodes.iter_mut().try_for_each(Node::stop)?;

    // The arbiter's certificate would end in a year. This one is from the same CA, and never does.
    deployment.nodes[0]
        .json("cluster pki issue data/etc-a1/pki --site a --node 3 --arbiter --out lasting")?;
    fs::rename(deployment.path("lasting/a-arbiter-3.pem"), deployment.path("data/state-a3/node.pem"))?;
    Ok(fs::rename(deployment.path("lasting/a-arbiter-3.key"), deployment.path("data/etc-a3/pki/node.key"))?)
}

/// Gives the configuration files the directory and the user of this run.
fn relocate(deployment: &Deployment) -> Result<()> {
    let origin = fs::read_to_string(deployment.path(ORIGIN))?;
    for node in &deployment.nodes {
        let text = fs::read_to_string(node.config_file())?;
        let lines = text.split_inclusive('\n').filter(|line| !line.starts_with("run_as ="));
        fs::write(node.config_file(), lines.collect::<String>())?;

        node.edit_config("[node]\n", &format!("[node]\n{}", roost::run_as()))?;
        node.edit_config(&origin, &deployment.path("").to_string_lossy())?;
        fs::create_dir(deployment.path(&format!("run-a{}", node.id)))?;
    }
    Ok(())
}

fn observe(deployment: &mut Deployment, facts: &mut Facts) -> Result<()> {
    let [first, second, _] = members(deployment)?;
    for member in second.wait_for_voters(3)? {
        facts.add(format!("member {} is an arbiter: {}", member["id"], member["arbiter"]));
    }
    for user in [ADA, GRACE] {
        view::account(first, user, user, facts)?;
    }

    // The node that has joined can extend the roster, and learns from it that the site has its arbiter.
    eventually("the second node invites", || second.json("invite node"))?;
    let code = second.run("invite arbiter", "")?.status.code().context("no exit code")?;
    facts.add(format!("inviting another arbiter exits with {code}"));

    // From here on, a change needs the arbiter's vote.
    ensure_nothing_healed(first)?;
    first.kill();
    second.deliver(ADA, "after")?;
    view::counters(second, ADA, "without the first node", facts)?;

    // Only the second node still takes commands.
    deployment.nodes.retain(|node| node.id == 2);
    Ok(())
}

fn members(deployment: &mut Deployment) -> Result<&mut [Node; 3]> {
    deployment.nodes.as_mut_slice().try_into().context("the site does not have three members")
}
