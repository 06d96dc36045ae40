//! `roost account list|delete|merge|rename` manages whole accounts.

use clap::Args;

use crate::admin::AdminError;
use crate::admin::accounts::{AccountEntry, AccountList, ListAccounts};
use crate::admin::deletion::{AccountDeleted, AccountMerged, DeleteAccount, MergeAccount};
use crate::admin::rename::{AccountRenamed, RenameAccount};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::table::table;

#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    #[arg(value_name = "USER")]
    pub(super) user: String,
    /// Confirm that the mail should be permanently deleted
    #[arg(long, required = true)]
    yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct MergeArgs {
    #[arg(value_name = "FROM")]
    pub(super) user: String,
    #[arg(value_name = "INTO")]
    into: String,
}

#[derive(Debug, Args)]
pub(crate) struct RenameArgs {
    #[arg(value_name = "USER")]
    pub(super) user: String,
    #[arg(value_name = "NEW_NAME")]
    new_name: String,
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Show only this user
    user: Option<String>,
    /// Start after this name
    #[arg(long, value_name = "USER")]
    after: Option<String>,
    /// Show at most this many accounts
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
}

pub(super) async fn list(context: &Context, args: ListArgs) -> Result<Exit, AdminError> {
    let row = |entry: &AccountEntry| {
        let used = if entry.used { "yes" } else { "no" };
        let has_user = entry.has_user.map_or("unknown", |has_user| if has_user { "yes" } else { "no" });
        [&entry.user, &entry.account, used, entry.home.as_deref().unwrap_or_default(), has_user]
            .map(str::to_owned)
    };
    let text = |entries: &Vec<_>| {
        table(["USER", "ACCOUNT", "USED", "HOME", "HAS USER"], &entries.iter().map(row).collect::<Vec<_>>())
    };

    let operation = ListAccounts { user: args.user, after: args.after, limit: args.limit };
    let AccountList { entries, failure } = operation.list(context).await?;
    context.respond(text(&entries), serde_json::json!(entries)).await?;

    let Some(failure) = failure else { return Ok(Exit::Ok) };
    context.warn(&failure).await?;
    Ok(Exit::Error(failure.kind))
}

pub(super) async fn delete(context: &Context, args: DeleteArgs) -> Result<Exit, AdminError> {
    let text = |AccountDeleted { user, pending_sites, reasons, .. }: &AccountDeleted| {
        let mut text = format!("{user}: the account is deleted\n");
        for (site, why) in pending_sites.iter().zip(reasons) {
            text += &format!("{user}: site {site} deletes it as soon as it can ({why})\n");
        }
        text
    };
    context.on_account(&args.user, DeleteAccount, text).await
}

pub(super) async fn merge(context: &Context, args: MergeArgs) -> Result<Exit, AdminError> {
    let text = |AccountMerged { user, into, complete, pending_sites }: &AccountMerged| {
        let state = if *complete { "has gone" } else { "is on its way" };
        let mut text = format!("{user}: the account is deleted, and its mail {state} to {into}\n");
        for site in pending_sites {
            text += &format!("{user}: site {site} follows as soon as it can\n");
        }
        text
    };
    context.on_account(&args.user, MergeAccount { into: args.into }, text).await
}

pub(super) async fn rename(context: &Context, args: RenameArgs) -> Result<Exit, AdminError> {
    let text = |AccountRenamed { user, new_name: to, pending_sites }: &AccountRenamed| {
        let mut text =
            format!("the account of {user} now belongs to {to}; make sure that the user database has {to}\n");
        for site in pending_sites {
            text += &format!(
                "site {site} will follow when it can. Until then, do not give {user} to a new user there\n"
            );
        }
        text
    };
    context.on_account(&args.user, RenameAccount { new_name: args.new_name }, text).await
}
