//! What a restore has done, or would do, and what it had to leave out.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::admin::{AdminError, ErrorKind};
use crate::time::format::rfc3339;

#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct RestoreReport {
    pub(crate) dry_run: bool,
    pub(crate) accounts: Vec<AccountRestored>,
    /// The accounts that have failed, and damage to the catalog.
    pub(crate) problems: Vec<String>,
    /// What else the operator should know, such as accounts that had nothing to restore.
    pub(crate) notes: Vec<String>,
    /// How the first account has failed.
    #[serde(skip)]
    pub(super) failure: Option<ErrorKind>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct AccountRestored {
    pub(crate) user: String,
    /// The time of the backup, in UNIX microseconds. Null for a copy of a home.
    pub(crate) backup_us: Option<u64>,
    /// True if the account has returned with its UIDs and settings.
    pub(crate) whole: bool,
    /// The messages that have returned.
    pub(crate) messages: u64,
    /// The mailboxes that have returned.
    pub(crate) mailboxes: u64,
    /// The messages that were added under new UIDs, by mailbox.
    pub(crate) added: BTreeMap<String, u64>,
    /// The messages whose lost or damaged bodies were replaced.
    pub(crate) refilled: u64,
    /// The messages that are in other mailboxes now, and stay there.
    pub(crate) elsewhere: u64,
    /// The Sieve scripts that were added.
    pub(crate) scripts: Vec<String>,
    /// What could not be restored.
    pub(crate) problems: Vec<String>,
}

impl RestoreReport {
    /// Fails with all problems, one on each line, unless everything was restored.
    pub(crate) fn check(&self) -> Result<(), AdminError> {
        let mut problems = self.problems.clone();
        for account in &self.accounts {
            problems.extend(account.problems.iter().map(|problem| format!("{}: {problem}", account.user)));
        }

        if !problems.is_empty() {
            let message = format!("the restore is incomplete:\n{}", problems.join("\n"));
            return Err(AdminError::new(self.failure.unwrap_or(ErrorKind::Data), message));
        }
        if self.accounts.is_empty() {
            return Err(AdminError::new(ErrorKind::NotFound, "no account has a backup that matches"));
        }
        Ok(())
    }
}

impl AccountRestored {
    /// A manifest that has vanished leaves no trace, except in a run file.
    pub(super) fn expect_backup_of(&mut self, time_us: u64) {
        if self.problems.is_empty() && self.backup_us < Some(time_us) {
            self.problems
                .push(format!("the backup of {} is missing; an older one is used", time_text(time_us)));
        }
    }
}

pub(crate) fn time_text(time_us: u64) -> String {
    rfc3339((time_us / 1_000_000).cast_signed())
}
