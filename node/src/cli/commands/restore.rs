//! `roost restore` brings mail and accounts back from a backup.

use std::path::Path;

use clap::Args;
use model::count::{counted, counted_as};
use serde_json::json;

use crate::admin::moment::Moment;
use crate::admin::restore::at_owner::RestoreAccount;
use crate::admin::restore::report::{AccountRestored, RestoreReport, time_text};
use crate::admin::restore::{Restore, RestoreOptions};
use crate::admin::{AdminError, SiteOperation as _, wire};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::paths::absolute_argument;
use crate::cli::target::CommandTarget;

/// Bring back mail or whole accounts from a backup
///
/// An account that is in use gets the messages, mailboxes and Sieve scripts that it lacks, and nothing else changes.
/// An account that no site has any more returns whole, with its UIDs and settings; its logins and deliveries are
/// deferred until then. A restore can be repeated. If the backup is damaged, all that is sound is restored, the rest
/// is listed, and the command exits with 65.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    #[arg(required_unless_present = "all")]
    user: Option<String>,
    /// Restore the catalog and all accounts instead of USER
    #[arg(short = 'A', long, conflicts_with = "user")]
    all: bool,
    /// Use the newest backup that is not later: a time, a date, or an age such as 2d
    #[arg(long, value_name = "TIME")]
    at: Option<Moment>,
    /// Only this mailbox, by its name in the backup. Takes * and ?, and can be repeated
    #[arg(long, value_name = "NAME")]
    mailbox: Vec<String>,
    /// Take each NAME as it is, even if it has * or ?
    #[arg(long, requires = "mailbox", conflicts_with = "from")]
    exact: bool,
    /// Restore the mailboxes below each NAME too
    #[arg(long, requires = "mailbox", conflicts_with = "from")]
    subfolders: bool,
    /// Put the backup's mailboxes below this one
    #[arg(long, value_name = "PARENT")]
    into: Option<String>,
    /// Read a copy of a home, Roost's or Dovecot's, on the owning node. Takes {user}, {local} and {domain}
    #[arg(long, value_name = "HOME_COPY", conflicts_with_all = ["at", "deleted"])]
    from: Option<String>,
    /// Give USER the mail of the deleted account that had the name. With -A, bring back the deleted accounts whose
    /// names are unused
    #[arg(long)]
    deleted: bool,
    /// With -A, go on although many homes are missing, which looks like a volume that is not mounted
    #[arg(long, conflicts_with = "from")]
    accept_loss: bool,
    /// Only show what would be restored
    #[arg(long)]
    dry_run: bool,

    /// Set by the node that has chosen the backup, for the owner of the account.
    #[arg(long, hide = true, conflicts_with = "all")]
    at_owner: bool,
    #[arg(long, hide = true, requires = "at_owner")]
    backup: Option<String>,
    #[arg(long, hide = true, requires = "at_owner")]
    generation: Option<u64>,
}

impl RestoreArgs {
    /// Only the backup's catalog may know where a name leads.
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        match &self.user {
            Some(user) if self.at_owner => CommandTarget::User(user),
            Some(_) | None => CommandTarget::NoAccount,
        }
    }

    /// The arguments to send to the node, which has another working directory.
    pub(crate) fn to_arguments(&self) -> Result<Vec<String>, AdminError> {
        let mut restore = self.operation();
        restore.options.from =
            self.from.as_ref().map(|path| absolute_argument(Path::new(path))).transpose()?;

        let mut arguments = wire::with_text_reply(wire::for_site(&restore));
        if self.all {
            arguments.insert(1, "--all".to_owned());
        }
        Ok(arguments)
    }

    fn operation(&self) -> Restore {
        let options = RestoreOptions {
            at: self.at,
            mailbox: self.mailbox.clone(),
            exact: self.exact,
            subfolders: self.subfolders,
            into: self.into.clone(),
            from: self.from.clone(),
            deleted: self.deleted,
            accept_loss: self.accept_loss,
            dry_run: self.dry_run,
        };
        Restore { user: self.user.clone(), options }
    }
}

pub(crate) async fn run(context: &Context, args: &RestoreArgs) -> Result<Exit, AdminError> {
    let restore = args.operation();
    if let CommandTarget::User(user) = args.target() {
        // The other node has just merged the backup's catalog.
        context.running.services.lifecycle.refresh_catalog().await.map_err(AdminError::try_again)?;
        let operation = RestoreAccount {
            options: restore.options,
            backup: args.backup.clone(),
            generation: args.generation,
        };
        return context.on_account(user, operation, account_text).await;
    }

    let report = restore.run(context).await?;
    context.respond(text(&report), json!(report)).await?;
    report.check().map(|()| Exit::Ok)
}

fn text(report: &RestoreReport) -> String {
    let mut text: String = report.accounts.iter().map(account_text).collect();
    text.extend(report.notes.iter().map(|note| format!("{note}\n")));
    if report.dry_run {
        text += "This was a dry run: nothing has changed.\n";
    }
    text
}

fn account_text(account: &AccountRestored) -> String {
    let AccountRestored { user, messages, mailboxes, refilled, elsewhere, .. } = account;
    let source = account
        .backup_us
        .map_or("the copy".to_owned(), |time_us| format!("the backup of {}", time_text(time_us)));
    let mut text = if account.whole {
        format!(
            "{user}: restored whole from {source}, with {messages} in {mailboxes}\n",
            messages = counted(messages, "message"),
            mailboxes = counted(mailboxes, "mailbox")
        )
    } else {
        format!(
            "{user}: {messages} and {mailboxes} added from {source}\n",
            messages = counted(messages, "message"),
            mailboxes = counted(mailboxes, "mailbox")
        )
    };

    text.extend(
        account
            .added
            .iter()
            .map(|(name, count)| format!("  {name}: {count}\n", count = counted(count, "message"))),
    );
    text.extend(account.scripts.iter().map(|name| format!("  Sieve script {name}, not active\n")));
    if *refilled > 0 {
        text += &format!(
            "  {}\n",
            counted_as(
                refilled,
                "lost or damaged message replaced under its UID",
                "lost or damaged messages replaced under their UIDs"
            )
        );
    }
    if *elsewhere > 0 {
        text += &format!(
            "  {}\n",
            counted_as(
                elsewhere,
                "message is in another mailbox now, and stays there",
                "messages are in other mailboxes now, and stay there"
            )
        );
    }
    text.extend(account.notes.iter().map(|note| format!("  {note}\n")));
    text
}
