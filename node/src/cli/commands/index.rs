//! `roost index` builds the data that is derived from an account's journal and messages.

use account::handle::AccountHandle;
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
    #[command(
        override_usage = "roost index rebuild [OPTIONS] <USER>\n       roost index rebuild [OPTIONS] -A"
    )]
    Rebuild(IndexArgs),
    /// Build or complete an account's full-text index
    #[command(override_usage = "roost index text [OPTIONS] <USER>\n       roost index text [OPTIONS] -A")]
    Text(IndexArgs),
}

#[derive(Debug, Args)]
pub(crate) struct IndexArgs {
    #[command(flatten)]
    whom: UserSelector,
    #[arg(value_name = "USER", required_unless_present_any = ["all", "pattern"])]
    user: Option<String>,
}

impl IndexCommand {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        let (Self::Rebuild(args) | Self::Text(args)) = self;
        let words = args.user.as_slice();
        CommandTarget::Chosen {
            selector: &args.whom,
            words,
            place: UserPosition::First,
            shape: OutputShape::MapIfJson,
        }
    }
}

pub(crate) async fn run(context: &Context, command: &IndexCommand) -> Result<Exit, Failure> {
    match command {
        IndexCommand::Rebuild(args) => rebuild(context, args).await,
        IndexCommand::Text(args) => text(context, args).await,
    }
}

async fn text(context: &Context, args: &IndexArgs) -> Result<Exit, Failure> {
    if context.running.config.search.engine == config::SearchEngine::None {
        return Err(Failure::new(Exit::Config, "there is no text index, because search.engine is \"none\""));
    }
    let chosen = resolve_users(context, &args.whom, args.user.as_slice(), UserPosition::First).await?;
    for_each_account(context, chosen, |one| {
        async move {
            let messages = one.account.rescan().await?.messages;
            let fts::Backlog { indexed, unreadable, .. } = one
                .account
                .index_text()
                .await
                .map_err(|error| Failure::new(Exit::TryAgain, error.to_string()))?;
            if unreadable > 0 {
                return Err(Failure::new(
                    Exit::TryAgain,
                    format!("{unreadable} messages cannot be read, and are not indexed; run `roost verify`"),
                ));
            }
            Ok(UserOutput {
                text: one.line(&format!("text index complete: {messages} messages, {indexed} added")),
                value: json!({ "messages": messages, "indexed": indexed }),
            })
        }
        .boxed()
    })
    .await
}

async fn rebuild(context: &Context, args: &IndexArgs) -> Result<Exit, Failure> {
    let words: Vec<String> = args.user.iter().cloned().collect();
    let chosen = resolve_users(context, &args.whom, &words, UserPosition::First).await?;
    for_each_account(context, chosen, |one| {
        async move {
            let snapshot = one.account.rebuild_index().await?;
            let messages = snapshot.messages;
            let text =
                one.line(&format!("rebuilt: {messages} messages in {} mailboxes", snapshot.mailboxes.len()));
            Ok(UserOutput {
                text,
                value: json!({ "messages": messages, "mailboxes": snapshot.mailboxes.len() }),
            })
        }
        .boxed()
    })
    .await
}
