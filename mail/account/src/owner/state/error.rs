//! The errors of an account's in-memory image and its checkpoints.

use crate::api::Refused;
use crate::owner::open::OpenError;
use crate::owner::persist::commit::CheckpointFailure;

/// Why an account image cannot be changed, saved or loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ImageError {
    #[error("operation {dot} does not follow the last applied operation of its replica")]
    Gap { dot: model::Dot },
    #[error("this replica has used all its operation numbers")]
    SequenceExhausted,
    #[error("file moves or uncommitted changes are still pending")]
    WorkPending,
    #[error("the checkpoint chain is empty")]
    EmptyChain,
    #[error("unsupported checkpoint version {other}")]
    UnsupportedVersion { other: u16 },
    #[error(transparent)]
    Encoding(#[from] bincode::Error),
    #[error(transparent)]
    Checkpoint(#[from] CheckpointFailure),
    #[error(transparent)]
    OwnerFailed(#[from] Refused),
    #[error(transparent)]
    Fs(#[from] nfs_compat::Error),
}

impl From<ImageError> for Refused {
    fn from(error: ImageError) -> Self {
        Self::NotStored(error.to_string())
    }
}

impl From<ImageError> for OpenError {
    fn from(error: ImageError) -> Self {
        Self::NotStored(error.to_string())
    }
}
