//! Proxies a client's session to the node that owns its account, and follows the account when it moves.
//!
//! Invariants:
//! - Bytes are relayed unchanged and in order, in both directions concurrently. An idle session holds no
//!   buffer.
//! - If the client stops reading, the proxy stops reading from the owner, and the pipe's flow control blocks
//!   the owner. After `output_stall` the client is disconnected.
//! - After a handover, the session resumes at the new owner, which may be this node (L-CN3). Unprocessed
//!   input moves with the session, and input sent in the meantime waits here.
//! - If the owner is lost, the client is disconnected. An IMAP client gets a BYE first if it is between
//!   responses. A truncated response is never continued.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use model::ownership::OwnerNode;
use rpc::relay::{Login, MovedSession, Pipe, PipeStatus, RelayEndRequest, RelayOpen};
use session::export::SessionExport;
use session::imap::boundary::Boundary;
use session::{CloseReason, Connection};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::sync::watch;

use crate::cluster::sessions::{SessionRegistration, SessionSignal};
use crate::frontend::backend::{OpenedAtOwner, ProxyUpstream};
use crate::frontend::resume::{ResumeContext, ResumedSession};
use crate::frontend::stream::Stream;
use crate::time;

/// Maximum size of one read.
const READ_BYTES: usize = 64 * 1024;
/// Time for a kicked session to send its final output before it is disconnected.
const END_GRACE: Duration = Duration::from_secs(5);

thread_local! {
    /// Shared by all sessions on this thread. It never holds data across an await.
    static BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_BYTES].into_boxed_slice());
}

/// In a handover, the old owner exports its sessions. If it has not done so this long after ownership
/// changed, it is lost or fenced.
const MOVE_GRACE: Duration = Duration::from_secs(3);

/// A session that is proxied to another node.
pub struct ProxySession<'a> {
    pub stream: &'a mut Stream,
    pub registration: &'a mut SessionRegistration,
    pub stopping: &'a mut watch::Receiver<bool>,
    pub resuming: &'a ResumeContext,
    pub imap: bool,
    pub output_stall: Duration,
    pub upstream: ProxyUpstream,
}

/// How proxying ended.
pub enum ProxyOutcome {
    Closed(CloseReason),
    /// The account has moved to this node. The session has not received the input that comes with it.
    Local(Box<ResumedSession>, Bytes),
    /// The client sent UNAUTHENTICATE. The reply has yet to be written.
    Unauthenticated {
        reply: Bytes,
        unread: Vec<u8>,
    },
}

/// The side that ended the relay.
enum RelayEnd {
    Client,
    Owner(PipeStatus),
}

/// Why the session ends at `at`, unless its owner ends or moves it first.
#[derive(Clone, Copy)]
enum PendingEnd {
    Moved { at: Instant },
    Kicked { at: Instant, why: &'static str },
}

impl PendingEnd {
    fn at(self) -> Instant {
        match self {
            Self::Moved { at } | Self::Kicked { at, .. } => at,
        }
    }

    fn why(self) -> &'static str {
        match self {
            Self::Moved { .. } => MOVED,
            Self::Kicked { why, .. } => why,
        }
    }
}

enum Event {
    Ended(RelayEnd),
    Stopping,
    End,
    Stalled,
    GraceOver,
}

/// Relay state for both directions: `up` to the owner and `down` to the client.
#[derive(Default)]
struct ProxyFlows {
    up: ProxyFlow,
    down: ProxyFlow,
    boundary: Boundary,
    /// When the client stopped accepting output.
    stalled: Option<Instant>,
}

impl ProxyFlows {
    fn is_between_responses(&self) -> bool {
        self.boundary.is_between_responses() && self.down.pending.is_empty()
    }

    /// Resets the per-owner state, so that the next owner continues where the previous one stopped.
    fn next_owner(&mut self) {
        self.up.done = false;
        self.down = ProxyFlow::default();
    }
}

