//! Reads and verifies all backups. Damage stays in the verdict until a later check finds none.

use async_trait::async_trait;
use backup::{Checked, Error, IfMissing, Repository};
use futures::StreamExt as _;
use schemars::JsonSchema;
use serde::Serialize;

use super::{ACCOUNTS_AT_ONCE, Failure, OutageGuard, Report, summary};
use crate::admin::{AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::services::backup::BackupError;

#[derive(Serialize)]
pub struct CheckBackups;

#[derive(Default, Serialize, JsonSchema)]
pub struct Verified {
    pub accounts: u64,
    pub backups: u64,
    pub files: u64,
    pub bytes: u64,
    /// Unreadable files that no backup needs any more.
    pub replaced_files: u64,
}

impl Verified {
    /// Returns the problems.
    fn add(&mut self, checked: Checked) -> Vec<AdminError> {
        self.backups += checked.backups;
        self.files += checked.files;
        self.bytes += checked.bytes;
        self.replaced_files += checked.replaced.len() as u64;

        let mut problems: Vec<AdminError> = checked.problems.into_iter().map(AdminError::from).collect();
        if let Some(newest) = checked.lost.iter().map(|lost| lost.backup).max() {
            let count = checked.lost.len();
            let time = super::list::time_text(newest.time_us);
            let why = format!("the backups up to {time} have lost {count} of their messages");
            problems.push(AdminError::new(ErrorKind::Data, why));
        }
        problems
    }
}

#[async_trait]
impl SiteOperation for CheckBackups {
    type Reply = Report<Verified>;
    const COMMAND: &str = "backup check";

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let services = &context.running.services;
        // Writing lets the check ask the next backup for repairs.
        let repository = match services.backups.open_for_writing(IfMissing::Fail).await {
            Err(BackupError::Repository(error)) if !matches!(error, Error::Destination(_)) => {
                services.backups.open().await?
            }
            Err(BackupError::Unclaimed) => services.backups.open().await?,
            opened => opened?,
        };

        let mut report = Report::default();
        if let Err(error) = check_all(context, &repository, &mut report).await {
            report.failures.push(Failure::general(error));
        }

        let problem = summary(&report.failures);
        if problem.as_ref().is_none_or(|problem| problem.kind == ErrorKind::Data) {
            services
                .update_backup_status(|status| status.damage = problem.map(|error| error.message))
                .await?;
        }
        Ok(report)
    }
}

async fn check_all(
    context: &AdminContext,
    repository: &Repository,
    report: &mut Report<Verified>,
) -> Result<(), AdminError> {
    let backups = &context.running.services.backups;
    let runs = backups.with(repository, Repository::check_runs).await?;
    report.failures.extend(report.done.add(runs).into_iter().map(Failure::general));

    let accounts = backups.with(repository, Repository::accounts).await?;
    let total = accounts.len() as u64;
    let results = futures::stream::iter(accounts).map(|account| async move {
        let checked = backups.with(repository, move |repository| repository.check(account)).await;
        (account, checked.map_err(AdminError::from))
    });
    let mut results = results.buffer_unordered(ACCOUNTS_AT_ONCE);

    let mut outage = OutageGuard::default();
    while let Some((account, checked)) = results.next().await {
        outage.note(checked.as_ref().err())?;
        for problem in checked.map_or_else(|error| vec![error], |checked| report.done.add(checked)) {
            report.failures.push(Failure::of_account(context, account.id, problem));
        }
        report.done.accounts += 1;
        context.progress(report.done.accounts, total, "accounts", "checking").await?;
    }
    Ok(())
}
