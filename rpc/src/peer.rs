//! Connections between nodes: authenticates incoming ones, and keeps an outgoing one open to each peer in
//! use.
//!
//! Invariants:
//! - A service sees only peers with a verified certificate. The request's extensions hold the
//!   [`PeerIdentity`].
//! - Both ends detect a dead or hung peer within [`PING_EVERY`] plus [`PING_TIMEOUT`].
//! - A slow handshake does not delay other connections.
//! - A node that only other nodes can reach is contacted through one of them ([`crate::tunnel`]) until the
//!   direct route works again.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, MutexGuard};
use rustls::server::Acceptor;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;
use tonic::transport::{Endpoint, Server, Uri};

use crate::enrolment::EnrolmentStream;
use crate::read_ahead::ReadAhead;
use crate::revocation::RevocableStream;
use crate::tls::{
    ALPN, CONTROL_ALPN, EDGE_ALPN, ENROLMENT_ALPN, Handshaker, NodeTls, TUNNEL_ALPN, identity_of, server_name,
};
use crate::{PeerIdentity, tunnel};

pub use tonic::service::Routes;
pub use tonic::transport::Channel;

/// Timeout for the TCP connect and TLS handshake to a peer.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// When dialling another site, the delay before the next address is tried in parallel.
const HEAD_START: Duration = Duration::from_millis(100);
/// Timeout for the TLS handshake of an incoming connection.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between keepalive pings on an idle connection.
pub const PING_EVERY: Duration = Duration::from_millis(2500);
pub const PING_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum concurrent handshakes. Further connections wait in the listen queue.
pub const HANDSHAKES_MAX: usize = 64;
/// Maximum concurrent calls on one connection. Each proxied session is one call.
const STREAMS_MAX: u32 = 1 << 20;
/// How long new calls use a tunnel before the direct route is retried.
const TUNNEL_LIFETIME: Duration = Duration::from_secs(60);
/// Maximum number of nodes tried as a gateway.
const GATEWAYS_MAX: usize = 2;
/// The HTTP/2 window of one call. Proxied sessions have their own, smaller window.
const STREAM_WINDOW: u32 = 1 << 20;
/// The HTTP/2 window of a connection. Services read incoming data immediately and enforce their own limits,
/// so that one slow call cannot exhaust the window and block the others.
const CONNECTION_WINDOW: u32 = 16 << 20;

/// Why a handshake with a peer failed. The message tells the operator what to do.
#[derive(Debug, thiserror::Error)]
pub enum PeerHandshakeError {
    #[error("no TLS handshake within {} s: check that only roost nodes connect to this port", HANDSHAKE_TIMEOUT.as_secs())]
    Slow,
    #[error("it did not start TLS: only nodes with a certificate of this site may use listen.peer")]
    NotTls,
    #[error(
        "it presented no certificate: issue one with `roost cluster pki issue` and set it in [cluster.tls]"
    )]
    NoCertificate,
    #[error("it speaks another version of the protocol between nodes: run the same version of roost on both")]
    Version,
    #[error("it does not accept our certificate ({0}): both must be issued by the CA in cluster.tls.ca")]
    RefusedUs(String),
    #[error("{0}")]
    Certificate(String),
    #[error("TLS failed: {0}")]
    Failed(String),
}

impl From<io::Error> for PeerHandshakeError {
    fn from(error: io::Error) -> Self {
        let Some(tls) = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) else {
            return Self::Failed(error.to_string());
        };
        if let rustls::Error::InvalidCertificate(rustls::CertificateError::Other(other)) = tls {
            return Self::Certificate(other.0.to_string());
        }
        if let rustls::Error::AlertReceived(alert) = tls {
            return Self::RefusedUs(format!("{alert:?}"));
        }
        if matches!(tls, rustls::Error::InvalidMessage(_)) {
            Self::NotTls
        } else if matches!(tls, rustls::Error::NoCertificatesPresented) {
            Self::NoCertificate
        } else if matches!(tls, rustls::Error::NoApplicationProtocol | rustls::Error::PeerIncompatible(_)) {
            Self::Version
        } else {
            Self::Failed(tls.to_string())
        }
    }
}

