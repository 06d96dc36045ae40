//! Backs up one account or the whole site, and records the result for the verdict.
//!
//! Invariant: a backup never opens an account of which this site has no files, because that would create it.

use std::ops::AddAssign;
use std::sync::Arc;

use account::Refused;
use async_trait::async_trait;
use auth::UserRecord;
use backup::{AccountKey, IfDiverged, IfMissing, Repository};
use catalog::Entry;
use model::user::account_id;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::run::BackUpShare;
use super::shares::distribute;
use super::{Failure, Report, summary};
use crate::accounts::error::AccountError;
use crate::admin::users::TargetUser;
use crate::admin::{AccountOperation, AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::services::backup::BackupError;
use crate::services::backup::mark::MarkReader;
use crate::services::backup::save::{AccountSaver, Coverage, SavedAccount};
use crate::services::backup::status::BackupStatus;
use crate::settings::saved::SavedSettings;
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

/// With more failures, the status has only their summary.
const FAILED_ACCOUNTS_MAX: usize = 20;

#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct Created {
    /// The accounts that got a new, complete backup.
    pub saved: u64,
    /// The accounts whose last backup is still current.
    pub unchanged: u64,
    /// The accounts that had to be read.
    pub opened: u64,
    pub written_bodies: u64,
    pub written_bytes: u64,
}

impl Created {
    pub(super) fn of(SavedAccount { saved, coverage, .. }: &SavedAccount) -> Self {
        let is_whole = matches!(coverage, Coverage::Whole { .. });
        Self {
            saved: (is_whole && saved.is_new).into(),
            unchanged: (is_whole && !saved.is_new).into(),
            opened: 1,
            written_bodies: saved.written_bodies,
            written_bytes: saved.written_bytes,
        }
    }
}

impl AddAssign for Created {
    fn add_assign(&mut self, other: Self) {
        self.saved += other.saved;
        self.unchanged += other.unchanged;
        self.opened += other.opened;
        self.written_bodies += other.written_bodies;
        self.written_bytes += other.written_bytes;
    }
}

#[derive(Serialize)]
pub struct BackUpAccount {
    pub force: bool,
}

#[async_trait]
impl AccountOperation for BackUpAccount {
    type Reply = Created;
    const COMMAND: &str = "backup create";

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        context.running.config.backup.to.as_ref().ok_or(BackupError::NotConfigured)?;
        let user = &user.record;
        let attempted = match open_destination(context, IfMissing::Fail).await {
            Ok(repository) => attempt(context, &saver(context, repository, self.force), user).await,
            Err(error) => Err(error),
        };

        let result = match attempted {
            Ok(Attempt::NoAccount) => {
                return Err(AdminError::new(
                    ErrorKind::NoUser,
                    format!("{} has no account at this site", user.user),
                ));
            }
            Ok(Attempt::Forwarded(created)) => Ok(created),
            Ok(Attempt::Saved(saved)) => coverage_error(&saved.coverage).map_or(Ok(Created::of(&saved)), Err),
            Ok(Attempt::Postponed(error)) | Err(error) => Err(error),
        };
        let result = result.map_err(|error| error.for_user(user.user.as_str()));

        let id = account_id(&user.account).to_string();
        let failure = result.as_ref().err().map(ToString::to_string);
        let record = move |status: &mut BackupStatus| {
            status.failed_accounts.remove(&id);
            if status.failed_accounts.len() < FAILED_ACCOUNTS_MAX {
                status.failed_accounts.extend(failure.map(|why| (id, why)));
            } else if failure.is_some() {
                status.failed_run = failure;
            }
        };
        context.running.services.update_backup_status(record).await?;
        result
    }
}

#[derive(Serialize)]
pub struct BackUpSite {
    pub force: bool,
}

#[async_trait]
impl SiteOperation for BackUpSite {
    type Reply = Report<Created>;
    const COMMAND: &str = "backup create --all";

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        context.running.config.backup.to.as_ref().ok_or(BackupError::NotConfigured)?;
        let started_at = time::unix_s();
        let report = self.run_on_all_nodes(context).await.unwrap_or_else(|error| Report {
            done: Created::default(),
            failures: vec![Failure::general(error)],
        });