/// One direction of the relay.
#[derive(Default)]
pub struct ProxyFlow {
    /// Bytes that were read but not yet written.
    pub pending: Bytes,
    pub ended: bool,
    pub done: bool,
}

pub enum BrokenSide {
    Source,
    Sink,
}

impl ProxySession<'_> {
    /// Relays bytes until one side ends or the account moves to this node.
    pub async fn run(mut self) -> ProxyOutcome {
        let mut flows = ProxyFlows::default();
        let mut told_stopping = false;
        let mut end = self.moved_meanwhile();

        loop {
            match self.event(&mut flows, told_stopping, end.map(PendingEnd::at)).await {
                Event::Ended(RelayEnd::Client) => return ProxyOutcome::Closed(CloseReason::ClientHungUp),
                Event::Ended(RelayEnd::Owner(PipeStatus::Moved(moved))) if moved.unauthenticate => {
                    return ProxyOutcome::Unauthenticated {
                        reply: moved.export,
                        unread: [moved.unread, flows.up.pending].concat(),
                    };
                }
                Event::Ended(RelayEnd::Owner(PipeStatus::Moved(moved))) => {
                    match self.follow_handover(moved, &mut flows).await {
                        Ok(None) => end = self.moved_meanwhile(),
                        Ok(Some(local)) => return local,
                        Err(closing) => return ProxyOutcome::Closed(closing),
                    }
                }
                Event::Ended(RelayEnd::Owner(outcome)) => {
                    return ProxyOutcome::Closed(self.owner_ended(outcome, end, &flows).await);
                }
                Event::Stopping => {
                    told_stopping = true;
                    self.upstream.pipe.request_end(RelayEndRequest::Stopping);
                }
                Event::End => match self.registration.take_signal() {
                    SessionSignal::None | SessionSignal::Handover(_) => {}
                    SessionSignal::Kicked(why) => {
                        self.upstream.pipe.request_end(RelayEndRequest::Kicked);
                        end = Some(PendingEnd::Kicked { at: time::now() + END_GRACE, why });
                    }
                    SessionSignal::Moved => {
                        end.get_or_insert(PendingEnd::Moved { at: time::now() + MOVE_GRACE });
                    }
                },
                Event::GraceOver
                    if matches!(end, Some(PendingEnd::Moved { .. })) && self.upstream_is_owner() =>
                {
                    end = None
                }
                Event::GraceOver => {
                    let why = end.map_or(MOVED, PendingEnd::why);
                    self.goodbye(flows.is_between_responses(), why).await;
                    return ProxyOutcome::Closed(CloseReason::Kicked(why));
                }
                Event::Stalled => {
                    let stall = self.output_stall;
                    if flows
                        .stalled
                        .is_some_and(|since| time::now().saturating_duration_since(since) >= stall)
                    {
                        return ProxyOutcome::Closed(CloseReason::TimedOut("the client stopped reading"));
                    }
                }
            }
        }
    }

    async fn event(&mut self, flows: &mut ProxyFlows, told_stopping: bool, end: Option<Instant>) -> Event {
        let stream = &mut *self.stream;
        let pipe = &mut self.upstream.pipe;
        let stall = self.output_stall;
        tokio::select! {
            biased;
            ended = poll_fn(|cx| poll_relay(cx, stream, pipe, flows)) => Event::Ended(ended),
            () = stopped(self.stopping), if !told_stopping => Event::Stopping,
            Ok(()) = self.registration.end.changed() => Event::End,
            () = until(end) => Event::GraceOver,
            // Check periodically, because `poll_relay` changes the stall time during this wait.
            () = tokio::time::sleep(stall) => Event::Stalled,
        }
    }

    /// Returns a deadline if the account has already moved again. The ownership watcher sees this session
    /// only once it is bound to the account, so it misses a move just after the owner accepted the session.
    fn moved_meanwhile(&self) -> Option<PendingEnd> {
        let ProxyUpstream { account, node, .. } = self.upstream;
        let moved = self.resuming.services.router.has_moved(account, OwnerNode::Node(node));
        moved.then(|| PendingEnd::Moved { at: time::now() + MOVE_GRACE })
    }

    /// Whether the upstream node owns the account after all: the account moved back, or the local map was
    /// behind.
    fn upstream_is_owner(&self) -> bool {
        let ProxyUpstream { account, node, .. } = self.upstream;
        self.resuming.services.router.owner(account) == OwnerNode::Node(node)
    }

    /// Resumes the session at the new owner after a handover. Returns an outcome if that is this node.
    async fn follow_handover(
        &mut self,
        moved: MovedSession,
        flows: &mut ProxyFlows,
    ) -> Result<Option<ProxyOutcome>, CloseReason> {
        let MovedSession { export, mut unread, compress, .. } = moved;
        if compress {
            self.stream
                .start_deflate([&mut unread, &mut flows.up.pending].map(std::mem::take).concat().into());
            flows.up.ended = false;
        }

        let started = time::now();
        let Connection { remote, tls, may_compress, may_unauthenticate, .. } = self.resuming.connection;
        let open = RelayOpen {
            login_fields: None,
            user: self.upstream.user.clone(),
            remote,
            tls,
            session: self.resuming.id.clone(),
            login: Login::Resumed { export: export.clone() },
            unread: unread.clone(),
            moves: true,
            may_compress,
            may_unauthenticate,
            hidden_capabilities: self.resuming.connection.hidden_capabilities.names(),
            known: 0,
        };

        let ProxyUpstream { account, generation, .. } = self.upstream;
        let why = match self.resuming.services.reopen_at_owner(open, account, generation).await {
            Ok(OpenedAtOwner::Proxied(upstream)) => {
                let ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
                tracing::debug!(
                    user = self.upstream.user,
                    node = upstream.node,
                    ms,
                    "session resumed at the new owner"
                );

                self.upstream = *upstream;
                self.registration.mark_proxied(self.upstream.user.clone(), self.upstream.node);
                self.registration.bind(self.upstream.account, OwnerNode::Node(self.upstream.node));
                flows.next_owner();
                return Ok(None);
            }
            Ok(OpenedAtOwner::Local(account, user)) => {
                let resumed = SessionExport::read(export)
                    .map_err(super::resume::NotResumed::Export)
                    .and_then(|export| self.resuming.resume(account, user, &export));
                match resumed {
                    Ok(resumed) => {
                        let unread = [unread, std::mem::take(&mut flows.up.pending)].concat();
                        return Ok(Some(ProxyOutcome::Local(Box::new(resumed), unread.into())));
                    }
                    Err(why) => why.to_string(),
                }
            }
            Err(failed) => format!("{failed:?}"),
        };

        tracing::warn!(
            user = self.upstream.user,
            why,
            "cannot resume a session after its account moved; disconnecting the client"
        );
        self.goodbye(flows.is_between_responses(), MOVED).await;
        Err(CloseReason::Kicked(MOVED))
    }

    async fn owner_ended(
        &mut self,
        outcome: PipeStatus,
        end: Option<PendingEnd>,
        flows: &ProxyFlows,
    ) -> CloseReason {
        match outcome {
            PipeStatus::Ended | PipeStatus::Open | PipeStatus::Moved(_) => {
                let _ = tokio::time::timeout(self.output_stall, self.stream.shutdown()).await;
                end.map_or(CloseReason::LoggedOut, |end| CloseReason::Kicked(end.why()))
            }
            PipeStatus::Broken(why) => {
                self.goodbye(flows.is_between_responses(), "The node with this account is lost").await;
                CloseReason::Failed(format!("node {}: {why}", self.upstream.node))
            }
        }
    }

    /// Closes the client connection. Sends an IMAP BYE first if `sound`, which means that the output is
    /// between responses.
    async fn goodbye(&mut self, sound: bool, why: &str) {
        let words = format!("* BYE [UNAVAILABLE] {why}, please connect again\r\n");
        let words = if self.imap && sound { words.as_str() } else { "" };
        let said = async {
            self.stream.write_all(words.as_bytes()).await?;
            self.stream.shutdown().await
        };
        // Do not wait indefinitely for a client that is not reading.
        let _ = tokio::time::timeout(END_GRACE, said).await;
    }
}

