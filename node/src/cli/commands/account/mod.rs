//! `roost account`: argument definitions and the two recovery commands.
//!
//! `accept-loss` resumes an account whose volume lost acknowledged data. `restored` prevents UID reuse after
//! a whole site was restored from backup.

mod manage;

use std::collections::BTreeMap;
use std::time::Duration;

use account::handle::AccountHandle;
use account::owner::recovery::accept_loss::LossReport;
use auth::UserRecord;
use clap::{Args, Subcommand};
use futures::FutureExt as _;
use model::MailboxName;
use serde_json::{Value, json};

use crate::accounts::accept_loss::{LossAction, LossStatus};
use crate::admin::{AdminError, ErrorKind};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::{UserOutcome, report_each_user};
use crate::cli::select_users::{UserPosition, UserSelector, resolve_users};
use crate::cli::target::CommandTarget;

#[derive(Debug, Subcommand)]
pub(crate) enum AccountCommand {
    /// List all accounts, and the users who have none yet, without opening them
    List(manage::ListArgs),
    /// Delete an account with all its mail, at all sites
    ///
    /// Removes the mail, the Sieve scripts and the journal. Other files in the home directory remain. An
    /// unreachable site deletes the account when it reconnects. The user database is not changed: if it still
    /// lists the user, the next login or delivery creates an empty account.
    /// Mail that this site did not know of goes to the account LOCAL~kept-TIME@DOMAIN.
    Delete(manage::DeleteArgs),
    /// Move all mail of one account into another, and delete the first, at all sites
    ///
    /// Messages keep their mailboxes, flags and dates, and get new UIDs. The quota does not apply. Sieve scripts,
    /// app passwords, shares and empty mailboxes are not moved.
    Merge(manage::MergeArgs),
    /// Rename an account at all sites
    ///
    /// Mail, UIDs and scripts are preserved, and the old name gets an empty account. Rename the user in the
    /// user database afterwards. All sites must be up.
    Rename(manage::RenameArgs),
    /// Report acknowledged data that an account has lost, and continue without it
    ///
    /// Use this for an account that is offline (durability) because its volume lost data that cannot be
    /// recovered. An intact account is not changed. Remaining messages keep their UIDs. UIDNEXT of every
    /// mailbox rises by 65536, so that no UID is reused. Message files that are no longer in the journal are
    /// added with new UIDs.
    ///
    /// The command also handles missing message files in an otherwise healthy account. When many files
    /// disappear at once, Roost assumes an accident, keeps listing the messages and fetches them from a peer
    /// site. If the files were removed on purpose, --yes removes the messages at all sites.
    ///
    /// If the store had already lost messages before it was adopted, --yes stops `roost verify` from
    /// reporting them.
    AcceptLoss(AcceptArgs),
    /// Record a restore from backup, so that UIDs known to clients are not reused
    ///
    /// Use this at a standalone site whose mail and node.state_dir were restored together. Only clients still
    /// know which UIDs were assigned after the backup. Run it once for all accounts, before new mail arrives.
    /// UIDNEXT of every mailbox rises by 65536, and clients resynchronize all flags. A site with a peer
    /// detects the restore and does this automatically.
    Restored(RestoredArgs),
}

#[derive(Debug, Args)]
pub(crate) struct RestoredArgs {
    #[command(flatten)]
    whom: UserSelector,
    #[arg(value_name = "USER", required_unless_present_any = ["all", "pattern"])]
    user: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct AcceptArgs {
    #[arg(value_name = "USER")]
    user: String,
    /// Report what is missing and what remains, without changing anything
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Accept the loss permanently
    #[arg(long, required_unless_present = "dry_run")]
    yes: bool,
}

impl AccountCommand {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        match self {
            Self::List(_) => CommandTarget::NoAccount,
            Self::Delete(args) => CommandTarget::FormerUser(&args.user),
            Self::Merge(args) => CommandTarget::User(&args.user),
            Self::Rename(args) => CommandTarget::User(&args.user),
            Self::AcceptLoss(args) => CommandTarget::User(&args.user),
            Self::Restored(args) => CommandTarget::Chosen {
                selector: &args.whom,
                words: args.user.as_slice(),
                place: UserPosition::First,
            },
        }
    }
}

pub(crate) async fn run(context: &Context, command: AccountCommand) -> Result<Exit, AdminError> {
    match command {
        AccountCommand::List(args) => manage::list(context, args).await,
        AccountCommand::Delete(args) => manage::delete(context, args).await,
        AccountCommand::Merge(args) => manage::merge(context, args).await,
        AccountCommand::Rename(args) => manage::rename(context, args).await,
        AccountCommand::AcceptLoss(args) => accept_loss(context, &args).await,
        AccountCommand::Restored(args) => restored(context, &args).await,
    }
}

async fn restored(context: &Context, args: &RestoredArgs) -> Result<Exit, AdminError> {
    let chosen = resolve_users(context, &args.whom, args.user.as_slice(), UserPosition::First).await?;
    let turn = |record: UserRecord| {
        async move {
            let text =
                format!("{}: UIDs go on above all that were given since the backup\n", record.user.as_str());
            let one = context.open(&record).await?;
            one.account.losses(LossAction::Restored).await.map_err(AdminError::try_again)?;
            Ok(Some(UserOutcome { text, value: json!({ "put_back": true }), exit: Exit::Ok }))
        }
        .boxed()
    };
    report_each_user(context, chosen, Some("restored"), &turn).await
}

