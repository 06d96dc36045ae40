//! Removes the backups that `backup.keep` no longer covers. Each node prunes the accounts in its own buckets.

use std::ops::AddAssign;

use async_trait::async_trait;
use backup::{IfMissing, Keep, Pruned, Repository};
use futures::StreamExt as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::shares::{Buckets, Share, distribute};
use super::{ACCOUNTS_AT_ONCE, Failure, OutageGuard, Report, summary};
use crate::accounts::error::AccountError;
use crate::admin::{AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::time;

#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct Removed {
    pub removed_backups: u64,
    pub kept_backups: u64,
    /// The accounts whose backups all stay because of a legal hold.
    pub held_accounts: u64,
    pub removed_bytes: u64,
    /// The size of the packs that were rewritten. A later prune removes them.
    pub replaced_bytes: u64,
}

impl From<&Pruned> for Removed {
    fn from(pruned: &Pruned) -> Self {
        Self {
            removed_backups: pruned.removed_backups,
            kept_backups: pruned.kept_backups,
            held_accounts: pruned.is_held.into(),
            removed_bytes: pruned.removed_bytes,
            replaced_bytes: pruned.replaced_bytes,
        }
    }
}

impl AddAssign for Removed {
    fn add_assign(&mut self, other: Self) {
        self.removed_backups += other.removed_backups;
        self.kept_backups += other.kept_backups;
        self.held_accounts += other.held_accounts;
        self.removed_bytes += other.removed_bytes;
        self.replaced_bytes += other.replaced_bytes;
    }
}

#[derive(Serialize)]
pub struct PruneBackups;

#[async_trait]
impl SiteOperation for PruneBackups {
    type Reply = Report<Removed>;
    const COMMAND: &str = "backup prune";

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let services = &context.running.services;
        let repository = services.backups.open_for_writing(IfMissing::Fail).await?;
        let result = prune_on_all_nodes(context, &repository).await;

        let failure = match &result {
            Ok(report) => summary(&report.failures).map(|error| error.message),
            Err(error) => Some(error.to_string()),
        };
        services.update_backup_status(|status| status.failed_prune = failure).await?;
        result
    }
}

async fn prune_on_all_nodes(
    context: &AdminContext,
    repository: &Repository,
) -> Result<Report<Removed>, AdminError> {
    let backups = &context.running.services.backups;
    let accounts = backups.with(repository, Repository::accounts).await?;
    let ids = accounts.into_iter().map(|account| account.id).collect();
    let mut report = distribute(context, ids, |buckets| PruneShare { buckets }).await;

    let keep = keep(context);
    let now_us = time::trusted::limit(time::wall()).unix_us;
    let runs = backups.with(repository, move |repository| repository.prune_runs(keep, now_us)).await?;
    report.done += Removed::from(&runs);
    // No restore depends on a run file, and the next run replaces it.
    for problem in runs.problems {
        context.warn(problem).await?;
    }
    Ok(report)
}

#[derive(Serialize)]
pub struct PruneShare {
    pub buckets: Buckets,
}

#[async_trait]
impl SiteOperation for PruneShare {
    type Reply = Share<Removed>;
    const COMMAND: &str = "backup prune";

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let services = &context.running.services;
        let repository = &services.backups.open_for_writing(IfMissing::Fail).await?;
        services.complete_catalog().await.map_err(AdminError::try_again)?;
        let mut accounts = services.backups.with(repository, Repository::accounts).await?;
        accounts.retain(|account| self.buckets.contains(account.id));

        let total = accounts.len() as u64;
        let results = futures::stream::iter(accounts).map(|account| async move {
            if services.router.is_moving_or_remote(account.id) {
                return (account, Ok(None));
            }
            let pruned = services.prune_backups(repository, account, keep(context)).await;
            (account, pruned.map(Some).map_err(AdminError::from))
        });
        let mut results = results.buffer_unordered(ACCOUNTS_AT_ONCE);

        let mut share = Share::<Removed>::default();
        let mut outage = OutageGuard::default();
        let mut done = 0;
        while let Some((account, result)) = results.next().await {
            // On a full destination, a later account may free the space that rewriting a pack needs.
            outage.note(result.as_ref().err().filter(|error| error.kind != ErrorKind::CannotCreate))?;
            let failure = |error| Failure::of_account(context, account.id, error);
            match result {
                Ok(Some(pruned)) => {
                    share.report.done += Removed::from(&pruned);
                    share
                        .report
                        .failures
                        .extend(pruned.problems.into_iter().map(|problem| failure(problem.into())));
                }
                Ok(None) => share.postponed.push(failure(AdminError::try_again(AccountError::Moved))),
                Err(error) => share.report.failures.push(failure(error)),
            }
            done += 1;
            context.progress(done, total, "accounts", "pruning").await?;
        }
        Ok(share)
    }
}

fn keep(context: &AdminContext) -> Keep {
    let keep = &context.running.config.backup.keep;
    Keep { daily: keep.daily.into(), weekly: keep.weekly.into(), monthly: keep.monthly.into() }
}
