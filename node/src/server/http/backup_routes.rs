//! The API's routes for backups. A run in which anything has failed is an error.

use model::user::account_id;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::route::{ApiCall, ApiRoute, Endpoint, Page, Paging, get, post};
use super::routes::NoParameters;
use crate::admin::backup::Report;
use crate::admin::backup::check::CheckBackups;
use crate::admin::backup::create::{BackUpAccount, BackUpSite};
use crate::admin::backup::list::{ListBackups, ListedBackup};
use crate::admin::backup::prune::PruneBackups;
use crate::admin::moment::Moment;
use crate::admin::restore::saved_mailboxes::{self, SavedMailbox};
use crate::admin::{AdminError, SiteOperation};

pub(super) fn routes() -> Vec<ApiRoute> {
    vec![
        get("/backups", "List the newest backup of each account").handler(ListBackups::COMMAND, list),
        on_site(post("/backups", "Back up all accounts"), || BackUpSite { force: false }),
        on_site(post("/backups/check", "Read and verify all backups"), || CheckBackups),
        on_site(post("/backups/prune", "Remove the backups that have expired"), || PruneBackups),
        get("/accounts/{user}/backups", "List the backups of a present or former name")
            .for_customers()
            .for_helpdesk()
            .handler(ListBackups::COMMAND, list),
        get("/accounts/{user}/backups/mailboxes", "List the mailboxes in a backup of an account")
            .for_customers()
            .for_helpdesk()
            .handler(ListBackups::COMMAND, mailboxes),
        post("/accounts/{user}/backups", "Back up an account")
            .for_customers()
            .account(|NoParameters {}| Ok(BackUpAccount { force: false })),
    ]
}

fn on_site<Done, O>(endpoint: Endpoint, build: fn() -> O) -> ApiRoute
where
    Done: Serialize + JsonSchema,
    O: SiteOperation<Reply = Report<Done>> + 'static,
{
    endpoint.handler(O::COMMAND, move |call, NoParameters {}| async move {
        build().run(&call.context).await?.into_result()
    })
}

async fn list(call: ApiCall, paging: Paging) -> Result<Page<ListedBackup>, AdminError> {
    let user = Some(call.user.clone()).filter(|user| !user.is_empty());
    let reach = &call.client.reach;
    // One more item shows whether another page follows. A customer's list is filtered first.
    let limit = reach.is_site().then(|| paging.limit() + 1);
    let mut report = ListBackups { user, after: paging.after.clone(), limit }.run(&call.context).await?;

    report.done.backups.retain(|backup| match reach.only_user() {
        // A deleted account of her name can have been another person's.
        Some(own) => backup.account == account_id(&own.account).to_string() && backup.deleted.is_none(),
        None => reach.has_name(&backup.user),
    });
    for failure in &report.failures {
        call.context.warn(failure).await?;
    }
    Ok(call.page(&paging, report.done.backups, |backup| backup.cursor.clone()))
}

#[derive(Deserialize, JsonSchema)]
struct OneBackup {
    /// Use the newest backup that is not later: a time in RFC 3339, a date, or an age such as 2d
    at: Option<Moment>,
    #[serde(flatten)]
    paging: Paging,
}

async fn mailboxes(call: ApiCall, backup: OneBackup) -> Result<Page<SavedMailbox>, AdminError> {
    let all = saved_mailboxes::list(&call.context, &call.user, backup.at).await?;
    Ok(call.page(&backup.paging, all, |mailbox| mailbox.name.clone()))
}