/// An incoming connection from an authenticated peer.
pub struct PeerStream {
    stream: RevocableStream<tokio_rustls::server::TlsStream<ReadAhead<TcpStream>>>,
    identity: PeerIdentity,
    wants_passage: bool,
    is_control: bool,
}

impl PeerStream {
    pub fn identity(&self) -> &PeerIdentity {
        &self.identity
    }

    /// True if the peer wants a tunnel to another node ([`tunnel::serve_tunnel`]) instead of making calls.
    pub fn wants_tunnel(&self) -> bool {
        self.wants_passage
    }

    /// True if the peer uses this connection only for leases or heartbeats.
    pub fn is_control(&self) -> bool {
        self.is_control
    }

    /// Lets another runtime watch the socket, so that input is noticed while the accepting one is busy.
    pub fn move_to(&mut self, runtime: &Handle) -> io::Result<()> {
        let socket = &mut self.stream.stream.get_mut().0.stream;
        let copy = socket.as_fd().try_clone_to_owned()?;

        let _entered = runtime.enter();
        *socket = TcpStream::from_std(copy.into())?;
        Ok(())
    }
}

/// An incoming connection after its handshake.
#[expect(clippy::large_enum_variant, reason = "it is matched at once, and never stored")]
pub enum Incoming {
    Peer(PeerStream),
    Enrolment(EnrolmentStream),
}

/// Performs the TLS handshake on an incoming connection and identifies the peer.
pub fn accept(tls: &NodeTls, stream: TcpStream) -> BoxFuture<'_, Result<Incoming, PeerHandshakeError>> {
    Box::pin(async move {
        // Frames are written whole, so Nagle's algorithm would only delay them.
        let _ = stream.set_nodelay(true);
        let acceptor = tls.acceptor();
        let mut is_control = false;
        let handshake = async {
            let start = LazyConfigAcceptor::new(Acceptor::default(), ReadAhead::new(stream)).await?;
            is_control = start.client_hello().alpn().into_iter().flatten().any(|name| name == CONTROL_ALPN);
            let enrols = start.client_hello().alpn().into_iter().flatten().eq([ENROLMENT_ALPN]);
            let config = if enrols { tls.enrolment_config() } else { Arc::clone(acceptor.with.config()) };
            start.into_stream(config).await
        };
        let shaken = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await;
        let stream = shaken.map_err(|_| PeerHandshakeError::Slow)??;

        let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        if let Some(Ok(caller)) = presented.map(identity_of) {
            tls.check_may_reach(caller.home_site())
                .map_err(|error| PeerHandshakeError::Certificate(error.to_string()))?;
        }

        if stream.get_ref().1.alpn_protocol() == Some(ENROLMENT_ALPN) {
            return Ok(Incoming::Enrolment(EnrolmentStream::new(stream)));
        }

        let (_, session) = stream.get_ref();
        let wants_passage = session.alpn_protocol() == Some(TUNNEL_ALPN);
        let speaks_edge = session.alpn_protocol() == Some(EDGE_ALPN);
        if !speaks_edge && !wants_passage && session.alpn_protocol() != Some(ALPN) {
            return Err(PeerHandshakeError::Version);
        }

        let certificate =
            session.peer_certificates().and_then(<[_]>::first).ok_or(PeerHandshakeError::NoCertificate)?;
        let identity =
            identity_of(certificate).map_err(|error| PeerHandshakeError::Certificate(error.to_string()))?;
        if identity.is_edge() != speaks_edge {
            return Err(PeerHandshakeError::Certificate(format!(
                "the certificate of {identity} does not allow this protocol"
            )));
        }

        let certificate = certificate.clone();
        let stream = RevocableStream::new(stream, &certificate, acceptor.watch.clone());
        Ok(Incoming::Peer(PeerStream { stream, identity, wants_passage, is_control }))
    })
}

impl Connected for PeerStream {
    type ConnectInfo = PeerIdentity;

    fn connect_info(&self) -> PeerIdentity {
        self.identity.clone()
    }
}

