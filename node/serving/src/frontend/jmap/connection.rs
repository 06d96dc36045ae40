//! Runs HTTP/1.1 on one client connection.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use auth::LoginContext;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use session::CloseReason;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::Sleep;

use super::JmapService;
use crate::cluster::sessions::{SessionRegistration, SessionSignal};
use crate::frontend::connection::stopped;
use crate::frontend::http_reply::reply_to;
use crate::frontend::listener::ListenerContext;
use crate::frontend::stream::Stream;

/// The limit on a request's head, which also bounds the connection's buffers.
const BUFFER_BYTES_MAX: usize = 64 << 10;

pub struct JmapClient {
    pub facts: LoginContext,
    pub registration: SessionRegistration,
    /// The mechanisms to which the client's edge is restricted.
    pub mechanisms: Option<Vec<String>>,
}

/// What the requests of one connection share.
pub(super) struct Connection {
    pub(super) service: Arc<JmapService>,
    pub(super) client: JmapClient,
    /// The user of the latest request.
    pub(super) user: Mutex<Option<String>>,
    pub(super) app_password: Mutex<Option<auth::app_password::AppPasswordId>>,
    /// The time that a request's body may take.
    pub(super) body_timeout: Duration,
    pub(super) stopping: watch::Receiver<bool>,
}

impl JmapService {
    pub async fn serve(
        self: &Arc<Self>,
        stream: Stream,
        client: JmapClient,
        listeners: &ListenerContext,
    ) -> CloseReason {
        let mut signals = client.registration.end.clone();
        let mut stopping = listeners.stopping.clone();
        let connection = Arc::new(Connection {
            service: Arc::clone(self),
            client,
            user: Mutex::default(),
            app_password: Mutex::default(),
            body_timeout: listeners.output_stall,
            stopping: stopping.clone(),
        });

        let handle = hyper::service::service_fn(|mut request: hyper::Request<hyper::body::Incoming>| {
            request.extensions_mut().insert(Arc::clone(&connection));
            reply_to(request, self.router.clone())
        });
        let stream = TokioIo::new(Unstalled { stream, timeout: listeners.output_stall, stalled: None });
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new())
            .header_read_timeout(listeners.login_timeout)
            .max_buf_size(BUFFER_BYTES_MAX);
        let mut serving = pin!(http.serve_connection(stream, handle));

        let mut is_stopping = false;
        loop {
            tokio::select! {
                ended = &mut serving => return match ended {
                    Err(error) if error.is_parse() => CloseReason::Misbehaved(error.to_string()),
                    Ok(()) | Err(_) => CloseReason::ClientHungUp,
                },
                () = stopped(&mut stopping), if !is_stopping => {
                    is_stopping = true;
                    serving.as_mut().graceful_shutdown();
                }
                Ok(()) = signals.changed() => if let SessionSignal::Kicked(why) = *signals.borrow_and_update() {
                    connection.user.lock().iter().for_each(|user| self.logins.forget(user));
                    return CloseReason::Kicked(why);
                },
            }
        }
    }
}

/// Fails a write when the client has stopped reading.
struct Unstalled {
    stream: Stream,
    timeout: Duration,
    stalled: Option<Pin<Box<Sleep>>>,
}

impl Unstalled {
    fn watch<T>(
        &mut self,
        cx: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut Stream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let progress = write(Pin::new(&mut self.stream), cx);
        if progress.is_ready() {
            self.stalled = None;
            return progress;
        }

        ready!(
            self.stalled.get_or_insert_with(|| Box::pin(tokio::time::sleep(self.timeout))).as_mut().poll(cx)
        );
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for Unstalled {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Unstalled {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.watch(cx, |stream, cx| stream.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.watch(cx, |stream, cx| stream.poll_write_vectored(cx, pieces))
    }

    /// Otherwise hyper copies each response into a buffer that the connection keeps.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.watch(cx, AsyncWrite::poll_flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.watch(cx, AsyncWrite::poll_shutdown)
    }
}
