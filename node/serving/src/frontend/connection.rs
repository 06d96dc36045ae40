//! The event loop that connects a session state machine to a socket, a clock and the backend.
//!
//! Invariants:
//! - Bytes go from the socket straight into the session. An idle connection holds no buffer.
//! - A command sees every change of its account that was committed before the command was sent.
//! - Output is written before more input is read. A client that stops reading gets no further service, and is
//!   disconnected after `output_stall`.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::{Duration, Instant};

use account::Snapshot;
use bytes::{Buf, Bytes};
use futures::stream::{FuturesUnordered, StreamExt};
use locking::LeaseState;
use model::ownership::OwnerNode;
use rpc::relay::{Login, MovedSession};
use session::export::SessionExport;
use session::{
    AuthReply, AuthRequest, BackendReply, BackendRequest, CloseReason, Input, Output, Session,
    SessionActivity,
};
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use crate::cluster::departures::{HandoverNotice, HandoverOutcome};
use crate::cluster::router;
use crate::cluster::sessions::{SessionRegistration, SessionSignal};
use crate::frontend::backend::{
    Backend, BackendFuture, BackendOutcome, BackendStep, OpenedAtOwner, ProxyUpstream, SessionAccount,
};
use crate::frontend::lease_loss::ConnectionLease;
use crate::frontend::proxy::{self, ProxyOutcome};
use crate::frontend::resume::{ResumeContext, ResumedSession};
use crate::frontend::stream::Stream;
use crate::telemetry::metrics::{ByDirection, ByName, ByProtocol, Metrics};
use crate::time;

/// Maximum size of one socket read.
const READ_BYTES: usize = 16 * 1024;
/// Timeout for a TLS handshake.
const HANDSHAKE: Duration = Duration::from_secs(30);
/// Small pieces of output are coalesced into writes of about this size.
const WRITE_BYTES: usize = 64 * 1024;
/// A session with many commands in its buffer lets the others on its thread run after this long.
const TURN_MAX: Duration = Duration::from_millis(2);

thread_local! {
    /// Shared by all sessions on this thread. It never holds data across an await.
    static READ_BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_BYTES].into_boxed_slice());
}

type AccountChanges = watch::Receiver<Option<Arc<Snapshot>>>;

/// A client connection and its session.
pub struct ClientConnection {
    pub stream: Stream,
    pub session: Box<dyn Session>,
    pub backend: Backend,
    pub registration: SessionRegistration,
    pub acceptor: Option<TlsAcceptor>,
    /// True once the node is about to stop.
    pub stopping: watch::Receiver<bool>,
    pub output_stall: Duration,
    pub protocol: &'static str,
    pub metrics: Arc<Metrics>,
    /// The activity last published for `roost who`.
    pub published: SessionActivity,
    /// True once the session has been kicked because this node no longer owns its account.
    pub moved: bool,
    /// Rebuilds the session if its account moves to this node.
    pub resuming: ResumeContext,
    /// True if the proxying node can resume the session at another owner.
    pub edge_moves: bool,
    /// Set during a handover. The session pauses at its next command boundary.
    pub handover: Option<HandoverNotice>,
    pub lease: ConnectionLease,
    /// True once the client has closed its side of the connection.
    pub has_input_ended: bool,
}

/// Why the local session loop returned.
pub(super) enum SessionExit {
    Closed(CloseReason),
    /// The session continues on another node and must be proxied there.
    Proxied(Box<ProxyUpstream>),
    /// A resumed session has replaced this one.
    Replaced,
}

/// The event that woke the session loop.
enum Event {
    /// The session has got input, at this time.
    Read(Instant),
    /// The client has closed the connection while its login waits in a long queue.
    LoginAbandoned,
    /// Input that the session gets once it knows of the account's latest change, and of any takeover.
    ReadAhead(Vec<u8>),
    ReadFailed(io::Error),
    Settled(session::Ticket, Box<BackendStep>),
    Changed,
    Deadline,
    Stopping,
    End,
    /// The client did not finish sending its command in time for a handover.
    LeftBehind,
    /// The lease state has changed.
    LeaseChanged,
}

