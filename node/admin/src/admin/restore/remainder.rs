//! Says where the mail is that `--mailbox` has not reached: in subfolders, or in an older backup.

use std::collections::BTreeMap;

use account::Snapshot;
use backup::{AccountKey, Repository};
use chrono::{DateTime, SecondsFormat};

use super::RestoreOptions;
use super::at_owner::AccountRestore;
use super::source::{blocking, repository};
use crate::admin::namespaces::elsewhere;
use crate::admin::{AdminError, ErrorKind};

/// The subfolders that a note names.
const NAMED_MAX: usize = 5;

impl AccountRestore<'_> {
    /// Reports each pattern that selects nothing, and fails if none selects anything.
    pub(super) async fn check_patterns(&mut self) -> Result<(), AdminError> {
        let mut problems = Vec::new();
        for pattern in self
            .options
            .mailbox
            .iter()
            .filter(|pattern| !self.options.has_match(&self.source.snapshot, pattern))
        {
            problems.push(format!("the backup has no mailbox {pattern}{}", self.hint(pattern).await?));
        }

        if !problems.is_empty() && problems.len() == self.options.mailbox.len() {
            return Err(AdminError::new(ErrorKind::NotFound, problems.join("\n")));
        }
        self.report.problems.extend(problems);
        Ok(())
    }

    async fn hint(&self, pattern: &str) -> Result<String, AdminError> {
        if let Some(other) = self.one.other_account(pattern)? {
            return Ok(format!(": {}", elsewhere(pattern, &other)));
        }

        let below = format!("{}/*", pattern.trim_end_matches('/'));
        if RestoreOptions::default().has_match(&self.source.snapshot, &below) {
            return Ok(format!(", only mailboxes below it: use --mailbox '{below}'"));
        }

        let repository = repository(self.context).await?;
        let account = self.source.account;
        let before_us = self.source.summary.id.time_us;
        let pattern = pattern.to_owned();
        let options = self.options.clone();
        let is_wanted = move |saved: &Snapshot| options.has_match(saved, &pattern);
        let found =
            blocking(self.context, move || newest_with(&repository, account, before_us, &is_wanted)).await?;

        // Two backups can be from the same second.
        let time = found.and_then(|time_us| DateTime::from_timestamp_micros(time_us.cast_signed()));
        let time = time.map(|time| time.to_rfc3339_opts(SecondsFormat::Millis, true));
        Ok(time.map_or(", nor has an older one".to_owned(), |time| {
            format!(", but an older one has: use --at {time}")
        }))
    }
}

impl RestoreOptions {
    fn has_match(&self, saved: &Snapshot, pattern: &str) -> bool {
        saved.mailboxes.views().any(|(name, _)| self.matches(pattern, name))
    }
}

/// The time of the newest sound backup before `before_us` that is wanted. Blocking.
fn newest_with(
    repository: &Repository,
    account: AccountKey,
    mut before_us: u64,
    is_wanted: &dyn Fn(&Snapshot) -> bool,
) -> Result<Option<u64>, AdminError> {
    while let Some(at_us) = before_us.checked_sub(1) {
        let backup = match repository.choose(account, Some(at_us)) {
            // The older backups have a key that was replaced.
            Err(backup::Error::NoKey(_)) => None,
            chosen => chosen?.backup,
        };
        let Some(backup) = backup else { break };

        before_us = backup.summary.id.time_us;
        if is_wanted(&account::inspect::saved::snapshot(&backup.state)) {
            return Ok(Some(before_us));
        }
    }
    Ok(None)
}

/// One note for each selected mailbox that has any of these below it.
pub(super) fn subfolder_notes<'a>(
    options: &RestoreOptions,
    left_out: impl Iterator<Item = &'a str>,
) -> Vec<String> {
    let mut by_parent: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for name in left_out {
        if let Some(parent) = options.selected_parent(name) {
            by_parent.entry(parent).or_default().push(name);
        }
    }

    let note = |(parent, names): (String, Vec<&str>)| {
        let named = names[..names.len().min(NAMED_MAX)].join(", ");
        let more = if names.len() > NAMED_MAX { " and more" } else { "" };
        let advice =
            if options.exact { String::new() } else { format!(" For these, add --mailbox '{parent}/*'") };
        format!("not restored: {named}{more}.{advice}")
    };
    by_parent.into_iter().map(note).collect()
}