impl AsyncRead for PeerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("calls between nodes cannot be served: {0}")]
pub struct ServeError(#[source] tonic::transport::Error);

/// Serves `routes` on the authenticated `connections` until `shutdown`. It is not generic, so that HTTP/2 is compiled
/// in this crate, which debug builds optimize.
pub fn serve(
    routes: Routes,
    connections: mpsc::Receiver<PeerStream>,
    shutdown: BoxFuture<'_, ()>,
) -> BoxFuture<'_, Result<(), ServeError>> {
    Box::pin(async move {
        let incoming = ReceiverStream::new(connections);
        let incoming = tokio_stream::StreamExt::map(incoming, Ok::<_, io::Error>);
        Server::builder()
            .http2_keepalive_interval(Some(PING_EVERY))
            .http2_keepalive_timeout(Some(PING_TIMEOUT))
            .max_concurrent_streams(STREAMS_MAX)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .add_routes(routes)
            .serve_with_incoming_shutdown(incoming, shutdown)
            .await
            .map_err(ServeError)
    })
}

/// The addresses of a site's nodes, with a lazily opened connection to each. Cheap to clone.
#[derive(Clone)]
pub struct Channels {
    tls: NodeTls,
    site: Arc<str>,
    peers: Arc<Mutex<BTreeMap<u8, Peer>>>,
    /// How long a node must be unreachable before a tunnel is tried. `None` disables tunnels.
    tunnel_after: Option<Duration>,
    admits_arbiters: bool,
}

struct Peer {
    address: String,
    channel: Option<Channel>,
    route: Arc<Mutex<PeerRoute>>,
}

/// The outcome of recent attempts to reach a node.
#[derive(Clone, Copy, Debug, Default)]
struct PeerRoute {
    /// When direct connections started to fail.
    closed: Option<Instant>,
    /// When the current tunnel was opened.
    through: Option<Instant>,
}

impl Peer {
    fn at(address: String) -> Self {
        Self { address, channel: None, route: Arc::default() }
    }
}

impl Channels {
    /// `addresses` are hosts and ports, by node id.
    pub fn new(tls: NodeTls, site: &str, addresses: impl IntoIterator<Item = (u8, String)>) -> Self {
        let peers = addresses.into_iter().map(|(node, address)| (node, Peer::at(address)));
        let peers = Arc::new(Mutex::new(peers.collect()));
        Self { tls, site: site.into(), peers, tunnel_after: None, admits_arbiters: false }
    }

    /// For the coordination service. No other call may go to an arbiter.
    #[must_use]
    pub fn admitting_arbiters(self) -> Self {
        Self { admits_arbiters: true, ..self }
    }

    /// Enables tunnels to a node that has been unreachable for `silence`. By then, a node that has died no
    /// longer receives calls.
    #[must_use]
    pub fn tunnel_after(self, silence: Duration) -> Self {
        Self { tunnel_after: Some(silence), ..self }
    }

    /// Adds a node or changes its address. The old connection closes when its calls finish.
    pub fn set_address(&self, node: u8, address: String) {
        let mut peers = self.peers();
        if peers.get(&node).is_none_or(|peer| peer.address != address) {
            peers.insert(node, Peer::at(address));
        }
    }

    /// Makes the next call to each node use a new connection. After packet loss, the old one would be slow to
    /// retransmit.
    pub fn reconnect_all(&self) {
        for peer in self.peers().values_mut() {
            peer.channel = None;
        }
    }

    /// Returns a node's address, but only if `asked_by` belongs to this site.
    pub(crate) fn address_of(&self, node: u8, asked_by: &PeerIdentity) -> Option<String> {
        if *asked_by.site != *self.site {
            return None;
        }
        self.peers().get(&node).map(|peer| peer.address.clone())
    }

    /// The channel to a node, which connects on first use and reconnects after a failure. `None` if the node
    /// is unknown.
    pub fn to(&self, node: u8) -> Option<Channel> {
        let mut peers = self.peers();
        let peer = peers.get_mut(&node)?;
        let is_detour =
            |route: &PeerRoute| route.through.is_some_and(|since| since.elapsed() > TUNNEL_LIFETIME);
        if is_detour(&peer.route.lock()) {
            // Calls in progress keep the old connection.
            peer.channel = None;
            peer.route.lock().through = None;
        }

        if peer.channel.is_none() {
            peer.channel = Some(self.dial_lazily(node, peer));
        }
        peer.channel.clone()
    }

