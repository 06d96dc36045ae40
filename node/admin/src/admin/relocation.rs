//! Moves a home that lies under a former name of its account.

use std::path::PathBuf;

use async_trait::async_trait;
use replication::AUDIT;
use serde::{Deserialize, Serialize};

use super::users::TargetUser;
use super::{AccountOperation, AdminContext, AdminError, ErrorKind};
use crate::services::lifecycle::relocation::HomeMove;

#[derive(Serialize)]
pub struct RelocateAccount;

#[derive(Serialize, Deserialize)]
pub struct AccountRelocated {
    pub user: String,
    /// Both are null if the home was in its place.
    pub from: Option<PathBuf>,
    pub to: Option<PathBuf>,
}

#[async_trait]
impl AccountOperation for RelocateAccount {
    type Reply = AccountRelocated;
    const COMMAND: &str = "account relocate";

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let services = &context.running.services;
        let name = user.record.user.as_str();
        services.refresh_catalog().await.map_err(AdminError::try_again)?;
        let outcome = services.relocate(&user.record.account).await;

        let refused = |why: String| Err(AdminError::new(ErrorKind::CannotCreate, why).for_user(name));
        match outcome.map_err(|error| AdminError::try_again(error).for_user(name))? {
            HomeMove::InPlace => Ok(AccountRelocated { user: name.to_owned(), from: None, to: None }),
            HomeMove::Moved { from, to } => {
                tracing::info!(target: AUDIT, user = name, from = %from.display(), to = %to.display(), "home relocated");
                Ok(AccountRelocated { user: name.to_owned(), from: Some(from), to: Some(to) })
            }
            HomeMove::Blocked { to, by } => {
                refused(format!("{by} is in {}: relocate that account first", to.display()))
            }
            HomeMove::Failed(error) => refused(error.to_string()),
        }
    }
}
