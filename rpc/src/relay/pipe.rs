//! One end of a proxied session: a socket-like byte stream with credit-based flow control.
//!
//! Invariants:
//! - At most [`WINDOW`] sent bytes are unconsumed by the peer. Beyond that, the writer waits for credit.
//! - Incoming frames are read immediately. A peer that exceeds its credit is disconnected.
//! - After EOF, the reader can tell a clean end ([`PipeStatus::Ended`]) from a failure.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tonic::Streaming;

use super::wire::{self, end_wish, frame};
use super::{DATA_BYTES_MAX, EXPORT_BYTES_MAX, RelayEndRequest, UNREAD_BYTES_MAX, WINDOW};
use crate::status::text;

/// Credit is returned in steps of at least this size, to avoid sending a frame for each read.
const CREDIT_STEP: usize = WINDOW / 4;
const _: () = assert!(CREDIT_STEP > 0 && CREDIT_STEP < WINDOW);

/// Whether a proxied session is open, and otherwise how it ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PipeStatus {
    Open,
    /// The peer has closed its direction cleanly.
    Ended,
    /// The account has moved, and the session must resume on the new owner.
    Moved(MovedSession),
    /// The connection failed, or the peer violated the protocol.
    Broken(String),
}

/// A session that its owner has exported for another node.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct MovedSession {
    pub export: Bytes,
    /// Client data that the session has not consumed.
    pub unread: Bytes,
    /// True if the front end must first start compression.
    pub compress: bool,
    /// True if the user has logged out instead, and `export` is the reply for the client.
    pub unauthenticate: bool,
}

impl std::fmt::Debug for MovedSession {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Moved({} and {} bytes)", self.export.len(), self.unread.len())
    }
}

/// One end of a proxied session.
pub struct Pipe {
    shared: Arc<Shared>,
    outgoing: mpsc::UnboundedSender<wire::Frame>,
    /// Bytes consumed but not yet returned as credit.
    passed_on: usize,
    /// Bytes at the front of the inbox that arrived with the opening. They used no credit, so reading them
    /// returns none.
    uncredited: usize,
    ended: bool,
    end_requests: watch::Receiver<Option<RelayEndRequest>>,
    receiver: AbortHandle,
}

struct Shared {
    state: Mutex<State>,
}

struct State {
    credit: usize,
    writer: Option<Waker>,
    inbox: VecDeque<Bytes>,
    /// The peer's remaining credit, in bytes.
    peer_credit: usize,
    reader: Option<Waker>,
    status: PipeStatus,
    /// True if the peer asked this end to pause, and this end has confirmed.
    paused: bool,
    /// True if the peer has confirmed a pause.
    other_paused: bool,
    /// True once the call is over, so that no more credit will arrive.
    over: bool,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Records how the session ended. The first status wins, so that closing the call does not turn a clean
    /// end into a failure.
    fn end(&self, outcome: PipeStatus) {
        let mut state = self.lock();
        state.over |= outcome != PipeStatus::Ended;
        if state.status == PipeStatus::Open {
            state.status = outcome;
        }
        wake(&mut state);
    }
}

fn wake(state: &mut State) {
    for waker in [state.reader.take(), state.writer.take()].into_iter().flatten() {
        waker.wake();
    }
}

impl Pipe {
    /// Builds a pipe from the two streams of an admitted call. `first` is the data that arrived with the
    /// opening.
    pub(super) fn new(
        outgoing: mpsc::UnboundedSender<wire::Frame>,
        incoming: Streaming<wire::Frame>,
        first: Bytes,
    ) -> Self {
        let mut state = State {
            credit: WINDOW,
            writer: None,
            inbox: VecDeque::new(),
            peer_credit: WINDOW,
            reader: None,
            status: PipeStatus::Open,
            paused: false,
            other_paused: false,
            over: false,
        };
        let uncredited = first.len();
        if !first.is_empty() {
            state.inbox.push_back(first);
        }

        let shared = Arc::new(Shared { state: Mutex::new(state) });
        let (request, end_requests) = watch::channel(None);
        let task = tokio::spawn(receive(incoming, Arc::clone(&shared), request, outgoing.clone()));
        let receiver = task.abort_handle();
        Self { shared, outgoing, passed_on: 0, uncredited, ended: false, end_requests, receiver }
    }

