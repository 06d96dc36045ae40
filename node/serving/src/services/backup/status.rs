//! How the site's backups have gone, for the schedule and the verdict.
//!
//! It is a JSON file on the mail volume, so that it outlasts a node and does not depend on the destination. A node
//! that cannot write the file goes by its own copy.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use config::Config;
use nfs_compat::{DiskFs, Fs};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use store::volume_io::NotRun;

use crate::services::Services;
use crate::volume::io_pool::{IoClass, Whose};

const FILE: &str = "backup-status";
const BYTES_MAX: u64 = 1 << 20;

/// Times are UNIX seconds.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupStatus {
    /// Counts the changes.
    version: u64,
    /// The values of `backup.to` that the site has written to.
    destinations: BTreeSet<String>,
    /// When a node first found a schedule.
    pub scheduled_since: Option<i64>,
    pub last_scheduled: Option<ScheduledRun>,
    /// The start of the last run that saved all accounts, apart from [`Self::failed_accounts`].
    pub covered_at: Option<i64>,
    pub failed_run: Option<String>,
    /// By account id.
    pub failed_accounts: BTreeMap<String, String>,
    /// The start of the last scheduled run whose prune succeeded.
    pub last_pruned_at: Option<i64>,
    pub failed_prune: Option<String>,
    /// It stays until a check finds none.
    pub damage: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct ScheduledRun {
    pub started_at: i64,
    pub ended_at: i64,
    pub failures_in_a_row: u32,
}

impl BackupStatus {
    pub fn has_used(&self, config: &Config) -> bool {
        address(config).is_some_and(|address| self.destinations.contains(&address))
    }
}

fn address(config: &Config) -> Option<String> {
    match config.backup.directory() {
        Some(path) => Some(std::path::absolute(path).ok()?.display().to_string()),
        None => config.backup.to.as_ref().map(ToString::to_string),
    }
}

pub struct StatusFile {
    directory: PathBuf,
    known: Mutex<BackupStatus>,
}

impl StatusFile {
    pub fn new(config: &Config) -> Self {
        Self { directory: config.mail.root.join(".roost"), known: Mutex::default() }
    }

    /// Reads the status, and writes it if `change` alters it. Blocking.
    pub fn update(&self, change: impl FnOnce(&mut BackupStatus)) -> BackupStatus {
        let fs = DiskFs::new();
        let path = self.directory.join(FILE);
        let mut known = self.known.lock();
        if let Ok(bytes) = fs.revalidate(&path).and_then(|()| fs.read(&path, BYTES_MAX))
            && let Ok(stored) = serde_json::from_slice::<BackupStatus>(&bytes)
            && stored.version >= known.version
        {
            *known = stored;
        }

        let before = known.clone();
        change(&mut known);
        if *known != before {
            known.version = known.version.saturating_add(1);
            let text = serde_json::json!(*known).to_string();
            if let Err(error) = nfs_compat::publish(&fs, &self.directory, FILE, text.as_bytes()) {
                tracing::warn!(%error, "cannot record the status of the backups; only this node knows it");
            }
        }
        known.clone()
    }
}

impl Services {
    /// The schedule begins with the site's first account.
    pub fn has_had_accounts(&self) -> bool {
        self.directory.catalog.read().entries().next().is_some()
    }

    pub async fn backup_status(&self) -> Result<BackupStatus, NotRun> {
        self.update_backup_status(|_| ()).await
    }

    pub async fn update_backup_status(
        &self,
        change: impl FnOnce(&mut BackupStatus) + Send + 'static,
    ) -> Result<BackupStatus, NotRun> {
        let file = Arc::clone(&self.backups.status);
        self.threads.run(Whose::Node, IoClass::Site, move || file.update(change)).await
    }

    pub async fn note_backup_destination(&self, config: &Config) -> Result<(), NotRun> {
        let address = address(config);
        self.update_backup_status(|status| status.destinations.extend(address)).await.map(drop)
    }
}
