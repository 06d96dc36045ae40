//! Writes messages fetched from a source into this node's spool.

use std::sync::Arc;

use bytes::Bytes;
use store::spool::{Incoming, Spooled};
use tokio::task::JoinHandle;

use crate::dsync::SyncError;
use crate::frontend::backend::Services;
use crate::volume::io_pool::NotRun;

/// A message's dates in UNIX seconds, where the source reports them.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::dsync) struct SourceDates {
    /// IMAP's INTERNALDATE.
    pub(in crate::dsync) internal: Option<i64>,
    /// When the message was added to its mailbox.
    pub(in crate::dsync) saved: Option<i64>,
}

/// A source message that is complete in the spool.
pub(in crate::dsync) struct FetchedMessage {
    pub(in crate::dsync) uid: u32,
    pub(in crate::dsync) dates: SourceDates,
    pub(in crate::dsync) body: Arc<Spooled>,
    pub(in crate::dsync) uidl: Option<Arc<str>>,
}

pub(in crate::dsync) struct ImportSpool {
    services: Arc<Services>,
}

impl ImportSpool {
    pub(in crate::dsync) fn new(services: Arc<Services>) -> Self {
        Self { services }
    }

    pub(in crate::dsync) fn begin(&self) -> Incoming {
        self.services.spool.begin()
    }

    pub(in crate::dsync) async fn write(
        &self,
        mut incoming: Incoming,
        octets: Bytes,
    ) -> Result<Incoming, SyncError> {
        if !incoming.would_block(octets.len()) {
            incoming.write(&octets)?;
            return Ok(incoming);
        }
        let write = move || incoming.write(&octets).map(|()| incoming);
        Ok(self.services.threads.run_command(write).await??)
    }

    /// Syncs the message to disk in the background, so that further messages can be received.
    pub(in crate::dsync) fn finish(&self, incoming: Incoming) -> PendingSpoolSync {
        let services = Arc::clone(&self.services);
        let finish = async move { services.threads.run_command(move || incoming.finish()).await };
        PendingSpoolSync(tokio::spawn(finish))
    }
}

/// A message that is being synced to disk.
pub(in crate::dsync) struct PendingSpoolSync(JoinHandle<Result<nfs_compat::Result<Spooled>, NotRun>>);

impl PendingSpoolSync {
    pub(in crate::dsync) async fn wait(self) -> Result<Spooled, SyncError> {
        Ok(self.0.await.map_err(|_| NotRun::Died)???)
    }
}