    /// How the session ended. Check this after a read returns EOF.
    pub fn status(&self) -> PipeStatus {
        self.shared.lock().status.clone()
    }

    /// Asks the other side to end the session.
    pub fn request_end(&self, request: RelayEndRequest) {
        let why = match request {
            RelayEndRequest::Stopping => end_wish::Why::Stopping(wire::Stopping {}),
            RelayEndRequest::Kicked => end_wish::Why::Kicked(wire::Kicked {}),
        };
        self.send(frame::Frame::EndWish(wire::EndWish { why: Some(why) }));
    }

    /// Subscribes to the peer's requests to end the session.
    pub fn end_requests(&self) -> watch::Receiver<Option<RelayEndRequest>> {
        self.end_requests.clone()
    }

    /// Asks the other side to send no data until [`resume`](Self::resume).
    pub fn pause(&self) {
        self.send(frame::Frame::Pause(wire::Pause {}));
    }

    /// Waits until the peer confirms the pause. All data that it sent has then been read or is available from
    /// [`take_unread`](Self::take_unread). Returns false if the call is over.
    pub async fn wait_paused(&self) -> bool {
        std::future::poll_fn(|cx| {
            let mut state = self.shared.lock();
            if state.other_paused || state.over {
                return Poll::Ready(!state.over);
            }
            state.reader = Some(cx.waker().clone());
            Poll::Pending
        })
        .await
    }

    /// Lets a paused peer send again.
    pub fn resume(&self) {
        self.shared.lock().other_paused = false;
        self.send(frame::Frame::Resume(wire::Resume {}));
    }

    /// Removes and returns all received data that has not been read.
    pub fn take_unread(&mut self) -> Bytes {
        let mut state = self.shared.lock();
        let inbox = std::mem::take(&mut state.inbox);
        inbox.into_iter().flatten().collect()
    }

    /// Sends the exported session to the front end, which resumes it on the new owner. Later writes fail.
    pub fn send_moved(&mut self, moved: MovedSession) {
        self.ended = true;
        let MovedSession { export, unread, compress, unauthenticate } = moved;
        self.send(frame::Frame::Moved(wire::Moved { blob: export, unread, compress, unauthenticate }));
    }

    fn send(&self, frame: frame::Frame) -> bool {
        self.outgoing.send(wire::Frame { frame: Some(frame) }).is_ok()
    }

    fn return_credit(&mut self, count: usize) {
        let free = count.min(self.uncredited);
        self.uncredited -= free;
        self.passed_on += count - free;
        if self.passed_on >= CREDIT_STEP {
            let credit = u32::try_from(self.passed_on).unwrap_or(u32::MAX);
            self.shared.lock().peer_credit += self.passed_on;
            self.passed_on = 0;
            // Ignore a failure: a disconnected peer needs no credit.
            self.send(frame::Frame::Credit(credit));
        }
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.receiver.abort();
    }
}

impl AsyncRead for Pipe {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let mut taken = 0;
        {
            let mut state = this.shared.lock();
            while buffer.remaining() > 0
                && let Some(front) = state.inbox.front_mut()
            {
                let count = front.len().min(buffer.remaining());
                buffer.put_slice(&front[..count]);
                front.advance(count);
                if front.is_empty() {
                    state.inbox.pop_front();
                }
                taken += count;
            }

            if taken == 0 && buffer.remaining() > 0 && state.status == PipeStatus::Open {
                state.reader = Some(cx.waker().clone());
                return Poll::Pending;
            }
        }

        this.return_credit(taken);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.ended || bytes.is_empty() {
            return Poll::Ready(if this.ended { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(0) });
        }

