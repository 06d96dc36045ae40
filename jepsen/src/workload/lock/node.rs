//! Runs three voter processes with links that can be cut. On separate hosts the links are the simulated
//! network, and on loopback each is a [`Proxy`].

use std::collections::BTreeMap;
use std::fs::{self};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail};
use nix::sys::signal::Signal;
use testkit::process::{ServerProcess, tail_of};
use testkit::proxy::Proxy;
use testkit::socket::Endpoint;

use crate::hosts::{self, network::Network};

pub(super) const NODES: [u8; 3] = [1, 2, 3];
/// The client port on a separate host. A peer connects to this port plus its own node number.
const PORT: u16 = 7100;

/// Returns `ROOST_LOCK_NODE`, or else the `lock_node` example in Cargo's target directory.
pub(super) fn binary() -> anyhow::Result<PathBuf> {
    if let Some(named) = std::env::var_os("ROOST_LOCK_NODE") {
        let path = PathBuf::from(named);
        return path.canonicalize().with_context(|| format!("ROOST_LOCK_NODE names {}", path.display()));
    }
    let ours = std::env::current_exe()?;
    // target/debug/jepsen, or target/debug/deps/some_test-0123.
    let mut beside = ours.ancestors().skip(1).take(2).map(|dir| dir.join("examples").join("lock_node"));
    let found = beside.find(|path| path.is_file());
    found.context(
        "no lock_node: build it (cargo build -p locking --example lock_node), or name it in ROOST_LOCK_NODE",
    )
}

pub(super) struct Node {
    pub(super) number: u8,
    pub(super) address: SocketAddr,
    program: PathBuf,
    arguments: Vec<String>,
    log: PathBuf,
    process: Option<ServerProcess>,
    on_host: bool,
}

/// The links between the voters.
enum VoterLinks {
    /// One proxy for each (from, to) pair.
    Proxies(BTreeMap<(u8, u8), Proxy>),
    Network(Network),
}

pub(super) struct Site {
    pub(super) nodes: Vec<Node>,
    joined: VoterLinks,
}

/// The voters' addresses. For each (from, to) pair, `to` listens on `peers` and `from` dials `reached`.
/// Clients connect to `clients`.
struct VoterAddresses {
    peers: BTreeMap<(u8, u8), SocketAddr>,
    reached: BTreeMap<(u8, u8), SocketAddr>,
    clients: BTreeMap<u8, SocketAddr>,
}

fn pairs() -> impl Iterator<Item = (u8, u8)> {
    NODES.into_iter().flat_map(|from| NODES.map(|to| (from, to))).filter(|(from, to)| from != to)
}

impl VoterAddresses {
    fn with_proxies(ways: &mut BTreeMap<(u8, u8), Proxy>) -> Self {
        let (mut peers, mut reached, mut clients) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for pair in pairs() {
            let endpoint = testkit::reserve_port();
            let proxy = Proxy::to(Endpoint::Tcp(endpoint));
            peers.insert(pair, endpoint);
            reached.insert(pair, proxy.address());
            ways.insert(pair, proxy);
        }
        for node in NODES {
            clients.insert(node, testkit::reserve_port());
        }
        Self { peers, reached, clients }
    }

    fn on_hosts() -> Self {
        let at = |(from, to): (u8, u8)| ((from, to), (hosts::address(to), PORT + u16::from(from)).into());
        let peers: BTreeMap<_, SocketAddr> = pairs().map(at).collect();
        let asked = NODES.map(|node| (node, (hosts::address(node), PORT).into()));
        Self { reached: peers.clone(), peers, clients: asked.into() }
    }
}

impl Site {
    pub(super) fn prepare(
        dir: &Path,
        lease: Duration,
        on_hosts: bool,
        bug: Option<&str>,
    ) -> anyhow::Result<Self> {
        let program = binary()?;
        let mut ways = BTreeMap::new();
        let map = if on_hosts { VoterAddresses::on_hosts() } else { VoterAddresses::with_proxies(&mut ways) };
        let joined = if on_hosts { VoterLinks::Network(hosts::make(3)?) } else { VoterLinks::Proxies(ways) };
        let mut nodes = Vec::new();
        for (number, address) in map.clients {
            let state = dir.join(format!("node{number}"));
            fs::create_dir_all(&state)?;
            let lease = lease.as_millis().to_string();
            let mut arguments =
                vec![number.to_string(), state.display().to_string(), lease, address.to_string()];
            let endpoints = map.peers.iter().filter(|((_, to), _)| *to == number);
            arguments.extend(endpoints.map(|((from, _), endpoint)| format!("accept:{from}={endpoint}")));
            let reached = map.reached.iter().filter(|((from, _), _)| *from == number);
            arguments.extend(reached.map(|((_, to), way)| format!("reach:{to}={way}")));
            arguments.extend(bug.map(|bug| format!("bug:{bug}")));
            let log = dir.join(format!("node{number}.log"));
            let program = program.clone();
            nodes.push(Node { number, address, program, arguments, log, process: None, on_host: on_hosts });
        }
        Ok(Self { nodes, joined })
    }

    /// Cuts or heals these (from, to) directions.
    pub(super) fn cut(&self, directions: &[(u8, u8)], cut: bool) -> anyhow::Result<()> {
        match &self.joined {
            VoterLinks::Network(network) => network.change(|from, to, link| {
                if directions.contains(&(from, to)) {
                    link.cut = cut;
                }
            }),
            VoterLinks::Proxies(ways) => {
                for proxy in directions.iter().filter_map(|direction| ways.get(direction)) {
                    if cut { proxy.cut() } else { proxy.heal() }
                }
                Ok(())
            }
        }
    }

    pub(super) fn log_tails(&self) -> String {
        let tail = |node: &Node| {
            let log = fs::read(&node.log).unwrap_or_default();
            let tail = tail_of(&String::from_utf8_lossy(&log));
            format!("--- the log of node {} ends:\n{tail}\n", node.number)
        };
        self.nodes.iter().map(tail).collect()
    }
}

impl Node {
    pub(super) fn start(&mut self) -> anyhow::Result<()> {
        if self.process.is_some() {
            return Ok(());
        }
        let mut command = match self.on_host {
            true => hosts::command(self.number, 0, &self.program),
            false => Command::new(&self.program),
        };
        self.process = Some(ServerProcess::spawn(command.args(&self.arguments), &self.log)?);
        Ok(())
    }

    /// Returns an error if the process has exited unexpectedly.
    pub(super) fn alive(&mut self) -> anyhow::Result<()> {
        if let Some(status) = self.process.as_mut().map(ServerProcess::poll_exit).transpose()?.flatten() {
            bail!("node {} exited unexpectedly, {status}", self.number);
        }
        Ok(())
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(super) fn kill(&mut self) {
        self.process = None;
    }

    pub(super) fn signal(&self, signal: Signal) {
        if let Some(process) = &self.process {
            let _gone = process.signal(signal);
        }
    }
}
