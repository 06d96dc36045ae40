//! Writes messages fetched from a source into this node's spool.

use std::sync::Arc;

use bytes::Bytes;
use store::spool::{Incoming, Spooled};
use tokio::task::JoinHandle;

use super::SyncError;
use crate::asking::Services;
use crate::volume_threads::NotRun;

/// A message's dates in UNIX seconds, where the source reports them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SourceDates {
    /// IMAP's INTERNALDATE.
    pub(super) internal: Option<i64>,
    /// When the message was added to its mailbox.
    pub(super) saved: Option<i64>,
}

/// A source message that is complete in the spool.
pub(super) struct FetchedMessage {
    pub(super) uid: u32,
    pub(super) dates: SourceDates,
    pub(super) body: Arc<Spooled>,
    pub(super) uidl: Option<Arc<str>>,
}

pub(super) struct ImportSpool {
    services: Arc<Services>,
}

impl ImportSpool {
    pub(super) fn new(services: Arc<Services>) -> Self {
        Self { services }
    }

    pub(super) fn begin(&self) -> Incoming {
        self.services.spool.begin()
    }

    pub(super) async fn write(&self, mut incoming: Incoming, octets: Bytes) -> Result<Incoming, SyncError> {
        if !incoming.would_block(octets.len()) {
            incoming.write(&octets)?;
            return Ok(incoming);
        }
        let write = move || incoming.write(&octets).map(|()| incoming);
        Ok(self.services.threads.run_command(write).await??)
    }

    /// Syncs the message to disk in the background, so that further messages can be received.
    pub(super) fn finish(&self, incoming: Incoming) -> PendingSpoolSync {
        let services = Arc::clone(&self.services);
        let finish = async move { services.threads.run_command(move || incoming.finish()).await };
        PendingSpoolSync(tokio::spawn(finish))
    }
}

/// A message that is being synced to disk.
pub(super) struct PendingSpoolSync(JoinHandle<Result<nfs_compat::Result<Spooled>, NotRun>>);

impl PendingSpoolSync {
    pub(super) async fn wait(self) -> Result<Spooled, SyncError> {
        Ok(self.0.await.map_err(|_| NotRun::Died)???)
    }
}
