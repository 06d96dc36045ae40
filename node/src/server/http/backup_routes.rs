//! The API's routes for backups. A run in which anything has failed is an error.

use schemars::JsonSchema;
use serde::Serialize;

use super::route::{ApiCall, ApiRoute, Endpoint, Page, Paging, get, post};
use super::routes::NoParameters;
use crate::admin::backup::Report;
use crate::admin::backup::check::CheckBackups;
use crate::admin::backup::create::{BackUpAccount, BackUpSite};
use crate::admin::backup::list::{ListBackups, ListedBackup};
use crate::admin::backup::prune::PruneBackups;
use crate::admin::{AdminError, SiteOperation};

pub(super) fn routes() -> Vec<ApiRoute> {
    vec![
        get("/backups", "List the newest backup of each account").handler(ListBackups::COMMAND, list),
        on_site(post("/backups", "Back up all accounts"), || BackUpSite { force: false }),
        on_site(post("/backups/check", "Read and verify all backups"), || CheckBackups),
        on_site(post("/backups/prune", "Remove the backups that have expired"), || PruneBackups),
        get("/accounts/{user}/backups", "List the backups of a present or former name")
            .for_helpdesk()
            .handler(ListBackups::COMMAND, list),
        post("/accounts/{user}/backups", "Back up an account")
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
    // One more item shows whether another page follows.
    let list = ListBackups { user, after: paging.after.clone(), limit: Some(paging.limit() + 1) };
    let report = list.run(&call.context).await?;

    for failure in &report.failures {
        call.context.warn(failure).await?;
    }
    Ok(call.page(&paging, report.done.backups, |backup| backup.cursor.clone()))
}
