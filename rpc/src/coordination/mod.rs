//! Request and response transport for coordination messages between the nodes of one site.
//!
//! Payloads are opaque here. This module verifies each message's sender and recipient.
//!
//! Invariants:
//! - A message reaches the handler only if the connection's certificate matches its claimed site and node.
//! - A message with the wrong version, site or recipient is refused, with advice for the operator.
//! - A call ends by its deadline. An unanswered call may still have been executed.

mod exchange;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use self::exchange::{Exchange, Exchanged};
use crate::PeerIdentity;
use crate::release::TOO_OLD;
use crate::status::{is_connection_refused, is_refusal};

/// The protocol version for group 0, whose messages are unchanged from before groups existed. Incremented on
/// incompatible changes.
pub const VERSION: u32 = 1;
/// The protocol version for all other groups.
pub const VERSION_OF_GROUPS: u32 = 2;
/// The maximum payload size in either direction.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// A message with its routing information.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    pub site: String,
    pub from: u8,
    pub to: u8,
    /// The Raft group that the message is for. Every site has group 0.
    pub group: u16,
    pub kind: u32,
    pub payload: Bytes,
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The message was not sent or not answered. It may have been executed.
    #[error("no answer: {0}")]
    NoAnswer(String),
    /// The peer's host refused the connection, so the message was not sent.
    #[error("no answer: connection refused")]
    NotListening,
    /// The peer refused the message and did not execute it.
    #[error("refused: {0}")]
    Refused(String),
}

/// A handler's reason for refusing a message, worded for an operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Refused(pub String);

/// Executes incoming messages.
pub trait Handler: Send + Sync + 'static {
    fn call(&self, envelope: Envelope) -> impl Future<Output = Result<Bytes, Refused>> + Send;
}

/// Code generated from `proto/coordination.proto`.
#[allow(unreachable_pub, clippy::all, reason = "generated")]
mod wire {
    tonic::include_proto!("roost.coordination.v1");
}

type WireClient = wire::coordination_client::CoordinationClient<Channel>;

/// A client for one peer node.
#[derive(Clone)]
pub struct Client {
    wire: WireClient,
    exchange: Arc<Mutex<Option<Arc<Exchange>>>>,
    /// Reads the replies of the exchange.
    runtime: Handle,
}

impl Client {
    /// Call it within the runtime that serves `channel`.
    pub fn new(channel: Channel) -> Self {
        let wire = WireClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX + 1024)
            .max_encoding_message_size(MESSAGE_BYTES_MAX + 1024);
        Self { wire, exchange: Arc::default(), runtime: Handle::current() }
    }

    /// Sends a message and returns the response, or fails after `deadline`.
    pub async fn call(&self, envelope: Envelope, deadline: Duration) -> Result<Bytes, CallError> {
        let version = if envelope.group == 0 { VERSION } else { VERSION_OF_GROUPS };
        self.call_as(version, envelope, deadline).await
    }

    /// Like `call`, with an explicit protocol version. For tests.
    #[doc(hidden)]
    pub async fn call_as(
        &self,
        version: u32,
        envelope: Envelope,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        let Envelope { site, from, to, group, kind, payload } = envelope;
        let from = from.into();
        let to = to.into();
        let group = group.into();
        let message = wire::Envelope { version, site, from, to, kind, payload, group };

        let answer = tokio::time::timeout(deadline, self.send(message, deadline)).await;
        answer.unwrap_or_else(|_| Err(CallError::NoAnswer(format!("no reply within {deadline:?}"))))
    }

    async fn send(&self, message: wire::Envelope, deadline: Duration) -> Result<Bytes, CallError> {
        if let Some(exchange) = self.open_exchange() {
            match exchange.call(&message, deadline).await? {
                Exchanged::Reply(payload) => return Ok(payload),
                // A server that has stopped keeps its streams, and only a single call finds its successor.
                Exchanged::Refused => *self.exchange.lock() = None,
                Exchanged::NotSent => {}
            }
        }

        let mut request = Request::new(message);
        request.set_timeout(deadline);
        let answer =
            self.wire.clone().call(request).await.map_err(|status| call_error(&status))?.into_inner();

        if !answer.accepts_exchange {
            return Err(CallError::NoAnswer(TOO_OLD.to_owned()));
        }
        if self.open_exchange().is_none() {
            *self.exchange.lock() = Some(Arc::new(Exchange::open(self.wire.clone(), &self.runtime)));
        }
        Ok(answer.payload)
    }

    fn open_exchange(&self) -> Option<Arc<Exchange>> {
        self.exchange.lock().clone().filter(|exchange| exchange.is_open())
    }
}

