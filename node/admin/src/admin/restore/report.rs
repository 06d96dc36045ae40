//! What a restore has done, or would do, and what it had to leave out.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::admin::{AdminError, ErrorKind};
use crate::time::format::rfc3339;

#[derive(Default, Serialize, JsonSchema)]
pub struct RestoreReport {
    pub dry_run: bool,
    pub accounts: Vec<AccountRestored>,
    /// The accounts that have failed, and damage to the catalog.
    pub problems: Vec<String>,
    /// What else the operator should know, such as accounts that had nothing to restore.
    pub notes: Vec<String>,
    /// How the first account has failed.
    #[serde(skip)]
    pub(super) failure: Option<ErrorKind>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct AccountRestored {
    pub user: String,
    /// The time of the backup, in UNIX microseconds. Null for a copy of a home.
    pub backup_us: Option<u64>,
    /// True if the account has returned with its UIDs and settings.
    pub whole: bool,
    /// The messages that have returned.
    pub messages: u64,
    /// The mailboxes that have returned.
    pub mailboxes: u64,
    /// The messages that were added under new UIDs, by mailbox.
    pub added: BTreeMap<String, u64>,
    /// The messages whose lost or damaged bodies were replaced.
    pub refilled: u64,
    /// The messages that are in other mailboxes now, and stay there.
    pub elsewhere: u64,
    /// The Sieve scripts that were added.
    pub scripts: Vec<String>,
    /// What could not be restored.
    pub problems: Vec<String>,
    /// What else the backup has that the operator may want.
    #[serde(default)]
    pub notes: Vec<String>,
}

impl RestoreReport {
    /// Fails with all problems, one on each line, unless everything was restored.
    pub fn check(&self) -> Result<(), AdminError> {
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

pub fn time_text(time_us: u64) -> String {
    rfc3339((time_us / 1_000_000).cast_signed())
}
