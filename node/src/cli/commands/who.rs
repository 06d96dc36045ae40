//! `roost who` lists the connected sessions.

use clap::Args;
use serde_json::json;

use crate::admin::AdminError;
use crate::admin::all_sites::Question;
use crate::admin::sessions::{ListSessions, SessionEntry};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::sites::SitesArgs;
use crate::cli::table::{node_at, or_dash, table};
use crate::time::format;

/// List the live sessions on all nodes of all sites, with user, address and current command
///
/// A session that is proxied to the node that owns its account is listed once, under that node.
#[derive(Debug, Args)]
pub(crate) struct WhoArgs {
    /// Show only users that match this pattern
    #[arg(value_name = "PATTERN")]
    pattern: Option<String>,
    #[command(flatten)]
    sites: SitesArgs,
}

pub(crate) async fn run(context: &Context, args: &WhoArgs) -> Result<Exit, AdminError> {
    let list = ListSessions { pattern: args.pattern.clone() };
    if !args.sites.covers_peers(context) {
        return context.on_site(list, |sessions| text(sessions)).await;
    }

    let all = Question::Sessions(list).put_to_all(context).await?;
    context.respond(text(&all.sessions), json!(all.sessions)).await?;
    Ok(Exit::of_answers(&all.unreachable_sites))
}

fn text(sessions: &[SessionEntry]) -> String {
    let rows: Vec<_> = sessions.iter().map(row).collect();
    let heading = [
        "SESSION",
        "NODE",
        "PROTOCOL",
        "USER",
        "REMOTE",
        "TLS",
        "SINCE (UTC)",
        "COMMAND",
        "MAILBOX",
        "CARRIED",
    ];
    table(heading, &rows)
}

fn row(entry: &SessionEntry) -> [String; 10] {
    [
        entry.session.clone(),
        node_at(entry.site.as_deref(), entry.node),
        entry.protocol.clone(),
        or_dash(&entry.user),
        entry.remote.clone(),
        if entry.tls { "yes" } else { "no" }.to_owned(),
        format::text(entry.since_unix_s),
        entry.command.clone(),
        or_dash(&entry.mailbox),
        or_dash(&entry.via),
    ]
}
