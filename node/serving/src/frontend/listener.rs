//! Accepts client connections: enforces limits, performs implicit TLS and spawns a task per connection.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use auth::LoginContext;
use codec::imap::capability::HiddenCapabilities;
use nfs_compat::{DiskFs, Fs};
use session::{CloseReason, Connection, Session};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{Semaphore, watch};
use tokio_rustls::TlsAcceptor;
use tracing::Instrument;

use crate::budgets::descriptors::FileLimit;
use crate::cluster::sessions::{SessionRegistration, SessionTable};

use crate::frontend::proxy_protocol;

use crate::frontend::stream::Stream;

use crate::telemetry::dovecot_syslog;
use crate::telemetry::metrics::{ByProtocol, Metrics};

/// Timeout for a TLS handshake.
const HANDSHAKE: Duration = Duration::from_secs(30);
/// Timeout for a PROXY header, which a load balancer sends as soon as it connects.
const PROXY_HEADER: Duration = Duration::from_secs(5);
/// Delay after a failed `accept`, to give descriptors time to be freed.
pub const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Creates the session for a new connection.
pub type SessionFactory = Arc<dyn Fn(Connection) -> Box<dyn Session> + Send + Sync>;

/// One protocol as this node serves it.
#[derive(Clone)]
pub struct Protocol {
    /// The name in metrics and logs: `imap`, `pop3`, `lmtp`, `managesieve`, `jmap` or `smtp`.
    pub name: &'static str,
    /// TLS from the first byte.
    pub implicit_tls: bool,
    pub engine: Engine,
}

/// What runs a protocol.
#[derive(Clone)]
pub enum Engine {
    Session(SessionFactory),
    Jmap,
    Submission,
}

/// State shared by all listeners.
pub struct ListenerContext {
    pub auth: Arc<auth::Authenticator>,
    pub sessions: Arc<SessionTable>,
    pub acceptor: Option<TlsAcceptor>,
    pub offers_starttls: bool,
    pub offers_unauthenticate: bool,
    pub hidden_capabilities: HiddenCapabilities,
    pub host: Arc<str>,
    pub greeting: Option<Arc<str>>,
    pub connections_max: usize,
    /// Maximum unauthenticated connections per client address.
    pub unauthenticated_max: usize,
    pub open: AtomicUsize,
    pub login_timeout: Duration,
    pub login_failures_max: u32,
    pub message_bytes_max: u64,
    pub output_stall: Duration,
    pub stopping: watch::Receiver<bool>,
    pub metrics: Arc<Metrics>,
    /// Distinguishes this process's session ids from those of other runs.
    pub run: u32,
}

/// Serves the clients that the listeners admit. Full nodes and edges implement it.
pub trait ClientHandler: Send + Sync + 'static {
    fn listeners(&self) -> &ListenerContext;

    fn serve(
        &self,
        stream: Stream,
        client: LoginContext,
        registration: SessionRegistration,
        protocol: &Protocol,
    ) -> impl Future<Output = CloseReason> + Send;
}

impl ListenerContext {
    pub fn new(
        config: &config::Config,
        host: &str,
        auth: Arc<auth::Authenticator>,
        acceptor: TlsAcceptor,
        metrics: Arc<Metrics>,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        Self {
            auth,
            sessions: Arc::default(),
            acceptor: Some(acceptor),
            offers_starttls: config.tls.starttls,
            offers_unauthenticate: config.auth.unauthenticate,
            hidden_capabilities: HiddenCapabilities::default().with(&config.quirks.hidden_capabilities),
            host: host.into(),
            greeting: config.quirks.greeting.as_deref().map(Arc::from),
            connections_max: FileLimit::current().connections(config.limits.connections),
            unauthenticated_max: config.limits.connections_unauthenticated as usize,
            open: AtomicUsize::new(0),
            login_timeout: config.limits.login_timeout,
            login_failures_max: config.limits.login_attempts,
            message_bytes_max: config.limits.message_size.0,
            output_stall: config.limits.output_stall,
            stopping,
            metrics,
            run: crate::time::unix_s() as u32,
        }
    }

