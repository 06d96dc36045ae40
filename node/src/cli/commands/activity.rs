//! `roost activity` shows the recent logins, deliveries, moves and expunges of a user, or of all users.

use clap::Args;
use serde_json::json;

use crate::admin::activity::{LIMIT_DEFAULT, ListActivity, Topic};
use crate::admin::all_sites::Question;
use crate::admin::moment::Moment;
use crate::admin::{AdminError, SiteOperation as _};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::sites::SitesArgs;
use crate::cli::table::{node_at, or_dash, table};
use crate::telemetry::activity::{Activity, ActivityKind};
use crate::time::format;

/// Show recent logins, deliveries, sent messages, moves, expunges and changes to scripts
///
/// It tells why a login was refused, and where a message went. With -A, it traces a message or a client over all
/// accounts. `log.activity` bounds the record.
#[derive(Debug, Args)]
pub(crate) struct ActivityArgs {
    /// The name, which need not exist
    #[arg(value_name = "USER")]
    user: Option<String>,
    /// Show all users instead of USER
    #[arg(short = 'A', long, conflicts_with = "user")]
    all: bool,
    /// Show only this part
    #[arg(long, value_name = "TOPIC")]
    only: Option<Topic>,
    /// Show only what has this text in its sender, From, Message-ID, mailbox, client address, app password or queue id
    #[arg(long, value_name = "TEXT")]
    matching: Option<String>,
    /// Show only what happened since a time, a date, or an age such as 2h
    #[arg(long, value_name = "TIME")]
    since: Option<Moment>,
    /// The most lines to show. With -A, the default is 100000, so that a trace names every recipient
    #[arg(long, value_name = "N", default_value_t = LIMIT_DEFAULT, default_value_if("all", "true", "100000"))]
    limit: usize,
    #[command(flatten)]
    sites: SitesArgs,
}

pub(crate) async fn run(context: &Context, args: ActivityArgs) -> Result<Exit, AdminError> {
    let ActivityArgs { user, all, only, matching, since, limit, sites } = args;
    let is_typed = context.forwarded().is_none();
    if is_typed && user.is_none() && !all {
        return Err(AdminError::usage("specify USER, or -A for all users"));
    }

    let list = ListActivity { user, only, matching, since, limit };
    let (found, exit) = if sites.covers_peers(context) {
        let answer = Question::Activity(list).put_to_all(context).await?;
        (answer.activity, Exit::of_answers(&answer.unreachable_sites))
    } else {
        (list.run(context).await?, Exit::Ok)
    };

    if all && found.len() == limit {
        context
            .warn(format!("these are the newest {limit}; raise --limit to see whether there are more"))
            .await?;
    }
    context.respond(if all { text_of_all(&found) } else { text_of_one(&found) }, json!(found)).await?;
    Ok(exit)
}

fn text_of_one(found: &[Activity]) -> String {
    table(["TIME (UTC)", "NODE", "SERVICE", "REMOTE", "WHAT"], &found.iter().map(row).collect::<Vec<_>>())
}

fn text_of_all(found: &[Activity]) -> String {
    let with_user = |activity: &Activity| {
        let [time, node, service, remote, what] = row(activity);
        // A refused login has the name that the client sent.
        [time, activity.user.replace(char::is_control, "?"), node, service, remote, what]
    };
    let rows: Vec<_> = found.iter().map(with_user).collect();
    table(["TIME (UTC)", "USER", "NODE", "SERVICE", "REMOTE", "WHAT"], &rows)
}

fn row(activity: &Activity) -> [String; 5] {
    let what = match activity.kind {
        ActivityKind::Login => "login",
        ActivityKind::LoginRefused => "login refused",
        ActivityKind::Delivery => "delivery",
        ActivityKind::DeliveryRefused => "delivery refused",
        ActivityKind::Move => "move",
        ActivityKind::Expunge => "expunge",
        ActivityKind::MailboxRenamed => "mailbox renamed",
        ActivityKind::MailboxDeleted => "mailbox deleted",
        ActivityKind::Submission => "sent",
        ActivityKind::SubmissionRefused => "sending refused",
        ActivityKind::ScriptChanged => "script changed",
    };
    let details = [
        ("messages", &activity.messages.map(|count| count.to_string())),
        ("from", &activity.from),
        ("author", &activity.author),
        ("id", &activity.message_id),
        ("mailbox", &activity.mailbox),
        ("to", &activity.to),
        ("sieve", &activity.sieve),
        ("app_password", &activity.app_password),
        ("by", &activity.by),
        ("why", &activity.why),
        ("reply", &activity.reply),
    ];
    let details =
        details.into_iter().filter_map(|(name, text)| Some(format!(" {name}={:?}", text.as_ref()?)));

    [
        format::text(i64::try_from(activity.unix_ms / 1000).unwrap_or(i64::MAX)),
        node_at(activity.site.as_deref(), activity.node),
        or_dash(&activity.service),
        or_dash(&activity.remote),
        what.to_owned() + &details.collect::<String>(),
    ]
}
