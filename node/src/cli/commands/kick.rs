//! `roost kick` disconnects a user's sessions.

use clap::Args;
use model::count::counted;
use serde_json::json;

use crate::admin::revocation::EndAppSessions;
use crate::admin::sessions::KickUser;
use crate::admin::{AdminError, ErrorKind, SiteOperation as _};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::sites::SitesArgs;

/// Disconnect a user's sessions, for all protocols and on all nodes of all sites
///
/// Exits with 75 if a node or a site is unreachable.
#[derive(Debug, Args)]
pub(crate) struct KickArgs {
    /// User, or a pattern such as '*@example.org'
    #[arg(value_name = "USER")]
    user: String,
    #[command(flatten)]
    sites: SitesArgs,

    /// Set by the owner of an account, for the nodes that may have sessions with a revoked password.
    #[arg(long, hide = true)]
    app_password: Option<u64>,
}

pub(crate) async fn run(context: &Context, args: &KickArgs) -> Result<Exit, AdminError> {
    if let Some(app_password) = args.app_password {
        return context
            .on_site(EndAppSessions { user: args.user.clone(), app_password }, |()| String::new())
            .await;
    }

    let kick = KickUser { user: args.user.clone() };
    if context.forwarded().is_some() {
        return context.respond("", json!(kick.on_this_node(context).await)).await;
    }

    let reply = if args.sites.covers_peers(context) {
        kick.at_all_sites(context).await?
    } else {
        kick.run(context).await?
    };
    context.respond(format!("{} ended\n", counted(reply.kicked, "session")), json!(reply)).await?;
    Ok(if reply.is_complete() { Exit::Ok } else { Exit::Error(ErrorKind::TryAgain) })
}
