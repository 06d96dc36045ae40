//! Carries many calls over one stream. A call of its own takes five HTTP/2 frames, and a call here takes two.
//!
//! Invariants:
//! - A stream is opened only after a single call has succeeded. Such calls therefore report why a node cannot be
//!   reached.
//! - When the stream ends, all its calls fail at once.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::{CallError, Handler, Receiver, WireClient, wire};
use crate::PeerIdentity;

/// A longer message would delay those behind it.
const PAYLOAD_BYTES_MAX: usize = 64 << 10;
/// The limit on the calls that wait to be sent, and on those that the receiver runs at a time.
const CALLS_MAX: usize = 1024;

/// The callers that wait for a reply, by the number of their call. `None` once the stream has ended.
type Callers = Mutex<Option<HashMap<u64, oneshot::Sender<Exchanged>>>>;

pub(super) enum Exchanged {
    Reply(Bytes),
    Refused,
    /// The message is too long, or the stream takes no more.
    NotSent,
}

/// The caller's end. Dropping it ends the stream.
pub(super) struct Exchange {
    calls: mpsc::Sender<wire::NumberedCall>,
    callers: Arc<Callers>,
    next_number: AtomicU64,
}

/// Forgets a caller that has given up.
struct Waiting<'a> {
    callers: &'a Callers,
    number: u64,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        take_caller(self.callers, self.number);
    }
}

fn take_caller(callers: &Callers, number: u64) -> Option<oneshot::Sender<Exchanged>> {
    callers.lock().as_mut()?.remove(&number)
}

impl Exchange {
    pub(super) fn open(client: WireClient, runtime: &Handle) -> Self {
        let (calls, queue) = mpsc::channel(CALLS_MAX);
        let callers = Arc::new(Mutex::new(Some(HashMap::new())));

        let waiting = Arc::clone(&callers);
        runtime.spawn(async move {
            if let Err(status) = pass_replies_on(client, queue, &waiting).await {
                tracing::debug!(%status, "a stream of coordination messages has failed");
            }
            *waiting.lock() = None;
        });
        Self { calls, callers, next_number: AtomicU64::new(0) }
    }

    pub(super) fn is_open(&self) -> bool {
        self.callers.lock().is_some()
    }

    /// The caller enforces `deadline`.
    pub(super) async fn call(
        &self,
        message: &wire::Envelope,
        deadline: Duration,
    ) -> Result<Exchanged, CallError> {
        if message.payload.len() > PAYLOAD_BYTES_MAX {
            return Ok(Exchanged::NotSent);
        }

        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let (caller, reply) = oneshot::channel();
        if self.callers.lock().as_mut().map(|callers| callers.insert(number, caller)).is_none() {
            return Ok(Exchanged::NotSent);
        }
        let _waiting = Waiting { callers: &self.callers, number };

        let timeout_ms = u32::try_from(deadline.as_millis()).unwrap_or(u32::MAX);
        let call = wire::NumberedCall { number, envelope: Some(message.clone()), timeout_ms };
        if self.calls.try_send(call).is_err() {
            return Ok(Exchanged::NotSent);
        }
        reply.await.map_err(|_| CallError::NoAnswer("the connection has closed".to_owned()))
    }
}

async fn pass_replies_on(
    mut client: WireClient,
    queue: mpsc::Receiver<wire::NumberedCall>,
    callers: &Callers,
) -> Result<(), Status> {
    let mut replies = client.exchange(ReceiverStream::new(queue)).await?.into_inner();
    while let Some(reply) = replies.message().await? {
        if let Some(caller) = take_caller(callers, reply.number) {
            // The caller may be giving up just now.
            let _ = caller.send(reply.payload.map_or(Exchanged::Refused, Exchanged::Reply));
        }
    }
    Ok(())
}

/// The receiver's end. Each call runs in a task of its own, so that it goes on while the caller reads no replies.
pub(super) fn serve<H: Handler>(
    receiver: Receiver<H>,
    peer: PeerIdentity,
    calls: Streaming<wire::NumberedCall>,
) -> BoxStream<'static, Result<wire::NumberedReply, Status>> {
    let link = Arc::new((receiver, peer));
    let start = move |call: wire::NumberedCall| {
        let link = Arc::clone(&link);
        let running = tokio::spawn(async move { reply_to(&link.0, &link.1, call).await });
        async { running.await.map_err(|error| Status::internal(error.to_string())) }
    };
    calls.map_ok(start).try_buffer_unordered(CALLS_MAX).try_filter_map(async |reply| Ok(reply)).boxed()
}

/// Returns `None` if the caller no longer waits.
async fn reply_to<H: Handler>(
    receiver: &Receiver<H>,
    peer: &PeerIdentity,
    call: wire::NumberedCall,
) -> Option<wire::NumberedReply> {
    let wire::NumberedCall { number, envelope, timeout_ms } = call;
    let answer = receiver.answer(envelope.unwrap_or_default(), Some(peer));
    let answer = tokio::time::timeout(Duration::from_millis(timeout_ms.into()), answer).await.ok()?;
    Some(wire::NumberedReply { number, payload: answer.ok() })
}