fn call_error(status: &Status) -> CallError {
    if is_refusal(status) {
        CallError::Refused(status.message().to_owned())
    } else if is_connection_refused(status) {
        CallError::NotListening
    } else {
        CallError::NoAnswer(format!("{}: {}", status.code(), status.message()))
    }
}

/// The gRPC service for the peer listener.
pub type Service<H> = wire::coordination_server::CoordinationServer<Receiver<H>>;

/// Creates the service, which accepts messages addressed to `node` of `site`.
pub fn service<H: Handler>(site: &str, node: u8, handler: Arc<H>) -> Service<H> {
    let receiver = Receiver { site: site.into(), node, handler };
    wire::coordination_server::CoordinationServer::new(receiver)
        .max_decoding_message_size(MESSAGE_BYTES_MAX + 1024)
        .max_encoding_message_size(MESSAGE_BYTES_MAX + 1024)
}

/// Validates messages and passes them to the handler.
pub struct Receiver<H> {
    site: Arc<str>,
    node: u8,
    handler: Arc<H>,
}

impl<H> Clone for Receiver<H> {
    fn clone(&self) -> Self {
        Self { site: Arc::clone(&self.site), node: self.node, handler: Arc::clone(&self.handler) }
    }
}

impl<H: Handler> Receiver<H> {
    async fn answer(&self, message: wire::Envelope, peer: Option<&PeerIdentity>) -> Result<Bytes, Status> {
        let envelope = self.check(message, peer)?;
        self.handler.call(envelope).await.map_err(|refused| Status::failed_precondition(refused.0))
    }

    fn check(&self, message: wire::Envelope, peer: Option<&PeerIdentity>) -> Result<Envelope, Status> {
        let wire::Envelope { version, site, from, to, kind, payload, group } = message;
        let group = match version {
            VERSION if group == 0 => Some(0),
            VERSION_OF_GROUPS => u16::try_from(group).ok(),
            _ => None,
        };
        let group = group.ok_or_else(|| {
            Status::failed_precondition(format!(
                "node {from} speaks version {version} of the coordination protocol, node {} up to version \
                 {VERSION_OF_GROUPS}: run one version of roost on all nodes of a site",
                self.node
            ))
        })?;

        let peer = PeerIdentity::require(peer)?;
        if (peer.voting_site(), u32::from(peer.node)) != (site.as_str(), from) {
            return Err(Status::permission_denied(format!(
                "a message says that it is from node {from} of site {site}, but the certificate is that of node {} of \
                 site {}: give each node its own certificate",
                peer.node, peer.site
            )));
        }
        if site != *self.site || to != u32::from(self.node) {
            return Err(Status::failed_precondition(format!(
                "this is node {} of site {}, not node {to} of site {site}: correct the peer address in [[cluster.member]]",
                self.node, self.site
            )));
        }

        let from = peer.node;
        Ok(Envelope { site, from, to: self.node, group, kind, payload })
    }
}

#[tonic::async_trait]
impl<H: Handler> wire::coordination_server::Coordination for Receiver<H> {
    type ExchangeStream = BoxStream<'static, Result<wire::NumberedReply, Status>>;

    async fn call(&self, request: Request<wire::Envelope>) -> Result<Response<wire::Answer>, Status> {
        let peer = request.extensions().get::<PeerIdentity>().cloned();
        let payload = self.answer(request.into_inner(), peer.as_ref()).await?;
        Ok(Response::new(wire::Answer { payload, accepts_exchange: true }))
    }

    async fn exchange(
        &self,
        request: Request<Streaming<wire::NumberedCall>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let peer = PeerIdentity::require(request.extensions().get())?.clone();
        Ok(Response::new(exchange::serve(self.clone(), peer, request.into_inner())))
    }
}
