//! Deletes and renames whole accounts at one site. Replication notifies the peer sites.
//!
//! The node that owns an account makes the change while the account is closed.

pub mod deletion;
pub mod rename;

use crate::services::Services;

/// Runs blocking work on the mail volume.
async fn on_volume<T: Send + 'static>(
    services: &Services,
    work: impl FnOnce() -> nfs_compat::Result<T> + Send + 'static,
) -> Result<T, String> {
    let done = services.threads.run_for_site(work).await;
    done.map_err(|why| why.to_string())?.map_err(|error| error.to_string())
}
