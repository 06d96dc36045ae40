//! Server side of the relay, on the owner: validates sessions and deliveries from front end nodes and passes them
//! to a handler.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};

use super::wire::{self, admission, frame, relay_server};
use super::{Declined, Envelope, MESSAGE_BYTES_MAX, Outcome, Pipe, RelayOpen, version_refused};
use crate::PeerIdentity;

/// Timeout for the first frame of a call, which the front end sends immediately.
const OPENING_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves a session that was admitted.
pub type Serve = Box<dyn FnOnce(Pipe) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send>;

/// Handles sessions and deliveries from front end nodes.
pub trait Handler: Send + Sync + 'static {
    /// Returns a closure that serves the session, or the reason for declining it.
    fn admit(
        &self,
        edge: PeerIdentity,
        open: RelayOpen,
    ) -> impl Future<Output = Result<Serve, Declined>> + Send;

    /// Delivers a message and returns one outcome per recipient, in order. `Err` means that nothing was
    /// stored.
    fn deliver(
        &self,
        edge: PeerIdentity,
        envelope: Envelope,
    ) -> impl Future<Output = Result<Vec<Outcome>, String>> + Send;
}

/// The gRPC service for the peer listener.
pub type Service<H> = relay_server::RelayServer<Receiver<H>>;

/// Creates the service, which accepts calls from nodes of `site`.
pub fn service<H: Handler>(site: &str, handler: Arc<H>) -> Service<H> {
    let receiver = Receiver { site: site.to_owned(), handler };
    relay_server::RelayServer::new(receiver)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

/// Checks the caller's identity and protocol version before invoking the handler.
pub struct Receiver<H> {
    site: String,
    handler: Arc<H>,
}

impl<H> Receiver<H> {
    /// Returns the caller's identity. Nodes of other sites are refused, because they have no authority over
    /// this site's accounts.
    fn edge<T>(&self, request: &Request<T>) -> Result<PeerIdentity, Status> {
        let edge = PeerIdentity::require(request.extensions().get())?;
        if edge.site == self.site {
            Ok(edge.clone())
        } else {
            Err(Status::permission_denied(format!("{edge} may not proxy sessions to site {}", self.site)))
        }
    }
}

type Frames = Pin<Box<dyn Stream<Item = Result<wire::Frame, Status>> + Send>>;

#[tonic::async_trait]
impl<H: Handler> relay_server::Relay for Receiver<H> {
    type CarryStream = Frames;

    async fn carry(&self, request: Request<Streaming<wire::Frame>>) -> Result<Response<Frames>, Status> {
        let edge = self.edge(&request)?;
        let mut incoming = request.into_inner();
        let first = first(&mut incoming).await?;
        let Some(frame::Frame::Open(open)) = first.frame else { return Err(malformed("no opening")) };
        if let Some(refused) = version_refused(open.version) {
            return Err(logged(&edge, refused));
        }
        let open = RelayOpen::from_wire(open).map_err(|what| logged(&edge, malformed(what)))?;

        let unread = open.unread.clone();
        let (outgoing, frames) = mpsc::unbounded_channel();
        let admission = match self.handler.admit(edge, open).await {
            Ok(serve) => {
                let pipe = Pipe::new(outgoing.clone(), incoming, unread);
                tokio::spawn(serve(pipe));
                admission::Admission::Admitted(wire::Admitted {})
            }
            Err(Declined::NotOwner(version)) => admission::Admission::NotOwner(version),
            Err(Declined::TooManySessions) => admission::Admission::TooManySessions(wire::TooManySessions {}),
            Err(Declined::Unavailable(why)) => admission::Admission::Unavailable(why),
        };
        drop(outgoing);

        let admission = wire::Admission { admission: Some(admission) };
        let admitted = wire::Frame { frame: Some(frame::Frame::Admission(admission)) };
        // The admission must be the first frame, even if the session has already written output.
        let frames = tokio_stream::once(admitted).chain(UnboundedReceiverStream::new(frames));
        Ok(Response::new(Box::pin(frames.map(Ok))))
    }

    async fn deliver(&self, request: Request<wire::Envelope>) -> Result<Response<wire::Delivered>, Status> {
        let edge = self.edge(&request)?;
        let envelope = request.into_inner();
        if let Some(refused) = version_refused(envelope.version) {
            return Err(logged(&edge, refused));
        }
        let envelope = Envelope::from_wire(envelope).map_err(|what| logged(&edge, malformed(what)))?;
        let delivered = self.handler.deliver(edge, envelope).await;
        let outcomes = delivered.map_err(Status::failed_precondition)?;
        let outcomes = outcomes.iter().map(Outcome::to_wire).collect();
        Ok(Response::new(wire::Delivered { outcomes, accepts_inline: true }))
    }
}

/// Waits for the first message of a call.
async fn first<T>(incoming: &mut Streaming<T>) -> Result<T, Status> {
    match tokio::time::timeout(OPENING_TIMEOUT, incoming.message()).await {
        Ok(first) => first?.ok_or_else(|| malformed("nothing")),
        Err(_) => Err(Status::deadline_exceeded("timed out waiting for the first message of the call")),
    }
}

fn malformed(what: &str) -> Status {
    Status::invalid_argument(format!(
        "the call began with {what}: run the same version of roost on both nodes"
    ))
}

fn logged(edge: &PeerIdentity, status: Status) -> Status {
    tracing::warn!(%edge, "refused a relay call: {}", status.message());
    status
}
