//! The API's routes for restores. An incomplete restore is an error. `--from` is left out, because it names a path.

use config::ApiScope;
use schemars::JsonSchema;
use serde::Deserialize;

use super::route::{ApiCall, ApiRoute, post};
use crate::admin::moment::Moment;
use crate::admin::restore::report::RestoreReport;
use crate::admin::restore::{Restore, RestoreOptions};
use crate::admin::{AdminError, ErrorKind, SiteOperation as _};

pub(super) fn routes() -> Vec<ApiRoute> {
    vec![
        post("/restore", "Restore the catalog and all accounts from their backups")
            .handler(Restore::COMMAND, restore),
        post("/accounts/{user}/restore", "Restore an account from its backup")
            .for_customers()
            .except_with(&["accept_loss"])
            .for_helpdesk()
            .handler(Restore::COMMAND, restore),
    ]
}

#[derive(Deserialize, JsonSchema)]
struct RestoreParameters {
    /// Use the newest backup that is not later: a time in RFC 3339, a date, or an age such as 2d
    at: Option<Moment>,
    /// Only this mailbox, by its name in the backup. It can have * and ?
    mailbox: Option<String>,
    /// Take mailbox as it is, even if it has * or ?
    #[serde(default)]
    exact: bool,
    /// Restore the mailboxes below it too
    #[serde(default)]
    subfolders: bool,
    /// Put the backup's mailboxes below this one
    into: Option<String>,
    /// Restore the mail of the deleted account that had the name
    #[serde(default)]
    deleted: bool,
    /// Restore all accounts although many homes are missing
    #[serde(default)]
    accept_loss: bool,
    /// Only report what would be restored
    #[serde(default)]
    dry_run: bool,
}

async fn restore(call: ApiCall, given: RestoreParameters) -> Result<RestoreReport, AdminError> {
    // The mail of a deleted account can be another person's.
    if call.client.scope == ApiScope::Helpdesk
        && (given.mailbox.is_none() || given.deleted || given.accept_loss)
    {
        let why = "the help desk may restore only a named mailbox, and not that of a deleted account";
        return Err(AdminError::new(ErrorKind::NotPermitted, why));
    }
    // The quota does not limit a restore, and each new parent gets all mail again.
    if call.client.reach.own().is_some() && given.into.is_some() {
        return Err(AdminError::new(
            ErrorKind::NotPermitted,
            "only an administrator may restore into another mailbox",
        ));
    }

    let options = RestoreOptions {
        at: given.at,
        mailbox: given.mailbox.into_iter().collect(),
        exact: given.exact,
        subfolders: given.subfolders,
        into: given.into,
        from: None,
        deleted: given.deleted,
        accept_loss: given.accept_loss,
        dry_run: given.dry_run,
    };

    let user = Some(call.user).filter(|user| !user.is_empty());
    let report = Restore { user, options }.run(&call.context).await?;
    report.check()?;
    Ok(report)
}