async fn accept_loss(context: &Context, args: &AcceptArgs) -> Result<Exit, AdminError> {
    let record = context.find_user(&args.user).await?;
    let services = &context.running.services;
    let user = record.user.as_str().to_owned();
    services.homes.home(&record).map_err(|error| AdminError::new(ErrorKind::Config, error.to_string()))?;

    let failed = |why| AdminError::try_again(format!("{user}: {why}"));
    let account = services.unopened(&record).await.map_err(failed)?;
    let Some(lack) = account
        .losses(if args.yes { LossAction::Accept } else { LossAction::Report })
        .await
        .map_err(failed)?
    else {
        return accept_missing_bodies(context, record, args.yes).await;
    };

    let mut text = describe_loss(&user, &lack);
    let mut value = json!({ "user": user, "missing": value(&lack.missing), "accepted": lack.accepted });
    if lack.accepted {
        let one = context.open(&record).await?;
        // Rescan, so that message files without a journal record are added as messages.
        let snapshot = one.account.rescan().await?;
        let messages = snapshot.messages;
        let mailboxes = snapshot.mailboxes.len();
        text.push_str(&format!("{user}: goes on with {messages} messages in {mailboxes} mailboxes\n"));
        value["messages"] = json!(messages);
    }

    if args.yes
        && let Some(wait) = lack.retry_time_left
    {
        context.out.print(text).await?;
        return Err(AdminError::try_again(format!(
            "{user}: nothing was changed: repeat the command in {} s",
            seconds(wait)
        )));
    }
    context.respond(text, value).await
}

/// Handles missing message files in an account whose journal is intact.
async fn accept_missing_bodies(context: &Context, record: UserRecord, yes: bool) -> Result<Exit, AdminError> {
    let user = record.user.as_str().to_owned();
    let one = context.open(&record).await?;
    one.account.rescan().await?;

    let damaged = one.account.review_legacy_damage(yes).await?;
    let lost = if yes {
        one.account.expunge_missing_bodies().await?
    } else {
        one.account.count_missing_bodies().await?
    };
    if lost.is_empty() && damaged.is_empty() {
        let text = format!("{user}: nothing is missing, and nothing was changed\n");
        return context.respond(text, json!({ "user": user, "missing": null, "accepted": false })).await;
    }

    let what = if yes { "are removed, at all sites" } else { "would be removed, at all sites" };
    let line = |(name, count): (&MailboxName, &u64)| {
        format!("{user}: {count} messages of mailbox {name} are without their files, and {what}\n")
    };
    let by_name: BTreeMap<_, _> = lost.iter().map(|(name, count)| (name.as_str(), count)).collect();

    let named = if yes { "are not named any more" } else { "would not be named any more" };
    let former = damaged.iter().map(|(name, count)| {
        format!("{user}: {count} messages of mailbox {name} were gone or cut when the store was taken over, and {named}\n")
    });
    let before: BTreeMap<_, _> = damaged.iter().map(|(name, count)| (name.as_str(), count)).collect();

    let value =
        json!({ "user": user, "missing": null, "without_files": by_name, "spoilt": before, "accepted": yes });
    context.respond(lost.iter().map(line).chain(former).collect::<String>(), value).await
}

/// Whole seconds, rounded up.
fn seconds(wait: Duration) -> u64 {
    wait.as_secs() + 1
}

/// Describes the lost and the remaining data.
fn describe_loss(user: &str, lack: &LossStatus) -> String {
    let LossReport { witness, found, proven_lsn, mailboxes, messages, without_bytes, unnamed } =
        &lack.missing;
    let counts = witness.map_or_else(
        || "nobody remembers how far the journal counted".to_owned(),
        |witness| {
            format!(
                "record {} counts, at byte {} of segment {} (epoch {}, hash {:016x})",
                witness.lsn,
                witness.length,
                witness.segment_name(),
                witness.epoch,
                witness.hash
            )
        },
    );
    let mut text = format!("{user}: {counts}\n{user}: the volume shows less: {found}\n");

    if let Some(wait) = lack.retry_time_left {
        text.push_str(&format!(
            "{user}: this may be an old view: the node looks again for {} s before it counts as lost\n",
            seconds(wait)
        ));
    }

    text.push_str(&format!(
        "{user}: the journal proves what happened up to record {proven_lsn}: {messages} messages in {mailboxes} mailboxes, \
         {without_bytes} of them without their bytes\n{user}: {unnamed} message files are in no record, and would be new \
         messages\n"
    ));
    text
}

fn value(missing: &LossReport) -> Value {
    let LossReport { witness, found, proven_lsn, mailboxes, messages, without_bytes, unnamed } = missing;
    let witness = witness.map(|witness| {
        json!({
            "epoch": witness.epoch.to_string(), "segment": witness.segment, "file": witness.segment_name(),
            "length": witness.length, "lsn": witness.lsn, "hash": format!("{:016x}", witness.hash),
        })
    });
    json!({
        "witness": witness, "found": found, "proven_lsn": proven_lsn, "mailboxes": mailboxes, "messages": messages,
        "without_bytes": without_bytes, "unnamed_files": unnamed,
    })
}
