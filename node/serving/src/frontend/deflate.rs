//! The DEFLATE layer of a client connection (RFC 4978).
//!
//! Invariants:
//! - Input is inflated only into the reader's buffer. So the session's limits bound it, whatever its ratio.
//! - Each write is compressed on its own, by a compressor that the thread shares. A compressor needs 300 KiB,
//!   which an idle connection should not hold.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const READ_BYTES: usize = 8 << 10;
const WRITE_BYTES_MAX: usize = 128 << 10;
/// Higher levels take much longer, and save little on mail.
const LEVEL: u32 = 2;

thread_local! {
    static COMPRESSOR: RefCell<Compress> = RefCell::new(Compress::new(Compression::new(LEVEL), false));
}

pub struct Deflate<S> {
    pub inner: S,
    /// `None` once the client has ended its stream, as it may before it logs in again.
    inflater: Option<Decompress>,
    /// Bytes read from `inner` and not yet inflated.
    input: Bytes,
    /// Compressed bytes not yet written to `inner`.
    output: Bytes,
}

impl<S: AsyncWrite + Unpin> Deflate<S> {
    pub fn new(inner: S, input: Bytes) -> Self {
        Self { inner, inflater: Some(Decompress::new(false)), input, output: Bytes::new() }
    }

    /// The input that has arrived after the end of the compressed stream.
    pub fn plain_input(&self) -> &[u8] {
        if self.inflater.is_none() { &self.input } else { &[] }
    }

    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            match ready!(Pin::new(&mut self.inner).poll_write(cx, &self.output))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.output.advance(count),
            }
        }
        self.output = Bytes::new();
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Deflate<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // A little input can inflate to megabytes, which must not starve the thread's other sessions.
        ready!(tokio::task::coop::poll_proceed(cx)).made_progress();

        while let Some(inflater) = &mut this.inflater {
            let before = (inflater.total_in(), inflater.total_out());
            let status =
                inflater.decompress(&this.input, buffer.initialize_unfilled(), FlushDecompress::None)?;
            let taken = (inflater.total_in() - before.0) as usize;
            let produced = (inflater.total_out() - before.1) as usize;
            this.input.advance(taken);
            buffer.advance(produced);

            if status == Status::StreamEnd {
                this.inflater = None;
            }
            if produced > 0 || buffer.remaining() == 0 {
                return Poll::Ready(Ok(()));
            }

            if this.input.is_empty() {
                this.input = Bytes::new();
                let mut bytes = [0; READ_BYTES];
                let mut read = ReadBuf::new(&mut bytes);
                ready!(Pin::new(&mut this.inner).poll_read(cx, &mut read))?;
                if read.filled().is_empty() {
                    return Poll::Ready(Ok(()));
                }
                this.input = Bytes::copy_from_slice(read.filled());
            } else if taken == 0 && this.inflater.is_some() {
                return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
            }
        }

        if this.input.is_empty() {
            return Pin::new(&mut this.inner).poll_read(cx, buffer);
        }
        buffer.put_slice(&this.input.split_to(this.input.len().min(buffer.remaining())));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Deflate<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.poll_drain(cx))?;
        let bytes = &bytes[..bytes.len().min(WRITE_BYTES_MAX)];
        // This exceeds the worst case, so one call completes the flush.
        let mut output = Vec::with_capacity(bytes.len() + bytes.len() / 4 + 1024);
        COMPRESSOR.with_borrow_mut(|compressor| {
            compressor.reset();
            compressor.compress_vec(bytes, &mut output, FlushCompress::Sync)
        })?;
        this.output = output.into();
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
