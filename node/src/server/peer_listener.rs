//! Node-to-node communication: this node's certificate, the peer listener and the channels to other nodes.
//!
//! Invariants:
//! - No data from a peer is read before its certificate is verified. A refused connection is logged with the
//!   remedy, and repeats are suppressed.
//! - A node without `[cluster.tls]` generates its own CA and certificate once, in `state_dir`. Only the
//!   machines that it invites know that CA.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use config::{Config, NodeRole};
use locking::peer::grpc;
use nfs_compat::Fs;
use nfs_compat::publish::publish_new;
use parking_lot::Mutex;
use rpc::peer::{self, Channels, HANDSHAKES_MAX, Incoming, PeerStream, Routes};
use rpc::pki::{self, CertificateAndKey};
use rpc::tls::{NodeTls, Pems};
use rpc::{PeerIdentity, tunnel};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinHandle;

use super::admin::{CommandRunner, ForwardedCommandHandler};
use super::edge_service::EdgeService;
use super::enrolment::EnrolmentService;
use super::same_tree::TreeCheck;
use crate::cluster::router::unknown_node;
use crate::frontend::key_files::KeyFiles;
use crate::frontend::proxy_server::ProxyHandler;
use crate::roster::Roster;
use crate::telemetry::metrics::Metrics;
use crate::time;

/// The directory in `state_dir` for generated certificates.
const DIRECTORY: &str = "pki";
const CA: &str = "ca";
/// Delay after a failed `accept`, to give descriptors time to be freed.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Minimum interval between log lines with the same refusal reason.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum connections that have completed the handshake and wait to be served.
const WAITING_MAX: usize = 16;
/// Maximum enrolment connections, which need no certificate.
const ENROLLING_MAX: usize = 32;

/// The identity that this node presents to its peers.
pub fn identity(config: &Config) -> PeerIdentity {
    match config.node.role {
        NodeRole::Arbiter => PeerIdentity::arbiter(&config.cluster.site, config.node.id),
        NodeRole::Full | NodeRole::Edge => {
            PeerIdentity::new(&config.cluster.site, config.node.id, config.is_edge())
        }
    }
}

/// The CA with which this node issues certificates: the configured one, or else one that it generates once.
pub fn authority(config: &Config, fs: &dyn Fs, keys: &KeyFiles) -> Result<CertificateAndKey> {
    let tls = &config.cluster.tls;
    let directory = config.node.state_dir.join(DIRECTORY);
    let (certificate, key) = match (&tls.ca, &tls.ca_key) {
        (Some(certificate), Some(key)) => (certificate.to_path_buf(), key.to_path_buf()),
        _ => paths(&directory, CA),
    };
    if tls.ca_key.is_none() && !fs.exists(&certificate)? {
        fs.create_dir_all(&directory)?;
        write(fs, &directory, CA, &pki::make_ca()?)?;
    }

    let ca = CertificateAndKey { certificate: read(fs, keys, &certificate)?, key: read(fs, keys, &key)? };
    pki::issue(&ca, &identity(config), &[]).with_context(|| format!("the CA's key {}", key.display()))?;
    Ok(ca)
}

/// Loads this node's certificate, from `[cluster.tls]` or generated locally, with the trusted CAs and
/// revocations.
pub fn tls(config: &Config, fs: &dyn Fs, keys: &KeyFiles) -> Result<NodeTls> {
    let identity = identity(config);
    let tls = &config.cluster.tls;
    let files = match (&tls.ca, &tls.certificate, &tls.key) {
        (Some(ca), Some(certificate), Some(key)) => {
            (ca.to_path_buf(), certificate.to_path_buf(), key.to_path_buf())
        }
        (_, None, None) => generated_files(config, fs, keys)?,
        _ => anyhow::bail!(
            "[cluster.tls] takes ca, certificate and key together; `roost cluster pki` makes them"
        ),
    };

    if fs.exists(&files.0).is_ok_and(|exists| !exists) {
        anyhow::bail!(
            "cluster.tls.ca: {} does not exist. On a new machine, `roost join` fetches it from a running site. \
             If all machines were lost, move the configuration file away and run `roost init --from-backup`",
            files.0.display()
        );
    }
    let ca = read(fs, keys, &files.0)?;
    let certificate = read(fs, keys, &files.1)?;
    let key = read(fs, keys, &files.2)?;
    let pems = Pems { ca: &ca, certificate: &certificate, key: &key };
    let mut node = NodeTls::new(identity, pems)
        .with_context(|| format!("cluster.tls.certificate {}", files.1.display()))?;

    for site in &config.replication.site.0 {
        let theirs = site.ca.as_ref().map(|path| read(fs, keys, path)).transpose();
        let theirs = theirs.with_context(|| format!("replication.site {}, ca", site.name))?;
        node = node.trusting(&site.name, theirs.as_ref().unwrap_or(&ca))?;
    }
    if let Some(revoked) = &tls.revoked {
        node = node.revoking(&read(fs, keys, revoked)?).context("cluster.tls.revoked")?;
    }
    Ok(node)
}

