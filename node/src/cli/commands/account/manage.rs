//! `roost account list|delete|undelete|merge|rename|relocate` manages whole accounts.

use std::collections::HashSet;
use std::path::Path;

use clap::Args;
use model::count::counted;

use crate::accounts::homes::directory::AccountDirectory;
use crate::admin::AdminError;
use crate::admin::accounts::{AccountEntry, AccountList, ListAccounts};
use crate::admin::deleted_accounts::{self, DeletedEntry};
use crate::admin::deletion::{AccountDeleted, AccountMerged, CheckDeletion, DeleteAccount, MergeAccount};
use crate::admin::relocation::{AccountRelocated, PlaceMoved, RelocateAccount};
use crate::admin::rename::{AccountRenamed, RenameAccount};
use crate::admin::undelete::{AccountUndeleted, UndeleteAccount};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::run_for_each;
use crate::cli::select_users::{SelectedUser, UserPosition, UserSelector, resolve_users};
use crate::cli::table::table;
use crate::cli::target::CommandTarget;
use crate::context::reach::Reach;

#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    #[arg(value_name = "USER")]
    pub(super) user: String,
    /// Confirm that the mail should be deleted
    #[arg(long, required_unless_present = "dry_run")]
    yes: bool,
    /// Destroy the mail at once, also that of earlier deletions, although mail.keep_deleted is set
    #[arg(long)]
    now: bool,
    /// Only check that the account can be deleted
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct UndeleteArgs {
    #[arg(value_name = "USER")]
    pub(super) user: String,
    /// Use this site's copy although another site had more when the account was deleted
    #[arg(long)]
    accept_loss: bool,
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
    /// Only check that the account can be renamed
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RelocateArgs {
    #[command(flatten)]
    whom: UserSelector,
    #[arg(required_unless_present_any = ["all", "pattern"], conflicts_with_all = ["all", "pattern"])]
    user: Option<String>,
    /// Only show what would move, and check that there is room for each account
    #[arg(long)]
    dry_run: bool,
    /// The MiB that are copied to another volume in a second, at most; each file counts as 4 KiB or more
    #[arg(long, value_name = "MIB", default_value = "32")]
    rate: std::num::NonZeroU32,
}

impl RelocateArgs {
    pub(super) fn target(&self) -> CommandTarget<'_> {
        CommandTarget::Chosen {
            selector: &self.whom,
            words: self.user.as_slice(),
            place: UserPosition::First,
        }
    }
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
    /// Show the deleted accounts that can be brought back, with their volumes, sizes and end dates
    #[arg(long)]
    deleted: bool,
}

async fn list_deleted(context: &Context, args: ListArgs) -> Result<Exit, AdminError> {
    let auth = &context.running.services.auth;
    let wanted = args.user.map(|user| auth.name(&user).map_or(user, |name| name.to_string()));
    let mut entries = deleted_accounts::list(context).await?;
    entries.retain(|entry| wanted.as_ref().is_none_or(|user| entry.user == *user));
    entries.retain(|entry| args.after.as_ref().is_none_or(|after| entry.user > *after));
    entries.truncate(args.limit.unwrap_or(usize::MAX));

    let row = |entry: &DeletedEntry| {
        let unknown = || "unknown".to_owned();
        [
            entry.user.clone(),
            entry.deleted.clone(),
            entry.kept_until.clone().unwrap_or_else(unknown),
            entry.bytes.map_or_else(unknown, |bytes| bytes.to_string()),
            entry.volume.display().to_string(),
        ]
    };
    let heading = ["USER", "DELETED", "KEPT UNTIL", "BYTES", "VOLUME"];
    context
        .respond(table(heading, &Vec::from_iter(entries.iter().map(row))), serde_json::json!(entries))
        .await
}

pub(super) async fn list(context: &Context, args: ListArgs) -> Result<Exit, AdminError> {
    if args.deleted {
        return list_deleted(context, args).await;
    }

    let row = |entry: AccountEntry| {
        let used = if entry.used { "yes" } else { "no" };
        let has_user = entry.has_user.map_or("unknown", |has_user| if has_user { "yes" } else { "no" });
        let others = other_places(&context.running.services.directory, &entry);
        [
            entry.user,
            entry.account,
            used.to_owned(),
            entry.home.unwrap_or_default(),
            has_user.to_owned(),
            others,
        ]
    };

    let operation = ListAccounts { user: args.user, after: args.after, limit: args.limit };
    let AccountList { entries, failure } = operation.list(context, &Reach::Site).await?;
    // The list can be long, so only the form that is printed is built.
    if context.json {
        context.out.value(&serde_json::json!(entries)).await?;
    } else {
        let heading = ["USER", "ACCOUNT", "USED", "HOME", "HAS USER", "OTHER PLACES"];
        let text = table(heading, &Vec::from_iter(entries.into_iter().map(row)));
        context.out.print(text).await?;
    }

    let Some(failure) = failure else { return Ok(Exit::Ok) };
    context.warn(&failure).await?;
    Ok(Exit::Error(failure.kind))
}

