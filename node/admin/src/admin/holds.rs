//! Legal holds, which keep all of an account's mail at all sites.

use std::sync::Arc;
use std::time::Duration;

use account::api::import::ImportChanges;
use account::handle::AccountHandle;
use account::owner::ops::retention::LEGAL_HOLD;
use async_trait::async_trait;
use model::AccountId;
use replication::AUDIT;
use replication::agreement::Agreement;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::users::{OpenAccount, TargetUser};
use super::{AccountOperation, AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::accounts::homes::notes::{list_notes, read_note};
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

const REASON_BYTES_MAX: usize = 2000;
const PEER_WAIT: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct SetHold {
    /// A note for the list and the audit log, such as a case number
    pub reason: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct HoldState {
    pub user: String,
    pub held: bool,
}

#[async_trait]
impl AccountOperation for SetHold {
    type Reply = HoldState;
    const COMMAND: &str = "hold set";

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
pub struct ReleaseHold;

#[async_trait]
impl AccountOperation for ReleaseHold {
    type Reply = HoldState;
    const COMMAND: &str = "hold release";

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
    let one = match reason {
        Some(_) => context.open(&user.record).await?,
        None => context.open_existing(&user.record).await?,
    };

    let no_deletion = services.registry.changing.lock().await;
    let was_held = one.account.is_held().await?;
    let note =
        reason.map(|reason| format!("{}\n{reason}", time::format::rfc3339(time::unix_s())).into_bytes());
    if note.is_some() || was_held {
        let changes =
            ImportChanges { notes: vec![(LEGAL_HOLD.to_owned(), note)], ..ImportChanges::default() };
        one.account.import_changes(changes).await?;
    }

    if reason.is_none() {
        // A crash during an earlier release can have left the file.
        let fs = Arc::clone(&context.running.fs);
        let file = one.account.files().hold_file();
        let was_listed = services
            .threads
            .run(Whose::Node, IoClass::Command, move || fs.unlink_auxiliary(&file).is_ok())
            .await?;
        if !was_held && !was_listed {
            return Err(AdminError::new(ErrorKind::NotFound, format!("{} has no legal hold", one.name())));
        }
    }
    drop(no_deletion);

    let user = one.name();
    let action = if reason.is_some() { "set" } else { "released" };
    tracing::info!(target: AUDIT, user, reason, "legal hold {action}");

    wait_for_peers(context, &one).await?;
    Ok(HoldState { user: user.to_owned(), held: reason.is_some() })
}

/// The operator's next command may go to another site.
pub(super) async fn wait_for_peers(context: &AdminContext, one: &OpenAccount) -> Result<(), AdminError> {
    let replicator = &context.running.replicator;
    let replica = one.account.replica();
    let version = replica.sync_status().await?.version;
    match replicator.agree(&replica, &version, time::now() + PEER_WAIT).await {
        Agreement::Unanswered => context.warn("another site has not confirmed the change yet").await,
        Agreement::Reached | Agreement::Incomplete | Agreement::Skipped => Ok(()),
    }
}

#[derive(Serialize)]
pub struct ListHolds;

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
pub struct LegalHold {
    pub user: String,
    pub since: String,
    pub reason: String,
}

#[async_trait]
impl SiteOperation for ListHolds {
    type Reply = Vec<LegalHold>;
    const COMMAND: &str = "hold list";

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let fs = Arc::clone(&context.running.fs);
        let directory = store::paths::holds(&context.running.config.mail.root);
        let accounts = Arc::clone(&context.running.services.directory);

        let read = move || {
            accounts.refresh()?;
            let mut holds = Vec::new();
            for file in list_notes(&*fs, &directory)? {
                if let Ok([user, since, reason]) = <[String; 3]>::try_from(read_note(&*fs, &file)?) {
                    // The file has the name under which the account was last opened.
                    let id = file.file_name().and_then(|name| AccountId::parse_hex(name.to_str()?));
                    let entry = id.and_then(|id| accounts.catalog.read().get(id));
                    let user = entry.map_or(user, |entry| entry.user().to_string());
                    holds.push(LegalHold { user, since, reason });
                }
            }
            holds.sort();
            Ok(holds)
        };
        context.running.services.threads.run(Whose::Node, IoClass::Command, read).await?
    }
}
