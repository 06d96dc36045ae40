//! An outgoing message, read in chunks to bound memory use.

use std::sync::Arc;

use bytes::Bytes;
use store::spool::Spooled;

use crate::volume::io_pool::{IoClass, IoPool, Whose};

/// Why the next chunk of an outgoing message cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SpoolReadError {
    #[error("the spooled message is truncated")]
    Truncated,
    #[error(transparent)]
    Fs(#[from] nfs_compat::Error),
    #[error(transparent)]
    NotRun(#[from] store::volume_io::NotRun),
}

/// Header field added to a redirected message. It names the redirecting user, for loop detection.
pub(crate) const REDIRECT_FIELD: &str = "X-Sieve-Redirected-From";
const CHUNK_BYTES: usize = 128 << 10;

#[derive(Clone)]
pub(crate) struct Outgoing<'a> {
    threads: &'a IoPool,
    head: Option<Bytes>,
    /// The spooled message that follows `head`, and the read offset.
    body: Option<(Arc<Spooled>, u64)>,
}

impl<'a> Outgoing<'a> {
    /// A message in memory, such as an auto-reply.
    pub(crate) fn generated(threads: &'a IoPool, message: Vec<u8>) -> Self {
        Self { threads, head: Some(message.into()), body: None }
    }

    /// A redirected message, with an added field for loop detection. The fields that delivery added are
    /// omitted: `Return-Path` is for the final recipient (RFC 5321 §4.4), and Postfix treats a `Delivered-To`
    /// that matches the recipient as a loop.
    pub(crate) fn redirected(threads: &'a IoPool, user: &str, body: &Arc<Spooled>) -> Self {
        let head = format!("{REDIRECT_FIELD}: {user}\r\n").into();
        Self { threads, head: Some(head), body: Some((Arc::clone(body), body.prefix_size)) }
    }

    /// The bytes that are left. Line ends may add to them.
    pub(crate) fn size(&self) -> u64 {
        let body = self.body.as_ref().map_or(0, |(body, at)| body.size.saturating_sub(*at));
        body + self.head.as_ref().map_or(0, |head| head.len() as u64)
    }

    /// Returns the next chunk, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, SpoolReadError> {
        if let Some(head) = self.head.take() {
            return Ok(Some(head));
        }

        let Some((body, at)) = &mut self.body else { return Ok(None) };
        let message = Arc::clone(body);
        let offset = *at;
        let read = move || message.read(offset, CHUNK_BYTES);
        let piece = self.threads.run(Whose::Node, IoClass::Session, read).await?;
        let piece = piece?;

        *at += piece.len() as u64;
        if piece.is_empty() && *at < body.size {
            return Err(SpoolReadError::Truncated);
        }
        Ok((!piece.is_empty()).then(|| piece.into()))
    }
}
