//! Forwards an admin command from the node where it was typed to the node that owns the account.
//!
//! Invariants:
//! - Only a node with a certificate of this site may run commands here.
//! - The receiver admits or declines a command before starting it or reading its input. A declined command
//!   has no effect and can be sent to another node.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use super::client::{InputTask, Replies};
use super::server::{EVENTS_MAX, Events, Input, InputError, first_call};
use super::wire::{self, admin_chunk, admin_client, admin_event, admin_server, admission};
use super::{Call, Declined, ForwardContext, VERSION};
use crate::PeerIdentity;
use crate::status::{is_refusal, text};

/// Timeout for the first message of a call, which the forwarding node sends immediately.
const OPENING_TIMEOUT: Duration = Duration::from_secs(10);
/// Input chunks buffered for the other node.
const CHUNKS_MAX: usize = 4;

/// Runs a command that was admitted, and returns its exit code.
pub type AdmittedCommand = Box<dyn FnOnce(Input, Events) -> Pin<Box<dyn Future<Output = u8> + Send>> + Send>;

/// Handles commands forwarded by other nodes.
pub trait ForwardHandler: Send + Sync + 'static {
    /// Returns a closure that runs the command, or the reason for declining it.
    fn admit(
        &self,
        from: PeerIdentity,
        call: Call,
    ) -> impl Future<Output = Result<AdmittedCommand, Declined>> + Send;
}

/// The gRPC service for the peer listener.
pub type PeerService<H> = admin_server::AdminServer<Receiver<H>>;

/// Creates the service, which accepts commands from nodes of `site`.
pub fn peer_service<H: ForwardHandler>(site: &str, handler: Arc<H>) -> PeerService<H> {
    admin_server::AdminServer::new(Receiver { site: site.to_owned(), handler })
}

/// Checks the caller's identity and protocol version before invoking the handler.
pub struct Receiver<H> {
    site: String,
    handler: Arc<H>,
}

impl<H> Receiver<H> {
    fn caller<T>(&self, request: &Request<T>) -> Result<PeerIdentity, Status> {
        let caller = PeerIdentity::require(request.extensions().get())?;
        if caller.site == self.site {
            return Ok(caller.clone());
        }
        tracing::warn!(%caller, "refused a command from another site");
        Err(Status::permission_denied(format!("{caller} may not run commands at site {}", self.site)))
    }
}

#[tonic::async_trait]
impl<H: ForwardHandler> admin_server::Admin for Receiver<H> {
    type RunStream = Pin<Box<dyn Stream<Item = Result<wire::AdminEvent, Status>> + Send>>;

    async fn run(
        &self,
        request: Request<Streaming<wire::AdminChunk>>,
    ) -> Result<Response<Self::RunStream>, Status> {
        let from = self.caller(&request)?;
        let mut chunks = request.into_inner();
        let first = tokio::time::timeout(OPENING_TIMEOUT, chunks.message()).await;
        let first = first
            .map_err(|_| Status::deadline_exceeded("timed out waiting for the first message of the call"))?;
        let call = first_call(first?)?;
        if call.forwarded.is_none() {
            return Err(Status::invalid_argument("the call is not marked as forwarded"));
        }

        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let (admission, run) = match self.handler.admit(from, call).await {
            Ok(run) => (admission::Admission::Admitted(wire::Admitted {}), Some(run)),
            Err(Declined::NotOwner(version)) => (admission::Admission::NotOwner(version), None),
            Err(Declined::Unavailable(why)) => (admission::Admission::Unavailable(why), None),
        };
        let admission = wire::Admission { admission: Some(admission) };
        let admission = wire::AdminEvent { event: Some(admin_event::Event::Admission(admission)) };

        if let Some(run) = run {
            let events = Events::new(sender);
            tokio::spawn(async move {
                let exit_code = run(Input::new(chunks), events.clone()).await;
                events.finished(exit_code).await;
            });
        }

        let events = tokio_stream::once(Ok(admission)).chain(ReceiverStream::new(events));
        Ok(Response::new(Box::pin(events)))
    }
}