/// Disconnect reason when the account has a new owner.
pub const MOVED: &str = "Account has moved to another node";
/// Disconnect reason when this node has lost its lease.
pub const LEASE_LOST: &str = "This node has lost touch with its site";

/// Relays all available bytes in both directions.
fn poll_relay(
    cx: &mut Context<'_>,
    stream: &mut Stream,
    pipe: &mut Pipe,
    flows: &mut ProxyFlows,
) -> Poll<RelayEnd> {
    let ProxyFlows { up, down, boundary, stalled } = flows;
    if !up.done {
        match up.poll(cx, stream, pipe, |_| {}) {
            Poll::Ready(Err(BrokenSide::Source)) => return Poll::Ready(RelayEnd::Client),
            Poll::Ready(Ok(())) => {
                up.done = true;
                // This never blocks: the shutdown is just another frame.
                let _ = Pin::new(&mut *pipe).poll_shutdown(cx);
            }
            // The owner has stopped reading. Its remaining output gives the reason.
            Poll::Ready(Err(BrokenSide::Sink)) => up.done = true,
            Poll::Pending => {}
        }
    }

    let mut moved = false;
    let passed = down.poll(cx, pipe, stream, |bytes| {
        moved = true;
        boundary.feed(bytes);
    });

    // Any progress, however slow, resets the stall timer.
    if moved || down.pending.is_empty() {
        *stalled = None;
    }
    if !down.pending.is_empty() {
        stalled.get_or_insert_with(time::now);
    }

    match passed {
        Poll::Ready(Ok(()) | Err(BrokenSide::Source)) => Poll::Ready(RelayEnd::Owner(pipe.status())),
        Poll::Ready(Err(BrokenSide::Sink)) => Poll::Ready(RelayEnd::Client),
        Poll::Pending => Poll::Pending,
    }
}