    fn peers(&self) -> MutexGuard<'_, BTreeMap<u8, Peer>> {
        self.peers.lock()
    }

    fn dial_lazily(&self, node: u8, peer: &Peer) -> Channel {
        let channels = self.clone();
        let address = peer.address.clone();
        let route = Arc::clone(&peer.route);
        let dial = move |_: Uri| {
            let channels = channels.clone();
            let address = address.clone();
            let route = Arc::clone(&route);
            async move { channels.dial(node, &address, &route).await }
        };
        endpoint().connect_with_connector_lazy(tower::service_fn(dial))
    }

    async fn dial(&self, node: u8, address: &str, route: &Mutex<PeerRoute>) -> io::Result<Dialled> {
        let identity = PeerIdentity { site: self.site.to_string(), node };
        // Build the connector for each dial, so that it uses the current certificate.
        let connector = if self.admits_arbiters {
            self.tls.connector_to_voter(identity)
        } else {
            self.tls.connector(identity)
        };
        let connector = connector.map_err(io::Error::other)?;
        let error = match dial(&connector, address).await {
            Ok(stream) => {
                *route.lock() = PeerRoute::default();
                return Ok(TokioIo::new(Box::new(stream)));
            }
            Err(error) => error,
        };

        let closed = *route.lock().closed.get_or_insert_with(Instant::now);
        if self.tunnel_after.is_none_or(|silence| closed.elapsed() < silence) {
            return Err(error);
        }

        for (gate, gate_address) in self.gateways(node) {
            let reached = async {
                let passage = tunnel::open_tunnel(&self.tls, (gate.clone(), &gate_address), node).await?;
                // A frozen node accepts TCP connections but never completes the handshake.
                let shaken = connect_tls(&connector, passage, ALPN);
                tokio::time::timeout(CONNECT_TIMEOUT, shaken).await?
            };
            match reached.await {
                Ok(stream) => {
                    tracing::warn!(node, through = gate.node, %error, "cannot reach a node directly; tunnelling through another node");
                    route.lock().through = Some(Instant::now());
                    return Ok(TokioIo::new(Box::new(stream)));
                }
                Err(error) => {
                    tracing::debug!(node, through = gate.node, %error, "cannot open a tunnel to a node")
                }
            }
        }
        Err(error)
    }

    /// Candidate gateways to node `wanted`. Reachable, connected nodes come first.
    fn gateways(&self, wanted: u8) -> Vec<(PeerIdentity, String)> {
        let peers = self.peers();
        let own = self.tls.identity().node;
        let others = peers.iter().filter(|(node, _)| **node != wanted && **node != own);
        let mut others: Vec<_> = others.map(|(node, peer)| (peer.route.lock().closed, *node, peer)).collect();
        others.sort_by_key(|(closed, node, peer)| (closed.is_some(), peer.channel.is_none(), *node));
        let identity = |node| PeerIdentity { site: self.site.to_string(), node };
        others
            .iter()
            .take(GATEWAYS_MAX)
            .map(|(_, node, peer)| (identity(*node), peer.address.clone()))
            .collect()
    }
}

/// A channel to whichever node of another site answers first. The addresses are tried in order.
pub fn site_channel(tls: NodeTls, site: &str, addresses: Vec<String>) -> Channel {
    site_channel_for(ALPN, tls, site, addresses)
}

/// Like [`site_channel`], only for heartbeats. The other node answers them on threads that do no other work.
pub fn site_control_channel(tls: NodeTls, site: &str, addresses: Vec<String>) -> Channel {
    site_channel_for(CONTROL_ALPN, tls, site, addresses)
}

fn site_channel_for(alpn: &'static [u8], tls: NodeTls, site: &str, addresses: Vec<String>) -> Channel {
    let site: Arc<str> = site.into();
    let addresses: Arc<[String]> = addresses.into();
    let dial = move |_: Uri| {
        let tls = tls.clone();
        let site = Arc::clone(&site);
        let addresses = Arc::clone(&addresses);
        async move {
            let connector = tls.connector_to_site(&site, alpn).map_err(io::Error::other)?;
            dial_first(&Arc::new(connector), &addresses).await
        }
    };
    endpoint().connect_with_connector_lazy(tower::service_fn(dial))
}