/// Reloads the certificate files. Returns `None` if none are configured or they have not changed.
pub fn renewed(
    config: &Config,
    roster: &Roster,
    fs: &dyn Fs,
    keys: &KeyFiles,
    in_use: &NodeTls,
) -> Result<Option<NodeTls>> {
    if config.cluster.tls.ca.is_none() {
        return Ok(None);
    }
    let renewed = tls(config, fs, keys)?;
    roster.trust_peers(config, &renewed)?;
    let new = renewed.identity();
    let own = in_use.identity();
    anyhow::ensure!(
        new == own,
        "cluster.tls.certificate is for {new}, and this is {own} until it is restarted"
    );
    Ok((!in_use.same_config(&renewed)).then_some(renewed))
}

/// Channels to the members of this site. After one lease without a connection, they tunnel through other
/// nodes. A dead node has lost its buckets by then, so a node that is still needed is alive and others may
/// reach it.
pub fn channels(tls: NodeTls, config: &Config) -> Channels {
    Channels::new(tls, &config.cluster.site, addresses(config)).tunnel_after(config.cluster.lease)
}

pub(super) fn addresses(config: &Config) -> BTreeMap<u8, String> {
    config.cluster.member.iter().map(|member| (member.id, member.peer.clone())).collect()
}

pub(super) fn arbiter(config: &Config) -> Option<u8> {
    config.cluster.member.iter().find(|member| member.arbiter).map(|member| member.id)
}

/// The RPC handlers at `listen.peer`. They accept calls during startup and reply that the node is not ready.
pub struct PeerHandlers {
    pub relay: Arc<ProxyHandler>,
    pub edges: Arc<OnceLock<EdgeService>>,
    pub(super) enrolment: Arc<OnceLock<EnrolmentService>>,
    pub admin: Arc<ForwardedCommandHandler>,
    pub coordination: Arc<locking::PeerHandler>,
    pub replication: Arc<replication::receive::ReplicationHandler>,
    pub tree: Arc<TreeCheck>,
    /// Serves the connections for leases and heartbeats.
    pub(super) control: Handle,
}

impl PeerHandlers {
    pub fn new(runner: &'static dyn CommandRunner, tree: TreeCheck, control: Handle) -> Self {
        let admin = Arc::new(ForwardedCommandHandler::new(runner));
        Self {
            relay: Arc::default(),
            edges: Arc::default(),
            enrolment: Arc::default(),
            admin,
            coordination: Arc::default(),
            replication: Arc::default(),
            tree: Arc::new(tree),
            control,
        }
    }

    /// Serves peers until `ended`, including tunnels to the nodes in `channels`. Returns the listening
    /// address and a task that finishes once the address is released.
    pub fn serve(
        &self,
        socket: std::net::TcpListener,
        config: &Config,
        (tls, channels): (&NodeTls, &Channels),
        metrics: &Arc<Metrics>,
        ended: &watch::Receiver<bool>,
    ) -> Result<(SocketAddr, JoinHandle<()>)> {
        let listener = TcpListener::from_std(socket)?;
        let address = listener.local_addr()?;

        let site = &config.cluster.site;
        let coordination = grpc::service(site, config.node.id, Arc::clone(&self.coordination));
        let commands = rpc::admin::peer_service(site, Arc::clone(&self.admin));
        let replication = rpc::replication::service(site, Arc::clone(&self.replication));
        let routes = routes(site, &self.relay)
            .add_service(coordination)
            .add_service(commands)
            .add_service(replication)
            .add_service(rpc::tree::service(site, Arc::clone(&self.tree)));

        let handshakes = PeerAcceptor {
            tls: tls.clone(),
            channels: channels.clone(),
            metrics: Arc::clone(metrics),
            edges: Arc::clone(&self.edges),
            enrolment: Arc::clone(&self.enrolment),
            enrolling: Arc::new(Semaphore::new(ENROLLING_MAX)),
            control: self.control.clone(),
            refused: Arc::default(),
        };
        Ok((address, spawn(listener, handshakes, routes, ended)))
    }
}