impl ProxyFlow {
    /// Copies until a read or write would block. Ready once the source has ended and everything is written.
    pub fn poll<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        source: &mut R,
        sink: &mut W,
        mut passed: impl FnMut(&[u8]),
    ) -> Poll<Result<(), BrokenSide>> {
        loop {
            while self.pending.has_remaining() {
                match ready!(Pin::new(&mut *sink).poll_write(cx, &self.pending)) {
                    Ok(0) | Err(_) => return Poll::Ready(Err(BrokenSide::Sink)),
                    Ok(count) => {
                        passed(&self.pending[..count]);
                        self.pending.advance(count);
                    }
                }
            }
            self.pending = Bytes::new();

            if ready!(Pin::new(&mut *sink).poll_flush(cx)).is_err() {
                return Poll::Ready(Err(BrokenSide::Sink));
            }
            if self.ended {
                return Poll::Ready(Ok(()));
            }

            match ready!(read(cx, source)) {
                Ok(bytes) if bytes.is_empty() => self.ended = true,
                Ok(bytes) => self.pending = bytes,
                Err(_) => return Poll::Ready(Err(BrokenSide::Source)),
            }
        }
    }
}

fn read<R: AsyncRead + Unpin>(cx: &mut Context<'_>, source: &mut R) -> Poll<io::Result<Bytes>> {
    BUFFER.with(|buffer| {
        let mut buffer = buffer.borrow_mut();
        let mut read = ReadBuf::new(&mut buffer);
        ready!(Pin::new(source).poll_read(cx, &mut read))?;
        Poll::Ready(Ok(Bytes::copy_from_slice(read.filled())))
    })
}

async fn until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at.into()).await,
        None => std::future::pending().await,
    }
}

async fn stopped(stopping: &mut watch::Receiver<bool>) {
    if stopping.wait_for(|stopping| *stopping).await.is_err() {
        std::future::pending::<()>().await;
    }
}
