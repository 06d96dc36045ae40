//! Backs up the site every `backup.every`, and prunes the backups daily.
//!
//! The site's leader starts the runs. A run is recorded only when it ends, so one that a stop or a crash has cut short
//! is due again at once. Two runs that overlap after a change of leader are harmless.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jobs::{Job, Next, Trigger};

use super::Report;
use super::create::BackUpSite;
use super::prune::PruneBackups;
use crate::admin::{AdminContext, AdminError, ErrorKind, SiteOperation as _};
use crate::context::NodeContext;
use crate::services::backup::status::ScheduledRun;
use crate::time;

const POLL: Duration = Duration::from_secs(1);
/// The longest time for which the leader does not read the status.
const SLEEP_MAX_S: i64 = 30;
/// The wait after a failure. It doubles with each further one, up to `backup.every`.
const RETRY_S: i64 = 10;
/// A prune reads the files of every account, and backups expire by the day.
const PRUNE_EVERY_S: u64 = 23 * 3600;

pub struct BackupSchedule {
    pub node: Arc<NodeContext>,
    pub every: Duration,
}

#[async_trait]
impl Job for BackupSchedule {
    fn name(&self) -> String {
        "keep the schedule of the backups".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(POLL).first_after(POLL)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        Ok(run_if_due(&self.node, self.every.as_secs().cast_signed()).await?)
    }
}

async fn run_if_due(running: &Arc<NodeContext>, every_s: i64) -> Result<Next, AdminError> {
    if !running.locking.voter().is_leader() || running.replicator.check_first_catalogs().is_err() {
        return Ok(Next::OnTrigger);
    }

    // A replacement site may still lack its keys, its backup volume or its claim.
    if !running.services.has_had_accounts() || running.services.backups.is_unclaimed() {
        return Ok(Next::OnTrigger);
    }

    let status = running.services.backup_status().await?;
    // A new destination does not wait for the interval.
    let last =
        status.last_scheduled.filter(|last| last.failures_in_a_row > 0 || status.has_used(&running.config));
    let started_at = time::unix_s();
    let wait_s = last.map_or(0, |last| seconds_until_due(last, every_s, started_at));
    if wait_s > 0 {
        return Ok(Next::After(Duration::from_secs(wait_s.min(SLEEP_MAX_S).cast_unsigned())));
    }

    let context = &AdminContext::in_process(Arc::clone(running));
    let saved = BackUpSite { force: false }.run(context).await.and_then(Report::into_result);
    let is_full = saved.as_ref().is_err_and(|error| error.kind == ErrorKind::CannotCreate);
    if is_full || status.last_pruned_at.is_none_or(|at| started_at.abs_diff(at) >= PRUNE_EVERY_S) {
        prune(context, started_at).await?;
    }

    let failures_before = last.map_or(0, |last| last.failures_in_a_row);
    let failures_in_a_row = if saved.is_ok() { 0 } else { failures_before.saturating_add(1) };
    let run = ScheduledRun { started_at, ended_at: time::unix_s(), failures_in_a_row };
    running.services.update_backup_status(move |status| status.last_scheduled = Some(run)).await?;
    Ok(Next::OnTrigger)
}

async fn prune(context: &AdminContext, now: i64) -> Result<(), AdminError> {
    match PruneBackups.run(context).await.and_then(Report::into_result) {
        Ok(removed) => {
            tracing::info!(removed.removed_backups, removed.removed_bytes, "pruned the backups");
            context
                .running
                .services
                .update_backup_status(move |status| status.last_pruned_at = Some(now))
                .await?;
        }
        Err(error) => tracing::error!(%error, "cannot prune the backups; will retry after the next backup"),
    }
    Ok(())
}

fn seconds_until_due(last: ScheduledRun, every_s: i64, now: i64) -> i64 {
    // The clock has been set back.
    if now < last.started_at {
        return 0;
    }

    let mut due = last.started_at.saturating_add(every_s);
    if let Some(doublings) = last.failures_in_a_row.checked_sub(1) {
        due = due.min(last.ended_at.saturating_add(RETRY_S << doublings.min(32)));
    }
    due.saturating_sub(now)
}
