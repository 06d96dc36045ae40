//! A client's way to a full node, and the connections that wait for the next client.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rpc::peer::PeerTransport;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::SetOnce;

use super::nodes::FullNode;
use crate::frontend::edge_connection::{EdgeConnection, UNUSED_MAX};
use crate::frontend::edge_protocol::{EdgeRequest, INPUT_ENDED, LoginReply, receive, send};
use crate::time;

/// The unused connections that are kept to each node.
const SPARE_MAX: usize = 64;
/// How long a node may take to end the session of a client that has left.
const END_TIMEOUT: Duration = Duration::from_secs(1);

/// Set once the client has closed its side of the connection.
pub(super) type InputEnded = SetOnce<()>;

/// The unused connections to one node, each with the time of its last use. The newest is last.
#[derive(Default)]
pub(super) struct SpareConnections(Mutex<Vec<(EdgeConnection, Instant)>>);

impl SpareConnections {
    pub(super) fn close_old(&self) {
        self.0.lock().retain(|(_, used)| used.elapsed() < UNUSED_MAX);
    }

    pub(super) fn close_all(&self) {
        self.0.lock().clear();
    }

    fn take(&self) -> Option<EdgeConnection> {
        self.0.lock().pop().map(|(connection, _)| connection)
    }

    fn keep(&self, connection: EdgeConnection) {
        let mut spare = self.0.lock();
        if spare.len() < SPARE_MAX {
            spare.push((connection, time::now()));
        }
    }
}

pub(super) struct NodeLink {
    pub(super) node: Arc<FullNode>,
    connection: EdgeConnection,
}

impl NodeLink {
    /// Sends a login to the node, on a spare connection if there is one.
    pub(super) async fn log_in(
        node: Arc<FullNode>,
        login: &EdgeRequest,
        ended: &InputEnded,
    ) -> io::Result<(Self, LoginReply)> {
        if let Some(spare) = node.spare.take() {
            let mut link = Self { node: Arc::clone(&node), connection: spare };
            match link.request(login, ended).await {
                Ok(reply) => return Ok((link, reply)),
                Err(error) if error.kind() == io::ErrorKind::TimedOut => return Err(error),
                // The node has closed the connection since its last use.
                Err(_) => {}
            }
        }

        let mut transport = node.dialer.connect().await?;
        send(&mut transport, &EdgeRequest::Sessions).await?;

        let mut link = Self { node, connection: EdgeConnection::new(transport) };
        let reply = link.request(login, ended).await?;
        Ok((link, reply))
    }

    pub(super) fn stream(&mut self) -> &mut dyn PeerTransport {
        &mut self.connection
    }

    pub(super) async fn request(
        &mut self,
        request: &EdgeRequest,
        ended: &InputEnded,
    ) -> io::Result<LoginReply> {
        let node = Arc::clone(&self.node);
        let mut stream = self.stream();
        send(&mut stream, request).await?;

        let has_credentials = matches!(request, EdgeRequest::Login(..) | EdgeRequest::SaslResponse(_));
        let reply = async {
            let first = tokio::select! {
                biased;
                first = stream.read_u8() => first?,
                _ = ended.wait(), if has_credentials => {
                    stream.write_u8(INPUT_ENDED).await?;
                    stream.flush().await?;
                    stream.read_u8().await?
                }
            };
            receive(&mut [first].as_slice().chain(stream)).await
        };
        tokio::select! {
            reply = reply => reply,
            () = node.lost.notified() => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    /// Ends the session, and keeps the connection if the node ends it too.
    pub(super) async fn end(self) {
        if let Ok(Ok(connection)) = tokio::time::timeout(END_TIMEOUT, self.connection.end_session()).await {
            self.node.spare.keep(connection);
        }
    }
}
