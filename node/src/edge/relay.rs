//! Copies the bytes of an authenticated session between the client and a full node.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use session::CloseReason;
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::link::NodeLink;
use crate::frontend::connection::stopped;
use crate::frontend::listener::ListenerContext;
use crate::frontend::proxy::{BrokenSide, ProxyFlow};
use crate::frontend::stream::Stream;

/// `unread` is what the client has sent after its login command.
pub(super) async fn run(
    client: &mut Stream,
    mut link: NodeLink,
    unread: Bytes,
    listeners: &ListenerContext,
) -> CloseReason {
    let node = Arc::clone(&link.node);
    let mut stream = link.stream();
    let mut up = ProxyFlow { pending: unread, ..ProxyFlow::default() };
    let mut down = ProxyFlow::default();
    let mut stopping = listeners.stopping.clone();
    let mut lost = pin!(node.lost.notified());

    let closing = loop {
        let mut has_written = false;
        let is_reading = !up.ended;
        let copy = poll_fn(|cx| {
            if !up.done
                && let Poll::Ready(ended) = up.poll(cx, client, &mut stream, |_| {})
            {
                if matches!(ended, Err(BrokenSide::Source)) {
                    return Poll::Ready(CloseReason::ClientHungUp);
                }
                up.done = Pin::new(&mut stream).poll_shutdown(cx).is_ready();
            }
            down.poll(cx, &mut stream, client, |_| has_written = true).map(|_| CloseReason::LoggedOut)
        });

        tokio::select! {
            biased;
            closing = copy => break closing,
            () = &mut lost => return CloseReason::Failed(format!("node {} does not answer", node.id)),
            // The node answers the commands that it has, and then closes the session.
            () = stopped(&mut stopping), if is_reading => up.ended = true,
            () = tokio::time::sleep(listeners.output_stall) => {
                let is_flushed = futures::poll!(pin!(client.flush())).is_ready() && down.pending.is_empty();
                if !has_written && !is_flushed {
                    return CloseReason::TimedOut("the client stopped reading");
                }
            }
        }
    };

    // Boxed, because every session has a place for this future.
    let end =
        async { tokio::join!(link.end(), tokio::time::timeout(listeners.output_stall, client.shutdown())) };
    let _ = Box::pin(end).await;
    closing
}
