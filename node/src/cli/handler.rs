//! Runs the admin commands that the server receives.
//!
//! Client and server parse the arguments with the same clap definitions, so there is only one command syntax.

use std::sync::Arc;

use rpc::admin::{Call, Declined, Event, Events, Input};

use crate::cli::exit::{Exit, Failure};
use crate::cli::target::CommandTarget;
use crate::cli::{self, Cli, Command, Context, Output};
use crate::server::NodeContext;
use crate::server::admin::{CommandOutput, CommandRunner};

/// The commands of `roost`, as the server calls them.
pub struct AdminCommands;

#[async_trait::async_trait]
impl CommandRunner for AdminCommands {
    async fn run(
        &self,
        node: Result<Arc<NodeContext>, Arc<str>>,
        call: Call,
        input: Input,
        events: Events,
    ) -> u8 {
        match node {
            Ok(running) => run(running, call, input, events).await,
            Err(why) => finish(&events, Err(Failure::try_again(&*why))).await,
        }
    }

    async fn execute(&self, node: &Arc<NodeContext>, words: &[&str]) -> CommandOutput {
        let words: Vec<String> = ["--json"].iter().chain(words).map(|word| (*word).to_owned()).collect();
        let cli = Cli::from_arguments(&words);
        let (events, mut captured) = rpc::admin::captured();
        let mut stdout = Vec::new();
        let mut stderr = String::new();
        let context = Context {
            running: Arc::clone(node),
            out: Output::new(events),
            input: None,
            json: true,
            words,
            forwarded: None,
        };
        let collect = async {
            while let Some(event) = captured.next().await {
                match event {
                    Event::Stdout(bytes) => stdout.extend_from_slice(&bytes),
                    Event::Stderr(bytes) => stderr += &String::from_utf8_lossy(&bytes),
                    Event::Progress(_) | Event::Finished(_) => {}
                }
            }
        };
        let run = async move { cli::forward::run(context, cli?.command).await };
        let (exit, error) = match tokio::join!(run, collect).0 {
            Ok(exit) => (exit, stderr.trim().trim_start_matches("roost: ").to_owned()),
            Err(failure) => (failure.exit, failure.message),
        };
        CommandOutput { exit: exit.code(), value: serde_json::from_slice(&stdout).unwrap_or_default(), error }
    }

    async fn admit(&self, node: &Arc<NodeContext>, call: &Call) -> Result<(), Declined> {
        let cli = Cli::from_arguments(&call.arguments);
        let cli = cli.map_err(|failure| Declined::Unavailable(failure.message))?;
        let forwarded = call.forwarded.clone().unwrap_or_default();
        cli::forward::admit(node, &cli.command, &forwarded).await
    }
}

async fn run(running: Arc<NodeContext>, call: Call, input: Input, events: Events) -> u8 {
    let Call { arguments, forwarded } = call;
    let outcome = match Cli::from_arguments(&arguments) {
        Ok(cli) => {
            let out = Output::new(events.clone());
            let json = cli.globals.json;
            let input = Some(input);
            if forwarded.is_none() {
                audit(&cli.command, &arguments);
            }
            let context = Context { running, out, input, json, words: arguments, forwarded };
            cli::forward::run(context, cli.command).await
        }
        Err(failure) => Err(failure),
    };
    finish(&events, outcome).await
}

/// Records a command's name and users. Its other arguments can hold passwords and search text.
fn audit(command: &Command, arguments: &[String]) {
    // MTAs and monitoring run these all the time.
    if matches!(
        command,
        Command::Deliver(_) | Command::Check | Command::Stats(_) | Command::Who(_) | Command::Lock(_)
    ) {
        return;
    }
    let matches = cli::definitions().no_binary_name(true).try_get_matches_from(arguments).unwrap_or_default();
    let levels: Vec<_> =
        std::iter::successors(matches.subcommand(), |(_, inner)| inner.subcommand()).collect();
    let user = match command.target() {
        CommandTarget::NoAccount if levels.last().is_some_and(|(name, _)| *name == "status") => return,
        CommandTarget::NoAccount => {
            levels.last().and_then(|(_, inner)| inner.try_get_raw("user").ok()??.next()?.to_str())
        }
        CommandTarget::User(user) | CommandTarget::FormerUser(user) => Some(user),
        CommandTarget::Chosen { selector, words, .. } => selector.described(words),
    };
    let command = levels.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(" ");
    tracing::info!(target: replication::AUDIT, command, user, "administrative command");
}

async fn finish(events: &Events, outcome: Result<Exit, Failure>) -> u8 {
    match outcome {
        Ok(exit) => exit.code(),
        Err(failure) => {
            // The client may have disconnected. The exit code is returned either way.
            let _ = events.stderr(format!("roost: {}\n", crate::sandbox::explain(&failure))).await;
            failure.exit.code()
        }
    }
}
