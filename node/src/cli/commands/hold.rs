//! `roost hold` manages legal holds.

use clap::Subcommand;

use crate::admin::AdminError;
use crate::admin::holds::{HoldState, LegalHold, ListHolds, ReleaseHold, SetHold};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::target::CommandTarget;

#[derive(Debug, Subcommand)]
pub(crate) enum HoldCommand {
    /// Keep all of an account's mail at all sites, even if the user removes it
    Set {
        user: String,
        /// A note for the list and the audit log, such as a case number
        #[arg(long, value_name = "TEXT")]
        reason: String,
    },
    /// End a hold. Removed mail is then destroyed, unless a retention period keeps it
    Release { user: String },
    /// List the holds
    List,
}

impl HoldCommand {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        match self {
            Self::Set { user, .. } | Self::Release { user } => CommandTarget::User(user),
            Self::List => CommandTarget::NoAccount,
        }
    }
}

pub(crate) async fn run(context: &Context, command: HoldCommand) -> Result<Exit, AdminError> {
    match command {
        HoldCommand::Set { user, reason } => context.on_account(&user, SetHold { reason }, state_text).await,
        HoldCommand::Release { user } => context.on_account(&user, ReleaseHold, state_text).await,
        HoldCommand::List => context.on_site(ListHolds, |holds| list_text(holds)).await,
    }
}

fn state_text(HoldState { user, held }: &HoldState) -> String {
    format!("{user}: the legal hold is {}\n", if *held { "set" } else { "released" })
}

fn list_text(holds: &[LegalHold]) -> String {
    if holds.is_empty() {
        return "no account is under a legal hold\n".to_owned();
    }
    holds.iter().map(|LegalHold { user, since, reason }| format!("{user}  {since}  {reason}\n")).collect()
}
