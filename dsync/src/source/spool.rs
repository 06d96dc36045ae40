//! Writes messages fetched from a source into this node's spool.

use std::sync::Arc;

use bytes::Bytes;
use store::spool::{Incoming, Spooled};
use store::volume_io::{IoClass, NotRun, VolumeIo};
use tokio::task::JoinHandle;

use crate::run::SyncError;

/// A message's dates in UNIX seconds, where the source reports them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SourceDates {
    /// IMAP's INTERNALDATE.
    pub(crate) internal: Option<i64>,
    /// When the message was added to its mailbox.
    pub(crate) saved: Option<i64>,
}

/// A source message that is complete in the spool.
pub(crate) struct FetchedMessage {
    pub(crate) uid: u32,
    pub(crate) dates: SourceDates,
    pub(crate) body: Arc<Spooled>,
    pub(crate) uidl: Option<Arc<str>>,
}

pub(crate) struct ImportSpool {
    volume: Arc<dyn VolumeIo>,
}

impl ImportSpool {
    pub(crate) fn new(volume: Arc<dyn VolumeIo>) -> Self {
        Self { volume }
    }

    pub(crate) fn begin(&self) -> Incoming {
        self.volume.begin_spool()
    }

    pub(crate) async fn write(&self, mut incoming: Incoming, octets: Bytes) -> Result<Incoming, SyncError> {
        if !incoming.would_block(octets.len()) {
            incoming.write(&octets)?;
            return Ok(incoming);
        }
        let write = move || incoming.write(&octets).map(|()| incoming);
        Ok(self.volume.run(IoClass::Command, write).await??)
    }

    /// A message that cannot stay in memory is synced in the background, so that further ones can be received.
    pub(crate) fn finish(&self, incoming: Incoming) -> Result<PendingSpoolSync, SyncError> {
        if incoming.may_stay_in_memory() {
            return Ok(PendingSpoolSync::Needless(Box::new(incoming.complete()?)));
        }

        let volume = Arc::clone(&self.volume);
        let finish = async move { volume.run(IoClass::Command, move || incoming.finish()).await };
        Ok(PendingSpoolSync::Running(tokio::spawn(finish)))
    }
}

/// A complete message that may still be on its way to the disk.
pub(crate) enum PendingSpoolSync {
    Needless(Box<Spooled>),
    Running(JoinHandle<Result<nfs_compat::Result<Spooled>, NotRun>>),
}

impl PendingSpoolSync {
    pub(crate) async fn wait(self) -> Result<Spooled, SyncError> {
        match self {
            Self::Needless(message) => Ok(*message),
            Self::Running(sync) => Ok(sync.await.map_err(|_| NotRun::Died)???),
        }
    }
}
