//! `roost index rebuild` rebuilds the data that is derived from an account's journal.

use account::Request;
use clap::{Args, Subcommand};
use futures::FutureExt as _;
use serde_json::json;

use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Context;
use crate::cli::select_users::{UserOutput, UserPosition, UserSelector, for_each_account, resolve_users};
use crate::cli::target::{CommandTarget, OutputShape};

#[derive(Debug, Subcommand)]
pub(crate) enum IndexCommand {
    /// Rebuild an account's derived files from its journal and messages
    Rebuild(RebuildArgs),
}

#[derive(Debug, Args)]
#[command(override_usage = "roost index rebuild [OPTIONS] <USER>\n       roost index rebuild [OPTIONS] -A")]
pub(crate) struct RebuildArgs {
    #[command(flatten)]
    whom: UserSelector,
    #[arg(value_name = "USER", required_unless_present_any = ["all", "pattern"])]
    user: Option<String>,
}

impl IndexCommand {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        let Self::Rebuild(args) = self;
        let words = args.user.as_slice();
        CommandTarget::Chosen {
            selector: &args.whom,
            words,
            place: UserPosition::First,
            shape: OutputShape::MapIfJson,
        }
    }
}

pub(crate) async fn rebuild(context: &Context, args: &RebuildArgs) -> Result<Exit, Failure> {
    let words: Vec<String> = args.user.iter().cloned().collect();
    let chosen = resolve_users(context, &args.whom, &words, UserPosition::First).await?;
    for_each_account(context, chosen, |one| {
        async move {
            let response = one.account.request(Request::RebuildIndex).await?;
            let messages = response.snapshot.messages;
            let text = one.line(&format!(
                "rebuilt: {messages} messages in {} mailboxes",
                response.snapshot.mailboxes.len()
            ));
            Ok(UserOutput {
                text,
                value: json!({ "messages": messages, "mailboxes": response.snapshot.mailboxes.len() }),
            })
        }
        .boxed()
    })
    .await
}
