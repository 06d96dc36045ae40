//! Deletes an account, at all sites.

use std::sync::Arc;

use catalog::DeletionCause;
use rpc::replication::{AccountChange, Change};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::accounts::check_changeable;
use super::users::{TargetUser, UserLookup};
use super::{AccountOperation, AdminContext, AdminError, ErrorKind};
use crate::services::lifecycle::{AccountAdminError, deletion};
use crate::time;

#[derive(Serialize)]
pub(crate) struct DeleteAccount;

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct AccountDeleted {
    pub(crate) user: String,
    pub(crate) deleted: bool,
    /// The sites that will delete the account as soon as they can.
    pub(crate) pending_sites: Vec<String>,
    /// Why each of those has not confirmed.
    #[serde(skip)]
    pub(crate) reasons: Vec<String>,
}

impl AccountOperation for DeleteAccount {
    type Reply = AccountDeleted;
    const COMMAND: &str = "account delete --yes";
    const LOOKUP: UserLookup = UserLookup::EvenIfRemoved;

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        check_changeable(context, user).await?;
        let running = Arc::clone(&context.running);
        let record = user.record.clone();
        let user = record.user.to_string();

        // The deletion must finish even if the caller disconnects.
        let deleted = tokio::spawn(async move {
            let services = &running.services;
            deletion::check_unprotected(services, &*services.unopened(&record).await?).await?;
            let mut entry = services.directory.catalog.read().entry(&record.account);
            entry.record.delete(
                time::unix_us(),
                Some(services.registry.site()),
                None,
                DeletionCause::Command,
            );
            let change = Change::Delete { at_us: entry.record.generation() };
            services.commit(vec![entry]).await?;
            services.settle(&record.account).await?;

            let change =
                AccountChange { user: record.user.to_string(), account: record.account.to_string(), change };
            Ok(running.replicator.send_deletion(&change).await)
        });
        let unconfirmed = deleted.await.map_err(AdminError::internal)?.map_err(|why| {
            let is_protected = matches!(why, AccountAdminError::Protected(_));
            let kind = if is_protected { ErrorKind::NotPermitted } else { ErrorKind::TryAgain };
            AdminError::new(kind, format!("{user}: {why}"))
        })?;

        let (pending_sites, reasons) =
            unconfirmed.into_iter().map(|(site, why)| (site, why.to_string())).unzip();
        Ok(AccountDeleted { user, deleted: true, pending_sites, reasons })
    }
}
