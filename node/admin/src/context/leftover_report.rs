//! The findings about what an operation has left: mail that nothing proves to be spare, and accounts that wait for
//! the rest of a restore.

use std::sync::Arc;
use std::time::Duration;

use super::NodeContext;
use super::verdict::{HealthFinding, HealthLevel};
use crate::accounts::homes::directory::AccountDirectory;
use crate::accounts::removal::unproven::UnprovenMail;
use crate::volume::io_pool::{IoClass, Whose};

/// The directories that are named one by one.
const NAMED_MAX: usize = 20;

impl NodeContext {
    /// Waits at most `wait`. The volume's monitor reports a volume that fails or hangs.
    pub(super) async fn leftover_findings(&self, wait: Duration) -> Vec<HealthFinding> {
        let directory = Arc::clone(&self.services.directory);
        let read = self.services.threads.run(Whose::Node, IoClass::Site, move || {
            let unproven = directory.unproven_mail().unwrap_or_default();
            let mut findings: Vec<_> = unproven.iter().take(NAMED_MAX).map(unproven_finding).collect();
            findings.extend(restore_finding(&directory));
            findings
        });
        tokio::time::timeout(wait, read).await.ok().and_then(Result::ok).unwrap_or_default()
    }
}

fn unproven_finding(UnprovenMail { directory, user, example }: &UnprovenMail) -> HealthFinding {
    let directory = directory.display();
    HealthFinding::new(
        HealthLevel::Degraded,
        format!(
            "a move or deletion of {user} has left {directory}, which may have the only copy of {}",
            example.display()
        ),
        &format!("Save the mail that its account lacks, and remove {directory}."),
    )
}

/// Blocking.
fn restore_finding(directory: &AccountDirectory) -> Option<HealthFinding> {
    let waiting = directory.awaiting_restore().ok()?;
    let first = directory.holder_name(waiting.first()?.id);
    let others =
        if waiting.len() > 1 { format!(", as do {} more", waiting.len() - 1) } else { String::new() };

    Some(HealthFinding::new(
        HealthLevel::Degraded,
        format!("account {first} waits for the end of its restore, and its mail is deferred{others}"),
        "If `roost restore` or `roost account undelete` was interrupted, repeat it.",
    ))
}