/// Why a command could not be forwarded. The command was not started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandForwardError {
    /// The node is down, partitioned, or failed authentication.
    #[error("it cannot be reached: {0}")]
    Unreachable(String),
    #[error("it refuses: {0}")]
    Refused(String),
    #[error("declined: {0:?}")]
    Declined(Declined),
}

impl From<Status> for CommandForwardError {
    fn from(status: Status) -> Self {
        if is_refusal(&status) { Self::Refused(text(&status)) } else { Self::Unreachable(text(&status)) }
    }
}

/// A command that another node has admitted. Dropping it closes the call.
pub struct RemoteCommand {
    chunks: mpsc::Sender<wire::AdminChunk>,
    events: Streaming<wire::AdminEvent>,
}

/// Asks a node to run a command. `within` limits the wait for admission, not the command's run time.
pub fn begin(
    channel: Channel,
    call: &Call,
    within: Duration,
) -> BoxFuture<'_, Result<RemoteCommand, CommandForwardError>> {
    Box::pin(async move {
        match tokio::time::timeout(within, request_admission(channel, call)).await {
            Ok(started) => started,
            Err(_) => {
                Err(CommandForwardError::Unreachable(format!("no answer within {} s", within.as_secs_f32())))
            }
        }
    })
}

async fn request_admission(channel: Channel, call: &Call) -> Result<RemoteCommand, CommandForwardError> {
    let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
    let ForwardContext { user, continued } = call.forwarded.clone().unwrap_or_default();
    let carried = Some(wire::Carried { user: user.unwrap_or_default(), continued });
    let call = wire::AdminCall { version: VERSION, arguments: call.arguments.clone(), carried };
    // This cannot fail, because the receiver is still in scope.
    let _ = sender.send(wire::AdminChunk { chunk: Some(admin_chunk::Chunk::Call(call)) }).await;

    let mut client = admin_client::AdminClient::new(channel);
    let mut events = client.run(ReceiverStream::new(chunks)).await?.into_inner();
    let first = events.message().await?.and_then(|event| event.event);
    let Some(admin_event::Event::Admission(wire::Admission { admission: Some(admission) })) = first else {
        let what = "it sent an unrecognized response: run the same version of roost on both";
        return Err(CommandForwardError::Refused(what.to_owned()));
    };

    match admission {
        admission::Admission::Admitted(_) => Ok(RemoteCommand { chunks: sender, events }),
        admission::Admission::NotOwner(version) => {
            Err(CommandForwardError::Declined(Declined::NotOwner(version)))
        }
        admission::Admission::Unavailable(why) => {
            Err(CommandForwardError::Declined(Declined::Unavailable(why)))
        }
    }
}

impl RemoteCommand {
    /// Streams `input`, if any, to the command and returns its output.
    pub fn run(self, input: Option<Input>) -> Replies {
        let sending = InputTask(tokio::spawn(forward_input(input, self.chunks)));
        Replies::new(self.events, sending)
    }
}

/// Forwards input as it arrives. If the input is cut short, the remote command sees an error instead of EOF.
async fn forward_input(mut input: Option<Input>, chunks: mpsc::Sender<wire::AdminChunk>) {
    loop {
        let next = match &mut input {
            None => Ok(None),
            Some(input) => input.next().await,
        };
        let (chunk, last) = match next {
            Ok(Some(bytes)) => (admin_chunk::Chunk::Input(bytes), false),
            Ok(None) => (admin_chunk::Chunk::InputEnded(wire::InputEnded {}), true),
            Err(InputError::Failed(why)) => (admin_chunk::Chunk::InputFailed(why), true),
            Err(InputError::HungUp | InputError::Protocol(_) | InputError::TooLong { .. }) => return,
        };
        let sent = chunks.send(wire::AdminChunk { chunk: Some(chunk) }).await;
        if last || sent.is_err() {
            return;
        }
    }
}