/// The result of processing the session's pending output.
enum OutputRound {
    Quiet,
    Drained,
    /// With the unread input, and the output that is not written yet.
    Switch(session::Switch, Bytes, Vec<Bytes>),
    Closed(CloseReason),
    Broken(io::Error),
}

impl ClientConnection {
    /// Serves the connection and returns why it closed. Short-lived futures are boxed, so that they do not
    /// enlarge every idle session.
    /// `upstream` is set if another node has the session already.
    pub async fn run(mut self: Box<Self>, mut upstream: Option<Box<ProxyUpstream>>) -> CloseReason {
        loop {
            if let Some(upstream) = upstream.take() {
                if let Some(closing) = Box::pin(self.proxy(*upstream)).await {
                    return closing;
                }
            } else {
                self.bind_account();
            }
            match self.serve_locally().await {
                SessionExit::Closed(closing) => return closing,
                SessionExit::Replaced => {}
                SessionExit::Proxied(next) => upstream = Some(next),
            }
        }
    }

    /// Runs the session on this node until it closes or moves. An account that it has joined must be bound.
    async fn serve_locally(&mut self) -> SessionExit {
        let mut working = FuturesUnordered::<BackendFuture>::new();
        let mut changes: Option<AccountChanges> = None;
        let mut told_stopping = false;
        let mut last_input = time::now();
        self.backend.may_unauthenticate = self.resuming.connection.may_unauthenticate;
        self.backend.hidden_capabilities = self.resuming.connection.hidden_capabilities;

        loop {
            if let Some(exit) = Box::pin(self.drain_output(&mut working, last_input)).await {
                return exit;
            }
            self.report(last_input);
            if working.is_empty() {
                self.backend.release_share();
            }

            if changes.is_none() {
                changes = self.backend.joined.as_ref().map(|joined| joined.account.watch());
                // The account may have changed since the session got its first snapshot.
                changes.iter_mut().for_each(watch::Receiver::mark_changed);
            }

            if working.is_empty() && self.is_ready_for_handover() {
                match Box::pin(self.await_handover()).await {
                    Some(left) => return left,
                    // The session stays here. Process the output that it held back.
                    None => continue,
                }
            }

            match self.event(&mut working, changes.as_mut(), told_stopping).await {
                Event::Read(at) => last_input = at,
                Event::ReadAhead(bytes) => {
                    last_input = time::now();
                    Box::pin(self.catch_up(changes.as_mut())).await;
                    self.session.handle(time::now(), Input::Received(&bytes));
                }
                Event::LoginAbandoned => return SessionExit::Closed(CloseReason::ClientHungUp),
                Event::ReadFailed(error) => return SessionExit::Closed(broken(&error)),
                Event::Settled(ticket, settled) => match self.backend.complete(ticket, *settled) {
                    ControlFlow::Break(BackendOutcome::Proxied(carried)) => {
                        return SessionExit::Proxied(carried);
                    }
                    ControlFlow::Break(BackendOutcome::Answer(answer)) => {
                        // The answer starts the commands that followed the login, unless the account is moving.
                        if matches!(answer, BackendReply::Auth(AuthReply::LoggedIn(_))) {
                            self.bind_account();
                        }
                        self.session.handle(time::now(), Input::Answered(ticket, answer))
                    }
                    ControlFlow::Continue(more) => working.push(more),
                },
                Event::Changed => self.follow_change(changes.as_mut()).await,
                // The top of the loop handles the new lease state before anything else.
                Event::LeaseChanged => self.backend.cut |= self.backend.joined.is_some(),
                Event::Deadline => self.session.handle(time::now(), Input::Expired),
                Event::Stopping => {
                    told_stopping = true;
                    self.session.handle(time::now(), Input::Stopping);
                }
                Event::LeftBehind => {
                    if self.handover.take().is_some_and(|handover| handover.is_cancelled()) {
                        self.session.handle(time::now(), Input::HandoverCancelled);
                    } else {
                        self.kick_moved();
                    }
                }
                Event::End => match self.registration.take_signal() {
                    SessionSignal::None => {}
                    SessionSignal::Kicked(why) => self.session.handle(time::now(), Input::Kicked(why)),
                    SessionSignal::Moved => self.kick_moved(),
                    SessionSignal::Handover(handover) => self.prepare_handover(handover),
                },
            }
        }
    }

