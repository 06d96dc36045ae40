//! Watches what deletions and renames have left behind: expires what may go, and notes the rest for the verdict.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::Context as _;
use async_trait::async_trait;
use auth::UserName;
use catalog::{Entry, Generation};
use jobs::{Job, Next, Trigger};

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

pub(super) struct WatchLeftovers {
    lifecycle: Lifecycle,
    periods: Periods,
    expiry_interval: Duration,
    /// The last time that all remains which were due have been removed.
    expired_at: Option<Instant>,
}

impl WatchLeftovers {
    pub(super) fn new(lifecycle: Lifecycle) -> Self {
        let periods = Periods::of(lifecycle.registry.context());
        let intervals = [periods.hold, periods.keep_deleted].into_iter().filter(|period| !period.is_zero());
        let expiry_interval = intervals.fold(EXPIRY_INTERVAL, Duration::min);
        Self { lifecycle, periods, expiry_interval, expired_at: None }
    }

    async fn expire_if_due(&mut self) -> Result<(), AccountAdminError> {
        let now = time::now();
        if self.expired_at.is_none_or(|at| now.duration_since(at) >= self.expiry_interval) {
            self.lifecycle.expire_remains(self.periods).await?;
            self.expired_at = Some(now);
        }
        Ok(())
    }
}

#[async_trait]
impl Job for WatchLeftovers {
    fn name(&self) -> String {
        "clear up after deletions and renames".into()
    }

    /// A deletion changes the catalog last, so empty directories are not polled.
    fn trigger(&self) -> Trigger {
        Trigger::on(self.lifecycle.directory.catalog.changes()).with_rest(REFRESH)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let expired = self.expire_if_due().await;
        let watch = self.lifecycle.note_leftovers().await?;
        expired.context("the expired remains of a deleted account are still there")?;

        Ok(match watch {
            Watch::Nothing => Next::OnTrigger,
            Watch::Expiry => Next::After(self.expiry_interval.max(REFRESH)),
            Watch::Operator => Next::After(REFRESH),
        })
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
