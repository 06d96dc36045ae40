//! `roost sieve list|get|put|activate|delete` manages a user's Sieve scripts.

use account::Change;
use account::api::scripts::{EditScript, SCRIPT_BYTES_MAX};
use account::handle::AccountHandle;
use account::snapshot::scripts::ScriptName;
use clap::{Args, Subcommand};
use futures::FutureExt as _;
use serde_json::json;

use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Context;
use crate::cli::select_users::{
    SelectedAccount, UserOutput, UserPosition, UserSelector, find_user, for_each_account, open, resolve_users,
};
use crate::cli::target::{CommandTarget, OutputShape};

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
            Self::List(ListArgs { whom: selector, words }) => CommandTarget::Chosen {
                selector,
                words,
                place: UserPosition::First,
                shape: OutputShape::MapIfJson,
            },
            Self::Get(args) | Self::Delete(args) => CommandTarget::User(&args.user),
            Self::Put(args) => CommandTarget::User(&args.user),
            Self::Activate(args) => CommandTarget::User(&args.user),
        }
    }
}

pub(crate) async fn run(context: &mut Context, command: SieveCommand) -> Result<Exit, Failure> {
    match command {
        SieveCommand::List(args) => list(context, &args).await,
        SieveCommand::Get(args) => get(context, &args).await,
        SieveCommand::Put(args) => put(context, &args).await,
        SieveCommand::Activate(args) => {
            let script = args.script.as_deref().map(name).transpose()?;
            let one = account(context, &args.user).await?;
            let text = match &script {
                Some(script) => {
                    check(&text_of(&one, script)?)?;
                    format!("{} is active\n", script.as_str())
                }
                None => "no script is active\n".to_owned(),
            };
            let active = args.script;
            one.account.change(Change::EditScript(EditScript::Activate { name: script })).await?;
            context.respond(text, json!({ "active": active })).await
        }
        SieveCommand::Delete(args) => {
            let script = name(&args.script)?;
            let one = account(context, &args.user).await?;
            one.account.change(Change::EditScript(EditScript::Delete { name: script })).await?;
            context.respond(format!("{} deleted\n", args.script), json!({ "deleted": args.script })).await
        }
    }
}

fn name(text: &str) -> Result<ScriptName, Failure> {
    ScriptName::new(text).map_err(|error| Failure::usage(format!("{text}: {error}")))
}

async fn account(context: &Context, user: &str) -> Result<SelectedAccount, Failure> {
    open(context, find_user(context, user).await?, false).await
}

async fn list(context: &Context, args: &ListArgs) -> Result<Exit, Failure> {
    let chosen = resolve_users(context, &args.whom, &args.words, UserPosition::First).await?;
    for_each_account(context, chosen, |one| {
        async move {
            let snapshot = one.snapshot()?;
            let scripts = &snapshot.scripts;
            let line = |name: &str, active: bool| one.line(&format!("{name}{}", if active { " (active)" } else { "" }));
            let mut text: String = scripts.all.iter().map(|script| line(&script.name, script.active)).collect();
            let missing = scripts.activated.as_ref().filter(|_| scripts.active().is_none());
            if let Some(name) = missing {
                text.push_str(&one.line(&format!("{name} is active and missing: all mail comes into INBOX")));
            }
            let value = |script: &account::owner::ops::scripts::ShownScript| {
                json!({ "name": script.name, "active": script.active, "bytes": script.text.len() })
            };
            Ok(UserOutput { text, value: scripts.all.iter().map(value).collect() })
        }
        .boxed()
    })
    .await
}

async fn get(context: &Context, args: &ScriptArgs) -> Result<Exit, Failure> {
    let one = account(context, &args.user).await?;
    let text = text_of(&one, &name(&args.script)?)?;
    if context.json {
        return context
            .respond("", json!({ "name": args.script, "text": String::from_utf8_lossy(&text) }))
            .await;
    }
    context.out.print(text).await?;
    Ok(Exit::Ok)
}

fn text_of(one: &SelectedAccount, name: &ScriptName) -> Result<Vec<u8>, Failure> {
    let snapshot = one.snapshot()?;
    let script = snapshot.scripts.get(name.as_str());
    let missing = || Failure::new(Exit::NotFound, format!("no script {}", name.as_str()));
    Ok(script.ok_or_else(missing)?.text.to_vec())
}

async fn put(context: &mut Context, args: &PutArgs) -> Result<Exit, Failure> {
    let script = name(&args.script)?;
    let one = account(context, &args.user).await?;
    let text = receive(context).await?;
    check(&text)?;
    let edit = EditScript::Put { name: script.clone(), text: text.into() };
    one.account.change(Change::EditScript(edit)).await?;
    if args.activate {
        one.account.change(Change::EditScript(EditScript::Activate { name: Some(script) })).await?;
    }
    let more = if args.activate { ", and is active" } else { "" };
    let value = json!({ "name": args.script, "activated": args.activate });
    context.respond(format!("{} stored{more}\n", args.script), value).await
}

async fn receive(context: &mut Context) -> Result<Vec<u8>, Failure> {
    let Some(input) = &mut context.input else {
        return Err(Failure::new(Exit::Data, "standard input is not available"));
    };
    let mut text = Vec::new();
    let broken = |error| Failure::try_again(format!("nothing was stored: {error}"));
    while let Some(octets) = input.next().await.map_err(broken)? {
        text.extend_from_slice(&octets);
        if text.len() > SCRIPT_BYTES_MAX {
            let message = format!("the script is larger than {SCRIPT_BYTES_MAX} bytes: nothing was stored");
            return Err(Failure::new(Exit::CannotCreate, message));
        }
    }
    Ok(text)
}

fn check(text: &[u8]) -> Result<(), Failure> {
    sieve::check(text).map(drop).map_err(|errors| {
        let lines: Vec<String> =
            errors.iter().map(|error| format!("line {}: {}", error.line, error.text)).collect();
        Failure::new(Exit::Data, lines.join("\n"))
    })
}
