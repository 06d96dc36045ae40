//! `roost check` gives monitoring the site's verdict.

use std::collections::BTreeMap;

use serde_json::json;

use crate::cli::exit::{Exit, Failure, print_line};
use crate::cli::{Context, forward};
use crate::server::verdict::{HealthFinding, HealthLevel, SiteHealth};

pub(crate) async fn run(context: &Context) -> Result<Exit, Failure> {
    let node = &context.running;
    if context.forwarded.is_some() {
        return context.respond("", json!(node.report().await)).await;
    }
    let (own, others) =
        tokio::join!(node.report(), forward::query_other_nodes(context, &["check", "--json"]));
    let mut replies = BTreeMap::from([(node.config.node.id, Ok(own))]);
    for forward::NodeReply { node, result } in others {
        let result = match result {
            // The previous release has no such command.
            Err(why) if why.contains("unrecognized subcommand") => {
                forward::query_node(context, node, &["cluster", "status", "--json"])
                    .await
                    .map(|status| json!({ "name": status["node"], "failure": status["why"] }))
            }
            other => other,
        };
        replies.insert(
            node,
            result.and_then(|value| serde_json::from_value(value).map_err(|error| error.to_string())),
        );
    }
    let health = SiteHealth::of(node.site_reports(replies), crate::time::unix_s());
    let HealthFinding { status, reason, next_step } = &health.verdict;
    for level in HealthLevel::ALL {
        node.metrics.health.get_or_create(&[("status", level.name())]).set(i64::from(level == *status));
    }

    let (word, exit) = match status {
        HealthLevel::Well => ("OK: well", Exit::Ok),
        HealthLevel::Unknown => ("UNKNOWN", Exit::Unknown),
        HealthLevel::Degraded => ("WARNING: degraded", Exit::Refused),
        HealthLevel::Failing => ("CRITICAL: failing", Exit::Failing),
    };
    let more: String =
        health.problems.iter().skip(1).map(|problem| format!("; {}", problem.reason)).collect();
    context
        .respond(one_line(&format!("{word}: {reason}{more}. {next_step}")) + "\n", json!(health))
        .await
        .map(|_| exit)
}

/// Nagios takes the text after a bar as performance data.
fn one_line(text: &str) -> String {
    text.replace(|c: char| c.is_control() || c == '|', " ")
}

/// Turns any outcome without a verdict into "unknown".
pub(crate) fn for_monitoring(outcome: Result<Exit, Failure>, as_json: bool) -> Exit {
    let reason = match outcome {
        Ok(exit @ (Exit::Ok | Exit::Refused | Exit::Failing | Exit::Unknown)) => return exit,
        Ok(_) => "the node gave no verdict; it may be starting".to_owned(),
        Err(failure) => one_line(&failure.message),
    };
    print_line(if as_json {
        json!({ "status": "unknown", "reason": reason }).to_string()
    } else {
        format!("UNKNOWN: {reason}")
    });
    Exit::Unknown
}
