//! Applies certificate revocation to established connections.
//!
//! No data is read from a peer after its certificate is revoked on this node. Both ends send keepalive pings,
//! so even an idle connection is read, and thus checked, every few seconds.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::tls::NodeTls;

/// Rechecks a certificate for revocation whenever the TLS configuration changes.
#[derive(Clone)]
pub(crate) struct RevocationWatch {
    tls: NodeTls,
    replaced: u64,
}

impl RevocationWatch {
    pub(crate) fn new(tls: &NodeTls) -> Self {
        Self { replaced: tls.generation(), tls: tls.clone() }
    }

    fn has_revoked(&mut self, certificate: &CertificateDer<'_>) -> bool {
        let now = self.tls.generation();
        std::mem::replace(&mut self.replaced, now) != now && self.tls.is_revoked(certificate)
    }
}

/// A stream whose next read fails once the peer's certificate is revoked.
pub(crate) struct RevocableStream<S> {
    pub(crate) stream: S,
    certificate: CertificateDer<'static>,
    watch: RevocationWatch,
}

impl<S> RevocableStream<S> {
    pub(crate) fn new(stream: S, certificate: &CertificateDer<'_>, watch: RevocationWatch) -> Self {
        Self { stream, certificate: certificate.clone().into_owned(), watch }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for RevocableStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, certificate, watch } = self.get_mut();
        if watch.has_revoked(certificate) {
            return Poll::Ready(Err(io::Error::other("the other node's certificate was revoked")));
        }
        Pin::new(stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for RevocableStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
