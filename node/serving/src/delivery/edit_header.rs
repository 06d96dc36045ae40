//! Applies a Sieve script's header edits (RFC 5293). The result is a new spooled message, which is stored or
//! redirected like any other.

use std::sync::Arc;

use account::Refused;
use message::header;
use nfs_compat::Result;
use parking_lot::Mutex;
use store::spool::{Spool, Spooled};

use super::evaluate::read;
use super::{DeliveryContext, Filter};
use crate::volume::io_pool::{IoClass, Whose};

const CHUNK_BYTES: usize = 128 << 10;

/// The edited copies of one message, one per distinct header.
#[derive(Default)]
pub(super) struct EditedCopies(Mutex<Vec<EditedCopy>>);

struct EditedCopy {
    header: Arc<[u8]>,
    message: Arc<Spooled>,
}

impl EditedCopies {
    fn get(&self, header: &Arc<[u8]>) -> Option<Arc<Spooled>> {
        let made = self.0.lock();
        made.iter().find(|made| made.header == *header).map(|made| Arc::clone(&made.message))
    }

    fn add(&self, header: Arc<[u8]>, message: Arc<Spooled>) {
        self.0.lock().push(EditedCopy { header, message });
    }
}

impl Filter {
    /// Returns the original message `received`, or a copy with its header replaced if `header` is given.
    pub(super) async fn with_header(
        &self,
        arrival: &DeliveryContext<'_>,
        received: &Arc<Spooled>,
        header: Option<&Arc<[u8]>>,
    ) -> Result<Arc<Spooled>, Refused> {
        let Some(header) = header else { return Ok(Arc::clone(received)) };
        if let Some(made) = arrival.changed.get(header) {
            return Ok(made);
        }

        let spool = Arc::clone(&self.spool);
        let received = Arc::clone(received);
        let new = Arc::clone(header);
        let made = match self
            .threads
            .run(Whose::Node, IoClass::Session, move || write(&spool, &received, &new))
            .await
        {
            Ok(Ok(made)) => Arc::new(made),
            Ok(Err(error)) if error.is_full() => return Err(Refused::NoSpace(error.to_string())),
            Ok(Err(error)) => return Err(Refused::NotStored(error.to_string())),
            Err(why) => return Err(Refused::Unavailable(why.to_string())),
        };

        arrival.changed.add(Arc::clone(header), Arc::clone(&made));
        Ok(made)
    }

    /// Like [`with_header`](Self::with_header), for a redirect. Removes the fields that delivery added from
    /// an edited header.
    pub(super) async fn with_header_to_send(
        &self,
        arrival: &DeliveryContext<'_>,
        received: &Arc<Spooled>,
        header: Option<&Arc<[u8]>>,
    ) -> Result<Arc<Spooled>, Refused> {
        let Some(header) = header else { return Ok(Arc::clone(received)) };
        let message = Arc::clone(received);
        let size = usize::try_from(received.prefix_size).unwrap_or(usize::MAX);
        let prefix = self.threads.run(Whose::Node, IoClass::Session, move || message.read(0, size)).await;
        let prefix = prefix.map_err(|why| Refused::Unavailable(why.to_string()))?;
        let prefix = prefix.map_err(|error| Refused::NotStored(error.to_string()))?;
        self.with_header(arrival, received, Some(&without_prefix(header, &prefix))).await
    }
}

/// Spools `header` followed by the body of `received`. Copies in chunks to bound memory use.
fn write(spool: &Spool, received: &Spooled, header: &[u8]) -> Result<Spooled> {
    let mut message = spool.begin();
    message.write(header)?;

    let mut at = header::header_len(&read(received, false)?) as u64;
    while at < received.size {
        let piece = received.read(at, CHUNK_BYTES)?;
        if piece.is_empty() {
            break;
        }
        message.write(&piece)?;
        at += piece.len() as u64;
    }

    let mut message = message.complete()?;
    message.received = received.received;
    Ok(message)
}

/// Returns `header` without the fields of `prefix`. Identical fields further down belong to the original
/// message and are kept.
fn without_prefix(header: &[u8], prefix: &[u8]) -> Arc<[u8]> {
    let mut added: Vec<&[u8]> = header::fields(prefix).map(|field| field.raw).collect();
    let mut fields = header::fields(header);
    let mut kept = Vec::new();
    for field in fields.by_ref() {
        match added.iter().position(|raw| *raw == field.raw) {
            Some(at) => _ = added.remove(at),
            None => kept.extend_from_slice(field.raw),
        }
    }
    kept.extend_from_slice(fields.rest());
    kept.into()
}

#[cfg(test)]
mod tests {
    use nfs_compat::DiskFs;

    use super::*;

    #[test]
    fn replacing_the_header_of_a_long_message_keeps_the_whole_body() {
        let home = tempfile::tempdir().unwrap();
        let spool = Spool::open(Arc::new(DiskFs::new()), home.path(), 1, 1);
        let (header, body) = ("A: b\r\n".repeat(10_000) + "\r\n", b"hello\r\n".repeat(50_000));
        let mut received = spool.begin();
        received.write(&[header.as_bytes(), &body].concat()).unwrap();
        let changed = write(&spool, &received.complete().unwrap(), b"X: y\r\n\r\n").unwrap();
        assert_eq!(changed.read(0, 1 << 20).unwrap(), [&b"X: y\r\n\r\n"[..], &body].concat());
    }
}
