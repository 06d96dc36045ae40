//! A connection between an edge and a full node that carries one client's session after another, which saves each login
//! a TCP and a TLS handshake.
//!
//! Each write is a frame: a length in four bytes, and that many bytes. An empty frame ends the session in one direction.
//! A session has the connection to itself, so TCP provides the flow control and no client waits for another.
//!
//! Invariant: the next session begins only after both directions have ended, so no byte reaches another session.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use parking_lot::Mutex;
use rpc::peer::PeerTransport;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

/// An edge closes a connection that has been unused for this long. A node waits twice as long.
pub const UNUSED_MAX: Duration = Duration::from_secs(60);

const LENGTH_BYTES: usize = 4;
const FRAME_BYTES_MAX: usize = 64 << 10;
/// Discarding more of a session than this would cost more than a new connection.
const DISCARDED_BYTES_MAX: u64 = 256 << 10;

/// Reads and writes the bytes of the current session.
pub struct EdgeConnection {
    transport: Box<dyn PeerTransport>,
    incoming: Incoming,
    /// The part of the last frame that the transport has not taken yet.
    unsent: BytesMut,
    has_sent_end: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Incoming {
    Length { bytes: [u8; LENGTH_BYTES], filled: usize },
    Data { left: usize },
    Ended,
}

const NEXT_FRAME: Incoming = Incoming::Length { bytes: [0; LENGTH_BYTES], filled: 0 };

impl EdgeConnection {
    pub fn new(transport: Box<dyn PeerTransport>) -> Self {
        Self { transport, incoming: NEXT_FRAME, unsent: BytesMut::new(), has_sent_end: false }
    }

    /// Ends the current session, and discards what the other side still sends for it.
    pub async fn end_session(mut self) -> io::Result<Self> {
        self.shutdown().await?;
        if self.incoming != Incoming::Ended {
            tokio::io::copy(&mut (&mut self).take(DISCARDED_BYTES_MAX), &mut tokio::io::sink()).await?;
        }

        match self.incoming {
            Incoming::Ended => Ok(Self::new(self.transport)),
            Incoming::Length { .. } | Incoming::Data { .. } => {
                Err(io::Error::other("the session does not end"))
            }
        }
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.transport).poll_write(cx, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.unsent.advance(count),
            }
        }

        // An idle session keeps no buffer.
        self.unsent = BytesMut::new();
        Poll::Ready(Ok(()))
    }

    fn queue_frame(&mut self, bytes: &[u8]) {
        self.unsent.reserve(LENGTH_BYTES + bytes.len());
        self.unsent.put_u32(bytes.len() as u32);
        self.unsent.put_slice(bytes);
    }

    fn poll_receive(&mut self, cx: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        let mut buffer = ReadBuf::new(into);
        ready!(Pin::new(&mut self.transport).poll_read(cx, &mut buffer))?;
        Poll::Ready(match buffer.filled().len() {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            count => Ok(count),
        })
    }
}

impl AsyncRead for EdgeConnection {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while let Incoming::Length { mut bytes, filled } = this.incoming {
            let filled = filled + ready!(this.poll_receive(cx, &mut bytes[filled..]))?;
            this.incoming = match u32::from_be_bytes(bytes) {
                _ if filled < LENGTH_BYTES => Incoming::Length { bytes, filled },
                0 => Incoming::Ended,
                length => Incoming::Data { left: length as usize },
            };
        }

        if let Incoming::Data { left } = this.incoming
            && buffer.remaining() > 0
        {
            let room = buffer.initialize_unfilled_to(left.min(buffer.remaining()));
            let count = ready!(this.poll_receive(cx, room))?;
            buffer.advance(count);
            this.incoming = if count == left { NEXT_FRAME } else { Incoming::Data { left: left - count } };
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for EdgeConnection {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.has_sent_end {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        ready!(this.poll_send(cx))?;

        let count = bytes.len().min(FRAME_BYTES_MAX);
        if count > 0 {
            this.queue_frame(&bytes[..count]);
            // As with TLS, a flush sends what the transport does not take now.
            let _ = this.poll_send(cx)?;
        }
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_send(cx))?;
        Pin::new(&mut this.transport).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !std::mem::replace(&mut self.has_sent_end, true) {
            self.queue_frame(&[]);
        }
        self.poll_flush(cx)
    }
}

/// Lends a connection to a session, which takes its stream for good.
#[derive(Clone)]
pub struct LentConnection(Arc<Mutex<EdgeConnection>>);

impl LentConnection {
    pub fn new(connection: EdgeConnection) -> Self {
        Self(Arc::new(Mutex::new(connection)))
    }

    /// Fails if the session still has its copy.
    pub fn take_back(self) -> io::Result<EdgeConnection> {
        let connection = Arc::into_inner(self.0).ok_or(io::ErrorKind::ResourceBusy)?;
        Ok(connection.into_inner())
    }
}

impl AsyncRead for LentConnection {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_read(cx, buffer)
    }
}

impl AsyncWrite for LentConnection {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The transport takes three bytes at a time, so it splits every length.
    fn pair() -> (EdgeConnection, EdgeConnection) {
        let (edge, node) = tokio::io::duplex(3);
        (EdgeConnection::new(Box::new(edge)), EdgeConnection::new(Box::new(node)))
    }

    async fn send_and_end(mut connection: EdgeConnection, bytes: &[u8]) -> io::Result<EdgeConnection> {
        connection.write_all(bytes).await?;
        connection.end_session().await
    }

    #[tokio::test]
    async fn a_session_gets_no_byte_of_the_previous_one() {
        let (mut edge, mut node) = pair();
        // The zeros would end a session if they were taken for a length.
        let long = vec![0; FRAME_BYTES_MAX + 10];
        for (sent, read) in [(&b"LOGOUT, and more"[..], 6), (&long, long.len()), (b"next", 4)] {
            let receive = async {
                let mut received = vec![1; read];
                node.read_exact(&mut received).await.unwrap();
                assert_eq!(received, sent[..read]);
                tokio::io::copy(&mut node, &mut tokio::io::sink()).await.unwrap();
                node.end_session().await
            };
            (edge, node) = tokio::try_join!(send_and_end(edge, sent), receive).unwrap();
        }
    }

    #[tokio::test]
    async fn unread_bytes_are_discarded_up_to_a_limit() {
        for (unread, is_reused) in [(100, true), (DISCARDED_BYTES_MAX as usize + 1, false)] {
            let (edge, node) = tokio::io::duplex(1 << 20);
            let mut edge = EdgeConnection::new(Box::new(edge));
            edge.write_all(&vec![7; unread]).await.unwrap();
            edge.shutdown().await.unwrap();

            let node = EdgeConnection::new(Box::new(node)).end_session().await;
            assert_eq!(node.is_ok(), is_reused);
            if let Ok(mut node) = node {
                edge.end_session().await.unwrap().write_all(b"new").await.unwrap();
                assert_eq!(node.read_u8().await.unwrap(), b'n');
            }
        }
    }

    #[tokio::test]
    async fn a_closed_or_still_lent_connection_is_not_reused() {
        let (edge, node) = pair();
        drop(edge);
        assert!(node.end_session().await.is_err());

        let lent = LentConnection::new(pair().0);
        let _session = lent.clone();
        assert!(lent.take_back().is_err());
    }
}
