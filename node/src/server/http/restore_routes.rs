//! The API's routes for restores. An incomplete restore is an error. `--from` is left out, because it names a path.

use schemars::JsonSchema;
use serde::Deserialize;

use super::route::{ApiCall, ApiRoute, post};
use crate::admin::moment::Moment;
use crate::admin::restore::report::RestoreReport;
use crate::admin::restore::{Restore, RestoreOptions};
use crate::admin::{AdminError, SiteOperation as _};

pub(super) fn routes() -> Vec<ApiRoute> {
    vec![
        post("/restore", "Restore the catalog and all accounts from their backups")
            .handler(Restore::COMMAND, restore),
        post("/accounts/{user}/restore", "Restore an account from its backup")
            .handler(Restore::COMMAND, restore),
    ]
}

#[derive(Deserialize, JsonSchema)]
struct RestoreParameters {
    /// Use the newest backup that is not later: a time in RFC 3339, a date, or an age such as 2d
    at: Option<String>,
    /// Only this mailbox, by its name in the backup. It can have * and ?
    mailbox: Option<String>,
    /// Put the backup's mailboxes below this one
    into: Option<String>,
    /// With true, restore the mail of the deleted account that had the name
    deleted: Option<String>,
    /// With true, restore all accounts although many homes are missing
    accept_loss: Option<String>,
    /// With true, only report what would be restored
    dry_run: Option<String>,
}

async fn restore(call: ApiCall, given: RestoreParameters) -> Result<RestoreReport, AdminError> {
    let at = given.at.as_deref().map(str::parse::<Moment>).transpose();
    let options = RestoreOptions {
        at: at.map_err(|error| AdminError::usage(format!("at: {error}")))?,
        mailbox: given.mailbox.into_iter().collect(),
        into: given.into,
        from: None,
        deleted: is_true("deleted", given.deleted)?,
        accept_loss: is_true("accept_loss", given.accept_loss)?,
        dry_run: is_true("dry_run", given.dry_run)?,
    };

    let user = Some(call.user).filter(|user| !user.is_empty());
    let report = Restore { user, options }.run(&call.context).await?;
    report.check()?;
    Ok(report)
}

fn is_true(name: &str, value: Option<String>) -> Result<bool, AdminError> {
    let parsed = value.map_or(Ok(false), |value| value.parse());
    parsed.map_err(|_| AdminError::usage(format!("{name} must be true or false")))
}
