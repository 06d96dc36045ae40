//! Watches what deletions and renames have left behind: expires what may go, and notes the rest for the verdict.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use auth::UserName;
use catalog::{Entry, Generation};

use super::{AccountAdminError, Lifecycle};
use crate::accounts::homes::directory::REFRESH;
use crate::accounts::homes::places::Place;
use crate::accounts::removal::aside::{Periods, Remains, RemainsKind};
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

const TRANSFER_AGE_MAX: Duration = Duration::from_secs(60);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);

/// The first directory of each kind that needs an operator.
#[derive(Clone, Default)]
pub struct Leftovers {
    pub late_transfer: Option<PathBuf>,
    pub unreadable: Option<PathBuf>,
    pub misplaced: Option<MisplacedAccounts>,
}

/// The accounts with a place that lies under a former name.
#[derive(Clone)]
pub struct MisplacedAccounts {
    pub count: usize,
    pub first_user: UserName,
    pub first_place: Place,
}

/// Changes with each rename and each move.
#[derive(PartialEq, Eq)]
pub(super) struct PlacementVersion {
    named_at_us: u64,
    generation: Generation,
    version: u32,
}

impl PlacementVersion {
    fn of(entry: &Entry) -> Self {
        let version = entry.stored().map_or(0, |placement| placement.version);
        Self { named_at_us: entry.record.named_at_us(), generation: entry.applied, version }
    }
}

/// Never returns. A deletion changes the catalog last, so empty directories are not polled.
pub(super) async fn run(lifecycle: &Lifecycle) {
    let mut changes = lifecycle.directory.catalog.changes();
    let periods = Periods {
        hold: lifecycle.registry.limits().hold,
        keep_deleted: lifecycle.registry.storage().keep_deleted,
    };
    let intervals = [periods.hold, periods.keep_deleted].into_iter().filter(|period| !period.is_zero());
    let interval = intervals.fold(EXPIRY_INTERVAL, Duration::min);

    let mut expired: Option<Instant> = None;
    loop {
        if expired.is_none_or(|expired| expired.elapsed() >= interval) {
            expired = Some(time::now());
            if let Err(error) = lifecycle.expire_remains(periods).await {
                tracing::warn!(%error, "cannot remove the expired remains of a deleted account; will retry");
            }
        }

        let pause = match lifecycle.note_leftovers().await {
            Ok(Watch::Nothing) => Duration::MAX,
            Ok(Watch::Expiry) => interval,
            Ok(Watch::Operator) | Err(_) => Duration::ZERO,
        };
        tokio::time::sleep(REFRESH).await;
        let _ = tokio::time::timeout(pause.saturating_sub(REFRESH), changes.changed()).await;
    }
}

/// What can change the leftovers without a change of the catalog.
enum Watch {
    Nothing,
    Expiry,
    Operator,
}

impl Lifecycle {
    async fn list_remains(&self) -> Result<Vec<Remains>, AccountAdminError> {
        let directory = Arc::clone(&self.directory);
        Ok(self
            .threads
            .run(Whose::Node, IoClass::Site, move || Remains::list(&*directory.fs, directory.root()))
            .await??)
    }

    /// The accounts with a place under a former name. One whose home cannot be read is left out.
    pub async fn misplaced_accounts(&self) -> Result<Vec<(Entry, Place)>, AccountAdminError> {
        let directory = Arc::clone(&self.directory);
        let mut renamed =
            self.threads.run(Whose::Node, IoClass::Background, move || directory.renamed_accounts()).await?;
        let in_place = &self.state.in_place;
        renamed.retain(|entry| in_place.lock().get(&entry.record.id()) != Some(&PlacementVersion::of(entry)));

        let mut misplaced = Vec::new();
        for entry in renamed {
            let directory = Arc::clone(&self.directory);
            let load = directory.load_of(&entry);
            let examined = entry.clone();
            match self
                .threads
                .run(Whose::Account(&load), IoClass::Background, move || directory.misplaced(&examined))
                .await
            {
                Ok(Ok(Some(place))) => misplaced.push((entry, place)),
                Ok(Ok(None)) => drop(in_place.lock().insert(entry.record.id(), PlacementVersion::of(&entry))),
                Ok(Err(_)) | Err(_) => {}
            }
        }
        Ok(misplaced)
    }

    async fn note_leftovers(&self) -> Result<Watch, AccountAdminError> {
        let transfers = self.list_transfers().await?;
        let remains = self.list_remains().await?;
        let mut misplaced = self.misplaced_accounts().await?;
        let unreadable = remains.iter().find(|one| one.kind == RemainsKind::Unreadable);
        let watch = if unreadable.is_some() || !transfers.is_empty() || !misplaced.is_empty() {
            Watch::Operator
        } else if remains.is_empty() {
            Watch::Nothing
        } else {
            Watch::Expiry
        };

        misplaced.retain(|(entry, _)| self.is_move_overdue(entry));
        let misplaced = misplaced.first().map(|(first, place)| MisplacedAccounts {
            count: misplaced.len(),
            first_user: first.user().clone(),
            first_place: place.clone(),
        });

        let late = transfers.into_iter().find(|transfer| transfer.age() > TRANSFER_AGE_MAX);
        *self.state.leftovers.lock() = Leftovers {
            late_transfer: late.map(|transfer| transfer.directory),
            unreadable: unreadable.map(|one| one.directory.clone()),
            misplaced,
        };
        Ok(watch)
    }

    async fn expire_remains(&self, periods: Periods) -> Result<(), AccountAdminError> {
        let now = UNIX_EPOCH + Duration::from_micros(time::trusted::limit(time::wall()).unix_us);

        let mut outcome = Ok(());
        for remains in self.list_remains().await? {
            let directory = Arc::clone(&self.directory);
            let registry = Arc::clone(&self.registry);
            let expire = move || -> nfs_compat::Result<()> {
                if remains.is_due(&directory, periods, now)? {
                    remains.destroy(&directory, registry.storage())?;
                }
                Ok(())
            };

            let expired = self.threads.run(Whose::Node, IoClass::Background, expire).await?;
            // Another node may be doing the same.
            if expired.as_ref().is_err_and(|error| !error.is_not_found()) {
                outcome = expired;
            }
        }
        Ok(outcome?)
    }
}