    /// Counts a client of an edge among the open connections, until the result is dropped.
    pub(super) fn count_open(&self) -> CountedConnection<'_> {
        self.open.fetch_add(1, Ordering::AcqRel);
        CountedConnection(&self.open)
    }
}

pub(super) struct CountedConnection<'a>(&'a AtomicUsize);

impl Drop for CountedConnection<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

/// A bound socket.
pub enum BoundListener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

/// Binds a TCP listener. Called before the node drops root.
#[expect(clippy::disallowed_methods, reason = "the node crate binds the listeners")]
pub fn bind_tcp(address: SocketAddr) -> Result<std::net::TcpListener> {
    let listener =
        std::net::TcpListener::bind(address).with_context(|| format!("cannot listen on {address}"))?;
    lengthen_backlog(&listener)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Like [`bind_tcp`], for an IPv6 address whose port another listener has for IPv4.
pub fn bind_ipv6_only(address: SocketAddr) -> Result<std::net::TcpListener> {
    let socket = socket2::Socket::new(socket2::Domain::IPV6, socket2::Type::STREAM, None)?;
    socket.set_only_v6(true)?;
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into()).with_context(|| format!("cannot listen on {address}"))?;
    let listener = socket.into();
    lengthen_backlog(&listener)?;
    Ok(listener)
}

/// The standard library asks for 128 pending connections, which is too few when all clients reconnect at once.
fn lengthen_backlog(listener: &std::net::TcpListener) -> nix::Result<()> {
    nix::sys::socket::listen(listener, nix::sys::socket::Backlog::MAXALLOWABLE)
}

/// Like [`bind_tcp`], for a Unix socket. Removes a stale socket file, but not one that accepts connections.
pub fn bind_unix(path: &Path) -> Result<std::os::unix::net::UnixListener> {
    let refused = std::os::unix::net::UnixStream::connect(path)
        .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused);
    if refused {
        DiskFs::new().unlink_auxiliary(path)?;
    }
    let listener = std::os::unix::net::UnixListener::bind(path)
        .with_context(|| format!("cannot listen on {}", path.display()))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

impl BoundListener {
    /// The bound TCP address, with port 0 resolved to the assigned port.
    pub fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(listener) => listener.local_addr().ok(),
            Self::Unix(_) => None,
        }
    }

    pub async fn accept(&self) -> std::io::Result<(Stream, IpAddr)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, remote) = listener.accept().await?;
                // Replies are written whole, so Nagle's algorithm would only delay them.
                let _ = stream.set_nodelay(true);
                Ok((Stream::Tcp(stream), remote.ip().to_canonical()))
            }
            Self::Unix(listener) => {
                let (stream, _) = listener.accept().await?;
                Ok((Stream::Unix(stream), IpAddr::V4(Ipv4Addr::LOCALHOST)))
            }
        }
    }
}