        // Send under the lock, so that no data frame can follow a `Paused` frame.
        let mut state = this.shared.lock();
        if state.over {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::BrokenPipe, "the call has ended")));
        }
        let count = bytes.len().min(state.credit).min(DATA_BYTES_MAX);
        if count == 0 || state.paused {
            state.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }

        state.credit -= count;
        let data = Bytes::copy_from_slice(&bytes[..count]);
        let sent = this.send(frame::Frame::Data(data));
        drop(state);
        if sent { Poll::Ready(Ok(count)) } else { Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())) }
    }

    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !std::mem::replace(&mut this.ended, true) {
            this.send(frame::Frame::Ended(wire::Ended {}));
        }
        Poll::Ready(Ok(()))
    }
}

/// Processes incoming frames until the stream ends.
async fn receive(
    mut incoming: Streaming<wire::Frame>,
    shared: Arc<Shared>,
    request: watch::Sender<Option<RelayEndRequest>>,
    outgoing: mpsc::UnboundedSender<wire::Frame>,
) {
    loop {
        let broken = match incoming.message().await {
            Ok(Some(frame)) => match handle_frame(frame, &shared, &request, &outgoing) {
                Ok(()) => continue,
                Err(what) => {
                    tracing::warn!(
                        what,
                        "closing a proxied session: the other node broke the relay protocol; run \
                         the same version of roost on both"
                    );
                    what.to_owned()
                }
            },
            Ok(None) => "the other node ended the stream".to_owned(),
            Err(status) => text(&status),
        };
        return shared.end(PipeStatus::Broken(broken));
    }
}

fn handle_frame(
    frame: wire::Frame,
    shared: &Shared,
    request: &watch::Sender<Option<RelayEndRequest>>,
    outgoing: &mpsc::UnboundedSender<wire::Frame>,
) -> Result<(), &'static str> {
    match frame.frame.ok_or("a frame of an unknown kind")? {
        frame::Frame::Data(data) => {
            let mut state = shared.lock();
            if state.status != PipeStatus::Open {
                return Err("data after the end");
            }
            if state.other_paused {
                return Err("data while paused");
            }

            let left = state.peer_credit.checked_sub(data.len());
            state.peer_credit = left.ok_or("data beyond the granted credit")?;
            if !data.is_empty() {
                state.inbox.push_back(data);
                wake(&mut state);
            }
        }
        frame::Frame::Credit(credit) => {
            let mut state = shared.lock();
            let credit = state.credit.saturating_add(credit as usize);
            if credit > WINDOW {
                return Err("credit beyond the window size");
            }
            state.credit = credit;
            wake(&mut state);
        }
        frame::Frame::Ended(_) => shared.end(PipeStatus::Ended),
        frame::Frame::EndWish(wire::EndWish { why }) => {
            let why = match why.ok_or("an end request of an unknown kind")? {
                end_wish::Why::Stopping(_) => RelayEndRequest::Stopping,
                end_wish::Why::Kicked(_) => RelayEndRequest::Kicked,
            };
            request.send_replace(Some(why));
        }
        frame::Frame::Pause(_) => {
            let mut state = shared.lock();
            state.paused = true;
            // Ignore a failure: a disconnected peer is not waiting for the confirmation.
            let _ = outgoing.send(wire::Frame { frame: Some(frame::Frame::Paused(wire::Paused {})) });
        }
        frame::Frame::Paused(_) => {
            let mut state = shared.lock();
            state.other_paused = true;
            wake(&mut state);
        }
        frame::Frame::Resume(_) => {
            let mut state = shared.lock();
            state.paused = false;
            wake(&mut state);
        }
        frame::Frame::Moved(wire::Moved { blob: export, unread, compress, unauthenticate }) => {
            if export.len() > EXPORT_BYTES_MAX || unread.len() > UNREAD_BYTES_MAX {
                return Err("an exported session that is too large");
            }
            shared.end(PipeStatus::Moved(MovedSession { export, unread, compress, unauthenticate }));
        }
        frame::Frame::Open(_) | frame::Frame::Admission(_) => return Err("a second Open frame"),
    }
    Ok(())
}
