//! Server side of the admin socket: accepts calls and passes them to a handler.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, UnixListenerStream};
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};

use super::client::event_from;
use super::socket::AdminSocket;
use super::wire::{self, admin_chunk, admin_event, admin_server};
use super::{CHUNK_BYTES_MAX, Call, Event, ForwardContext, Progress, VERSION};

/// Events buffered for a slow client before the handler blocks.
pub(super) const EVENTS_MAX: usize = 16;

/// Runs commands.
pub trait Handler: Send + Sync + 'static {
    /// Runs one command and returns its exit code. A client disconnect does not cancel the command: sending
    /// events fails, and the command decides whether to continue.
    fn run(&self, call: Call, input: Input, events: Events) -> impl Future<Output = u8> + Send;

    /// Like [`Self::run`], for a handler that needs the uid of the client.
    fn run_for(
        &self,
        _uid: Option<u32>,
        call: Call,
        input: Input,
        events: Events,
    ) -> impl Future<Output = u8> + Send {
        self.run(call, input, events)
    }
}

/// The client has disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the client hung up")]
pub struct HungUp;

/// Why a command's input could not be read to its end.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InputError {
    #[error("the client hung up in the middle of its input")]
    HungUp,
    #[error("the client could not read its input: {0}")]
    Failed(String),
    #[error("the client broke the protocol: {0}")]
    Protocol(&'static str),
    #[error("the input is longer than {limit} bytes")]
    TooLong { limit: usize },
}

#[derive(Debug, thiserror::Error)]
#[error("the admin socket cannot be served: {0}")]
pub struct ServeError(#[source] tonic::transport::Error);

/// A command's standard input.
pub struct Input {
    chunks: Streaming<wire::AdminChunk>,
    ended: Option<Result<(), InputError>>,
}

impl Input {
    pub(super) fn new(chunks: Streaming<wire::AdminChunk>) -> Self {
        Self { chunks, ended: None }
    }

    /// Returns the next bytes, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>, InputError> {
        if let Some(ended) = &self.ended {
            return ended.clone().map(|()| None);
        }
        let ended = match self.chunks.message().await {
            Ok(Some(wire::AdminChunk { chunk: Some(admin_chunk::Chunk::Input(bytes)) })) => {
                return Ok(Some(bytes));
            }
            Ok(Some(wire::AdminChunk { chunk: Some(admin_chunk::Chunk::InputFailed(why)) })) => {
                Err(InputError::Failed(why))
            }
            Ok(Some(wire::AdminChunk { chunk: Some(admin_chunk::Chunk::Call(_)) })) => {
                Err(InputError::Protocol("a second call in one stream"))
            }
            Ok(Some(wire::AdminChunk { chunk: None })) => Err(InputError::Protocol("an empty chunk")),
            Ok(Some(wire::AdminChunk { chunk: Some(admin_chunk::Chunk::InputEnded(_)) })) => Ok(()),
            Ok(None) | Err(_) => Err(InputError::HungUp),
        };
        self.ended = Some(ended.clone());
        ended.map(|()| None)
    }

    /// Reads the whole input. Fails if it exceeds `limit` bytes.
    pub async fn read_all(&mut self, limit: usize) -> Result<Vec<u8>, InputError> {
        let mut all = Vec::new();
        while let Some(bytes) = self.next().await? {
            if bytes.len() > limit - all.len() {
                return Err(InputError::TooLong { limit });
            }
            all.extend_from_slice(&bytes);
        }
        Ok(all)
    }
}

/// The sink for a command's output. Cheap to clone.
#[derive(Clone)]
pub struct Events(mpsc::Sender<Result<wire::AdminEvent, Status>>);

/// Creates an output sink whose events are read in this process.
pub fn captured() -> (Events, Captured) {
    let (sender, events) = mpsc::channel(EVENTS_MAX);
    (Events(sender), Captured(events))
}

/// The reading end of a [`captured`] sink. It ends when every sender has been dropped.
pub struct Captured(mpsc::Receiver<Result<wire::AdminEvent, Status>>);

impl Captured {
    pub async fn next(&mut self) -> Option<Event> {
        loop {
            let event = self.0.recv().await?.ok()?.event;
            if let Some(event) = event.and_then(event_from) {
                return Some(event);
            }
        }
    }
}