        let Created { saved, unchanged, written_bytes, .. } = report.done;
        match summary(&report.failures) {
            None => tracing::info!(saved, unchanged, written_bytes, "backup finished"),
            Some(error) => {
                tracing::error!(saved, unchanged, %error, "the backup is incomplete; earlier backups stay")
            }
        }

        let failures = report.failures.clone();
        context
            .running
            .services
            .update_backup_status(move |status| record_run(status, started_at, &failures))
            .await?;
        Ok(report)
    }
}

impl BackUpSite {
    async fn run_on_all_nodes(&self, context: &AdminContext) -> Result<Report<Created>, AdminError> {
        let services = &context.running.services;
        let force = self.force;
        let repository =
            open_destination(context, if force { IfMissing::Create } else { IfMissing::Fail }).await?;
        services.complete_catalog().await.map_err(AdminError::try_again)?;

        let listing = context.listing("", None).await;
        let accounts = listing.users.into_iter().map(|listed| account_id(&listed.account)).collect();
        let Report { done, mut failures } =
            distribute(context, accounts, |buckets| BackUpShare { buckets, force }).await;
        failures.extend(listing.failure.map(Failure::general).filter(|failure| !failures.contains(failure)));

        failures.extend(save_settings(context, &repository).await.err().map(Failure::general));

        if done.written_us.len() > 1 {
            let visible = services.backups.with(&repository, Repository::last_runs).await?;
            for (node, time_us) in done.written_us {
                if !visible.iter().any(|run| run.node == node && run.time_us >= time_us) {
                    let why = format!(
                        "this node cannot read what node {node} has written: all nodes need the same directory \
                         or bucket as backup.to, and the same keys"
                    );
                    failures.push(Failure::general(AdminError::new(ErrorKind::Config, why)));
                }
            }
        }
        Ok(Report { done: done.created, failures })
    }
}

async fn save_settings(context: &AdminContext, repository: &Repository) -> Result<(), AdminError> {
    let Some(file) = context.running.settings.file.lock().clone() else { return Ok(()) };
    let backups = &context.running.services.backups;

    let saved = backups.run(move || SavedSettings::of(&file)).await?;
    let saved = saved.map_err(|errors| AdminError::new(ErrorKind::Config, errors.join("; ")))?;
    let json = serde_json::to_vec_pretty(&saved).map_err(AdminError::internal)?;
    Ok(backups.with(repository, move |repository| repository.write_settings(json, time::unix_us())).await?)
}

fn record_run(status: &mut BackupStatus, started_at: i64, failures: &[Failure]) {
    status.failed_accounts.clear();
    if failures.len() > FAILED_ACCOUNTS_MAX || failures.iter().any(|failure| failure.account.is_none()) {
        status.failed_run = summary(failures).map(|error| error.message);
        return;
    }

    status.failed_run = None;
    status.covered_at = Some(started_at);
    status
        .failed_accounts
        .extend(failures.iter().filter_map(|failure| Some((failure.account.clone()?, failure.to_string()))));
}

/// `if_emptied` applies to a destination that the site has used before.
async fn open_destination(context: &AdminContext, if_emptied: IfMissing) -> Result<Repository, AdminError> {
    let services = &context.running.services;
    let config = &context.running.config;
    let has_used = services.backup_status().await?.has_used(config);

    match services.backups.open_for_writing(if has_used { if_emptied } else { IfMissing::Create }).await {
        Ok(repository) => {
            services.note_backup_destination(config).await?;
            Ok(repository)
        }
        Err(BackupError::Repository(error @ backup::Error::NoMarker(_))) => Err(AdminError::new(
            ErrorKind::Disk,
            format!("{error}, or start anew with `roost backup create -A --force`"),
        )),
        Err(error) => Err(error.into()),
    }
}

pub(super) fn saver(context: &AdminContext, repository: Repository, force: bool) -> AccountSaver {
    let running = &context.running;
    let marks = MarkReader {
        services: Arc::clone(&running.services),
        locking: running.locking.clone(),
        location: running.config.mail.location.clone(),
    };
    AccountSaver { marks, repository, if_diverged: if force { IfDiverged::Save } else { IfDiverged::Fail } }
}

