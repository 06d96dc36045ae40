//! Starts one or two sites on this machine.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jepsen::server::{Kind, Server, Setup, processor_time, resident_kib, roost_binary};
use testkit::proxy::Proxy;
use testkit::socket::Endpoint;

use super::link;
use crate::isolation::pki;

const SCRIPT: &str = "require \"fileinto\";\nif header :contains \"X-Spam\" \"yes\" { fileinto \"Junk\"; }\n";
/// The position of a site is its slot.
const SITES: [&str; 2] = ["a", "b"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DeploymentKind {
    OneNode,
    ThreeNodes,
    TwoSites,
    /// Without the delay of a link, for which each new account would wait.
    TwoAdjacentSites,
    /// Those, with a link that can be cut.
    TwoSeparableSites,
    ThreeNodesAndPeer,
}

/// A node's place in a deployment.
#[derive(Clone, Copy)]
struct Member {
    slot: usize,
    id: usize,
    peer: SocketAddr,
}

pub(super) struct Deployment {
    nodes: Vec<Server>,
    /// How many of the nodes are at the first site.
    local_count: usize,
    links: Vec<Proxy>,
}

/// Runs a command at a node, and returns its output.
pub(super) fn run_at(node: &Server, words: &str) -> Result<Vec<u8>> {
    let config = node.config_path();
    let output = Command::new(roost_binary()?).arg("--config").arg(config).args(words.split(' ')).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(output.stdout)
}

impl DeploymentKind {
    /// The number of nodes at each site.
    fn sizes(self) -> [usize; 2] {
        match self {
            Self::OneNode => [1, 0],
            Self::ThreeNodes => [3, 0],
            Self::TwoSites | Self::TwoAdjacentSites | Self::TwoSeparableSites => [1, 1],
            Self::ThreeNodesAndPeer => [3, 1],
        }
    }

    fn link_towards(self, peer: SocketAddr) -> Option<Proxy> {
        match self {
            Self::TwoSites | Self::ThreeNodesAndPeer => Some(link::towards(peer)),
            Self::TwoSeparableSites => Some(Proxy::to(Endpoint::Tcp(peer))),
            Self::OneNode | Self::ThreeNodes | Self::TwoAdjacentSites => None,
        }
    }
}

impl Deployment {
    pub(super) fn start(place: &Path, kind: DeploymentKind, users: usize) -> Result<Self> {
        let mut deployment = Self::prepare(place, kind, users)?;
        deployment.restart().map(|()| deployment)
    }

    pub(super) fn prepare(place: &Path, kind: DeploymentKind, users: usize) -> Result<Self> {
        let mut nodes: Vec<Server> = Vec::new();
        let mut members = Vec::new();
        for (slot, size) in kind.sizes().into_iter().enumerate() {
            for id in 1..=size {
                let node = Server::prepare(Setup {
                    users,
                    place: Some(place.to_owned()),
                    mail_root: nodes.first().filter(|_| slot == 0).map(Server::mail_root),
                    limits: "connections = 11000\n".to_owned(),
                    ..Setup::of(Kind::Roost)
                })?;
                members.push(Member { slot, id, peer: node.ports().peer });
                nodes.push(node);
            }
        }

        let directory = nodes[0].dir();
        let shown = directory.display();
        fs::write(directory.join("spam.sieve"), SCRIPT)?;
        pki(directory, "init pki")?;

        let mut links = Vec::new();
        for (node, own) in nodes.iter().zip(&members) {
            let site = SITES[own.slot];
            let id = own.id;
            pki(directory, &format!("issue pki --site {site} --node {id}"))?;
            let mut config = fs::read_to_string(node.config_path())?
                .replace("id = 1\n", &format!("id = {id}\n"))
                .replace("\"a1\"", &format!("\"{site}{id}\""))
                .replace("site = \"a\"", &format!("site = \"{site}\""));
            config += &format!(
                "[quota]\nstorage = '10G'\n[sieve]\nbefore = ['{shown}/spam.sieve']\n[cluster.tls]\nca = '{shown}/pki/ca.pem'\n\
                 certificate = '{shown}/pki/{site}-{id}.pem'\nkey = '{shown}/pki/{site}-{id}.key'\n"
            );
            fs::write(node.config_path(), config + &others_config(kind, *own, &members, &mut links))?;
        }
        Ok(Self { nodes, local_count: kind.sizes()[0], links })
    }

    /// The nodes that clients use.
    pub(super) fn site(&self) -> &[Server] {
        &self.nodes[..self.local_count]
    }

    /// The node that a load balancer picks for this connection.
    pub(super) fn node(&self, connection: usize) -> &Server {
        &self.site()[connection % self.site().len()]
    }

    pub(super) fn remote(&self) -> Option<&Server> {
        self.nodes.get(self.local_count)
    }

    pub(super) fn all_nodes(&self) -> &[Server] {
        &self.nodes
    }

    pub(super) fn run_remote(&self, words: &str) -> Result<()> {
        run_at(self.remote().context("no second site")?, words).map(drop)
    }

    /// Stops the second site for the time of `work`.
    pub(super) fn without_remote(&mut self, work: impl FnOnce(&Self) -> Result<()>) -> Result<()> {
        self.nodes.get_mut(self.local_count).context("no second site")?.stop()?;
        work(self)?;
        self.nodes[self.local_count].launch()
    }

    /// The ends of the link between the sites.
    pub(super) fn links(&self) -> &[Proxy] {
        &self.links
    }

    pub(super) fn restart(&mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(Server::launch)?;
        self.nodes.iter_mut().try_for_each(Server::wait_ready)
    }

    pub(super) fn restart_in_turn(&mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(|node| node.stop().and_then(|()| node.restart()))
    }

    /// Stops all nodes at the same time.
    pub(super) fn stop(&mut self) -> Result<()> {
        std::thread::scope(|scope| {
            let stopping: Vec<_> = self.nodes.iter_mut().map(|node| scope.spawn(|| node.stop())).collect();
            stopping.into_iter().try_for_each(|thread| thread.join().ok().context("a thread panicked")?)
        })
    }

    pub(super) fn processor_time(&self) -> Result<Duration> {
        self.nodes.iter().filter_map(Server::pid).map(processor_time).sum()
    }

    pub(super) fn resident_mib(&self) -> Result<u64> {
        Ok(self.nodes.iter().filter_map(Server::pid).map(resident_kib).sum::<Result<u64>>()? / 1024)
    }
}

/// The sections that name the other members and the peer site. Adds the links that lead there to `links`.
fn others_config(kind: DeploymentKind, own: Member, members: &[Member], links: &mut Vec<Proxy>) -> String {
    let mut config = String::new();
    let mut peers = Vec::new();
    for Member { slot, id, peer } in members.iter().copied() {
        if slot != own.slot {
            let link = kind.link_towards(peer);
            peers.push(link.as_ref().map_or(peer, Proxy::address).to_string());
            links.extend(link);
        } else if id != own.id {
            config += &format!("[[cluster.member]]\nid = {id}\npeer = '{peer}'\n");
        }
    }

    if !peers.is_empty() {
        let slot = 1 - own.slot;
        config += &format!(
            "[replication]\nslot = {}\n[[replication.site]]\nname = '{}'\nslot = {slot}\npeers = {peers:?}\n",
            own.slot, SITES[slot]
        );
    }
    config
}
