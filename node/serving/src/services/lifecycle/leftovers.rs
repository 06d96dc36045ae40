//! Watches what deletions and renames have left behind: expires what may go, and notes the rest for the verdict.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use auth::UserName;

use super::{AccountAdminError, on_volume};
use crate::accounts::homes::directory::REFRESH;
use crate::accounts::removal::aside::Remains;
use crate::services::Services;
use crate::time;

const TRANSFER_AGE_MAX: Duration = Duration::from_secs(60);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);

/// The first directory of each kind that needs an operator.
#[derive(Clone, Default)]
pub struct Leftovers {
    pub late_transfer: Option<PathBuf>,
    pub unreadable: Option<PathBuf>,
    pub misplaced: Option<MisplacedHomes>,
}

/// The homes that lie under a former name.
#[derive(Clone)]
pub struct MisplacedHomes {
    pub count: usize,
    pub first_user: UserName,
    pub first_home: PathBuf,
}

/// Never returns. A deletion changes the catalog last, so empty directories are not polled.
pub(super) async fn run(services: &Services) {
    let mut changes = services.directory.catalog.changes();
    let mut expired = time::now();
    loop {
        let hold = services.registry.limits().hold;
        if expired.elapsed() >= hold.min(EXPIRY_INTERVAL) {
            expired = time::now();
            if let Err(error) = services.expire_remains(hold).await {
                tracing::warn!(%error, "cannot remove the expired remains of a missing home; will retry");
            }
        }

        let count = services.note_leftovers().await;
        tokio::time::sleep(REFRESH).await;
        if matches!(count, Ok(0)) {
            let _ = changes.changed().await;
        }
    }
}

impl Services {
    async fn list_remains(&self) -> Result<Vec<Remains>, AccountAdminError> {
        let directory = Arc::clone(&self.directory);
        on_volume(&self.threads, move || Remains::list(&*directory.fs, directory.root())).await
    }

    /// Returns the number of directories that have to be watched.
    async fn note_leftovers(&self) -> Result<usize, AccountAdminError> {
        let transfers = self.list_transfers().await?;
        let remains = self.list_remains().await?;
        let directory = Arc::clone(&self.directory);
        let mut misplaced = self.threads.run_background(move || directory.misplaced_accounts()).await?;
        let count = transfers.len() + remains.len() + misplaced.len();

        misplaced.retain(|entry| self.is_move_overdue(entry));
        let misplaced = misplaced.first().and_then(|first| {
            let first_home = self.directory.absolute(&first.stored()?.home);
            Some(MisplacedHomes { count: misplaced.len(), first_user: first.user().clone(), first_home })
        });

        let late = transfers.into_iter().find(|transfer| transfer.age() > TRANSFER_AGE_MAX);
        *self.lifecycle.leftovers.lock() = Leftovers {
            late_transfer: late.map(|transfer| transfer.directory),
            unreadable: remains.into_iter().find(|one| !one.expires).map(|one| one.directory),
            misplaced,
        };
        Ok(count)
    }

    async fn expire_remains(&self, hold: Duration) -> Result<(), AccountAdminError> {
        let now = Duration::from_micros(time::trusted::limit(time::wall()).unix_us);
        let before = UNIX_EPOCH + now.saturating_sub(hold);

        let mut outcome = Ok(());
        for remains in self.list_remains().await? {
            let fs = Arc::clone(&self.directory.fs);
            let expired = self.threads.run_background(move || remains.expire(&fs, before)).await?;
            // Another node may be doing the same.
            if expired.as_ref().is_err_and(|error| !error.is_not_found()) {
                outcome = expired;
            }
        }
        Ok(outcome?)
    }
}
