//! Accepts HTTP connections, with or without TLS.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use axum::serve::{Listener, ListenerExt};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use crate::frontend::stream::Stream;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const HANDSHAKES_MAX: usize = 64;

/// Serves the routes until `ended`, and returns the bound addresses.
pub(crate) fn listen(
    sockets: Vec<std::net::TcpListener>,
    routes: &Router,
    tls: Option<&TlsAcceptor>,
    ended: &watch::Receiver<bool>,
) -> io::Result<Vec<SocketAddr>> {
    let start = |socket| {
        let listener = HttpListener {
            socket: TcpListener::from_std(socket)?,
            tls: tls.cloned(),
            handshakes: JoinSet::new(),
        };
        let address = listener.local_addr();

        let mut ended = ended.clone();
        // axum passes the client's address on only from its own listener types.
        let server = axum::serve(
            listener.tap_io(|_| {}),
            routes.clone().into_make_service_with_connect_info::<SocketAddr>(),
        );
        tokio::spawn(
            server
                .with_graceful_shutdown(async move { drop(ended.wait_for(|ended| *ended).await) })
                .into_future(),
        );
        address
    };

    sockets.into_iter().map(start).collect()
}

struct HttpListener {
    socket: TcpListener,
    tls: Option<TlsAcceptor>,
    handshakes: JoinSet<io::Result<(Stream, SocketAddr)>>,
}

impl Listener for HttpListener {
    type Io = Stream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Stream, SocketAddr) {
        loop {
            let has_space = self.handshakes.len() < HANDSHAKES_MAX;
            let (socket, remote) = tokio::select! {
                accepted = Listener::accept(&mut self.socket), if has_space => accepted,
                Some(finished) = self.handshakes.join_next() => match finished {
                    Ok(Ok(connection)) => return connection,
                    Ok(Err(_)) | Err(_) => continue,
                },
            };

            let mut stream = Stream::Tcp(socket);
            let Some(tls) = self.tls.clone() else { return (stream, remote) };
            self.handshakes.spawn(async move {
                stream.encrypt(&tls, HANDSHAKE_TIMEOUT).await.map(|()| (stream, remote))
            });
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }
}
