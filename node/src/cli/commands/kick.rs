//! `roost kick` disconnects a user's sessions.

use std::collections::BTreeSet;

use clap::Args;
use model::wildcard;
use serde_json::{Value, json};

use crate::cli::exit::{Exit, Failure};
use crate::cli::forward::{self, NodeReply};
use crate::cli::output::Context;
use crate::cli::select_users;
use crate::cluster::sessions::{LiveSessionInfo, ProxyLink};

/// Disconnect a user's sessions, for all protocols and on all nodes of the site
///
/// Exits with 75 if a node is unreachable.
#[derive(Debug, Args)]
pub(crate) struct KickArgs {
    /// User, or a pattern such as '*@example.org'
    #[arg(value_name = "USER")]
    user: String,
}

pub(crate) async fn run(context: &Context, args: &KickArgs) -> Result<Exit, Failure> {
    let mut ended = kick_local(context, args).await;
    if context.forwarded.is_some() {
        return context.respond("", json!({ "ended": ended })).await;
    }
    let mut untold = Vec::new();
    for NodeReply { node, result } in
        forward::query_other_nodes(context, &["kick", "--json", "--", &args.user]).await
    {
        match result {
            Ok(value) => {
                let theirs = value["ended"].as_array().into_iter().flatten().filter_map(Value::as_str);
                ended.extend(theirs.map(str::to_owned));
            }
            Err(why) => {
                let failure = Failure::try_again(format!("node {node} may still have sessions: {why}"));
                context.out.warn(&failure).await?;
                untold.push(node);
            }
        }
    }
    if ended.is_empty() && untold.is_empty() && !args.user.contains(['*', '?']) {
        select_users::find_user(context, &args.user).await?;
    }
    let kicked = ended.len();
    let text =
        if kicked == 1 { "1 session ended\n".to_owned() } else { format!("{kicked} sessions ended\n") };
    let mut value = json!({ "kicked": kicked });
    if !untold.is_empty() {
        value["unreachable"] = Value::from(untold.clone());
    }
    context.respond(text, value).await?;
    Ok(if untold.is_empty() { Exit::Ok } else { Exit::TryAgain })
}

/// Ends the matching sessions on this node and returns their IDs.
///
/// A proxied session exists on two nodes, and either end may close first. Both ends return the ID from the
/// client's node, so that the session is counted once.
async fn kick_local(context: &Context, args: &KickArgs) -> BTreeSet<String> {
    let live = &context.running.services.sessions;
    let me = context.running.config.node.id;
    let sessions = live.list();
    let mut users = BTreeSet::new();
    if args.user.contains(['*', '?']) {
        let connected = sessions.iter().filter_map(|who| who.user.clone());
        users.extend(connected.filter(|user| wildcard::matches(&args.user, user)));
    } else {
        // A user who was removed from the database can still have sessions.
        let known = select_users::find_user(context, &args.user).await.ok().map(|record| record.user);
        let typed = context.running.services.auth.name(&args.user);
        users.extend(known.into_iter().chain(typed).map(|user| user.as_str().to_owned()));
    }
    let theirs = sessions.iter().filter(|who| who.user.as_ref().is_some_and(|user| users.contains(user)));
    let name = |who: &LiveSessionInfo| match &who.via {
        Some(ProxyLink::From { node, session }) => format!("{node}/{session}"),
        Some(ProxyLink::To { .. }) | None => format!("{me}/{}", who.session),
    };
    let ended = theirs.map(name).collect();
    for user in &users {
        live.kick(user, "ended by the operator");
    }
    ended
}
