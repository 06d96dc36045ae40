//! `roost backup` creates, lists, checks and prunes backups.

pub(crate) mod extract;

use clap::Subcommand;
use indicatif::HumanBytes;
use serde::Serialize;
use serde_json::json;

use crate::admin::backup::check::{CheckBackups, Verified};
use crate::admin::backup::create::{BackUpAccount, BackUpSite, Created};
use crate::admin::backup::list::{BackupList, ListBackups, ListedBackup};
use crate::admin::backup::prune::{PruneBackups, PruneShare, Removed};
use crate::admin::backup::run::BackUpShare;
use crate::admin::backup::shares::Buckets;
use crate::admin::backup::{Report, summary};
use crate::admin::{AdminError, SiteOperation};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::table::table;
use crate::cli::target::CommandTarget;

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Save one account or all to backup.to
    Create {
        /// The user whose account is saved
        #[arg(required_unless_present = "all")]
        user: Option<String>,
        /// Save all accounts that have changed, instead of USER
        #[arg(short = 'A', long, conflicts_with = "user")]
        all: bool,
        /// Also save an account that lacks changes which its last backup has. With -A, also start anew in a
        /// destination that has been emptied
        #[arg(long)]
        force: bool,
        /// The share that another node asks for
        #[arg(long, hide = true, conflicts_with = "user")]
        buckets: Option<Buckets>,
    },
    /// List the newest backup of each account, or all backups of one
    List {
        /// A present or former name, or an account's id
        user: Option<String>,
    },
    /// Read and verify all backups; exits with 65 if any is damaged
    Check,
    Extract(extract::ExtractArgs),
    /// Remove the backups that neither backup.keep, a legal hold nor a retention period keeps
    Prune {
        /// The share that another node asks for
        #[arg(long, hide = true)]
        buckets: Option<Buckets>,
    },
}

impl BackupCommand {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        if let Self::Create { user: Some(user), .. } = self {
            CommandTarget::User(user)
        } else {
            CommandTarget::NoAccount
        }
    }

    pub(crate) fn is_share(&self) -> bool {
        matches!(self, Self::Create { buckets: Some(_), .. } | Self::Prune { buckets: Some(_) })
    }
}

/// Ends when the caller leaves. The next backup reuses what this one has written.
pub(crate) async fn run(context: &Context, command: BackupCommand) -> Result<Exit, AdminError> {
    tokio::select! {
        exit = Box::pin(dispatch(context, command)) => exit,
        () = context.hung_up() => Err(rpc::admin::HungUp.into()),
    }
}

async fn dispatch(context: &Context, command: BackupCommand) -> Result<Exit, AdminError> {
    match command {
        BackupCommand::Create { user: Some(user), force, .. } => {
            context.on_account(&user, BackUpAccount { force }, created_text).await
        }
        BackupCommand::Create { buckets: Some(buckets), force, .. } => {
            context.on_site(BackUpShare { buckets, force }, |_| String::new()).await
        }
        BackupCommand::Create { force, .. } => report(context, BackUpSite { force }, created_text).await,
        BackupCommand::List { user } => {
            report(context, ListBackups { user, ..ListBackups::default() }, list_text).await
        }
        BackupCommand::Extract(_) => Err(AdminError::usage("this command does not run inside a node")),
        BackupCommand::Check => report(context, CheckBackups, verified_text).await,
        BackupCommand::Prune { buckets: Some(buckets) } => {
            context.on_site(PruneShare { buckets }, |_| String::new()).await
        }
        BackupCommand::Prune { buckets: None } => report(context, PruneBackups, removed_text).await,
    }
}

async fn report<Done: Serialize>(
    context: &Context,
    operation: impl SiteOperation<Reply = Report<Done>>,
    text: fn(&Done) -> String,
) -> Result<Exit, AdminError> {
    let report = operation.run(context).await?;
    context.respond(text(&report.done), json!(report)).await?;

    for failure in &report.failures {
        context.warn(failure).await?;
    }
    Ok(summary(&report.failures).map_or(Exit::Ok, |error| Exit::Error(error.kind)))
}

fn created_text(Created { saved, unchanged, written_bytes, .. }: &Created) -> String {
    format!("accounts: {saved} saved, {unchanged} unchanged; {} written\n", HumanBytes(*written_bytes))
}

fn verified_text(Verified { accounts, backups, bytes, .. }: &Verified) -> String {
    format!("accounts: {accounts}, backups: {backups}; {} checked\n", HumanBytes(*bytes))
}

fn removed_text(removed: &Removed) -> String {
    let Removed { removed_backups, kept_backups, held_accounts, removed_bytes, replaced_bytes } = *removed;
    let mut text = format!(
        "backups: {removed_backups} removed, {kept_backups} kept; {} freed\n",
        HumanBytes(removed_bytes)
    );
    if replaced_bytes > 0 {
        text += &format!("a later prune frees {} more\n", HumanBytes(replaced_bytes));
    }
    if held_accounts > 0 {
        text += &format!("accounts with a legal hold, now or in their newest backup: {held_accounts}\n");
    }
    text
}

fn list_text(BackupList { backups }: &BackupList) -> String {
    if backups.is_empty() {
        return "no backups found\n".to_owned();
    }
    let rows: Vec<_> = backups.iter().map(row).collect();
    table(["USER", "TIME", "MAILBOXES", "MESSAGES", "SIZE", "NOTES"], &rows)
}

fn row(backup: &ListedBackup) -> [String; 6] {
    let mut notes = Vec::new();
    if let Some(time) = &backup.deleted {
        notes.push(format!("deleted {time}"));
    }
    if backup.saved_as != backup.user {
        notes.push(format!("saved as {}", backup.saved_as));
    }
    if backup.held {
        notes.push("legal hold".to_owned());
    }
    if backup.unsaved > 0 {
        notes.push(format!("lacks {} of the messages", backup.unsaved));
    }

    [
        backup.user.clone(),
        backup.time.clone(),
        backup.mailboxes.to_string(),
        backup.messages.to_string(),
        HumanBytes(backup.bytes).to_string(),
        notes.join(", "),
    ]
}
