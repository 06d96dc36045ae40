//! `roost dump` prints an account's mailboxes and message metadata.

use account::inspect::dump::dump;
use account::snapshot::uidl::UidlFormat;
use auth::UserRecord;
use clap::Args;
use futures::FutureExt as _;
use serde_json::json;

use super::release::legacy_guids;
use crate::admin::AdminError;
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::{MergedOutput, OutputShape, for_each_user};
use crate::cli::select_users::{UserPosition, UserSelector, resolve_users};
use crate::cli::target::CommandTarget;
use crate::volume::io_pool::{IoClass, Whose};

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
        CommandTarget::Chosen { selector: &self.whom, words, place: UserPosition::First }
    }
}

pub(crate) async fn run(context: &Context, args: &DumpArgs) -> Result<Exit, AdminError> {
    let chosen = resolve_users(context, &args.whom, args.user.as_slice(), UserPosition::First).await?;
    let many = chosen.many;
    let output = &MergedOutput::new(context, if many { OutputShape::Map } else { OutputShape::Plain });

    let step = |record| {
        async move {
            let text = dump_account(context, &record).await?;
            if many {
                output.entry(&format!("{}: {text}", json!(record.user.as_str()))).await?;
            } else {
                output.print(text + "\n").await?;
            }
            Ok(Exit::Ok)
        }
        .boxed()
    };
    for_each_user(context, chosen, output, Some("dump"), &step).await
}

async fn dump_account(context: &Context, record: &UserRecord) -> Result<String, AdminError> {
    let one = context.open(record).await?;
    let guids = legacy_guids(context, record).await?;
    let snapshot = one.snapshot()?;
    let reader = one.reader()?;
    let format = UidlFormat::read(&context.running.config.quirks.pop3_uidl_format);

    let task = move || serde_json::to_string_pretty(&dump(&snapshot, &reader, &guids, &format));
    context
        .running
        .services
        .threads
        .run(Whose::Node, IoClass::Command, task)
        .await?
        .map_err(AdminError::internal)
}
