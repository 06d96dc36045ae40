//! `roost undo` brings back the messages and mailboxes that were removed since a time.

use auth::UserRecord;
use clap::Args;
use futures::FutureExt as _;
use model::count::{counted, counted_as};
use serde_json::json;

use crate::admin::moment::Moment;
use crate::admin::undo::{MailboxUndone, RemovalsUndone, UndoRemovals};
use crate::admin::{AccountOperation as _, AdminError, ErrorKind};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::{UserOutcome, report_each_user};
use crate::cli::select_users::{UserPosition, UserSelector, resolve_users};
use crate::cli::target::CommandTarget;
use crate::cli::total::Total;

/// Bring back the messages and mailboxes that were removed since a time
///
/// Needs no backup, only adds, and can be repeated. Deleted mailboxes and mass removals are kept for `mail.hold`,
/// and other expunged messages for five minutes or `mail.hold_expunged`. If some mail is no longer kept, the rest
/// comes back and the command exits with 65.
#[derive(Debug, Args)]
#[command(
    override_usage = "roost undo [OPTIONS] --since <TIME> <USER>\n       roost undo [OPTIONS] --since <TIME> -A"
)]
pub(crate) struct UndoArgs {
    #[command(flatten)]
    whom: UserSelector,
    #[arg(value_name = "USER", required_unless_present_any = ["all", "pattern"], conflicts_with_all = ["all", "pattern"])]
    user: Option<String>,
    /// A time in RFC 3339, a date in UTC, or an age such as 2h
    #[arg(long, value_name = "TIME")]
    pub(crate) since: Moment,
    /// Only report what would come back
    #[arg(long)]
    dry_run: bool,
    /// Bring back what `roost expunge` has removed too
    #[arg(long)]
    include_operator: bool,
}

impl UndoArgs {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        CommandTarget::Chosen {
            selector: &self.whom,
            words: self.user.as_slice(),
            place: UserPosition::First,
        }
    }
}

pub(crate) async fn run(context: &Context, args: &UndoArgs) -> Result<Exit, AdminError> {
    let undo =
        &UndoRemovals { since: args.since, dry_run: args.dry_run, include_operator: args.include_operator };
    undo.check()?;
    let chosen = resolve_users(context, &args.whom, args.user.as_slice(), UserPosition::First).await?;
    let many = chosen.many;

    let step = |record: UserRecord| {
        async move {
            if many && !context.has_account(&record).await? {
                return Ok(None);
            }
            let user = record.user.to_string();
            let reply = undo.run(context, &record.into()).await?;

            let mut exit = Exit::Ok;
            for gap in gaps(&reply) {
                context.warn(format!("{user}: {gap}. Try at another site, or use `roost restore`")).await?;
                exit = Exit::Error(ErrorKind::Data);
            }

            let is_idle = reply.mailboxes.is_empty() && reply.by_operator == 0;
            let text = if many && is_idle { String::new() } else { text(&user, &reply) };
            Ok(Some(UserOutcome { text, value: json!(reply), exit }))
        }
        .boxed()
    };
    let chosen = chosen.only_current().with_total(Total::of_changes(args.dry_run));
    report_each_user(context, chosen, Some("undo"), &step).await
}

fn gaps(reply: &RemovalsUndone) -> Vec<String> {
    let mut gaps = Vec::new();
    if reply.lost > 0 {
        gaps.push(format!("this site lacks the text of {}", counted(reply.lost, "removed message")));
    }
    if let Some(until) = &reply.not_kept_until {
        gaps.push(format!("some mail that was removed before {until} is no longer kept here"));
    }
    gaps
}

fn text(user: &str, reply: &RemovalsUndone) -> String {
    let mut text = if reply.mailboxes.is_empty() {
        format!("{user}: found nothing to bring back\n")
    } else {
        let outcome = if reply.dry_run {
            counted(reply.messages, "message") + " would come back"
        } else {
            counted_as(reply.messages, "message is back", "messages are back")
        };
        format!("{user}: {outcome}\n")
    };

    for MailboxUndone { mailbox, recreated, messages } in &reply.mailboxes {
        text +=
            &format!("  {mailbox}: {messages}{}\n", if *recreated { ", and the mailbox itself" } else { "" });
    }
    if reply.by_operator > 0 {
        let count = counted_as(
            reply.by_operator,
            "that the operator has expunged stays",
            "that the operator has expunged stay",
        );
        text += &format!("  {count} away, unless you add --include-operator\n");
    }
    if reply.present > 0 {
        text += &format!(
            "  {} a copy in the account\n",
            counted_as(reply.present, "removed message still has", "removed messages still have")
        );
    }
    text
}
