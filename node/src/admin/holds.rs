//! Legal holds, which keep all of an account's mail at all sites.

use std::sync::Arc;

use account::api::import::ImportChanges;
use account::handle::AccountHandle;
use account::owner::ops::retention::LEGAL_HOLD;
use replication::AUDIT;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::users::{TargetUser, UserLookup};
use super::{AccountOperation, AdminContext, AdminError, SiteOperation};
use crate::accounts::homes::notes::{list_notes, read_note};
use crate::time;

const REASON_BYTES_MAX: usize = 2000;

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct SetHold {
    /// A note for the list and the audit log, such as a case number
    pub(crate) reason: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct HoldState {
    pub(crate) user: String,
    pub(crate) held: bool,
}

impl AccountOperation for SetHold {
    type Reply = HoldState;
    const COMMAND: &str = "hold set";
    const LOOKUP: UserLookup = UserLookup::EvenIfRemoved;

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        if self.reason.trim().is_empty() || self.reason.len() > REASON_BYTES_MAX {
            return Err(AdminError::usage(format!(
                "--reason needs a text of at most {REASON_BYTES_MAX} bytes"
            )));
        }
        change(context, user, Some(&self.reason.replace(char::is_control, " "))).await
    }
}

#[derive(Serialize)]
pub(crate) struct ReleaseHold;

impl AccountOperation for ReleaseHold {
    type Reply = HoldState;
    const COMMAND: &str = "hold release";
    const LOOKUP: UserLookup = UserLookup::EvenIfRemoved;

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        change(context, user, None).await
    }
}

async fn change(
    context: &AdminContext,
    user: &TargetUser,
    reason: Option<&str>,
) -> Result<HoldState, AdminError> {
    let services = &context.running.services;
    let one = context.open(&user.record).await?;
    let _no_deletion = services.registry.changing.lock().await;

    let note =
        reason.map(|reason| format!("{}\n{reason}", time::format::rfc3339(time::unix_s())).into_bytes());
    let changes = ImportChanges { notes: vec![(LEGAL_HOLD.to_owned(), note)], ..ImportChanges::default() };
    one.account.import_changes(changes).await?;

    if reason.is_none() {
        // A crash during an earlier release can have left the file.
        let fs = Arc::clone(&context.running.fs);
        let file = one.account.hold_file();
        services.threads.run_command(move || drop(fs.unlink(&file))).await?;
    }

    let user = one.name();
    let action = if reason.is_some() { "set" } else { "released" };
    tracing::info!(target: AUDIT, user, reason, "legal hold {action}");
    Ok(HoldState { user: user.to_owned(), held: reason.is_some() })
}

#[derive(Serialize)]
pub(crate) struct ListHolds;

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
pub(crate) struct LegalHold {
    pub(crate) user: String,
    pub(crate) since: String,
    pub(crate) reason: String,
}

impl SiteOperation for ListHolds {
    type Reply = Vec<LegalHold>;
    const COMMAND: &str = "hold list";

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let fs = Arc::clone(&context.running.fs);
        let directory = store::paths::holds(&context.running.config.mail.root);

        let read = move || {
            let mut holds = Vec::new();
            for file in list_notes(&*fs, &directory)? {
                if let Ok([user, since, reason]) = <[String; 3]>::try_from(read_note(&*fs, &file)?) {
                    holds.push(LegalHold { user, since, reason });
                }
            }
            holds.sort();
            Ok(holds)
        };
        context.running.services.threads.run_command(read).await?
    }
}
