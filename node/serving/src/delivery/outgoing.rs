//! An outgoing message, read in chunks to bound memory use.

use std::sync::Arc;

use store::spool::Spooled;

use super::evaluate::REDIRECT_FIELD;
use crate::volume::io_pool::IoPool;

/// Why the next chunk of an outgoing message cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum SpoolReadError {
    #[error("the spooled message is truncated")]
    Truncated,
    #[error(transparent)]
    Fs(#[from] nfs_compat::Error),
    #[error(transparent)]
    NotRun(#[from] store::volume_io::NotRun),
}

const CHUNK_BYTES: usize = 128 << 10;

pub(crate) struct Outgoing<'a> {
    threads: &'a IoPool,
    head: Option<Vec<u8>>,
    /// The spooled message that follows `head`, and the read offset.
    body: Option<(Arc<Spooled>, u64)>,
}

impl<'a> Outgoing<'a> {
    /// A message in memory, such as an auto-reply.
    pub(crate) fn generated(threads: &'a IoPool, message: Vec<u8>) -> Self {
        Self { threads, head: Some(message), body: None }
    }

    /// A redirected message, with an added field for loop detection. The fields that delivery added are
    /// omitted: `Return-Path` is for the final recipient (RFC 5321 §4.4), and Postfix treats a `Delivered-To`
    /// that matches the recipient as a loop.
    pub(super) fn redirected(threads: &'a IoPool, user: &str, body: &Arc<Spooled>) -> Self {
        let head = format!("{REDIRECT_FIELD}: {user}\r\n").into_bytes();
        Self { threads, head: Some(head), body: Some((Arc::clone(body), body.prefix_size)) }
    }

    /// Returns the next chunk, or `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<u8>>, SpoolReadError> {
        if let Some(head) = self.head.take() {
            return Ok(Some(head));
        }

        let Some((body, at)) = &mut self.body else { return Ok(None) };
        let message = Arc::clone(body);
        let offset = *at;
        let read = move || message.read(offset, CHUNK_BYTES);
        let piece = self.threads.run(read).await?;
        let piece = piece?;

        *at += piece.len() as u64;
        if piece.is_empty() && *at < body.size {
            return Err(SpoolReadError::Truncated);
        }
        Ok((!piece.is_empty()).then_some(piece))
    }
}
