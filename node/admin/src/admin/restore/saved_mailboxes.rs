//! Lists the mailboxes in a backup, so that a person can choose one to restore.

use schemars::JsonSchema;
use serde::Serialize;

use super::selection::lineage;
use super::{RestoreOptions, source};
use crate::admin::moment::Moment;
use crate::admin::{AdminContext, AdminError, ErrorKind};

#[derive(Serialize, JsonSchema)]
pub struct SavedMailbox {
    pub name: String,
    pub messages: u32,
}

/// Reads the newest backup of the user's present account that is not later than `at`.
pub async fn list(
    context: &AdminContext,
    user: &str,
    at: Option<Moment>,
) -> Result<Vec<SavedMailbox>, AdminError> {
    let record = context.find_user(user).await?;
    let entry = context.running.services.directory.catalog.read().entry(&record.account);
    let repository = source::repository(context).await?;
    let at_us = RestoreOptions { at, ..RestoreOptions::default() }.at_us();

    source::blocking(context, move || {
        for account in lineage(&entry.record) {
            if repository
                .backups(account)?
                .iter()
                .any(|backup| at_us.is_none_or(|at_us| backup.time_us <= at_us))
            {
                let backup = source::choose(&repository, account, at_us, &mut Vec::new())?;
                let saved = account::inspect::saved::snapshot(&backup.state);
                let views = saved.mailboxes.views();
                return Ok(views
                    .map(|(name, view)| SavedMailbox { name: name.to_string(), messages: view.len() })
                    .collect());
            }
        }
        Err(AdminError::new(ErrorKind::NotFound, format!("there is no such backup of {}", record.user)))
    })
    .await
}