    /// Tells the session of all that has happened to its account until now.
    async fn catch_up(&mut self, changes: Option<&mut AccountChanges>) {
        if let Some(confirmation) = self.backend.services.router.read_confirmation() {
            confirmation.await;
            self.apply_lease_state().await;
        }
        self.follow_change(changes.filter(|changes| changes.has_changed().unwrap_or(false))).await;
    }

    /// Passes the account's latest change to the session, with its effect on virtual mailboxes.
    async fn follow_change(&mut self, changes: Option<&mut AccountChanges>) {
        let Some(snapshot) = changes.and_then(|changes| changes.borrow_and_update().clone()) else { return };
        if let Some(joined) = &mut self.backend.joined {
            joined.update_snapshot(&snapshot);
        }

        Box::pin(self.backend.refresh_virtual()).await;
        self.session.handle(time::now(), Input::Changed(self.backend.for_session(snapshot)));
    }

    /// Processes the session's output until it has no more. Returns `Some` if the session leaves the local loop.
    async fn drain_output(
        &mut self,
        working: &mut FuturesUnordered<BackendFuture>,
        last_input: Instant,
    ) -> Option<SessionExit> {
        let mut turn_began = time::now();
        loop {
            self.apply_lease_state().await;
            match self.output(working, &mut turn_began).await {
                OutputRound::Closed(closing) => return Some(SessionExit::Closed(closing)),
                OutputRound::Broken(error) => return Some(SessionExit::Closed(broken(&error))),
                OutputRound::Drained => {}
                OutputRound::Quiet => return None,
                OutputRound::Switch(switch, unread, reply) => {
                    self.report(last_input);
                    if let Some(exit) = Box::pin(self.switch(switch, unread, reply)).await {
                        return Some(exit);
                    }
                }
            }
            self.session.handle(time::now(), Input::Drained);
        }
    }

    /// Registers the session as a user of its account, and joins any handover already in progress.
    fn bind_account(&mut self) {
        let Some(account) = self.backend.joined.as_ref().map(|joined| Arc::clone(&joined.account)) else {
            return;
        };
        self.registration.bind(account.id, OwnerNode::Local);
        if let Some(handover) = self.resuming.services.late_handover_notice(&account) {
            self.prepare_handover(handover);
        }
    }

    /// Stops the session from starting new commands, because its account is being handed over.
    pub(crate) fn prepare_handover(&mut self, handover: HandoverNotice) {
        self.handover = Some(handover);
        self.session.handle(time::now(), Input::HandoverStarted);
        self.push_snapshot();
    }

    /// Passes the account's latest snapshot to the session.
    fn push_snapshot(&mut self) {
        let snapshot = self.backend.joined.as_ref().and_then(SessionAccount::snapshot);
        if let Some(snapshot) = snapshot {
            self.session.handle(time::now(), Input::Changed(self.backend.for_session(snapshot)));
        }
    }

    /// Whether a handover is pending and the session is at a command boundary.
    fn is_ready_for_handover(&self) -> bool {
        self.handover.is_some() && self.session.export(time::now()).is_some()
    }

    /// Waits at a command boundary for the handover's outcome, then follows the account (L-CN3). Returns
    /// `None` if the session stays in the local loop.
    async fn await_handover(&mut self) -> Option<SessionExit> {
        let handover = self.handover.take()?;
        if let Stream::Proxied(pipe) = &self.stream
            && self.edge_moves
        {
            pipe.pause();
            // If the proxying node is gone, the next read detects it.
            pipe.wait_paused().await;
        }

        let stays = handover.wait_for_outcome().await == HandoverOutcome::Cancelled;
        if stays {
            if let Stream::Proxied(pipe) = &self.stream {
                pipe.resume();
            }
            self.session.handle(time::now(), Input::HandoverCancelled);
            return None;
        }

        self.push_snapshot();
        if self.end_read_only().await.is_err() {
            return Some(SessionExit::Closed(CloseReason::ClientHungUp));
        }

        let user = self.session.activity().user;
        let export = self.session.export(time::now());
        if let (Some(user), Some(export)) = (user, export) {
            return self.follow_account(user, export).await;
        }
        self.kick_moved();
        None
    }

