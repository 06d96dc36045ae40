//! Accepts HTTP connections, with or without TLS.
//!
//! Invariants:
//! - A listener has a bounded number of connections, so it cannot take the descriptors that mail needs.
//! - When it is full, a new connection replaces the oldest one that has no request in progress. Silent connections
//!   therefore keep out no health check.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::ConnectInfo;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

use crate::budgets::descriptors::FileLimit;
use crate::frontend::connection::stopped;
use crate::frontend::http_reply::reply_to;
use crate::frontend::listener::ACCEPT_RETRY_DELAY;
use crate::frontend::stream::Stream;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for a request's head, from the start of the connection or the end of the last response.
const HEAD_TIMEOUT: Duration = Duration::from_secs(75);
const CONNECTIONS_MAX: usize = 512;

/// Serves the routes until `ended`, and returns the bound addresses.
pub(crate) fn listen(
    sockets: Vec<std::net::TcpListener>,
    routes: &Router,
    tls: Option<&TlsAcceptor>,
    ended: &watch::Receiver<bool>,
) -> io::Result<Vec<SocketAddr>> {
    let start = |socket| {
        let socket = TcpListener::from_std(socket)?;
        let address = socket.local_addr();
        let server = HttpServer { routes: routes.clone(), tls: tls.cloned(), ended: ended.clone() };
        tokio::spawn(server.accept(socket));
        address
    };

    sockets.into_iter().map(start).collect()
}

#[derive(Clone)]
struct HttpServer {
    routes: Router,
    tls: Option<TlsAcceptor>,
    ended: watch::Receiver<bool>,
}

struct OpenConnection {
    task: JoinHandle<()>,
    /// Held while a request is handled.
    busy: Arc<tokio::sync::Mutex<()>>,
}

impl HttpServer {
    async fn accept(mut self, socket: TcpListener) {
        let connections_max = FileLimit::current().side_connections().min(CONNECTIONS_MAX);
        let mut open = VecDeque::<OpenConnection>::new();
        loop {
            let accepted = tokio::select! {
                accepted = socket.accept() => accepted,
                () = stopped(&mut self.ended) => return,
            };
            let (stream, remote) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept an HTTP connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };

            open.retain(|connection| !connection.task.is_finished());
            if open.len() >= connections_max && !close_oldest_idle(&mut open).await {
                tracing::warn!(%remote, "too many HTTP requests at once");
                continue;
            }

            let busy = Arc::default();
            let task = tokio::spawn(self.clone().serve(stream, remote, Arc::clone(&busy)));
            open.push_back(OpenConnection { task, busy });
        }
    }

    async fn serve(self, socket: TcpStream, remote: SocketAddr, busy: Arc<tokio::sync::Mutex<()>>) {
        let Self { routes, tls, mut ended } = self;
        let mut stream = Stream::Tcp(socket);
        if let Some(tls) = &tls
            && stream.encrypt(tls, HANDSHAKE_TIMEOUT).await.is_err()
        {
            return;
        }

        let handle = hyper::service::service_fn(move |mut request: hyper::Request<hyper::body::Incoming>| {
            request.extensions_mut().insert(ConnectInfo(remote));
            let routes = routes.clone();
            let busy = Arc::clone(&busy);
            async move {
                let _busy = busy.lock().await;
                reply_to(request, routes).await
            }
        });
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
        let mut serving = pin!(http.serve_connection(TokioIo::new(stream), handle));

        // An error concerns only this client.
        tokio::select! {
            _ = &mut serving => return,
            () = stopped(&mut ended) => serving.as_mut().graceful_shutdown(),
        }
        let _ = serving.await;
    }
}

/// Returns false if every connection has a request in progress.
async fn close_oldest_idle(open: &mut VecDeque<OpenConnection>) -> bool {
    let idle = open.iter().enumerate().find_map(|(position, connection)| {
        Some((position, Arc::clone(&connection.busy).try_lock_owned().ok()?))
    });
    let Some((position, _no_new_request)) = idle else { return false };
    let Some(connection) = open.remove(position) else { return false };

    // Its descriptor is free once the task has ended.
    connection.task.abort();
    let _ = connection.task.await;
    true
}
