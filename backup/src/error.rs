//! Why an operation on backups failed. None of these errors harms a finished backup.

use std::sync::Arc;

use crypt::{CryptError, KeyId};
use model::ContentId;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The destination is full, forbidden or unreachable.
    #[error("{0}")]
    Destination(Arc<nfs_compat::Error>),
    #[error("{0} holds no backups: its file `roost-backup` is missing; check that the volume is mounted")]
    NoMarker(String),
    #[error("{address} holds the backups of site `{site}`: give each site its own backup.to")]
    OtherSite { address: String, site: String },
    #[error("the backups have format {0}: run the version of roost that wrote them, or a later one")]
    Newer(u32),
    #[error("the backups were opened only for reading")]
    ReadOnly,
    #[error("the backup file {0} is damaged")]
    Damaged(String),
    #[error("the backup file {0} is missing")]
    Missing(String),
    #[error("the backup has no sound copy of the body {0}")]
    NoBody(ContentId),
    #[error("cannot read the backup: {}", CryptError::NoKey(*.0))]
    NoKey(KeyId),
    #[error(
        "the account lacks changes that its last backup has: restore it, let a peer site refill it, \
         or save it as it is with `roost backup create --force`"
    )]
    Diverged,
    #[error("cannot encode the backup: {0}")]
    Encoding(String),
    /// The caller has stopped the operation, or another node has interfered. It can be repeated.
    #[error("{0}")]
    Interrupted(String),
}

impl Error {
    /// Whether data is lost, as opposed to out of reach.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged(_) | Self::Missing(_) | Self::NoBody(_))
    }

    /// Whether the error concerns one file or body, so that others may be readable.
    pub fn is_unreadable(&self) -> bool {
        self.is_damage() || matches!(self, Self::NoKey(_))
    }

    pub(crate) fn encoding(error: impl std::fmt::Display) -> Self {
        Self::Encoding(error.to_string())
    }
}

impl From<nfs_compat::Error> for Error {
    fn from(error: nfs_compat::Error) -> Self {
        Self::Destination(Arc::new(error))
    }
}

/// Adds the error of an unreadable file to `problems`, and passes other errors on.
pub(crate) fn or_note<T>(result: Result<T>, problems: &mut Vec<Error>) -> Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.is_unreadable() => {
            problems.push(error);
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

pub(crate) fn if_readable<T>(result: Result<T>) -> Result<Option<T>> {
    or_note(result, &mut Vec::new())
}