/// Dials the addresses with staggered starts and returns the first success. A powered-off host does not even
/// refuse a connection, so sequential attempts would be slow.
async fn dial_first(connector: &Arc<Handshaker<TlsConnector>>, addresses: &[String]) -> io::Result<Dialled> {
    let mut calls = JoinSet::new();
    let mut next = addresses.iter();
    let mut last = io::Error::other("it has no address");
    loop {
        let called = next.next().cloned();
        let is_last = called.is_none();
        if let Some(address) = called {
            let connector = Arc::clone(connector);
            calls.spawn(async move { dial(&connector, &address).await });
        }

        tokio::select! {
            answer = calls.join_next() => match answer {
                Some(Ok(Ok(stream))) => return Ok(TokioIo::new(Box::new(stream))),
                Some(Ok(Err(error))) => last = error,
                Some(Err(died)) => last = io::Error::other(died),
                None => return Err(last),
            },
            () = tokio::time::sleep(HEAD_START), if !is_last => {}
        }
    }
}

/// Opens an edge's connections to one node. It keeps the TLS sessions, so that most handshakes are resumed.
pub struct EdgeDialer {
    connector: Handshaker<TlsConnector>,
    address: String,
}

impl EdgeDialer {
    pub fn new(tls: &NodeTls, node: u8, address: String) -> Result<Self, crate::tls::TlsError> {
        Ok(Self {
            connector: tls
                .connector_for(PeerIdentity::new(tls.identity().home_site(), node, false), EDGE_ALPN)?,
            address,
        })
    }

    pub async fn connect(&self) -> io::Result<Box<dyn PeerTransport>> {
        let connect =
            async { connect_tls(&self.connector, tunnel::dial(&self.address).await?, EDGE_ALPN).await };
        Ok(Box::new(tokio::time::timeout(HANDSHAKE_TIMEOUT, connect).await??))
    }
}

/// The host name is a placeholder. The custom connector chooses the address.
fn endpoint() -> Endpoint {
    Endpoint::from_static("http://peer.roost.internal")
        .http2_keep_alive_interval(PING_EVERY)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
}

/// A direct or tunnelled connection.
pub trait PeerTransport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> PeerTransport for T {}

/// A connection to an authenticated peer.
pub(crate) type OutgoingStream<T> = RevocableStream<tokio_rustls::client::TlsStream<ReadAhead<T>>>;

type Dialled = TokioIo<Box<dyn PeerTransport>>;

/// The lookup of a name does not count towards [`CONNECT_TIMEOUT`].
#[expect(clippy::disallowed_methods, reason = "this crate opens the connections between nodes")]
async fn dial(connector: &Handshaker<TlsConnector>, address: &str) -> io::Result<OutgoingStream<TcpStream>> {
    let addresses = crate::resolver::resolve(address).await?;
    let connect = async {
        let stream = TcpStream::connect(&*addresses).await?;
        stream.set_nodelay(true)?;
        connect_tls(connector, stream, ALPN).await
    };

    let silent = |_| io::Error::new(io::ErrorKind::TimedOut, format!("{address} does not answer"));
    tokio::time::timeout(CONNECT_TIMEOUT, connect).await.map_err(silent)?
}

pub(crate) async fn connect_tls<T: AsyncRead + AsyncWrite + Unpin>(
    connector: &Handshaker<TlsConnector>,
    stream: T,
    alpn: &[u8],
) -> io::Result<OutgoingStream<T>> {
    let name = server_name().map_err(io::Error::other)?;
    let shaken = connector.with.connect(name, ReadAhead::new(stream)).await;
    let stream = shaken.map_err(|error| io::Error::other(PeerHandshakeError::from(error)))?;

    let (_, session) = stream.get_ref();
    if session.alpn_protocol() != Some(alpn) {
        return Err(io::Error::other(PeerHandshakeError::Version));
    }

    let certificate = session.peer_certificates().and_then(<[_]>::first).cloned();
    let certificate = certificate.ok_or_else(|| io::Error::other(PeerHandshakeError::NoCertificate))?;
    Ok(RevocableStream::new(stream, &certificate, connector.watch.clone()))
}