impl Events {
    pub(super) fn new(sender: mpsc::Sender<Result<wire::AdminEvent, Status>>) -> Self {
        Self(sender)
    }

    pub async fn stdout(&self, bytes: impl Into<Bytes>) -> Result<(), HungUp> {
        self.send_pieces(bytes.into(), admin_event::Event::Stdout).await
    }

    pub async fn stderr(&self, bytes: impl Into<Bytes>) -> Result<(), HungUp> {
        self.send_pieces(bytes.into(), admin_event::Event::Stderr).await
    }

    pub async fn progress(&self, progress: Progress) -> Result<(), HungUp> {
        let Progress { done, total, unit, label } = progress;
        let progress = wire::Progress { done, total: total.unwrap_or(0), unit, label };
        self.send(admin_event::Event::Progress(progress)).await
    }

    /// Waits until the client disconnects.
    pub async fn hung_up(&self) {
        self.0.closed().await;
    }

    async fn send_pieces(
        &self,
        mut bytes: Bytes,
        event: fn(Bytes) -> admin_event::Event,
    ) -> Result<(), HungUp> {
        while !bytes.is_empty() {
            let piece = bytes.split_to(bytes.len().min(CHUNK_BYTES_MAX));
            self.send(event(piece)).await?;
        }
        Ok(())
    }

    /// Sends the exit code, which is the last event of every call.
    pub(super) async fn finished(&self, exit_code: u8) {
        let finished = wire::Finished { exit_code: u32::from(exit_code) };
        if self.send(admin_event::Event::Finished(finished)).await.is_err() {
            tracing::debug!("an admin client disconnected before its command finished");
        }
    }

    pub(super) async fn send(&self, event: admin_event::Event) -> Result<(), HungUp> {
        self.0.send(Ok(wire::AdminEvent { event: Some(event) })).await.map_err(|_| HungUp)
    }
}

/// Serves the socket until `shutdown`, then waits for running calls to finish.
pub async fn serve<H: Handler>(
    socket: AdminSocket,
    handler: Arc<H>,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), ServeError> {
    let (listener, _name) = socket.into_parts();
    let Some(listener) = listener else { return Ok(()) };
    let service = admin_server::AdminServer::new(Service { handler });
    let connections = UnixListenerStream::new(listener);
    let server = tonic::transport::Server::builder().add_service(service);
    server.serve_with_incoming_shutdown(connections, shutdown).await.map_err(ServeError)
}

struct Service<H> {
    handler: Arc<H>,
}

#[tonic::async_trait]
impl<H: Handler> admin_server::Admin for Service<H> {
    type RunStream = Pin<Box<dyn Stream<Item = Result<wire::AdminEvent, Status>> + Send>>;

    async fn run(
        &self,
        request: Request<Streaming<wire::AdminChunk>>,
    ) -> Result<Response<Self::RunStream>, Status> {
        let connection = request.extensions().get::<tonic::transport::server::UdsConnectInfo>();
        let uid = connection.and_then(|connection| Some(connection.peer_cred?.uid()));
        let mut chunks = request.into_inner();
        let call = first_call(chunks.message().await?)?;
        if call.forwarded.is_some() {
            return Err(Status::invalid_argument("the admin socket does not accept forwarded calls"));
        }

        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let handler = Arc::clone(&self.handler);
        tokio::spawn(async move {
            let input = Input::new(chunks);
            let exit_code = handler.run_for(uid, call, input, Events(sender.clone())).await;
            Events(sender).finished(exit_code).await;
        });

        let events: Self::RunStream = Box::pin(ReceiverStream::new(events).fuse());
        Ok(Response::new(events))
    }
}

pub(super) fn first_call(chunk: Option<wire::AdminChunk>) -> Result<Call, Status> {
    let Some(wire::AdminChunk { chunk: Some(admin_chunk::Chunk::Call(call)) }) = chunk else {
        return Err(Status::invalid_argument("the first chunk carries no call"));
    };
    if call.version != VERSION {
        return Err(Status::failed_precondition(format!(
            "the running server speaks version {VERSION} of the admin protocol, this command version {}; \
             restart the server, or use the command that it was started from",
            call.version
        )));
    }
    let forwarded = call.carried.map(|wire::Carried { user, continued }| ForwardContext {
        user: Some(user).filter(|user| !user.is_empty()),
        continued,
    });
    Ok(Call { arguments: call.arguments, forwarded })
}
