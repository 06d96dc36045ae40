//! A message on its way out, piece by piece: no long one stands in memory.

use std::sync::Arc;

use store::spool::Spooled;

use super::judging::SENT_ON_FIELD;
use crate::asking::Services;

const PIECE_BYTES: usize = 128 << 10;

pub(super) struct Outgoing<'a> {
    services: &'a Services,
    head: Option<Vec<u8>>,
    /// What follows the head, and how much of it is read.
    body: Option<(Arc<Spooled>, u64)>,
}

impl<'a> Outgoing<'a> {
    /// A message of our own.
    pub(super) fn written(services: &'a Services, message: Vec<u8>) -> Self {
        Self { services, head: Some(message), body: None }
    }

    /// A message as it came, with a field by which we know it should it come back. The fields that delivery added are left out:
    /// `Return-Path` is for the final recipient (RFC 5321 §4.4), and Postfix takes a `Delivered-To` of its own recipient for a loop.
    pub(super) fn redirected(services: &'a Services, user: &str, body: &Arc<Spooled>) -> Self {
        let head = format!("{SENT_ON_FIELD}: {user}\r\n").into_bytes();
        Self { services, head: Some(head), body: Some((Arc::clone(body), body.prefix_size)) }
    }

    /// The next octets; `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<u8>>, String> {
        if let Some(head) = self.head.take() {
            return Ok(Some(head));
        }
        let Some((body, at)) = &mut self.body else { return Ok(None) };
        let (message, offset) = (Arc::clone(body), *at);
        let read = move || message.read(offset, PIECE_BYTES);
        let piece = self.services.threads.run(read).await.map_err(|why| why.to_string())?;
        let piece = piece.map_err(|error| error.to_string())?;
        *at += piece.len() as u64;
        if piece.is_empty() && *at < body.size {
            return Err("the spooled message is shorter than it was".to_owned());
        }
        Ok((!piece.is_empty()).then_some(piece))
    }
}
