//! Fixture: an in-process site of three nodes that share one mail tree and are all Raft voters.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use config::{Config, Endpoint, Member};
use locking::{BucketOwner, BucketPlacement, NodeId};
use nfs_compat::{DiskFs, Fs};
use roost::server::Ownership;
use roost::server::sockets::{Sockets, prepare_directories};
use rpc::pki;
use tempfile::TempDir;

use crate::faulty_volume::FaultyVolume;
use crate::world::{Client, InProcessNode, ScriptedOwners, account, configuration, eventually};

pub(crate) struct Site {
    nodes: Vec<Option<InProcessNode>>,
    /// Each node's configuration, with the addresses that it actually bound.
    configs: Vec<Config>,
    _tree: TempDir,
}

pub(crate) fn site() -> Site {
    site_with(|_| {})
}

/// Starts a site after applying `configure` to each node's configuration.
pub(crate) fn site_with(configure: impl Fn(&mut Config)) -> Site {
    site_on(configure, |_| Arc::new(DiskFs::new()))
}

/// Starts a site in which each node has its own mount of the mail tree, so that mounts can hang
/// independently.
pub(crate) fn site_on_mounts() -> (Site, Vec<FaultyVolume>) {
    let mounts = RefCell::new(Vec::new());
    let site = site_on(
        |_| {},
        |root| {
            let mount = FaultyVolume::new(root);
            mounts.borrow_mut().push(mount.clone());
            Arc::new(mount)
        },
    );
    (site, mounts.into_inner())
}

fn site_on(configure: impl Fn(&mut Config), mount: impl Fn(&Path) -> Arc<dyn Fs>) -> Site {
    let tree = tempfile::tempdir().unwrap();
    let ca = pki::make_ca().unwrap();
    let mut prepared = Vec::new();
    let mut members = Vec::new();
    for id in 1..=3 {
        let directory = tempfile::tempdir().unwrap();
        let mut config = configuration(&ca, id, directory.path());
        config.mail.root = tree.path().join("mail");
        config.limits.drain_timeout = Duration::from_secs(3);
        // Reserve the ports, because a restarted node must bind the same ones.
        let kept = || Endpoint::Tcp(testkit::reserve_port());
        (config.listen.imap, config.listen.pop3, config.listen.lmtp) =
            (vec![kept().into()], vec![kept().into()], vec![kept().into()]);
        config.listen.peer = Some(kept());
        configure(&mut config);
        prepare_directories(&config, None).unwrap();
        let sockets = Sockets::bind(&config, None).unwrap();
        let peer: SocketAddr = sockets.peer.as_ref().unwrap().local_addr().unwrap();
        members.push(Member { arbiter: false, id, peer: peer.to_string() });
        prepared.push((config, sockets, directory));
    }
    // Start the nodes concurrently: none finishes starting until a majority is up.
    let mut configs = Vec::new();
    let starting = prepared.into_iter().map(|(mut config, sockets, directory)| {
        config.cluster.member.0.clone_from(&members);
        configs.push(config.clone());
        let fs = mount(&config.mail.root);
        std::thread::spawn(move || {
            InProcessNode::run_on(fs, config, sockets, Ownership::OfMembers, ScriptedOwners::new(), directory)
        })
    });
    let starting: Vec<_> = starting.collect();
    let nodes: Vec<_> = starting.into_iter().map(|node| node.join().unwrap()).collect();
    for (config, node) in configs.iter_mut().zip(&nodes) {
        let at = |name| vec![Endpoint::Tcp(node.address(name)).into()];
        (config.listen.imap, config.listen.pop3, config.listen.lmtp) = (at("imap"), at("pop3"), at("lmtp"));
        config.listen.peer = Some(Endpoint::Tcp(node.address("peer")));
    }
    Site { nodes: nodes.into_iter().map(Some).collect(), configs, _tree: tree }
}

impl Site {
    /// Returns node 1, 2 or 3.
    pub(crate) fn node(&self, id: u8) -> &InProcessNode {
        self.nodes[usize::from(id) - 1].as_ref().unwrap()
    }

    /// Stops a node as SIGTERM would, and returns how long that took.
    pub(crate) fn stop(&mut self, id: u8) -> Duration {
        let started = Instant::now();
        let node = self.nodes[usize::from(id) - 1].as_mut().unwrap();
        node.stop();
        started.elapsed()
    }