pub(super) enum Attempt {
    Saved(Box<SavedAccount>),
    /// The owner of an alias's account has saved it.
    Forwarded(Created),
    NoAccount,
    Postponed(AdminError),
}

pub(super) async fn attempt(
    context: &AdminContext,
    saver: &AccountSaver,
    user: &UserRecord,
) -> Result<Attempt, AdminError> {
    let services = &context.running.services;
    let entry = services.directory.catalog.read().entry(&user.account);
    let id = entry.record.id();
    if services.router.is_moving_or_remote(id) {
        return Ok(Attempt::Postponed(AdminError::try_again(AccountError::Moved)));
    }
    if !context.has_account(user).await? {
        return Ok(Attempt::NoAccount);
    }

    if entry.record.exists() && !has_begun_here(context, &entry).await? {
        if !is_expected(context, saver, &entry).await? {
            return Ok(Attempt::NoAccount);
        }
        let why = "this site does not have the account yet: let it arrive from a peer site, or restore it";
        return Ok(Attempt::Postponed(AdminError::try_again(why)));
    }

    match saver.save(user, entry.record.generation()).await {
        Ok(saved) => {
            context.running.metrics.backup.written_bytes.inc_by(saved.saved.written_bytes);
            Ok(Attempt::Saved(Box::new(saved)))
        }
        Err(error) => {
            let has_changed = services.directory.catalog.read().entry(&user.account).record != entry.record;
            if has_changed || services.router.is_moving_or_remote(id) || is_passing(&error) {
                return Ok(Attempt::Postponed(error.into()));
            }
            Err(error.into())
        }
    }
}

/// Whether an account that this site lacks has mail elsewhere. A login that is interrupted can leave one that never will.
async fn is_expected(
    context: &AdminContext,
    saver: &AccountSaver,
    entry: &Entry,
) -> Result<bool, AdminError> {
    let running = &context.running;
    let names = running.services.directory.catalog.read().names_of(entry);
    if running.replicator.is_refilling() && running.replicator.replicates(&names) {
        return Ok(true);
    }

    let account = AccountKey::of(entry);
    let backups = running
        .services
        .backups
        .with(&saver.repository, move |repository| repository.backups(account))
        .await?;
    Ok(!backups.is_empty())
}

/// Whether this site has ever committed anything to the account.
async fn has_begun_here(context: &AdminContext, entry: &Entry) -> Result<bool, AdminError> {
    let services = &context.running.services;
    if entry.is_deletion_pending() {
        return Ok(false);
    }
    if services.registry.has_witness(entry.record.id()).await.map_err(AdminError::try_again)? {
        return Ok(true);
    }

    let Some(placement) = entry.stored() else { return Ok(false) };
    let directory = Arc::clone(&services.directory);
    let home = directory.absolute(&placement.home);
    let load = directory.load_of(entry);
    let journal = services
        .threads
        .run(Whose::Account(&load), IoClass::Background, move || directory.journal_in(&home))
        .await?;
    Ok(journal.map_err(AdminError::try_again)?.is_some())
}

fn is_passing(error: &BackupError) -> bool {
    matches!(
        error,
        BackupError::Repository(backup::Error::Interrupted(_))
            | BackupError::Account(
                AccountError::Moving
                    | AccountError::Stopping
                    | AccountError::Closed
                    | AccountError::Renamed
                    | AccountError::Refused(Refused::NotOwner | Refused::NoMajority | Refused::Unknown)
            )
    )
}

pub(super) fn coverage_error(coverage: &Coverage) -> Option<AdminError> {
    match coverage {
        Coverage::Whole { .. } => None,
        Coverage::Arriving(count) => Some(AdminError::try_again(format!(
            "the backup lacks {count} of the messages, which have yet to arrive here"
        ))),
        Coverage::Partial { why } => {
            Some(AdminError::new(ErrorKind::Data, format!("{why}; see `roost verify`")))
        }
    }
}
