//! `roost dump` prints an account's mailboxes and message metadata.

use account::inspect::dump::dump;
use account::snapshot::uidl::UidlFormat;
use clap::Args;
use serde_json::json;

use super::release::legacy_guids;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Context;
use crate::cli::select_users::{UserPosition, UserSelector, open, resolve_users};
use crate::cli::target::{CommandTarget, OutputShape};

/// Print a whole account as JSON: mailboxes, messages, flags and the SHA-256 of each body
#[derive(Debug, Args)]
#[command(override_usage = "roost dump [OPTIONS] <USER>\n       roost dump [OPTIONS] -A")]
pub(crate) struct DumpArgs {
    #[command(flatten)]
    whom: UserSelector,
    #[arg(value_name = "USER", required_unless_present_any = ["all", "pattern"])]
    user: Option<String>,
}

impl DumpArgs {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        let words = self.user.as_slice();
        CommandTarget::Chosen {
            selector: &self.whom,
            words,
            place: UserPosition::First,
            shape: OutputShape::Map,
        }
    }
}

pub(crate) async fn run(context: &Context, args: &DumpArgs) -> Result<Exit, Failure> {
    let words: Vec<String> = args.user.iter().cloned().collect();
    let chosen = resolve_users(context, &args.whom, &words, UserPosition::First).await?;
    let many = chosen.many;
    let total = chosen.users.len() as u64;
    let mut exit = Exit::Ok;
    let mut separator = "{";
    for (done, record) in chosen.users.into_iter().enumerate() {
        let user = record.user.as_str().to_owned();
        let opened = async {
            let one = open(context, record.clone(), many).await?;
            Ok::<_, Failure>((one, legacy_guids(context, &record).await?))
        };
        let dumped = match opened.await {
            Ok((one, guids)) => {
                let snapshot = one.snapshot()?;
                let reader = one.reader()?;
                let format = UidlFormat::read(&context.running.config.quirks.pop3_uidl_format);
                let task = move || serde_json::to_string_pretty(&dump(&snapshot, &reader, &guids, &format));
                let text = context.running.services.threads.run_command(task).await?;
                text.map_err(|error| Failure::new(Exit::Software, error.to_string()))
            }
            Err(failure) => Err(failure),
        };
        match dumped {
            Ok(text) if many => {
                context.out.print(format!("{separator}\n{}: {text}", json!(user))).await?;
                separator = ",";
                context.out.progress(done as u64 + 1, total, "accounts", "dump").await?;
            }
            Ok(text) => context.out.print(format!("{text}\n")).await?,
            Err(failure) if many => {
                context.out.warn(&Failure::new(failure.exit, format!("{user}: {failure}"))).await?;
                exit = failure.exit;
            }
            Err(failure) => return Err(failure),
        }
    }
    if many {
        context.out.print(if separator == "{" { "{}\n" } else { "\n}\n" }).await?;
    }
    Ok(exit)
}
