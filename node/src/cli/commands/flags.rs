//! `roost flags add|remove|replace` edits the flags of matching messages.

use account::Change;
use account::api::{EditFlags, FlagEdit};
use account::handle::AccountHandle;
use clap::{Args, Subcommand};
use futures::FutureExt as _;
use model::Flag;
use serde_json::json;

use crate::admin::AdminError;
use crate::admin::query::ParsedQuery;
use crate::admin::search::{CHANGE_BATCH, search_account};
use crate::admin::users::OpenAccount;
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::{UserOutput, for_each_account};
use crate::cli::select_users::{UserPosition, UserSelector, resolve_users};
use crate::cli::target::CommandTarget;
use crate::cli::total::Total;
use crate::time;

#[derive(Debug, Subcommand)]
pub(crate) enum FlagsCommand {
    /// Add flags to messages
    #[command(override_usage = "roost flags add [OPTIONS] <USER> <FLAGS> <QUERY>...")]
    Add(FlagsArgs),
    /// Remove flags from messages
    #[command(override_usage = "roost flags remove [OPTIONS] <USER> <FLAGS> <QUERY>...")]
    Remove(FlagsArgs),
    /// Replace all flags of messages; '' clears them
    #[command(override_usage = "roost flags replace [OPTIONS] <USER> <FLAGS> <QUERY>...")]
    Replace(FlagsArgs),
}

#[derive(Debug, Args)]
pub(crate) struct FlagsArgs {
    #[command(flatten)]
    whom: UserSelector,
    /// The user, flags such as '\Seen Work', then IMAP search keys and MAILBOX NAME
    #[arg(value_names = ["USER", "FLAGS", "QUERY"], num_args = 1.., required = true)]
    words: Vec<String>,
}

impl FlagsCommand {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        let (Self::Add(args) | Self::Remove(args) | Self::Replace(args)) = self;
        CommandTarget::Chosen { selector: &args.whom, words: &args.words, place: UserPosition::First }
    }
}

pub(crate) async fn run(context: &Context, command: FlagsCommand) -> Result<Exit, AdminError> {
    let (edit, args) = match command {
        FlagsCommand::Add(args) => (FlagEdit::Add, args),
        FlagsCommand::Remove(args) => (FlagEdit::Remove, args),
        FlagsCommand::Replace(args) => (FlagEdit::Replace, args),
    };

    let chosen = resolve_users(context, &args.whom, &args.words, UserPosition::First).await?.only_current();
    let Some((flags, query)) = chosen.rest.split_first() else {
        return Err(AdminError::usage("specify FLAGS, such as '\\Seen Work'"));
    };
    let flags = parse(flags)?;
    if flags.is_empty() && edit != FlagEdit::Replace {
        return Err(AdminError::usage("specify FLAGS, such as '\\Seen Work'"));
    }

    let typed = ParsedQuery::parse(query, time::unix_s())?;
    let many = chosen.many;
    for_each_account(context, chosen.with_total(Total::Changes), |one| {
        let typed = typed.clone();
        let flags = flags.clone();
        async move {
            let changed = change(&one, &typed, edit, &flags).await?;
            let text = if many && changed == 0 { String::new() } else { format!("{changed} changed") };
            Ok(UserOutput { text, value: json!({ "changed": changed }) })
        }
        .boxed()
    })
    .await
}

fn parse(text: &str) -> Result<Vec<Flag>, AdminError> {
    let words = text.split([' ', ',', '(', ')']).filter(|word| !word.is_empty());
    let flag = |word: &str| {
        Flag::parse(word).ok_or_else(|| AdminError::usage(format!("{word} is not a valid flag")))
    };
    words.map(flag).collect()
}

async fn change(
    one: &OpenAccount,
    typed: &ParsedQuery,
    edit: FlagEdit,
    flags: &[Flag],
) -> Result<usize, AdminError> {
    let mut messages = 0;
    for found in search_account(one, typed).await? {
        for uids in found.uids().chunks(CHANGE_BATCH) {
            let mailbox = (&*found.view).into();
            let flags = flags.to_vec();
            let edit = EditFlags { mailbox, uids: uids.to_vec(), edit, flags, unchanged_since: None };
            one.account.change(Change::EditFlags(edit)).await?;
            messages += uids.len();
        }
    }
    Ok(messages)
}
