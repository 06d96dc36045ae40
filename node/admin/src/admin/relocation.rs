//! Finishes the rename of an account at once.

use std::path::PathBuf;

use async_trait::async_trait;
use replication::AUDIT;
use serde::{Deserialize, Serialize};

use super::users::TargetUser;
use super::{AccountOperation, AdminContext, AdminError, ErrorKind};
use crate::accounts::homes::relocation::Move;
use crate::services::lifecycle::relocation::Relocated;

#[derive(Serialize)]
pub struct RelocateAccount;

#[derive(Serialize, Deserialize)]
pub struct AccountRelocated {
    pub user: String,
    /// Both are null if the home was in its place.
    pub from: Option<PathBuf>,
    pub to: Option<PathBuf>,
    /// All that has moved. A place inside another is not listed.
    #[serde(default)]
    pub places: Vec<PlaceMoved>,
}

#[derive(Serialize, Deserialize)]
pub struct PlaceMoved {
    pub kind: String,
    pub from: PathBuf,
    pub to: PathBuf,
}

#[async_trait]
impl AccountOperation for RelocateAccount {
    type Reply = AccountRelocated;
    const COMMAND: &str = "account relocate";

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let services = &context.running.services;
        let name = user.record.user.as_str();
        services.lifecycle.refresh_catalog().await.map_err(AdminError::try_again)?;
        let home = || {
            let entry = services.directory.catalog.read().entry(&user.record.account);
            entry.stored().map(|placement| services.directory.absolute(&placement.home))
        };
        let before = home();
        let outcome = services.lifecycle.relocate(&user.record.account).await;

        let refused = |why: String| Err(AdminError::new(ErrorKind::CannotCreate, why).for_user(name));
        let moves = match outcome.map_err(|error| AdminError::try_again(error).for_user(name))? {
            Relocated::Moved(moves) => moves,
            Relocated::Blocked { to, by } => {
                return refused(format!("{by} is in {}: relocate that account first", to.display()));
            }
            Relocated::Failed(error) => return refused(error.to_string()),
        };

        let mut places = Vec::new();
        for Move { kind, from, to } in moves {
            tracing::info!(target: AUDIT, user = name, from = %from.display(), to = %to.display(), "{} relocated", kind.name());
            places.push(PlaceMoved { kind: kind.name().to_owned(), from, to });
        }
        let (from, to) = before.zip(home()).filter(|(from, to)| from != to).unzip();
        Ok(AccountRelocated { user: name.to_owned(), from, to, places })
    }
}
