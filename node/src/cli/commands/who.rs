//! `roost who` lists the connected sessions.

use clap::Args;
use model::wildcard;
use serde_json::{Value, json};

use crate::cli::exit::{Exit, Failure};
use crate::cli::forward::{self, NodeReply};
use crate::cli::output::Context;
use crate::cli::table::table;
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

pub(crate) async fn run(context: &Context, args: &WhoArgs) -> Result<Exit, Failure> {
    let here = local_sessions(context, args);
    if context.forwarded.is_some() {
        return context.respond("", json!(here)).await;
    }
    let mut words = vec!["who", "--json"];
    if let Some(pattern) = &args.pattern {
        words.extend(["--", pattern]);
    }
    let mut sessions = here;
    for NodeReply { node, result } in forward::query_other_nodes(context, &words).await {
        match result {
            Ok(Value::Array(theirs)) => sessions.extend(theirs),
            Ok(_) => context.out.warn(&node_warning(node, "the reply is not a list")).await?,
            Err(why) => context.out.warn(&node_warning(node, &why)).await?,
        }
    }
    let sessions = dedup_proxied(sessions);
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
    context.respond(table(heading, &rows), json!(sessions)).await
}

fn node_warning(node: u8, why: &str) -> Failure {
    Failure::try_again(format!("the sessions of node {node} are not listed: {why}"))
}

fn local_sessions(context: &Context, args: &WhoArgs) -> Vec<Value> {
    let node = context.running.config.node.id;
    let mut sessions = context.running.services.sessions.list();
    if let Some(pattern) = &args.pattern {
        sessions.retain(|who| who.user.as_deref().is_some_and(|user| wildcard::matches(pattern, user)));
    }
    let value = |who: &crate::cluster::sessions::LiveSessionInfo| {
        let mut value = json!(who);
        value["node"] = json!(node);
        value
    };
    sessions.iter().map(value).collect()
}

/// Drops the client-facing end of a proxied session if the owner's end is also listed.
fn dedup_proxied(sessions: Vec<Value>) -> Vec<Value> {
    let served: std::collections::HashSet<(Value, Value)> = sessions
        .iter()
        .map(|session| (session["via"]["from"]["node"].clone(), session["via"]["from"]["session"].clone()))
        .collect();
    let is_edge = |session: &Value| {
        !session["via"]["to"].is_null()
            && served.contains(&(session["node"].clone(), session["session"].clone()))
    };
    sessions.iter().filter(|session| !is_edge(session)).cloned().collect()
}

fn row(session: &Value) -> [String; 10] {
    let text = |value: &Value| match value {
        Value::String(text) => text.clone(),
        Value::Null => "-".to_owned(),
        other @ (Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_)) => other.to_string(),
    };
    let via = match (&session["via"]["from"], &session["via"]["to"]) {
        (Value::Null, Value::Null) => "-".to_owned(),
        (Value::Null, to) => format!("to node {}", text(&to["node"])),
        (from, _) => format!("from node {} ({})", text(&from["node"]), text(&from["session"])),
    };
    [
        text(&session["session"]),
        text(&session["node"]),
        text(&session["protocol"]),
        text(&session["user"]),
        text(&session["remote"]),
        if session["tls"] == true { "yes" } else { "no" }.to_owned(),
        format::text(session["since_unix_s"].as_i64().unwrap_or(0)),
        text(&session["command"]),
        text(&session["mailbox"]),
        via,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxied_session_is_listed_once_at_the_owner() {
        let edge = json!({"session": "e1", "node": 1, "via": {"to": {"node": 2}}});
        let owner = json!({"session": "o1", "node": 2, "via": {"from": {"node": 1, "session": "e1"}}});
        let lost = json!({"session": "e2", "node": 1, "via": {"to": {"node": 3}}});
        let plain = json!({"session": "e1", "node": 3, "via": null});
        let all = vec![edge, owner.clone(), lost.clone(), plain.clone()];
        assert_eq!(dedup_proxied(all), [owner, lost, plain]);
    }
}
