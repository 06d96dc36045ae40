//! `roost check` gives monitoring the site's verdict.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::admin::health::CheckSite;
use crate::admin::{AdminError, ErrorKind, SiteOperation as _};
use crate::cli::exit::{Exit, print_line};
use crate::cli::{Command, Context, Globals, client};
use crate::context::health::ReadyFor;
use crate::context::verdict::{HealthFinding, HealthLevel};
use crate::volume::nfs_traffic::VolumeProbeKind;

/// An idle volume's last probe can be minutes old, so the verdict waits this long for a new one.
const PROBE_WAIT: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// Ask only whether this node can take traffic, as /readyz?for=traffic does; exit with 0 if so, and else with 1
    #[arg(long)]
    ready: bool,
}

/// Runs in the client.
pub(crate) fn send(args: CheckArgs, globals: &Globals, words: Vec<OsString>) -> Exit {
    let conclude = if args.ready { for_health_check } else { for_monitoring };
    conclude(client::run(&Command::Check(args), globals, words), globals.json)
}

pub(crate) async fn run(context: &Context, args: &CheckArgs) -> Result<Exit, AdminError> {
    if args.ready {
        let why = context.running.check_ready(ReadyFor::Traffic).await.err().map(|why| why.to_string());
        let (text, json) = readiness(why.as_deref());
        context.respond(text + "\n", json).await?;
        return Ok(why.map_or(Exit::Ok, |_| Exit::Error(ErrorKind::CheckFailed)));
    }

    context.running.prober.probe_further(VolumeProbeKind::FreeSpace, PROBE_WAIT).await;
    if context.forwarded().is_some() {
        return context.respond("", json!(context.running.report().await)).await;
    }

    let health = CheckSite.run(context).await?;
    let HealthFinding { status, reason, next_step } = &health.verdict;
    let (word, exit) = match status {
        HealthLevel::Well => ("OK: well", Exit::Ok),
        HealthLevel::Unknown => ("UNKNOWN", Exit::Unknown),
        HealthLevel::Degraded => ("WARNING: degraded", Exit::Error(ErrorKind::CheckFailed)),
        HealthLevel::Failing => ("CRITICAL: failing", Exit::Failing),
    };

    let more: String =
        health.problems.iter().skip(1).map(|problem| format!("; {}", problem.reason)).collect();
    context.respond(one_line(&format!("{word}: {reason}{more}. {next_step}")) + "\n", json!(health)).await?;
    Ok(exit)
}

/// Nagios takes the text after a bar as performance data.
fn one_line(text: &str) -> String {
    text.replace(|c: char| c.is_control() || c == '|', " ")
}

fn readiness(why_not: Option<&str>) -> (String, serde_json::Value) {
    let text = why_not.map_or_else(|| "ready".to_owned(), |why| format!("not ready: {}", one_line(why)));
    (text, json!({ "ready": why_not.is_none(), "why": why_not }))
}

/// A container's health check knows only the exit codes 0 and 1.
fn for_health_check(outcome: Result<Exit, AdminError>, as_json: bool) -> Exit {
    let why = match outcome {
        Ok(exit @ (Exit::Ok | Exit::Error(ErrorKind::CheckFailed))) => return exit,
        Ok(_) => "the node gave no answer; it may be starting".to_owned(),
        Err(failure) => failure.message,
    };
    let (text, json) = readiness(Some(&why));
    print_line(if as_json { json.to_string() } else { text });
    Exit::Error(ErrorKind::CheckFailed)
}

/// Turns any outcome without a verdict into "unknown".
fn for_monitoring(outcome: Result<Exit, AdminError>, as_json: bool) -> Exit {
    let reason = match outcome {
        Ok(exit @ (Exit::Ok | Exit::Error(ErrorKind::CheckFailed) | Exit::Failing | Exit::Unknown)) => {
            return exit;
        }
        Ok(_) => "the node gave no result; it may be starting".to_owned(),
        Err(failure) => one_line(&failure.message),
    };
    print_line(if as_json {
        json!({ "status": "unknown", "reason": reason }).to_string()
    } else {
        format!("UNKNOWN: {reason}")
    });
    Exit::Unknown
}