    /// Stops a node on another thread. It cannot be restarted.
    pub(crate) fn begin_stop(&mut self, id: u8) -> std::thread::JoinHandle<()> {
        let mut node = self.nodes[usize::from(id) - 1].take().unwrap();
        std::thread::spawn(move || node.stop())
    }

    /// Kills a node. Its connections close without a goodbye.
    pub(crate) fn kill(&mut self, id: u8) {
        self.nodes[usize::from(id) - 1] = None;
    }

    /// Restarts a stopped node.
    pub(crate) fn start(&mut self, id: u8) {
        let place = &mut self.nodes[usize::from(id) - 1];
        let directory = place.take().unwrap().into_directory();
        let config = self.configs[usize::from(id) - 1].clone();
        let sockets = Sockets::bind(&config, None).unwrap();
        *place =
            Some(InProcessNode::run(config, sockets, Ownership::OfMembers, ScriptedOwners::new(), directory));
    }

    pub(crate) fn owner(&self, at: u8, user: &str) -> BucketOwner {
        self.node(at).running().locking.owner(account(user).bucket())
    }

    fn is_owned_by(&self, user: &str, id: u8) -> bool {
        matches!(self.owner(id, user), BucketOwner::Local(_))
    }

    /// Makes node `id` the owner of the user's account, normally by logging in there first.
    pub(crate) fn assign(&self, user: &str, id: u8) {
        self.node(id).imap(user).command("a LOGOUT", "a OK ");
        if !self.is_owned_by(user, id) {
            // The leader had already assigned the bucket to another node.
            self.relocate(user, id);
        }
    }

    /// Requests a move of the account to node `to`. The account stays if its owner cannot release it in time.
    pub(crate) fn drain(&self, user: &str, to: u8) {
        let (node, bucket) = (self.node(to), account(user).bucket());
        // The request fails until this node has learned of the previous move.
        eventually("the wish", || {
            node.block_on(node.running().locking.drain(bucket, Some(NodeId(to)))).is_ok()
        });
    }

    /// Moves an account, and returns the time from the successful request to the change of owner. Retries,
    /// because a move can time out on a busy machine.
    pub(crate) fn relocate(&self, user: &str, to: u8) -> Duration {
        for _ in 0..5 {
            let started = Instant::now();
            self.drain(user, to);
            while started.elapsed() < Duration::from_secs(6) {
                if self.is_owned_by(user, to) {
                    return started.elapsed();
                }
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        panic!("{user} did not come to node {to}: it is at {:?}", self.owner(to, user));
    }

    /// Waits until a requested move has been cancelled, and checks that node `at` still owns the account.
    pub(crate) fn wait_for_cancelled_move(&self, user: &str, at: u8) {
        let bucket = account(user).bucket();
        eventually("the end of the drain request", || {
            self.node(at).running().locking.placement(bucket) == BucketPlacement::Owned(NodeId(at))
        });
        assert!(self.is_owned_by(user, at));
    }

    /// Waits until node `id` itself serves `count` sessions of the user.
    pub(crate) fn wait_for_sessions(&self, user: &str, id: u8, count: usize) {
        eventually("the sessions at their new owner", || {
            let live = self.node(id).live();
            let served = |who: &&roost::cluster::sessions::LiveSessionInfo| {
                let away = matches!(who.via, Some(roost::cluster::sessions::ProxyLink::To { .. }));
                who.user.as_deref() == Some(user) && !away
            };
            live.iter().filter(served).count() == count
        });
    }

    pub(crate) fn deliver(&self, at: u8, user: &str, text: &str) -> String {
        let mut mta = self.node(at).client("lmtp");
        mta.read_reply("220 ");
        mta.command("LHLO mta", "250 ");
        send(&mut mta, user, text)
    }
}

/// Delivers one message and returns the LMTP reply.
pub(crate) fn send(mta: &mut Client, user: &str, text: &str) -> String {
    mta.command("MAIL FROM:<x@example.org>", "250 2.1.0");
    mta.command(&format!("RCPT TO:<{user}>"), "250 2.1.5");
    mta.command("DATA", "354 ");
    mta.send(text.as_bytes());
    mta.send_line(".");
    mta.read_reply("")
}
