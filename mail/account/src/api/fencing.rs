//! The epoch, witness service and volume monitor that fence an owner's writes. The traits hide how the node
//! implements them.

use std::sync::Arc;

use journal::Mark;
use model::{AccountId, Epoch};
use nfs_compat::Space;

pub use crate::api::high_water::HighWaterMarks;

/// An account's commit point. It is opaque to the witness service, except for `lsn`, which never decreases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Witnessed {
    pub epoch: Epoch,
    pub segment: u16,
    pub length: u32,
    pub hash: u64,
    pub lsn: u64,
    /// Lower bounds for every later state of the account, even if the journal is lost.
    pub high_water: HighWaterMarks,
}

impl Witnessed {
    /// The commit point at a journal mark.
    pub fn at(Mark { epoch, segment, length, hash, lsn }: Mark, high_water: HighWaterMarks) -> Self {
        Self { epoch, segment, length, hash, lsn, high_water }
    }

    pub fn mark(&self) -> Mark {
        let Self { epoch, segment, length, hash, lsn, high_water: _ } = *self;
        Mark { epoch, segment, length, hash, lsn }
    }

    /// The file name of the segment that contains the commit point.
    pub fn segment_name(&self) -> String {
        journal::SegmentName { epoch: self.epoch, segment: self.segment }.to_string()
    }
}

/// Stores one witness for each account, and accepts a new one only from the epoch that holds the account's
/// bucket (L-SM2). Calls block.
pub trait Witness: Send + Sync {
    /// Returns the last accepted witness, read after this owner's epoch was granted (L-SM3).
    fn read(&self, account: AccountId) -> Result<Option<Witnessed>, WitnessError>;

    /// Submits a witness under the given epoch and waits for the result.
    fn accept(&self, account: AccountId, epoch: Epoch, witnessed: Witnessed) -> Result<(), WitnessError>;

    /// Submits a witness without waiting. This is for private volumes (L-CM4), where a sync commits a change
    /// and the witness only distinguishes a lost disk from an empty one.
    fn note(&self, account: AccountId, epoch: Epoch, witnessed: Witnessed);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WitnessError {
    /// Another owner holds the bucket, so the request was rejected.
    #[error("deposed")]
    StaleEpoch,
    /// There was no answer. The witness may or may not have been accepted.
    #[error("no answer")]
    Unknown,
}

/// Which nodes can mount the account's volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Volume {
    /// Only this node. A change is visible once it is synced (L-CM4).
    Private,
    /// Several nodes. A change is visible once it is witnessed (L-CM1).
    Shared,
}

/// The latest results of the node's volume monitor. Calls do not block.
pub trait WatchedVolume: Send + Sync {
    /// Counts stalls long enough for a file server failover, after which acknowledged writes may be missing.
    fn stalls(&self) -> u64;

    /// Returns `None` if the volume does not report its space. Being full then shows only as a write error.
    fn space(&self) -> Option<Space>;
}

/// The epoch and services for one period of ownership of an account.
#[derive(Clone)]
pub struct Fencing {
    pub epoch: Epoch,
    pub volume: Volume,
    pub watched: Arc<dyn WatchedVolume>,
    pub witness: Arc<dyn Witness>,
}