/// Serves only the coordination service, for an arbiter. Returns the listening address.
pub(crate) fn serve_votes(
    socket: std::net::TcpListener,
    config: &Config,
    tls: &NodeTls,
    handler: Arc<locking::PeerHandler>,
    ended: &watch::Receiver<bool>,
) -> Result<SocketAddr> {
    let listener = TcpListener::from_std(socket)?;
    let address = listener.local_addr()?;

    let site = &config.cluster.site;
    let handshakes = PeerAcceptor {
        tls: tls.clone(),
        channels: Channels::new(tls.clone(), site, []),
        metrics: Metrics::for_edge(),
        edges: Arc::default(),
        enrolment: Arc::default(),
        enrolling: Arc::new(Semaphore::new(0)),
        control: Handle::current(),
        refused: Arc::default(),
    };
    spawn(listener, handshakes, Routes::new(grpc::service(site, config.node.id, handler)), ended);
    Ok(address)
}

fn spawn(
    listener: TcpListener,
    handshakes: PeerAcceptor,
    routes: Routes,
    ended: &watch::Receiver<bool>,
) -> JoinHandle<()> {
    let ended = ended.clone();
    tokio::spawn(async move {
        if let Err(error) = serve(listener, handshakes, routes, ended).await {
            tracing::error!("no other node can reach this one: {error:#}");
        }
    })
}

/// The coordination service's view of the other nodes, or `None` for a single node. It has its own channels,
/// which run on `control`, so that mail traffic never delays an election.
pub fn site(
    tls: &NodeTls,
    config: &Config,
    handler: Arc<locking::PeerHandler>,
    control: Handle,
) -> Option<locking::SitePeers> {
    if !config.is_cluster() {
        return None;
    }

    let members = addresses(config);
    let mut others = members.clone();
    others.remove(&config.node.id);
    let channels = Channels::new(tls.clone(), &config.cluster.site, others.clone()).admitting_arbiters();
    let dial = move |node: u8, address: &str| {
        let _entered = control.enter();
        channels.set_address(node, address.to_owned());
        channels.to(node).map(rpc::coordination::Client::new).ok_or_else(|| unknown_node(node))
    };
    let peers = grpc::GrpcPeers::new(&config.cluster.site, config.node.id, others, Box::new(dial));
    Some(locking::SitePeers { members, arbiter: arbiter(config), peers, handler })
}

/// Returns the paths of the CA, and of a certificate and key that are issued if needed. A renamed node gets new ones,
/// and so does one with another CA.
fn generated_files(config: &Config, fs: &dyn Fs, keys: &KeyFiles) -> Result<(PathBuf, PathBuf, PathBuf)> {
    let ca = authority(config, fs, keys)?;
    let identity = identity(config);
    let directory = config.node.state_dir.join(DIRECTORY);

    let mut name = format!("{}-{}", identity.site, identity.node);
    if config.cluster.tls.ca.is_some() {
        name += &format!("-{}", hex::encode(&rpc::tls::fingerprint_of(&ca.certificate)?[..4]));
    }
    let (certificate, key) = paths(&directory, &name);
    if !fs.exists(&certificate)? {
        fs.create_dir_all(&directory)?;
        write(fs, &directory, &name, &pki::issue(&ca, &identity, &[])?)?;
    }
    Ok((
        config.cluster.tls.ca.as_deref().map_or_else(|| paths(&directory, CA).0, Into::into),
        certificate,
        key,
    ))
}

fn paths(directory: &Path, name: &str) -> (PathBuf, PathBuf) {
    (directory.join(format!("{name}.pem")), directory.join(format!("{name}.key")))
}

/// Writes the key and then the certificate. Overwrites a key that a crash left without its certificate.
fn write(fs: &dyn Fs, directory: &Path, name: &str, pair: &CertificateAndKey) -> Result<()> {
    nfs_compat::publish::publish(fs, directory, &format!("{name}.key"), pair.key.as_bytes())?;
    publish_new(fs, directory, &format!("{name}.pem"), pair.certificate.as_bytes())?;
    Ok(())
}

fn read(fs: &dyn Fs, keys: &KeyFiles, path: &Path) -> Result<String> {
    let bytes = keys.read(fs, path).context("certificates between nodes")?;
    String::from_utf8(bytes).with_context(|| format!("{} is not a PEM file", path.display()))
}

