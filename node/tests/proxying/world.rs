//! Fixtures: in-process nodes, an ownership table that the test controls, and a line-based client.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use auth::UserName;
use config::{Config, Member};
use model::AccountId;
use model::ownership::OwnerNode;
use model::user::account_id;
use nfs_compat::{DiskFs, Fs};
use parking_lot::Mutex;
use roost::cluster::router::OwnershipMap;
use roost::server::sockets::{Sockets, prepare_directories};
use roost::server::{Node, NodeContext, Ownership};
use rpc::PeerIdentity;
use rpc::pki::{self, CertificateAndKey};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::sync::watch;

/// A generous deadline, not a performance target. A takeover after a volume hang alone takes 13 s.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(40);
/// In a `World`, nodes 1, 2 and 3 own the accounts of Eve, Ada and Bob respectively.
pub(crate) const EVE: &str = "eve@example.org";
pub(crate) const ADA: &str = "ada@example.org";
pub(crate) const BOB: &str = "bob@example.org";

/// An ownership table that the test controls. Accounts without an entry are owned locally.
pub(crate) struct ScriptedOwners {
    owners: Mutex<BTreeMap<AccountId, OwnerNode>>,
    version: watch::Sender<u64>,
    on_lookup: Mutex<Option<(AccountId, LookupHook)>>,
    requested: Mutex<BTreeSet<AccountId>>,
}

type LookupHook = Box<dyn FnOnce() + Send>;

impl ScriptedOwners {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            owners: Mutex::default(),
            version: watch::Sender::new(1),
            on_lookup: Mutex::default(),
            requested: Mutex::default(),
        })
    }

    pub(crate) fn set(&self, user: &str, owner: OwnerNode) {
        let next = *self.version.borrow() + 1;
        self.set_at(user, owner, next);
    }

    /// Runs the callback once, during this node's next lookup of the account's owner.
    pub(crate) fn on_next_lookup(&self, user: &str, happening: impl FnOnce() + Send + 'static) {
        *self.on_lookup.lock() = Some((account(user), Box::new(happening)));
    }

    /// Whether this node has found the account without an owner, and has asked for it.
    pub(crate) fn was_requested(&self, user: &str) -> bool {
        self.requested.lock().contains(&account(user))
    }

    /// Sets the account's owner and the table's version.
    pub(crate) fn set_at(&self, user: &str, owner: OwnerNode, version: u64) {
        self.owners.lock().insert(account(user), owner);
        self.version.send_replace(version);
    }
}

impl OwnershipMap for ScriptedOwners {
    fn owner(&self, account: AccountId) -> OwnerNode {
        let happening = self.on_lookup.lock().take_if(|(wanted, _)| *wanted == account);
        if let Some((_, happening)) = happening {
            happening();
        }
        self.owners.lock().get(&account).copied().unwrap_or(OwnerNode::Local)
    }

    fn version(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    fn request_ownership(&self, account: AccountId) {
        self.requested.lock().insert(account);
    }
}

pub(crate) fn account(user: &str) -> AccountId {
    account_id(&UserName::parse(user, None).unwrap())
}

/// An in-process node. Dropping it simulates a crash: its connections close without a goodbye.
pub(crate) struct InProcessNode {
    runtime: Option<Runtime>,
    pub(crate) node: Option<Node>,
    pub(crate) owners: Arc<ScriptedOwners>,
    directory: Option<TempDir>,
}

impl Drop for InProcessNode {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
        // Leak the node instead of joining its threads, which may be waiting for the stopped runtime.
        std::mem::forget(self.node.take());
    }
}

impl InProcessNode {
    pub(crate) fn start(site: &SharedFixtures, id: u8, peers: &[(u8, SocketAddr)]) -> Self {
        Self::start_with(site, id, peers, |_| ())
    }

