//! `roost index` builds the data that is derived from an account's journal and messages.

use std::sync::Arc;

use account::handle::AccountHandle;
use account::reader::attachments::Coverage;
use clap::{Args, Subcommand};
use futures::FutureExt as _;
use model::count::counted;
use serde_json::json;

use crate::admin::{AdminError, ErrorKind};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::{UserOutput, for_each_account};
use crate::cli::select_users::{UserPosition, UserSelector, resolve_users};
use crate::cli::target::CommandTarget;
use crate::cli::total::Total;
use crate::volume::io_pool::IoClass;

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
        CommandTarget::Chosen { selector: &args.whom, words, place: UserPosition::First }
    }
}

pub(crate) async fn run(context: &Context, command: &IndexCommand) -> Result<Exit, AdminError> {
    match command {
        IndexCommand::Rebuild(args) => rebuild(context, args).await,
        IndexCommand::Text(args) => text(context, args).await,
    }
}

async fn text(context: &Context, args: &IndexArgs) -> Result<Exit, AdminError> {
    if context.running.config.search.engine == config::SearchEngine::None {
        return Err(AdminError::new(
            ErrorKind::Config,
            "there is no text index, because search.engine is \"none\"",
        ));
    }

    let chosen = resolve_users(context, &args.whom, args.user.as_slice(), UserPosition::First).await?;
    let many = chosen.many;
    for_each_account(context, chosen.with_total(Total::Changes), |one| {
        async move {
            let messages = one.account.rescan().await?.messages;
            one.account.forget_failed_extractions();
            let fts::Backlog { indexed, unreadable, unextracted, coverage, .. } =
                one.account.index_text().await.map_err(AdminError::try_again)?;
            if unreadable > 0 {
                return Err(AdminError::new(
                    ErrorKind::TryAgain,
                    format!(
                        "{unreadable} cannot be read or indexed; run `roost verify`",
                        unreadable = counted(unreadable, "message")
                    ),
                ));
            }

            let lacking = format!(
                "the extraction of attachments has failed for {unextracted}",
                unextracted = counted(unextracted, "message")
            );
            let text = match coverage {
                Coverage::Complete if many && indexed == 0 => String::new(),
                Coverage::Complete => format!(
                    "text index complete: {messages}, {indexed} added",
                    messages = counted(messages, "message")
                ),
                Coverage::FileFailed => {
                    format!(
                        "text index: {messages}, {indexed} added; {lacking}, which the log names",
                        messages = counted(messages, "message")
                    )
                }
                Coverage::ExtractorFailed | Coverage::ExtractorDown => {
                    let why = format!("{lacking}; see the log, check search.extract, and run this again");
                    return Err(AdminError::new(ErrorKind::TryAgain, why));
                }
            };
            let value = json!({ "messages": messages, "indexed": indexed, "unextracted": unextracted });
            Ok(UserOutput { text, value })
        }
        .boxed()
    })
    .await
}

async fn rebuild(context: &Context, args: &IndexArgs) -> Result<Exit, AdminError> {
    let chosen = resolve_users(context, &args.whom, args.user.as_slice(), UserPosition::First).await?;
    let many = chosen.many;
    for_each_account(context, chosen.with_total(Total::Upkeep), |one| {
        async move {
            let snapshot = one.account.rebuild_index().await?;
            let account = Arc::clone(&one.account);
            let forget = move || account.forget_attachment_texts();
            one.account.run_io(IoClass::Background, forget).await.map_err(AdminError::try_again)?;

            let messages = snapshot.messages;
            let text = format!(
                "rebuilt: {messages} in {}",
                counted(snapshot.mailboxes.len(), "mailbox"),
                messages = counted(messages, "message")
            );
            Ok(UserOutput {
                text: if many { String::new() } else { text },
                value: json!({ "messages": messages, "mailboxes": snapshot.mailboxes.len() }),
            })
        }
        .boxed()
    })
    .await
}
