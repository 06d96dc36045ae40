//! A session's message on its way into the spool.
//!
//! Invariants
//! - The volume is touched on the threads that are for that, and not at all by a message that memory has room for.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use session::{Answer, SpoolFailed, Ticket};
use store::spool::Spooled;

use super::{Asking, Services, Settled, Working, ready};

impl Asking {
    pub(super) fn spool_prefix(&mut self, fields: &[u8]) -> Option<Working> {
        self.incoming.as_mut()?.prefix(fields);
        None
    }

    pub(super) async fn spool_write(&mut self, ticket: Ticket, octets: Bytes) -> Option<Working> {
        let mut incoming = self.incoming.take()?;
        let written = if !incoming.would_block(octets.len()) {
            incoming.write(&octets).map_err(|error| self.services.spool_failed(&error)).map(|()| incoming)
        } else if self.services.registry.is_full() {
            Err(SpoolFailed::NoSpace)
        } else {
            self.services.on_volume(move || incoming.write(&octets).map(|()| incoming)).await
        };
        match written {
            Ok(incoming) => {
                self.incoming = Some(incoming);
                None
            }
            Err(failed) => Some(ready(ticket, Answer::Spooled(Err(failed)))),
        }
    }

    /// `earlier`: whole messages that are to leave memory.
    pub(super) fn spool_finish(&mut self, ticket: Ticket, earlier: Vec<Arc<Spooled>>) -> Working {
        let Some(incoming) = self.incoming.take() else {
            let failed = SpoolFailed::Failed("nothing was begun".into());
            return ready(ticket, Answer::Spooled(Err(failed)));
        };
        if self.services.registry.is_full() {
            return ready(ticket, Answer::Spooled(Err(SpoolFailed::NoSpace)));
        }
        let services = Arc::clone(&self.services);
        // Several recipients share one file: their owners would all make it at the same moment.
        let is_shared = self.recipients.len() > 1;
        if !incoming.is_on_volume() && !is_shared && earlier.is_empty() {
            let whole = incoming.complete().map(Arc::new).map_err(|error| services.spool_failed(&error));
            return ready(ticket, Answer::Spooled(whole));
        }
        // A delivery is synced where it is kept. Of APPEND there can be many at once, whose files cannot all stay open.
        let is_delivery = !self.recipients.is_empty();
        let finish = move || {
            let body = incoming.complete()?;
            if is_delivery { body.leave_memory() } else { body.stable().map(drop) }?;
            Ok(Arc::new(body))
        };
        Box::pin(async move {
            // What is given up is removed when the volume answers, and was in nobody's mailbox.
            let finished = services.on_volume(finish);
            let earlier = earlier.into_iter().map(|body| services.on_volume(move || body.stable().map(drop)));
            // The disk syncs most of them together.
            let (finished, earlier) = futures::join!(finished, join_all(earlier));
            let whole = earlier.into_iter().collect::<Result<(), _>>().and(finished);
            (ticket, Settled::Answer(Answer::Spooled(whole)))
        })
    }
}

impl Services {
    async fn on_volume<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> nfs_compat::Result<T> + Send + 'static,
    ) -> Result<T, SpoolFailed> {
        match self.threads.run(work).await {
            Ok(done) => done.map_err(|error| self.spool_failed(&error)),
            Err(why) => Err(SpoolFailed::Failed(why.to_string())),
        }
    }

    fn spool_failed(&self, error: &nfs_compat::Error) -> SpoolFailed {
        self.registry.doubt_volume();
        if error.is_full() { SpoolFailed::NoSpace } else { SpoolFailed::Failed(error.to_string()) }
    }
}