    /// Moves the session to the account's new owner. The node that holds the client's socket does this, so a
    /// proxied session is exported to its proxy.
    async fn follow_account(&mut self, user: String, export: SessionExport) -> Option<SessionExit> {
        if let Stream::Proxied(pipe) = &mut self.stream {
            if !self.edge_moves {
                self.kick_moved();
                return None;
            }

            self.backend.detach();
            let unread = pipe.take_unread();
            pipe.send_moved(MovedSession {
                export: export.bytes().clone(),
                unread,
                ..MovedSession::default()
            });
            return Some(SessionExit::Closed(CloseReason::Moved));
        }

        let Some(left) = self.backend.joined.as_ref().map(|joined| Arc::clone(&joined.account)) else {
            self.kick_moved();
            return None;
        };

        let login = Login::Resumed { export: export.bytes().clone() };
        let open = self.backend.open_request(user, login, Bytes::new());
        // Release the maildrop lock first, because the session may resume in the same local account.
        self.backend.detach();

        match self.resuming.services.reopen_at_owner(open, left.id, left.generation()).await {
            Ok(OpenedAtOwner::Proxied(upstream)) => return Some(SessionExit::Proxied(upstream)),
            Ok(OpenedAtOwner::Local(account, user)) => match self.resuming.resume(account, user, &export) {
                Ok(resumed) => {
                    self.replace(resumed);
                    return Some(SessionExit::Replaced);
                }
                Err(why) => tracing::warn!(
                    why = why.to_string(),
                    "cannot resume a session after its account returned to this node; \
                     disconnecting the client"
                ),
            },
            Err(failed) => {
                tracing::warn!(
                    ?failed,
                    "cannot resume a session after its account moved; disconnecting the client"
                );
            }
        }

        self.kick_moved();
        None
    }

    /// Ends the session because this node no longer owns the account. All account data was already sent or
    /// withheld, so only the goodbye follows.
    pub(crate) fn kick_moved(&mut self) {
        let lost = self.resuming.services.router.lease_state() == LeaseState::Over;
        self.moved = true;
        self.session.handle(time::now(), Input::Kicked(if lost { proxy::LEASE_LOST } else { proxy::MOVED }));
    }

    /// Installs a resumed session, which this node serves from now on.
    pub(super) fn replace(&mut self, resumed: ResumedSession) {
        let ResumedSession { session, backend } = resumed;
        self.session = session;
        self.backend = backend;
        self.published = SessionActivity::default();
        self.handover = None;
        self.lease.reset();
        self.registration.mark_local();
    }

    /// Proxies the session to the owning node. Returns why it closed, or `None` if the account moved to this
    /// node.
    async fn proxy(&mut self, upstream: ProxyUpstream) -> Option<CloseReason> {
        tracing::debug!(
            user = upstream.user,
            node = upstream.node,
            "proxying the session to the owner of its account"
        );
        self.registration.mark_proxied(upstream.user.clone(), upstream.node);
        self.registration.bind(upstream.account, OwnerNode::Node(upstream.node));

        let by = ByDirection { protocol: self.protocol, direction: "to" };
        self.metrics.forwarded_sessions.get_or_create(&by).inc();
        self.metrics.forwarded_sessions_total.get_or_create(&by).inc();

        // Release the local account's maildrop lock and session count.
        self.backend.detach();
        let carried = proxy::ProxySession {
            stream: &mut self.stream,
            registration: &mut self.registration,
            stopping: &mut self.stopping,
            resuming: &self.resuming,
            imap: self.protocol == "imap",
            output_stall: self.output_stall,
            upstream,
        };
        let carried = carried.run().await;
        self.metrics.forwarded_sessions.get_or_create(&by).dec();

        match carried {
            ProxyOutcome::Closed(closing) => Some(closing),
            ProxyOutcome::Unauthenticated { reply, unread } => {
                if let Err(error) = self.write(&mut vec![reply]).await {
                    return Some(broken(&error));
                }
                self.unauthenticate(&unread);
                None
            }
            ProxyOutcome::Local(resumed, unread) => {
                self.replace(*resumed);
                // Input starts commands, so the session must first learn whether its account is moving again.
                self.bind_account();
                if !unread.is_empty() {
                    self.session.handle(time::now(), Input::Received(&unread));
                }
                None
            }
        }
    }

