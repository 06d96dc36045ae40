//! `roost who` lists the connected sessions.

use clap::Args;

use crate::admin::AdminError;
use crate::admin::sessions::{ListSessions, SessionEntry};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::table::{or_dash, table};
use crate::time::format;

/// List the live sessions on all nodes of the site, with user, address and current command
///
/// A session that is proxied to the node that owns its account is listed once, under that node.
#[derive(Debug, Args)]
pub(crate) struct WhoArgs {
    /// Show only users that match this pattern
    #[arg(value_name = "PATTERN")]
    pattern: Option<String>,
}

pub(crate) async fn run(context: &Context, args: &WhoArgs) -> Result<Exit, AdminError> {
    context.on_site(ListSessions { pattern: args.pattern.clone() }, |sessions| text(sessions)).await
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
        entry.node.to_string(),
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
