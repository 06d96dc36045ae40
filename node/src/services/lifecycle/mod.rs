//! Deletes and renames whole accounts at one site. Replication notifies the peer sites.
//!
//! The node that owns an account makes the change while the account is closed.

pub(crate) mod deletion;
pub(crate) mod rename;

use std::path::PathBuf;

use auth::UserName;
use model::AccountId;

use crate::volume::io_pool::IoPool;

/// Why an account was not deleted or renamed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AccountAdminError {
    #[error("the account cannot be deleted: {0}")]
    Protected(&'static str),
    #[error("the deletion record of {account} is corrupt")]
    CorruptRecord { account: AccountId },
    #[error("the account is deleted, but some of its files remain: {error}")]
    FilesRemain { error: nfs_compat::Error },
    #[error("{to} is not a user name")]
    InvalidName { to: UserName },
    #[error("{to} has an account already. If it is not needed, run `roost account delete {to} --yes` first")]
    NameInUse { to: UserName },
    #[error("the home of {to}, {into}, exists already")]
    HomeExists { to: UserName, into: PathBuf },
    #[error("the account is not in {from}: move its home to {into} first")]
    HomeNotFound { from: PathBuf, into: PathBuf },
    #[error(transparent)]
    Account(#[from] crate::accounts::error::AccountError),
    #[error(transparent)]
    Home(#[from] crate::accounts::homes::HomePathError),
    #[error(transparent)]
    UserDatabase(#[from] auth::Unavailable),
    #[error(transparent)]
    Fs(#[from] nfs_compat::Error),
    #[error(transparent)]
    NotRun(#[from] store::volume_io::NotRun),
}

/// Runs blocking work on the mail volume.
async fn on_volume<T: Send + 'static>(
    threads: &IoPool,
    work: impl FnOnce() -> nfs_compat::Result<T> + Send + 'static,
) -> Result<T, AccountAdminError> {
    Ok(threads.run_for_site(work).await??)
}
