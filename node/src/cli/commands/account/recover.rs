//! `roost account restored` and `roost account accept-loss`.

use auth::UserRecord;
use clap::Args;
use futures::FutureExt as _;
use model::count::{counted, counted_as};
use serde_json::json;

use crate::admin::losses::{
    AcceptLoss, CommitPoint, CopyAtPeer, LossReply, MarkRestored, MissingChanges, ReportLoss,
};
use crate::admin::{AccountOperation as _, AdminError, ErrorKind};
use crate::cli::Globals;
use crate::cli::exit::{Exit, print_line};
use crate::cli::output::Context;
use crate::cli::per_user::{UserOutcome, report_each_user};
use crate::cli::select_users::{SelectedUsers, UserPosition, UserSelector, resolve_users};
use crate::cli::target::CommandTarget;
use crate::cli::total::Total;
use crate::server::mark_restored;
use crate::server::reconfigure::follow_settings;

#[derive(Debug, Args)]
pub(crate) struct AffectedUsers {
    #[command(flatten)]
    whom: UserSelector,
    #[arg(value_name = "USER", required_unless_present_any = ["all", "pattern"])]
    user: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct AcceptArgs {
    #[command(flatten)]
    pub(super) users: AffectedUsers,
    /// Report what is missing and what remains, without changing anything
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Accept the loss permanently
    #[arg(long, required_unless_present = "dry_run")]
    yes: bool,
}

impl AffectedUsers {
    pub(super) fn target(&self) -> CommandTarget<'_> {
        CommandTarget::Chosen {
            selector: &self.whom,
            words: self.user.as_slice(),
            place: UserPosition::First,
        }
    }

    pub(crate) fn are_all(&self) -> bool {
        self.whom.wildcard() == Some("*") && self.user.is_none()
    }

    async fn resolve(&self, context: &Context) -> Result<SelectedUsers, AdminError> {
        resolve_users(context, &self.whom, self.user.as_slice(), UserPosition::First).await
    }
}

pub(super) async fn restored(context: &Context, users: &AffectedUsers) -> Result<Exit, AdminError> {
    let chosen = users.resolve(context).await?;
    let many = chosen.many;

    let step = |record: UserRecord| {
        async move {
            if many {
                context
                    .running
                    .services
                    .lifecycle
                    .confirm_loss(&record)
                    .await
                    .map_err(AdminError::try_again)?;
            }
            let line = format!("{}: UIDs go on above all that were given since the backup\n", record.user);
            let text = if many { String::new() } else { line };
            let reply = MarkRestored.run(context, &record.into()).await?;
            Ok(Some(UserOutcome { text, value: json!(reply), exit: Exit::Ok }))
        }
        .boxed()
    };
    report_each_user(context, chosen.with_total(Total::Upkeep), Some("restored"), &step).await
}

/// `account restored --all` without a running node.
pub(crate) fn restored_while_stopped(globals: &Globals) -> Result<Exit, AdminError> {
    let config = follow_settings::read_file(&globals.config_file())
        .and_then(|file| file.load())
        .map_err(|errors| AdminError::new(ErrorKind::Config, errors.join("\n")))?;
    mark_restored::run(&config).map_err(|error| AdminError::try_again(format!("{error:#}")))?;

    if globals.json {
        print_line(json!({ "recorded": true }));
    } else {
        print_line(
            "the restore is recorded. Start the nodes: each account skips its UIDs before it is first served",
        );
    }
    Ok(Exit::Ok)
}

pub(super) async fn accept_loss(context: &Context, args: &AcceptArgs) -> Result<Exit, AdminError> {
    let chosen = args.users.resolve(context).await?;
    if !chosen.rest.is_empty() {
        return Err(AdminError::usage("specify only one of USER, -A and -u PATTERN"));
    }
    let many = chosen.many;

    let step = |record: UserRecord| {
        async move {
            let reply = if many && !context.has_account(&record).await? {
                LossReply { user: record.user.to_string(), ..LossReply::default() }
            } else if args.yes {
                if many {
                    context
                        .running
                        .services
                        .lifecycle
                        .confirm_loss(&record)
                        .await
                        .map_err(AdminError::try_again)?;
                }
                AcceptLoss.run(context, &record.into()).await?
            } else {
                ReportLoss.run(context, &record.into()).await?
            };

            let mut lines = reply_lines(&reply);
            if lines.is_empty() && !many {
                lines.push("nothing is missing, and nothing was changed".to_owned());
            }

            let text = lines.iter().map(|line| format!("{}: {line}\n", reply.user)).collect();
            Ok(Some(UserOutcome { text, value: json!(reply), exit: Exit::Ok }))
        }
        .boxed()
    };
    report_each_user(context, chosen.with_total(Total::of_changes(!args.yes)), Some("accept-loss"), &step)
        .await
}

fn reply_lines(reply: &LossReply) -> Vec<String> {
    let mut lines = reply.missing.as_ref().map(missing_lines).unwrap_or_default();
    if let Some(messages) = reply.messages {
        lines.push(format!(
            "goes on with {messages} in {}",
            counted(reply.mailboxes, "mailbox"),
            messages = counted(messages, "message")
        ));
    }

    let removed = if reply.accepted { "removed" } else { "would be removed" };
    for (name, count) in reply.without_files.iter().flatten() {
        lines.push(format!(
            "mailbox {name} lacks the files of {count}: {removed} at all sites",
            count = counted(count, "message")
        ));
    }

    let named = if reply.accepted { "not named" } else { "would not be named" };
    for (name, count) in reply.spoilt.iter().flatten() {
        lines.push(format!(
            "in mailbox {name}, {count} gone or cut when the store was taken over: {named} any more",
            count = counted_as(count, "message was", "messages were")
        ));
    }
    lines
}

/// Describes the lost and the remaining data.
fn missing_lines(missing: &MissingChanges) -> Vec<String> {
    let MissingChanges { found, proven_lsn, mailboxes, messages, without_bytes, unnamed_files, .. } = missing;
    let committed = match &missing.witness {
        Some(CommitPoint { epoch, file, length, lsn, hash, .. }) => {
            format!("record {lsn} counts, at byte {length} of segment {file} (epoch {epoch}, hash {hash})")
        }
        None => "nobody remembers how far the journal counted".to_owned(),
    };
    let mut lines = vec![committed, format!("the volume shows less: {found}")];

    if let Some(seconds) = missing.retry_seconds {
        lines.push(format!(
            "this may be an old view: the node looks again for {seconds} s before it counts as lost"
        ));
    }
    lines.push(format!(
        "the journal proves what happened up to record {proven_lsn}: {messages} in {mailboxes}, \
         {without_bytes} of them without their bytes",
        messages = counted(messages, "message"),
        mailboxes = counted(mailboxes, "mailbox")
    ));
    lines.push(format!("{unnamed_files} message files are in no record, and would be new messages"));

    let at_peer = match missing.peer_copy {
        None => "no reachable peer site has a copy",
        Some(CopyAtPeer::Behind) => "a peer site sends what it has, but it lacks some changes or messages",
        Some(CopyAtPeer::Unproven) => {
            "a peer site sends what it has, which is everything unless replication was behind"
        }
        Some(CopyAtPeer::Complete) => "a peer site has everything and sends it, so nothing is lost",
    };
    lines.push(at_peer.to_owned());
    lines
}
