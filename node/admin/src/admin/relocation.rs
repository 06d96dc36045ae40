//! Moves an account to where the user database says, and finishes its rename at once.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use replication::AUDIT;
use serde::{Deserialize, Serialize};

use super::users::TargetUser;
use super::{AccountOperation, AdminContext, AdminError, ErrorKind};
use crate::accounts::homes::places::PlaceKind;
use crate::accounts::homes::relocation::Move;
use crate::services::lifecycle::live_move::MoveControl;
use crate::services::lifecycle::relocation::Relocated;

pub const PROGRESS_UNIT: &str = "KiB copied";
const PROGRESS_EVERY: Duration = Duration::from_millis(200);

#[derive(Serialize)]
pub struct RelocateAccount {
    pub dry_run: bool,
    /// In MiB per second.
    pub rate: NonZeroU32,
}

#[derive(Serialize, Deserialize)]
pub struct AccountRelocated {
    pub user: String,
    /// Both are null if the home was in its place.
    pub from: Option<PathBuf>,
    pub to: Option<PathBuf>,
    /// All that has moved. A place inside another is not listed.
    #[serde(default)]
    pub places: Vec<PlaceMoved>,
    #[serde(default)]
    pub dry_run: bool,
    /// The size of the places that go to another volume.
    #[serde(default)]
    pub bytes: u64,
    /// For how long the user's clients had to wait.
    #[serde(default)]
    pub paused_seconds: f64,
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

        let control = MoveControl::new(self.rate);
        let _cancel = CancelOnDrop(&control);
        let outcome = if self.dry_run {
            services.lifecycle.preview_relocation(&user.record.account, &control).await
        } else {
            tokio::select! {
                outcome = services.lifecycle.relocate(&user.record.account, Arc::clone(&control)) => outcome,
                Err(gone) = show_progress(context, &control, name) => return Err(gone),
            }
        };

        let refused = |why: String| Err(AdminError::new(ErrorKind::CannotCreate, why).for_user(name));
        let moves = match outcome.map_err(|error| AdminError::try_again(error).for_user(name))? {
            Relocated::Moved(moves) => moves,
            Relocated::Blocked { to, by } => {
                return refused(format!(
                    "{by} is in {}: relocate that account first, or give each a home of its own",
                    to.display()
                ));
            }
            Relocated::Failed(error) if error.is_temporary() => {
                return Err(AdminError::try_again(error).for_user(name));
            }
            Relocated::Failed(error) => return refused(error.to_string()),
        };

        let planned = moves.iter().find(|step| step.kind == PlaceKind::Home).map(|step| step.to.clone());
        let after = if self.dry_run { planned } else { home() };
        let mut places = Vec::new();
        for Move { kind, from, to } in moves {
            if !self.dry_run {
                tracing::info!(target: AUDIT, user = name, from = %from.display(), to = %to.display(), "{} relocated", kind.name());
            }
            places.push(PlaceMoved { kind: kind.name().to_owned(), from, to });
        }
        let (from, to) = before.zip(after).filter(|(from, to)| from != to).unzip();
        Ok(AccountRelocated {
            user: name.to_owned(),
            from,
            to,
            places,
            dry_run: self.dry_run,
            bytes: control.total_bytes.load(Ordering::Relaxed),
            paused_seconds: control.paused_ms.load(Ordering::Relaxed) as f64 / 1000.0,
        })
    }
}

/// Stops the copy when the command ends, as after Ctrl-C.
struct CancelOnDrop<'a>(&'a MoveControl);

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

/// Ends only if the caller has gone.
async fn show_progress(context: &AdminContext, control: &MoveControl, user: &str) -> Result<(), AdminError> {
    loop {
        tokio::time::sleep(PROGRESS_EVERY).await;
        let total = control.total_bytes.load(Ordering::Relaxed);
        let copied = control.copied_bytes.load(Ordering::Relaxed).min(total);
        if total > 0 {
            context.progress(copied >> 10, total >> 10, PROGRESS_UNIT, user).await?;
        }
    }
}
