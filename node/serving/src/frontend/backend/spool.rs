//! Writes a session's incoming message to the spool.
//!
//! Invariants:
//! - The volume is accessed only on its I/O threads, and not at all for a message that can stay in memory.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use session::{BackendReply, SpoolFailed, SpoolRequest, Ticket};
use store::spool::Spooled;

use super::{Backend, BackendFuture, BackendStep, ready};
use crate::services::Services;
use crate::volume::io_pool::{IoClass, Whose};

impl Backend {
    pub(super) async fn submit_spool(
        &mut self,
        ticket: Ticket,
        request: SpoolRequest,
    ) -> Option<BackendFuture> {
        match request {
            SpoolRequest::Begin => self.incoming = Some(self.services.spool.begin()),
            SpoolRequest::Prefix(fields) => self.incoming.as_mut()?.prefix(&fields),
            SpoolRequest::Write(octets) => return self.spool_write(ticket, octets).await,
            SpoolRequest::Finish { earlier } => return Some(self.spool_finish(ticket, earlier)),
            SpoolRequest::Abandon => self.incoming = None,
        }
        None
    }

    async fn spool_write(&mut self, ticket: Ticket, octets: Bytes) -> Option<BackendFuture> {
        let mut incoming = self.incoming.take()?;
        let written = if !incoming.would_block(octets.len()) {
            incoming.write(&octets).map_err(|error| self.services.spool_failed(&error)).map(|()| incoming)
        } else if self.services.directory.volumes.are_all_full() {
            Err(SpoolFailed::NoSpace)
        } else {
            self.services.write_spool(move || incoming.write(&octets).map(|()| incoming)).await
        };
        match written {
            Ok(incoming) => {
                self.incoming = Some(incoming);
                None
            }
            Err(failed) => Some(ready(ticket, BackendReply::Spooled(Err(failed)))),
        }
    }

    /// Completes the incoming message. Also moves the complete messages in `earlier` from memory to the
    /// volume, if memory is short.
    fn spool_finish(&mut self, ticket: Ticket, mut earlier: Vec<Arc<Spooled>>) -> BackendFuture {
        let Some(incoming) = self.incoming.take() else {
            let failed = SpoolFailed::Failed("no message is being spooled".into());
            return ready(ticket, BackendReply::Spooled(Err(failed)));
        };
        if self.services.directory.volumes.are_all_full() {
            return ready(ticket, BackendReply::Spooled(Err(SpoolFailed::NoSpace)));
        }

        let services = Arc::clone(&self.services);
        if services.spool.has_spare_memory() {
            earlier.clear();
        }

        // Several recipients share one file. Create it now, or their owners would all try to at once.
        let is_shared = self.recipients.len() > 1 && !services.directory.volumes.root.is_full();
        if !incoming.is_on_volume() && !is_shared && earlier.is_empty() {
            let whole = incoming.complete().map(Arc::new).map_err(|error| services.spool_failed(&error));
            return ready(ticket, BackendReply::Spooled(whole));
        }

        // A delivery is synced at its final location. APPEND syncs now, because it can carry more messages
        // than can be kept open.
        let is_delivery = !self.recipients.is_empty();
        let finish = move || {
            let body = incoming.complete()?;
            if is_delivery { body.spill_to_file() } else { body.durable_path().map(drop) }?;
            Ok(Arc::new(body))
        };

        Box::pin(async move {
            // If this is abandoned, the file is removed once the volume responds. It was never in a mailbox.
            let finished = services.write_spool(finish);
            let earlier =
                earlier.into_iter().map(|body| services.write_spool(move || body.durable_path().map(drop)));
            // Run concurrently, so that the disk can batch the syncs.
            let (finished, earlier) = futures::join!(finished, join_all(earlier));
            let whole = earlier.into_iter().collect::<Result<(), _>>().and(finished);
            (ticket, BackendStep::Answer(BackendReply::Spooled(whole)))
        })
    }
}

impl Services {
    pub async fn write_spool<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> nfs_compat::Result<T> + Send + 'static,
    ) -> Result<T, SpoolFailed> {
        match self.threads.run(Whose::Node, IoClass::Session, work).await {
            Ok(done) => done.map_err(|error| self.spool_failed(&error)),
            Err(why) => Err(SpoolFailed::Failed(why.to_string())),
        }
    }

    fn spool_failed(&self, error: &nfs_compat::Error) -> SpoolFailed {
        self.directory.volumes.root.monitor.report_write_failure();
        if error.is_full() { SpoolFailed::NoSpace } else { SpoolFailed::Failed(error.to_string()) }
    }
}
