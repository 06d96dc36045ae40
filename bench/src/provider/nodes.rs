//! Starts one node, a site of three, or two sites, on this machine.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jepsen::server::{Kind, Server, Setup, processor_time, resident_kib, roost_binary};
use testkit::proxy::Proxy;

use super::link;
use crate::isolation::pki;

const SCRIPT: &str = "require \"fileinto\";\nif header :contains \"X-Spam\" \"yes\" { fileinto \"Junk\"; }\n";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DeploymentKind {
    OneNode,
    ThreeNodes,
    TwoSites,
    /// Without the delay of a link, for which each new account would wait.
    TwoAdjacentSites,
}

pub(super) struct Deployment {
    kind: DeploymentKind,
    nodes: Vec<Server>,
    _links: Vec<Proxy>,
}

/// Runs a command at a node, and returns its output.
pub(super) fn run_at(node: &Server, words: &str) -> Result<Vec<u8>> {
    let config = node.config_path();
    let output = Command::new(roost_binary()?).arg("--config").arg(config).args(words.split(' ')).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(output.stdout)
}

impl Deployment {
    pub(super) fn start(place: &Path, kind: DeploymentKind, users: usize) -> Result<Self> {
        let names: &[(&str, usize)] = match kind {
            DeploymentKind::OneNode => &[("a", 1)],
            DeploymentKind::ThreeNodes => &[("a", 1), ("a", 2), ("a", 3)],
            DeploymentKind::TwoSites | DeploymentKind::TwoAdjacentSites => &[("a", 1), ("b", 1)],
        };
        let mut nodes: Vec<Server> = Vec::new();
        for (site, _) in names {
            nodes.push(Server::prepare(Setup {
                users,
                place: Some(place.to_owned()),
                mail_root: nodes.first().filter(|_| *site == "a").map(Server::mail_root),
                limits: "connections = 11000\n".to_owned(),
                ..Setup::of(Kind::Roost)
            })?);
        }
        let (directory, shown) = (nodes[0].dir(), nodes[0].dir().display());
        fs::write(directory.join("spam.sieve"), SCRIPT)?;
        pki(directory, "init pki")?;
        let mut links = Vec::new();
        for (node, (site, id)) in nodes.iter().zip(names) {
            pki(directory, &format!("issue pki --site {site} --node {id}"))?;
            let mut config = fs::read_to_string(node.config_path())?
                .replace("id = 1\n", &format!("id = {id}\n"))
                .replace("\"a1\"", &format!("\"{site}{id}\""))
                .replace("site = \"a\"", &format!("site = \"{site}\""));
            config += &format!(
                "[quota]\nstorage = '10G'\n[sieve]\nbefore = ['{shown}/spam.sieve']\n[cluster.tls]\nca = '{shown}/pki/ca.pem'\n\
                 certificate = '{shown}/pki/{site}-{id}.pem'\nkey = '{shown}/pki/{site}-{id}.key'\n"
            );
            for (slot, (other, (other_site, other_id))) in nodes.iter().zip(names).enumerate() {
                let peer = other.ports().peer;
                if other_site != site {
                    let link = (kind == DeploymentKind::TwoSites).then(|| link::towards(peer));
                    config += &format!(
                        "[replication]\nslot = {}\n[[replication.site]]\nname = '{other_site}'\nslot = {slot}\npeers = ['{}']\n",
                        1 - slot,
                        link.as_ref().map_or(peer, Proxy::address)
                    );
                    links.extend(link);
                } else if other_id != id {
                    config += &format!("[[cluster.member]]\nid = {other_id}\npeer = '{peer}'\n");
                }
            }
            fs::write(node.config_path(), config)?;
        }
        let mut deployment = Self { kind, nodes, _links: links };
        deployment.restart().map(|()| deployment)
    }

    /// The nodes that clients use.
    pub(super) fn site(&self) -> &[Server] {
        &self.nodes[..self.nodes.len() - usize::from(self.remote().is_some())]
    }

    /// The node that a load balancer picks for this connection.
    pub(super) fn node(&self, connection: usize) -> &Server {
        &self.site()[connection % self.site().len()]
    }

    pub(super) fn remote(&self) -> Option<&Server> {
        let has_two_sites = matches!(self.kind, DeploymentKind::TwoSites | DeploymentKind::TwoAdjacentSites);
        self.nodes.last().filter(|_| has_two_sites)
    }

    pub(super) fn all_nodes(&self) -> &[Server] {
        &self.nodes
    }

    pub(super) fn run_remote(&self, words: &str) -> Result<()> {
        run_at(self.remote().context("no second site")?, words).map(drop)
    }

    /// Stops the second site for the time of `work`.
    pub(super) fn without_remote(&mut self, work: impl FnOnce(&Self) -> Result<()>) -> Result<()> {
        let remote = self.site().len();
        self.nodes.get_mut(remote).context("no second site")?.stop()?;
        work(self)?;
        self.nodes[remote].launch()
    }

    pub(super) fn restart(&mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(Server::launch)?;
        self.nodes.iter_mut().try_for_each(Server::wait_ready)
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