    pub(crate) fn start_with(
        site: &SharedFixtures,
        id: u8,
        peers: &[(u8, SocketAddr)],
        configure: impl FnOnce(&mut Config),
    ) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let at = directory.path();
        let mut config = configuration(&site.ca, id, at);
        configure(&mut config);
        std::fs::create_dir_all(at.join("mail/.roost")).unwrap();
        std::os::unix::fs::symlink(site.spool.path(), at.join("mail/.roost/spool")).unwrap();
        let own = Member { arbiter: false, id, peer: "127.0.0.1:1".into() };
        config.cluster.member.0 = vec![own];
        for (id, peer) in peers {
            config.cluster.member.0.push(Member { arbiter: false, id: *id, peer: peer.to_string() });
        }
        prepare_directories(&config, None).unwrap();
        let sockets = Sockets::bind(&config, None).unwrap();
        let told = ScriptedOwners::new();
        let owners: Arc<dyn OwnershipMap> = told.clone();
        Self::run(config, sockets, Ownership::Supplied(owners), told, directory)
    }

    /// Starts a standalone node on a filesystem that the test supplies.
    pub(crate) fn alone_on(fs: impl FnOnce(&Path) -> Arc<dyn Fs>) -> Self {
        Self::alone_in(tempfile::tempdir().unwrap(), fs)
    }

    /// Starts a standalone node after applying `configure` to its configuration.
    pub(crate) fn alone_with(configure: impl FnOnce(&mut Config)) -> Self {
        Self::alone_again(tempfile::tempdir().unwrap(), configure)
    }

    /// Like `alone_with`, but reuses the directory of an earlier node.
    pub(crate) fn alone_again(directory: TempDir, configure: impl FnOnce(&mut Config)) -> Self {
        let mut config = configuration(&pki::make_ca().unwrap(), 1, directory.path());
        configure(&mut config);
        prepare_directories(&config, None).unwrap();
        let sockets = Sockets::bind(&config, None).unwrap();
        Self::run(config, sockets, Ownership::OfMembers, ScriptedOwners::new(), directory)
    }

    /// Like `alone_on`, but reuses the directory of an earlier node.
    pub(crate) fn alone_in(directory: TempDir, fs: impl FnOnce(&Path) -> Arc<dyn Fs>) -> Self {
        let config = configuration(&pki::make_ca().unwrap(), 1, directory.path());
        let fs = fs(&config.mail.root);
        prepare_directories(&config, None).unwrap();
        let sockets = Sockets::bind(&config, None).unwrap();
        Self::run_on(fs, config, sockets, Ownership::OfMembers, ScriptedOwners::new(), directory)
    }

    pub(crate) fn run(
        config: Config,
        sockets: Sockets,
        ownership: Ownership,
        owners: Arc<ScriptedOwners>,
        directory: TempDir,
    ) -> Self {
        Self::run_on(Arc::new(DiskFs::new()), config, sockets, ownership, owners, directory)
    }

    pub(crate) fn run_on(
        fs: Arc<dyn Fs>,
        config: Config,
        sockets: Sockets,
        ownership: Ownership,
        owners: Arc<ScriptedOwners>,
        directory: TempDir,
    ) -> Self {
        let runtime = Runtime::new().unwrap();
        let started = Node::start_on(
            fs,
            config,
            PathBuf::from("test"),
            sockets,
            ownership,
            &roost::cli::handler::AdminCommands,
        );
        let node = runtime.block_on(started).unwrap();
        Self { runtime: Some(runtime), node: Some(node), owners, directory: Some(directory) }
    }

    /// Returns the node's data directory, so that another node can start from it.
    pub(crate) fn into_directory(mut self) -> TempDir {
        self.directory.take().unwrap()
    }

    pub(crate) fn running(&self) -> &NodeContext {
        &self.node.as_ref().unwrap().running
    }

    /// Runs a future on this node's runtime.
    pub(crate) fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.as_ref().unwrap().block_on(work)
    }

    pub(crate) fn address(&self, protocol: &str) -> SocketAddr {
        let addresses = &self.node.as_ref().unwrap().addresses;
        addresses.iter().find(|(name, _)| name == protocol).unwrap().1
    }

    pub(crate) fn client(&self, protocol: &str) -> Client {
        connect(self.address(protocol))
    }

    /// Returns an IMAP client that is logged in as `user`.
    pub(crate) fn imap(&self, user: &str) -> Client {
        let mut client = self.client("imap");
        client.read_reply("* OK ");
        client.send_line(&format!("in LOGIN {user} secret"));
        client.read_reply("in OK [CAPABILITY IMAP4rev1 ");
        client
    }

    pub(crate) fn pop3(&self, user: &str) -> Client {
        let mut client = self.client("pop3");
        client.read_reply("+OK ");
        client.send_line(&format!("USER {user}"));
        client.read_reply("+OK ");
        client.send_line("PASS secret");
        client
    }

    pub(crate) fn live(&self) -> Vec<roost::cluster::sessions::LiveSessionInfo> {
        self.node.as_ref().unwrap().running.services.sessions.list()
    }

    pub(crate) fn has_metric(&self, line: &str) -> bool {
        self.node
            .as_ref()
            .unwrap()
            .running
            .metrics_text()
            .lines()
            .any(|found| !found.starts_with('#') && found.contains(line))
    }

    /// Waits until this node has failed to reach an owner, and is about to try again.
    pub(crate) fn wait_for_unreachable_owner(&self) {
        eventually("an attempt at the dead owner", || {
            self.has_metric("roost_router_retries_total{kind=\"unreachable\"}")
        });
    }

    /// Stops the node as SIGTERM would.
    pub(crate) fn stop(&mut self) {
        let node = self.node.take().unwrap();
        self.runtime.as_ref().unwrap().block_on(node.stop()).unwrap();
    }
}

