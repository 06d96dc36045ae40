//! `roost kick` disconnects a user's sessions.

use clap::Args;
use serde_json::json;

use crate::admin::sessions::KickUser;
use crate::admin::{AdminError, ErrorKind, SiteOperation as _};
use crate::cli::exit::Exit;
use crate::cli::output::Context;

/// Disconnect a user's sessions, for all protocols and on all nodes of the site
///
/// Exits with 75 if a node is unreachable.
#[derive(Debug, Args)]
pub(crate) struct KickArgs {
    /// User, or a pattern such as '*@example.org'
    #[arg(value_name = "USER")]
    user: String,
}

pub(crate) async fn run(context: &Context, args: &KickArgs) -> Result<Exit, AdminError> {
    let kick = KickUser { user: args.user.clone() };
    if context.forwarded().is_some() {
        return context.respond("", json!(kick.on_this_node(context).await)).await;
    }

    let reply = kick.run(context).await?;
    let noun = if reply.kicked == 1 { "session" } else { "sessions" };
    context.respond(format!("{} {noun} ended\n", reply.kicked), json!(reply)).await?;
    Ok(if reply.unreachable.is_empty() { Exit::Ok } else { Exit::Error(ErrorKind::TryAgain) })
}
