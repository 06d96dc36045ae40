//! Starts one or two sites on this machine.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jepsen::server::{
    Kind, LISTENERS, Server, Setup, processor_time, resident_kib, roost_binary, roost_keys, set_paths,
};
use tempfile::TempDir;
use testkit::proxy::Proxy;
use testkit::site::{Machine, Site, peer_keys};
use testkit::socket::Endpoint;

use super::link;

const SCRIPT: &str = "require \"fileinto\";\nif header :contains \"X-Spam\" \"yes\" { fileinto \"Junk\"; }\n";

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

pub(super) struct Deployment {
    nodes: Vec<Server>,
    /// How many of the nodes are at the first site.
    local_count: usize,
    links: Vec<Proxy>,
    /// It is dropped after the nodes.
    _directory: TempDir,
}

/// Runs a command at a node, and returns its output.
pub(super) fn run_at(node: &Server, words: &str) -> Result<Vec<u8>> {
    let output = node.machine().command(words).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(output.stdout)
}

impl DeploymentKind {
    /// The number of nodes at each site.
    fn sizes(self) -> &'static [usize] {
        match self {
            Self::OneNode => &[1],
            Self::ThreeNodes => &[3],
            Self::TwoSites | Self::TwoAdjacentSites | Self::TwoSeparableSites => &[1, 1],
            Self::ThreeNodesAndPeer => &[3, 1],
        }
    }

    /// Lets `node` reach each node of the other site through a link of its own, if this kind has links.
    fn connect(self, node: &Machine, other_slot: usize, other: &Site) -> Result<Vec<Proxy>> {
        let links: Vec<Proxy> = other.nodes.iter().filter_map(|peer| self.link_towards(peer.peer)).collect();
        if !links.is_empty() {
            let addresses: Vec<_> = links.iter().map(Proxy::address).collect();
            node.set_keys(&peer_keys(other_slot, &addresses))?;
        }
        Ok(links)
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
        // `stores` removes directories with this prefix that an interrupted run has left.
        let directory = tempfile::Builder::new().prefix("jepsen-").tempdir_in(place)?;
        let script = directory.path().join("spam.sieve");
        fs::write(&script, SCRIPT)?;

        let setup = Setup {
            users,
            limits: "connections = 11000\n".to_owned(),
            sections: format!("[quota]\nstorage = '10G'\n[sieve]\nbefore = [{script:?}]\n"),
            ..Setup::of(Kind::Roost)
        };
        let sites = Site::builder(roost_binary()?)
            .directory(directory.path())
            .listeners(&LISTENERS)
            .adjust(|machine| set_paths(machine, directory.path().join(format!("mail-{}", machine.site))))
            .keys(|machine| roost_keys(machine, &setup))
            .prepare(kind.sizes())?;

        let mut links = Vec::new();
        if let [a, b] = sites.as_slice() {
            for (site, other_slot, other) in [(a, 1, b), (b, 0, a)] {
                for node in &site.nodes {
                    links.extend(kind.connect(node, other_slot, other)?);
                }
            }
        }

        let machines = sites.into_iter().flat_map(|site| site.nodes);
        let nodes = machines.map(|machine| Server::on(machine, setup.clone())).collect::<Result<_>>()?;
        Ok(Self { nodes, local_count: kind.sizes()[0], links, _directory: directory })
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