pub(crate) fn configuration(ca: &CertificateAndKey, id: u8, at: &Path) -> Config {
    configuration_in("a", "", ca, id, at)
}

pub(crate) fn configuration_in(
    site: &str,
    sections: &str,
    ca: &CertificateAndKey,
    id: u8,
    at: &Path,
) -> Config {
    let issued = pki::issue(ca, &PeerIdentity { site: site.into(), node: id }, &[]).unwrap();
    for (name, text) in
        [("ca.pem", &ca.certificate), ("node.pem", &issued.certificate), ("node.key", &issued.key)]
    {
        std::fs::write(at.join(name), text).unwrap();
    }
    let users: String =
        [EVE, ADA, BOB].iter().map(|user| format!("{user}:{{PLAIN}}secret::::::\n")).collect();
    std::fs::write(at.join("users"), users).unwrap();
    let text = format!(
        "[node]\nid = {id}\nname = \"{site}{id}\"\nstate_dir = \"state\"\nadmin_socket = \"admin\"\n[mail]\nroot = \"mail\"\n\
         format = \"maildir\"\n[listen]\nimap = [\"127.0.0.1:0\"]\npop3 = [\"127.0.0.1:0\"]\nmanagesieve = [\"127.0.0.1:0\"]\nlmtp = [\"127.0.0.1:0\"]\n\
         peer = \"127.0.0.1:0\"\n[auth]\n[[auth.passdb]]\ndriver = \"passwd-file\"\npath = \"users\"\n[cluster]\n\
         site = \"{site}\"\n[cluster.tls]\nca = \"ca.pem\"\ncertificate = \"node.pem\"\nkey = \"node.key\"\n{sections}"
    );
    config::load(&text, &at.join("roost.toml")).unwrap_or_else(|errors| panic!("{errors:?}"))
}

/// Three nodes with scripted ownership. Node 1 is the edge node, which proxies to the other two.
pub(crate) struct World {
    _site: SharedFixtures,
    pub(crate) edge: InProcessNode,
    pub(crate) two: InProcessNode,
    pub(crate) three: InProcessNode,
}

/// The CA and spool that the nodes share. Each node has its own mail tree, so that a test can see which one
/// stored a message.
pub(crate) struct SharedFixtures {
    ca: CertificateAndKey,
    spool: TempDir,
}

impl SharedFixtures {
    pub(crate) fn new() -> Self {
        Self { ca: pki::make_ca().unwrap(), spool: tempfile::tempdir().unwrap() }
    }
}

pub(crate) fn world() -> World {
    let site = SharedFixtures::new();
    let (two, three) = (InProcessNode::start(&site, 2, &[]), InProcessNode::start(&site, 3, &[]));
    let edge = InProcessNode::start(&site, 1, &[(2, two.address("peer")), (3, three.address("peer"))]);
    edge.owners.set(ADA, OwnerNode::Node(2));
    edge.owners.set(BOB, OwnerNode::Node(3));
    World { _site: site, edge, two, three }
}

/// A line-based TCP client.
pub(crate) type Client = testkit::LineClient<TcpStream>;

pub(crate) fn connect(address: SocketAddr) -> Client {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    Client::new(stream)
}

#[track_caller]
pub(crate) fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    assert!(testkit::wait::promptly(TIMEOUT, || holds().then_some(())).is_some(), "{what} did not come");
}

pub(crate) fn message(subject: &str, octets: usize) -> String {
    let mut text = format!("From: x@example.org\r\nSubject: {subject}\r\n\r\n");
    while text.len() < octets {
        text.push_str("All work and no play makes Jack a dull boy. {12}\r\n");
    }
    text
}