    /// Updates the session's `roost who` entry.
    fn publish(&mut self) {
        let doing = self.session.activity();
        if doing != self.published {
            if let Some(joined) = &mut self.backend.joined {
                joined.set_selected(doing.mailbox.as_deref());
            }
            self.registration.update(doing.clone(), self.backend.is_tls());
            self.published = doing;
        }
    }

    /// Updates the session's `roost who` entry and the command metrics.
    fn report(&mut self, last_input: Instant) {
        self.publish();

        while let Some(finished) = self.session.take_finished() {
            let by = ByName { protocol: self.protocol, name: finished.command, result: finished.result };
            self.metrics.commands.get_or_create(&by).inc();
            let took = time::now().duration_since(last_input).as_secs_f64();
            self.metrics.command_seconds.get_or_create(&ByProtocol { protocol: self.protocol }).observe(took);
        }
    }

    /// Processes all pending session output: writes to the client, backend requests, STARTTLS and close.
    async fn output(
        &mut self,
        working: &mut FuturesUnordered<BackendFuture>,
        turn_began: &mut Instant,
    ) -> OutputRound {
        let mut pending: Vec<Bytes> = Vec::new();
        let mut wrote = false;

        loop {
            if turn_began.elapsed() > TURN_MAX {
                tokio::task::yield_now().await;
                *turn_began = time::now();
            }

            match self.session.poll() {
                Some(Output::Send(bytes)) => {
                    // The last piece always stays pending, because a switch needs its reply unwritten.
                    if pending.iter().map(Bytes::len).sum::<usize>() >= WRITE_BYTES
                        && let Err(error) = self.write(&mut pending).await
                    {
                        return OutputRound::Broken(error);
                    }
                    if !self.may_send().await {
                        return OutputRound::Broken(io::Error::other(
                            "this node does not own the account any more",
                        ));
                    }
                    pending.push(bytes);
                }
                Some(Output::Request(ticket, request)) => {
                    if let BackendRequest::Auth(AuthRequest::SetClientAddress(remote)) = request {
                        self.registration.set_remote(remote);
                        self.resuming.connection.remote = remote;
                    }
                    if matches!(
                        request,
                        BackendRequest::Account(account::Request::Scan(account::Scan::Messages { .. }))
                    ) {
                        self.backend.note_selection(|| self.session.activity().mailbox);
                    }

                    if let Some(work) = Box::pin(self.backend.submit(ticket, request)).await {
                        working.push(work);
                    }
                }
                Some(Output::StartTls) => {
                    if let Err(error) = self.write(&mut pending).await {
                        return OutputRound::Broken(error);
                    }
                    if let Err(error) = self.start_tls().await {
                        return OutputRound::Broken(error);
                    }
                }
                Some(Output::Switch(switch, unread)) => return OutputRound::Switch(switch, unread, pending),
                Some(Output::Close(closing)) => {
                    // Ignore errors, because the client may already be gone.
                    let _ = self.write(&mut pending).await;
                    let _ = tokio::time::timeout(self.output_stall, self.stream.shutdown()).await;
                    return OutputRound::Closed(closing);
                }
                None if pending.is_empty() => {
                    return if wrote { OutputRound::Drained } else { OutputRound::Quiet };
                }
                None => {
                    wrote = true;
                    if let Err(error) = self.write(&mut pending).await {
                        return OutputRound::Broken(error);
                    }
                }
            }
        }
    }

    /// Writes all of `pending`. Fails if the client accepts nothing for `output_stall`.
    pub async fn write(&mut self, pending: &mut Vec<Bytes>) -> io::Result<()> {
        let mut joined: Bytes = match pending.len() {
            0 => return Ok(()),
            1 => pending.remove(0),
            _ => pending.concat().into(),
        };
        pending.clear();

        // The table must not lag behind the client, or a kick would miss a session that has just logged in.
        self.publish();

        let by = ByProtocol { protocol: self.protocol };
        self.metrics.sent_bytes.get_or_create(&by).inc_by(joined.len() as u64);
        while joined.has_remaining() {
            let some = tokio::time::timeout(self.output_stall, self.stream.write(&joined));
            match some.await {
                Ok(Ok(0)) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(Ok(count)) => joined.advance(count),
                Ok(Err(error)) => return Err(error),
                Err(_) => return Err(io::Error::new(io::ErrorKind::TimedOut, "the client stopped reading")),
            }
        }

        match tokio::time::timeout(self.output_stall, self.stream.flush()).await {
            Ok(flushed) => flushed,
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the client stopped reading")),
        }
    }

