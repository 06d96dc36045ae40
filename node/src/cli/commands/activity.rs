//! `roost activity` shows a user's recent logins, deliveries, moves and expunges.

use clap::Args;
use serde_json::json;

use crate::admin::AdminError;
use crate::admin::activity::{LIMIT_DEFAULT, ListActivity, Topic};
use crate::admin::all_sites::Question;
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::sites::SitesArgs;
use crate::cli::table::{node_at, or_dash, table};
use crate::telemetry::activity::{Activity, ActivityKind};
use crate::time::format;

/// Show a user's recent logins, deliveries, sent messages, moves and expunges
///
/// It tells why a login was refused, and where a message went. `log.activity` bounds the record.
#[derive(Debug, Args)]
pub(crate) struct ActivityArgs {
    /// The name, which need not exist
    #[arg(value_name = "USER")]
    user: String,
    /// Show only this part
    #[arg(long, value_name = "TOPIC")]
    only: Option<Topic>,
    /// Show only what has this text in its sender, Message-ID, mailbox, client address or queue id
    #[arg(long, value_name = "TEXT")]
    matching: Option<String>,
    /// The most lines to show
    #[arg(long, value_name = "N", default_value_t = LIMIT_DEFAULT)]
    limit: usize,
    #[command(flatten)]
    sites: SitesArgs,
}

pub(crate) async fn run(context: &Context, args: ActivityArgs) -> Result<Exit, AdminError> {
    let ActivityArgs { user, only, matching, limit, sites } = args;
    let text = |all: &Vec<Activity>| {
        table(["TIME (UTC)", "NODE", "SERVICE", "REMOTE", "WHAT"], &all.iter().map(row).collect::<Vec<_>>())
    };
    let list = ListActivity { user, only, matching, limit };
    if !sites.covers_peers(context) {
        return context.on_site(list, text).await;
    }

    let all = Question::Activity(list).put_to_all(context).await?;
    context.respond(text(&all.activity), json!(all.activity)).await?;
    Ok(Exit::of_answers(&all.unreachable_sites))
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
    };
    let details = [
        ("messages", &activity.messages.map(|count| count.to_string())),
        ("from", &activity.from),
        ("id", &activity.message_id),
        ("mailbox", &activity.mailbox),
        ("to", &activity.to),
        ("sieve", &activity.sieve),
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