/// Routes with the relay service. More can be added with `Routes::add_service`.
pub fn routes(site: &str, endpoint: &Arc<ProxyHandler>) -> Routes {
    Routes::new(rpc::relay::service(site, Arc::clone(endpoint)))
}

/// Serves these services to peers until `ended`.
async fn serve(
    listener: TcpListener,
    handshakes: PeerAcceptor,
    routes: Routes,
    ended: watch::Receiver<bool>,
) -> Result<()> {
    let end = || {
        let mut ended = ended.clone();
        // A dropped sender also means that the node has stopped.
        Box::pin(async move { _ = ended.wait_for(|ended| *ended).await })
    };
    let (calls, call_connections) = mpsc::channel(WAITING_MAX);
    let (control, control_connections) = mpsc::channel(WAITING_MAX);
    let servers = Servers { calls, control };

    tokio::select! {
        served = handshakes.control.spawn(peer::serve(routes.clone(), control_connections, end())) => served??,
        served = peer::serve(routes, call_connections, end()) => served?,
        () = accept(&listener, &handshakes, &servers) => {}
        () = end() => {}
    }
    Ok(())
}

/// Where authenticated connections go. Sending fails only if the node has stopped.
#[derive(Clone)]
struct Servers {
    calls: mpsc::Sender<PeerStream>,
    control: mpsc::Sender<PeerStream>,
}

async fn accept(listener: &TcpListener, handshakes: &PeerAcceptor, servers: &Servers) {
    let permits = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    loop {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, _)) => {
                let handshakes = handshakes.clone();
                let servers = servers.clone();
                tokio::spawn(async move {
                    let shaken = handshakes.handshake(stream).await;
                    drop(permit);

                    match shaken {
                        Some(stream) if stream.identity().is_edge() => {
                            if let Some(edges) = handshakes.edges.get() {
                                tokio::spawn(edges.clone().serve(stream));
                            }
                        }
                        Some(stream) if stream.wants_tunnel() => handshakes.serve_tunnel(stream).await,
                        Some(mut stream) => {
                            // The move fails without a free descriptor. The connection is then served here.
                            let has_moved =
                                stream.is_control() && stream.move_to(&handshakes.control).is_ok();
                            let server = if has_moved { servers.control } else { servers.calls };
                            let _ = server.send(stream).await;
                        }
                        None => {}
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection from another node");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// Authenticates incoming peer connections.
#[derive(Clone)]
struct PeerAcceptor {
    edges: Arc<OnceLock<EdgeService>>,
    enrolment: Arc<OnceLock<EnrolmentService>>,
    enrolling: Arc<Semaphore>,
    control: Handle,
    tls: NodeTls,
    channels: Channels,
    metrics: Arc<Metrics>,
    /// The last refusal reason that was logged, and when.
    refused: Arc<Mutex<Option<(String, Instant)>>>,
}

impl PeerAcceptor {
    async fn handshake(&self, stream: TcpStream) -> Option<PeerStream> {
        let remote = stream.peer_addr().map_or_else(|_| "unknown".to_owned(), |remote| remote.to_string());
        match peer::accept(&self.tls, stream).await {
            Ok(Incoming::Enrolment(connection)) => {
                let service = self.enrolment.get()?.clone();
                let permit = Arc::clone(&self.enrolling).try_acquire_owned().ok()?;
                tokio::spawn(async move {
                    service.serve(connection, remote).await;
                    drop(permit);
                });
                None
            }
            Ok(Incoming::Peer(stream)) => {
                tracing::debug!(%remote, peer = %stream.identity(), "another node has connected");
                Some(stream)
            }
            Err(why) => {
                self.metrics.peers_refused.inc();
                self.log_refusal(&remote, why.to_string());
                None
            }
        }
    }

    /// Logs a refusal, suppressing repeats. A refused peer retries twice a second.
    fn log_refusal(&self, remote: &str, why: String) {
        let mut refused = self.refused.lock();
        let said =
            refused.as_ref().is_some_and(|(said, at)| *said == why && at.elapsed() < REFUSAL_LOG_INTERVAL);
        if !said {
            tracing::warn!(%remote, "connection at listen.peer refused: {why}");
            *refused = Some((why, time::now()));
        }
    }

    async fn serve_tunnel(&self, stream: PeerStream) {
        let peer = stream.identity().clone();
        tracing::info!(%peer, "tunnelling a peer's connection to a node that it cannot reach");
        if let Err(error) = tunnel::serve_tunnel(stream, &self.channels).await {
            tracing::debug!(%peer, %error, "a tunnel closed with an error");
        }
    }
}