/// The places that are not in the home which the list shows.
fn other_places(directory: &AccountDirectory, entry: &AccountEntry) -> String {
    let Some(places) = &entry.places else { return "unknown".to_owned() };
    let is_in_home = |path: &str| {
        entry.home.as_ref().is_some_and(|home| directory.is_inside(Path::new(path), Path::new(home)))
    };
    let paths: Vec<&str> =
        places.iter().map(|place| place.path.as_str()).filter(|path| !is_in_home(path)).collect();
    paths.join(" ")
}

pub(super) async fn delete(context: &Context, args: DeleteArgs) -> Result<Exit, AdminError> {
    if args.dry_run {
        let text = |checked: &AccountDeleted| format!("{}: the account would be deleted\n", checked.user);
        return context.on_account(&args.user, CheckDeletion { now: args.now }, text).await;
    }

    let text = |AccountDeleted { user, pending_sites, reasons, kept, left, .. }: &AccountDeleted| {
        let mut text = format!("{user}: the account is deleted\n");
        if *kept {
            text += &format!(
                "{user}: `roost account undelete` can bring it back for the time of mail.keep_deleted\n"
            );
        }
        for place in left {
            text += &format!("{user}: {place}\n");
        }
        for (site, why) in pending_sites.iter().zip(reasons) {
            text += &format!("{user}: site {site} deletes it as soon as it can ({why})\n");
        }
        text
    };
    context.on_account(&args.user, DeleteAccount { now: args.now }, text).await
}

pub(super) async fn undelete(context: &Context, args: UndeleteArgs) -> Result<Exit, AdminError> {
    let text = |AccountUndeleted { user, messages, mailboxes, pending_sites }: &AccountUndeleted| {
        let mut text = format!(
            "{user}: the account is back, with {messages} in {mailboxes}\n",
            messages = counted(messages, "message"),
            mailboxes = counted(mailboxes, "mailbox")
        );
        for site in pending_sites {
            text += &format!("{user}: site {site} follows as soon as it can\n");
        }
        text
    };
    context.on_account(&args.user, UndeleteAccount { accept_loss: args.accept_loss }, text).await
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
        if args.dry_run {
            return format!("the account of {user} would belong to {to}\n");
        }

        let mut text =
            format!("the account of {user} now belongs to {to}; make sure that the user database has {to}\n");
        for site in pending_sites {
            text += &format!(
                "site {site} will follow when it can. Until then, do not give {user} to a new user there\n"
            );
        }
        text
    };
    context
        .on_account(&args.user, RenameAccount { new_name: args.new_name, dry_run: args.dry_run }, text)
        .await
}

pub(super) async fn relocate(context: &Context, args: &RelocateArgs) -> Result<Exit, AdminError> {
    let services = &context.running.services;
    let directory = &services.directory;
    let mut chosen = resolve_users(context, &args.whom, args.user.as_slice(), UserPosition::First).await?;
    if chosen.many && context.forwarded().is_none() {
        let due: HashSet<_> = services.lifecycle.due_relocations().await.map_err(AdminError::try_again)?;
        chosen.users.retain(|user| due.contains(user.account()));
        // An account that waits for another's home comes after that one.
        chosen.users.sort_by_cached_key(|user: &SelectedUser| {
            let entry = directory.catalog.read().entry(user.account());
            directory.due_home(&entry).is_some_and(|home| !directory.in_home(&home).is_empty())
        });
        if chosen.users.is_empty() {
            return context.respond("every account is in its place\n", serde_json::json!({})).await;
        }
    }

    let text = |AccountRelocated { places, .. }: &AccountRelocated| {
        let line = |PlaceMoved { from, to, .. }: &PlaceMoved| {
            let verb = if args.dry_run { "would move" } else { "moved" };
            format!("{verb} from {} to {}\n", from.display(), to.display())
        };
        if places.is_empty() {
            "the account is in its place\n".to_owned()
        } else {
            places.iter().map(line).collect()
        }
    };
    run_for_each(context, chosen, &RelocateAccount { dry_run: args.dry_run, rate: args.rate }, text).await
}