/// Accepts connections until the node stops.
pub async fn serve(
    bound: BoundListener,
    protocol: Protocol,
    has_proxy_header: bool,
    front: Arc<impl ClientHandler>,
) {
    let mut stopping = front.listeners().stopping.clone();
    loop {
        let accepted = tokio::select! {
            accepted = bound.accept() => accepted,
            _ = stopping.wait_for(|stopping| *stopping) => return,
        };

        match accepted {
            Ok((stream, remote)) => {
                let mut client = LoginContext::direct(protocol.name, remote, protocol.implicit_tls);
                if let Stream::Tcp(socket) = &stream {
                    client.local = socket.local_addr().ok().map(|address| address.ip().to_canonical());
                }
                if has_proxy_header {
                    tokio::spawn(admit_from_balancer(stream, client, protocol.clone(), Arc::clone(&front)));
                } else {
                    admit_connection(stream, client, &protocol, &front);
                }
            }
            Err(error) => {
                tracing::warn!(protocol = protocol.name, %error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// Serves each connection of a service for MTAs in its own task, until the node stops. Connections beyond the limit are
/// closed at once, which the MTA takes for a temporary failure.
pub async fn serve_mtas<F>(
    bound: BoundListener,
    mut stopping: watch::Receiver<bool>,
    converse: impl Fn(Stream, IpAddr) -> F,
) where
    F: Future<Output = std::io::Result<()>> + Send + 'static,
{
    let places = Arc::new(Semaphore::new(FileLimit::current().side_connections()));
    loop {
        let accepted = tokio::select! {
            accepted = bound.accept() => accepted,
            _ = stopping.wait_for(|stopping| *stopping) => return,
        };

        match accepted {
            Ok((stream, remote)) => {
                let Ok(place) = Arc::clone(&places).try_acquire_owned() else {
                    tracing::warn!(%remote, "too many connections from MTAs; raise the limit on open files");
                    continue;
                };

                let conversation = converse(stream, remote);
                let mut stopping = stopping.clone();
                tokio::spawn(async move {
                    let ended = tokio::select! {
                        ended = conversation => ended,
                        _ = stopping.wait_for(|stopping| *stopping) => Ok(()),
                    };
                    drop(place);
                    if let Err(why) = ended {
                        tracing::info!("an MTA's connection ended: {why}");
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept an MTA's connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// Admits a connection under the client address in its PROXY header.
async fn admit_from_balancer(
    mut stream: Stream,
    mut client: LoginContext,
    protocol: Protocol,
    front: Arc<impl ClientHandler>,
) {
    let header = if front.listeners().auth.is_trusted(client.peer) {
        tokio::time::timeout(PROXY_HEADER, proxy_protocol::read(&mut stream))
            .await
            .unwrap_or_else(|_| Err(std::io::Error::other("it sent no PROXY header")))
    } else {
        Err(std::io::Error::other("its address is not in auth.trusted_networks"))
    };
    match header {
        Ok(header) => {
            client.remote = header.client.unwrap_or(client.peer).to_canonical();
            client.tls |= header.tls;
            admit_connection(stream, client, &protocol, &front);
        }
        // A TCP health check connects and closes.
        Err(error) if matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => {}
        Err(error) => {
            tracing::warn!(protocol = protocol.name, remote = %client.peer, %error, "refused a connection to a proxy_protocol listener")
        }
    }
}

fn admit_connection(
    stream: Stream,
    client: LoginContext,
    protocol: &Protocol,
    handler: &Arc<impl ClientHandler>,
) {
    let remote = client.remote;
    let front = handler.listeners();
    let label = ByProtocol { protocol: protocol.name };

    // An MTA never logs in and opens many connections. It gets extra capacity, so that clients cannot lock it
    // out.
    let is_mta = protocol.name == "lmtp";
    let limit = front.connections_max + if is_mta { front.connections_max.div_ceil(10) } else { 0 };
    let is_exempt = is_mta || front.auth.is_trusted(remote);
    let refusal = if front.open.fetch_add(1, Ordering::AcqRel) >= limit {
        Some("too many connections")
    } else if !is_exempt && front.sessions.unauthenticated_count(remote) >= front.unauthenticated_max {
        Some("too many connections without a login")
    } else {
        None
    };

    if let Some(why) = refusal {
        front.open.fetch_sub(1, Ordering::AcqRel);
        front.metrics.connections_refused.get_or_create(&label).inc();
        tracing::warn!(protocol = protocol.name, %remote, "{why}");
        return refuse(&stream, protocol, why);
    }

    front.metrics.connections_total.get_or_create(&label).inc();
    front.metrics.connections.get_or_create(&label).inc();
    // Register now, so that the per-address limit also covers the TLS handshake.
    let registration = front.sessions.register(front.run, protocol.name, remote, client.tls);

    let protocol = protocol.clone();
    let handler = Arc::clone(handler);
    tokio::spawn(async move {
        serve_connection(stream, client, registration, &protocol, &*handler).await;
        let front = handler.listeners();
        front.metrics.connections.get_or_create(&label).dec();
        front.open.fetch_sub(1, Ordering::AcqRel);
    });
}

/// Sends the reason for refusing a connection, unless that would need a TLS handshake.
fn refuse(stream: &Stream, protocol: &Protocol, why: &str) {
    let line = match protocol.name {
        _ if protocol.implicit_tls => return,
        "imap" => format!("* BYE [UNAVAILABLE] {why}\r\n"),
        "pop3" => format!("-ERR [SYS/TEMP] {why}\r\n"),
        "jmap" => "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n".to_owned(),
        "lmtp" | "smtp" => format!("421 4.3.2 {why}\r\n"),
        _ => format!("BYE (TRYLATER) \"{why}\"\r\n"),
    };
    // One line fits in a new socket's buffer. Ignore errors, because the client may be gone.
    let _ = match stream {
        Stream::Tcp(socket) => nix::unistd::write(socket, line.as_bytes()),
        Stream::Unix(socket) => nix::unistd::write(socket, line.as_bytes()),
        Stream::Gone
        | Stream::Edge(_)
        | Stream::Deflate(_)
        | Stream::Tls(_)
        | Stream::Proxied(_)
        | Stream::InProcess(_) => Ok(0),
    };
}

async fn serve_connection(
    mut stream: Stream,
    client: LoginContext,
    registration: SessionRegistration,
    protocol: &Protocol,
    handler: &impl ClientHandler,
) {
    let remote = client.remote;
    let front = handler.listeners();
    if protocol.implicit_tls {
        let Some(acceptor) = &front.acceptor else { return };
        let mut stopping = front.stopping.clone();
        let encrypted = tokio::select! {
            encrypted = Box::pin(stream.encrypt(acceptor, HANDSHAKE.min(front.login_timeout))) => encrypted,
            _ = stopping.wait_for(|stopping| *stopping) => return,
        };
        if let Err(error) = encrypted {
            tracing::info!(protocol = protocol.name, %remote, %error, "TLS handshake failed");
            return;
        }
    }

    let span = tracing::info_span!("session", id = registration.id(), protocol = protocol.name);
    let session = dovecot_syslog::per_connection(handler.serve(stream, client, registration, protocol));
    let closing = session.instrument(span.clone()).await;
    span.in_scope(|| log_end(&closing, remote));
}

pub fn connection(front: &ListenerContext, remote: IpAddr, tls: bool) -> Connection {
    let auth = &front.auth;
    let loopback = auth.is_local(remote);
    let mechanisms = |tls| auth.mechanisms(tls, loopback).into_iter().map(str::to_owned).collect();
    Connection {
        remote,
        tls,
        may_forward: auth.is_trusted(remote),
        may_compress: true,
        // A proxy has checked one login, and does not expect a second.
        may_unauthenticate: front.offers_unauthenticate && !auth.is_trusted(remote),
        hidden_capabilities: front.hidden_capabilities,
        tls_available: front.offers_starttls && front.acceptor.is_some(),
        plaintext_without_tls: auth.plaintext_allowed(false, loopback),
        mechanisms_plain: mechanisms(false),
        mechanisms_tls: mechanisms(true),
        host: Arc::clone(&front.host),
        greeting: front.greeting.clone(),
    }
}

pub(crate) fn log_end(closing: &CloseReason, remote: IpAddr) {
    match closing {
        CloseReason::LoggedOut
        | CloseReason::ClientHungUp
        | CloseReason::Stopping
        | CloseReason::Moved
        | CloseReason::Kicked(_) => {
            tracing::debug!(%remote, ?closing, "session ended");
        }
        CloseReason::TimedOut(_) | CloseReason::Misbehaved(_) => {
            tracing::info!(%remote, ?closing, "session ended")
        }
        CloseReason::UnknownFate | CloseReason::Failed(_) => {
            tracing::warn!(%remote, ?closing, "session ended")
        }
    }
}
