//! A client's byte stream: plain or encrypted, over TCP or a Unix socket, or proxied by another node.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use rpc::peer::PeerTransport;
use rpc::relay::Pipe;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::deflate::Deflate;

/// A client's transport. The TLS state is boxed, because it is larger than the rest of a session.
pub enum Stream {
    /// Placeholder during a TLS handshake and after a failed one.
    Gone,
    Tcp(TcpStream),
    Unix(UnixStream),
    Tls(Box<TlsStream<Stream>>),
    Deflate(Box<Deflate<Stream>>),
    /// Proxied between two nodes.
    Proxied(Box<Pipe>),
    /// Relayed by an edge.
    Edge(Box<dyn EdgeTransport>),
    /// An in-process pipe for a shared-mailbox session (`shared_mailbox`).
    InProcess(DuplexStream),
}

/// A connection from an edge, or one session on it.
pub trait EdgeTransport: PeerTransport + Sync {}

impl<T: PeerTransport + Sync> EdgeTransport for T {}

impl Stream {
    /// Starts compression. `unread` is compressed input that has been read already.
    pub fn start_deflate(&mut self, unread: bytes::Bytes) {
        *self = Self::Deflate(Box::new(Deflate::new(std::mem::replace(self, Self::Gone), unread)));
    }

    /// Ends compression, if it is active. Returns the input that was read beyond it.
    pub fn end_deflate(&mut self) -> Vec<u8> {
        let Self::Deflate(layer) = self else { return Vec::new() };
        let unread = layer.plain_input().to_vec();
        *self = std::mem::replace(&mut layer.inner, Self::Gone);
        unread
    }

    /// Performs the TLS handshake. On failure the stream becomes `Gone`.
    pub async fn encrypt(&mut self, acceptor: &TlsAcceptor, within: Duration) -> io::Result<()> {
        let plain = std::mem::replace(self, Self::Gone);
        match tokio::time::timeout(within, Box::pin(acceptor.accept(plain))).await {
            Ok(encrypted) => *self = Self::Tls(Box::new(encrypted?)),
            Err(_) => return Err(io::Error::new(io::ErrorKind::TimedOut, "TLS handshake took too long")),
        }
        Ok(())
    }
}

/// Forwards a method call to the underlying stream.
macro_rules! delegate {
    ($self:expr, $method:ident ( $($argument:expr),* )) => {
        match $self.get_mut() {
            Stream::Tcp(stream) => Pin::new(stream).$method($($argument),*),
            Stream::Unix(stream) => Pin::new(stream).$method($($argument),*),
            Stream::Tls(stream) => Pin::new(stream.as_mut()).$method($($argument),*),
            Stream::Deflate(stream) => Pin::new(stream.as_mut()).$method($($argument),*),
            Stream::Proxied(stream) => Pin::new(stream.as_mut()).$method($($argument),*),
            Stream::Edge(stream) => Pin::new(stream.as_mut()).$method($($argument),*),
            Stream::InProcess(stream) => Pin::new(stream).$method($($argument),*),
            Stream::Gone => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    };
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        delegate!(self, poll_read(cx, buffer))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        delegate!(self, poll_write(cx, bytes))
    }

    /// TLS writes all of its pending records with one call.
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        delegate!(self, poll_write_vectored(cx, pieces))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self, poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self, poll_shutdown(cx))
    }
}
