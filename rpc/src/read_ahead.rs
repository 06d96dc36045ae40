//! Reads a busy socket in large pieces on behalf of rustls, which asks for 4 KiB at a time.
//!
//! Invariant: a connection without unread input holds no buffer. An edge has one connection for each session.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

const READ_BYTES: usize = 128 << 10;

pub(crate) struct ReadAhead<S> {
    pub(crate) stream: S,
    unread: Bytes,
    /// True if the last direct read filled the caller's buffer, and the socket has not run empty since.
    is_busy: bool,
}

impl<S> ReadAhead<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { stream, unread: Bytes::new(), is_busy: false }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAhead<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, unread, is_busy } = self.get_mut();
        if unread.is_empty() {
            if !std::mem::take(is_busy) {
                ready!(Pin::new(stream).poll_read(cx, buffer))?;
                *is_busy = buffer.remaining() == 0;
                return Poll::Ready(Ok(()));
            }

            let mut piece = Vec::with_capacity(READ_BYTES);
            *is_busy = ready!(pin!(stream.read_buf(&mut piece)).poll(cx))? == READ_BYTES;
            *unread = piece.into();
        }

        let count = unread.len().min(buffer.remaining());
        buffer.put_slice(&unread[..count]);
        unread.advance(count);
        if unread.is_empty() {
            // An empty view would keep the allocation.
            *unread = Bytes::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadAhead<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, pieces)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn small_reads_return_all_input_from_few_large_reads() {
        let sent: Vec<u8> = (0..3 * READ_BYTES).map(|at| (at % 251) as u8).collect();
        let (mut stream, mut received, mut positions) = (ReadAhead::new(&sent[..]), Vec::new(), Vec::new());
        let mut piece = [0; 4000];
        while let count @ 1.. = stream.read(&mut piece).await.unwrap() {
            received.extend_from_slice(&piece[..count]);
            positions.push(stream.stream.len());
        }
        positions.dedup();
        assert_eq!(positions.len(), 4);
        assert!(received == sent);
    }
}
