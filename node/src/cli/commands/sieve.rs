//! `roost sieve list|get|put|activate|delete` manages a user's Sieve scripts.

use clap::{Args, Subcommand};
use serde_json::json;

use crate::admin::scripts::{ActivateScript, DeleteScript, GetScript, ListScripts, PutScript, ScriptList};
use crate::admin::{AccountOperation as _, AdminError};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::run_for_each;
use crate::cli::select_users::{UserPosition, UserSelector, resolve_users};
use crate::cli::target::CommandTarget;

#[derive(Debug, Subcommand)]
pub(crate) enum SieveCommand {
    /// List scripts and mark the active one
    #[command(override_usage = "roost sieve list [OPTIONS] <USER>")]
    List(ListArgs),
    /// Print a script
    Get(ScriptArgs),
    /// Read a script from standard input, validate it and store it
    Put(PutArgs),
    /// Set or clear the active script
    Activate(ActivateArgs),
    /// Delete a script
    Delete(ScriptArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    whom: UserSelector,
    /// The user
    #[arg(value_name = "USER", num_args = 0..=1)]
    words: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ScriptArgs {
    user: String,
    script: String,
}

#[derive(Debug, Args)]
pub(crate) struct PutArgs {
    user: String,
    script: String,
    /// Also activate the script
    #[arg(long)]
    activate: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ActivateArgs {
    user: String,
    /// Script to activate; if omitted, none of the user's scripts runs and mail goes to INBOX
    script: Option<String>,
}

impl SieveCommand {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        match self {
            Self::List(ListArgs { whom: selector, words }) => {
                CommandTarget::Chosen { selector, words, place: UserPosition::First }
            }
            Self::Get(args) | Self::Delete(args) => CommandTarget::User(&args.user),
            Self::Put(args) => CommandTarget::User(&args.user),
            Self::Activate(args) => CommandTarget::User(&args.user),
        }
    }
}

pub(crate) async fn run(context: &Context, command: SieveCommand) -> Result<Exit, AdminError> {
    match command {
        SieveCommand::List(args) => {
            // `doveadm` also takes the users for its changes from this list.
            let chosen =
                resolve_users(context, &args.whom, &args.words, UserPosition::First).await?.only_current();
            run_for_each(context, chosen, &ListScripts, list_text).await
        }
        SieveCommand::Get(args) => get(context, args).await,
        SieveCommand::Put(PutArgs { user, script: name, activate }) => {
            let text = format!("{name} stored{}\n", if activate { ", and is active" } else { "" });
            context.on_account(&user, PutScript { name, activate }, |_| text).await
        }
        SieveCommand::Activate(ActivateArgs { user, script: name }) => {
            let text = format!("{} is active\n", name.as_deref().unwrap_or("no script"));
            context.on_account(&user, ActivateScript { name }, |_| text).await
        }
        SieveCommand::Delete(ScriptArgs { user, script: name }) => {
            let text = format!("{name} deleted\n");
            context.on_account(&user, DeleteScript { name }, |_| text).await
        }
    }
}

fn list_text(list: &ScriptList) -> String {
    let mut text = String::new();
    for script in &list.scripts {
        text += &format!("{}{}\n", script.name, if script.active { " (active)" } else { "" });
    }
    if let Some(name) = &list.missing {
        text += &format!("{name} is active and missing: all mail comes into INBOX\n");
    }
    text
}

async fn get(context: &Context, args: ScriptArgs) -> Result<Exit, AdminError> {
    let user = context.target(&args.user, GetScript::LOOKUP).await?;
    let script = GetScript { name: args.script }.run(context, &user).await?;

    if context.json {
        context.out.value(&json!(script)).await?;
    } else {
        context.out.print(script.bytes).await?;
    }
    Ok(Exit::Ok)
}
