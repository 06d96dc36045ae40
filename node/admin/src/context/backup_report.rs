//! What the status of the backups means for the verdict and the metrics. It never touches the destination.

use std::time::Duration;

use super::NodeContext;
use super::verdict::{HealthFinding, HealthLevel, since};
use crate::services::backup::status::BackupStatus;
use crate::time;

/// A backup is late after two intervals and this much more.
const GRACE_S: u64 = 60;

impl NodeContext {
    /// Also updates the metrics.
    pub(super) async fn backup_findings(&self, wait: Duration) -> Vec<HealthFinding> {
        let every = self.config.backup.every.filter(|_| self.services.has_had_accounts());
        if self.config.backup.to.is_none() || self.claim.is_copy() {
            return Vec::new();
        }

        let now = time::unix_s();
        let status = self.services.update_backup_status(move |status| {
            if every.is_some() && status.covered_at.is_none() {
                status.scheduled_since.get_or_insert(now);
            }
        });
        // The volume's monitor reports a volume that hangs.
        let Ok(Ok(status)) = tokio::time::timeout(wait, status).await else { return Vec::new() };

        let metrics = &self.metrics.backup;
        metrics.covered_at.set(status.covered_at.unwrap_or(0));
        let mut findings = Vec::new();
        for (kind, finding) in [
            ("damaged", damage(&status)),
            ("failed", failure(&status)),
            ("late", every.and_then(|every| lateness(&status, every, now))),
            ("unpruned", prune_failure(&status)),
        ] {
            metrics.problem.get_or_create(&[("kind", kind)]).set(finding.is_some().into());
            findings.extend(finding);
        }
        findings
    }
}

fn degraded(reason: String, next_step: &str) -> HealthFinding {
    HealthFinding::new(HealthLevel::Degraded, reason, next_step)
}

fn damage(status: &BackupStatus) -> Option<HealthFinding> {
    Some(degraded(
        format!("the backups are damaged: {}", status.damage.as_ref()?),
        "Run `roost backup create -A`, which saves the mail again, and then `roost backup check`.",
    ))
}

fn failure(status: &BackupStatus) -> Option<HealthFinding> {
    let why = status.failed_run.as_ref().or(status.failed_accounts.values().next())?;
    Some(degraded(
        format!("the last backup failed: {why}"),
        "Remove the cause, and run `roost backup create -A`.",
    ))
}

fn lateness(status: &BackupStatus, every: Duration, now: i64) -> Option<HealthFinding> {
    let last = status.covered_at.or(status.scheduled_since)?;
    if now <= last.saturating_add_unsigned(2 * every.as_secs() + GRACE_S) {
        return None;
    }
    Some(degraded(
        format!("the backup is late: the site has not been saved {}", since(last)),
        "Check that backup.to answers, and that a run takes less than backup.every.",
    ))
}

fn prune_failure(status: &BackupStatus) -> Option<HealthFinding> {
    Some(degraded(
        format!("the backups could not be pruned: {}", status.failed_prune.as_ref()?),
        "Remove the cause, and run `roost backup prune`.",
    ))
}