    async fn start_tls(&mut self) -> io::Result<()> {
        let acceptor = self.acceptor.clone().ok_or_else(|| io::Error::other("no certificate"))?;
        self.stream.encrypt(&acceptor, HANDSHAKE).await?;
        self.backend.tls_started();
        self.resuming.connection.tls = true;
        self.session.handle(time::now(), Input::TlsStarted);
        Ok(())
    }

    async fn event(
        &mut self,
        working: &mut FuturesUnordered<BackendFuture>,
        changes: Option<&mut AccountChanges>,
        told_stopping: bool,
    ) -> Event {
        let deadline = self.session.deadline();
        let reads = self.session.wants_input();
        let leaving =
            if working.is_empty() { self.handover.as_ref().map(HandoverNotice::clients_until) } else { None };

        // The order of the branches below cannot do this: a change and a command can both come between two polls.
        let unseen = changes.as_deref().cloned();
        let is_abandoned = self.has_input_ended
            && !working.is_empty()
            && self.backend.joined.is_none()
            && self.protocol != "lmtp";
        let router = &self.backend.services.router;
        let receive = |bytes: &[u8]| {
            self.has_input_ended |= bytes.is_empty();
            let by = ByProtocol { protocol: self.protocol };
            self.metrics.received_bytes.get_or_create(&by).inc_by(bytes.len() as u64);
            let is_behind = |unseen: &AccountChanges| {
                unseen.has_changed().unwrap_or(false) || router.read_confirmation().is_some()
            };
            if unseen.as_ref().is_some_and(is_behind) {
                return Event::ReadAhead(bytes.to_vec());
            }

            let now = time::now();
            self.session.handle(now, Input::Received(bytes));
            Event::Read(now)
        };

        tokio::select! {
            biased;
            // A lease change takes priority over client input and over notice that the account has moved.
            () = router::lease_changed(self.lease.changes.as_mut()) => Event::LeaseChanged,
            Some((ticket, settled)) = working.next(), if !working.is_empty() => {
                Event::Settled(ticket, Box::new(settled))
            }
            read = read_with(&mut self.stream, receive), if reads => read.unwrap_or_else(Event::ReadFailed),
            () = self.backend.services.auth.wait_for_backlog(), if is_abandoned => Event::LoginAbandoned,
            () = changed(changes) => Event::Changed,
            () = sleep_until(deadline) => Event::Deadline,
            () = stopped(&mut self.stopping), if !told_stopping => Event::Stopping,
            Ok(()) = self.registration.end.changed() => Event::End,
            () = sleep_until(leaving) => Event::LeftBehind,
        }
    }
}

/// Reads from the socket once, and lends the bytes to `receive`.
pub async fn read_with<T>(stream: &mut Stream, mut receive: impl FnMut(&[u8]) -> T) -> io::Result<T> {
    poll_fn(|cx| {
        READ_BUFFER.with(|buffer| {
            let mut buffer = buffer.borrow_mut();
            let mut read = ReadBuf::new(&mut buffer);
            ready!(Pin::new(&mut *stream).poll_read(cx, &mut read))?;
            Poll::Ready(Ok(receive(read.filled())))
        })
    })
    .await
}

/// Waits for a change. Never completes if the channel is absent or closed.
async fn changed(changes: Option<&mut AccountChanges>) {
    match changes {
        Some(changes) => {
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
        None => std::future::pending().await,
    }
}

pub async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
        None => std::future::pending().await,
    }
}

pub async fn stopped(stopping: &mut watch::Receiver<bool>) {
    if stopping.wait_for(|stopping| *stopping).await.is_err() {
        std::future::pending::<()>().await;
    }
}

pub fn broken(error: &io::Error) -> CloseReason {
    if error.kind() == io::ErrorKind::TimedOut {
        return CloseReason::TimedOut("the client stopped reading");
    }
    tracing::debug!(%error, "connection broken");
    CloseReason::ClientHungUp
}
