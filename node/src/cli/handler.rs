//! Runs the admin commands that the server receives.
//!
//! Client and server parse the arguments with the same clap definitions, so there is only one command syntax.

use std::sync::Arc;

use rpc::admin::{Call, Declined, Events, Input};

use super::exit::Exit;
use super::target::CommandTarget;
use super::{Cli, Command, Context, Output};
use crate::admin::{AdminContext, AdminError, wire};
use crate::cli;
use crate::context::NodeContext;
use crate::server::admin::CommandRunner;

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
            Err(why) => finish(&events, Err(AdminError::try_again(&*why))).await,
        }
    }

    async fn admit(&self, node: &Arc<NodeContext>, call: &Call) -> Result<(), Declined> {
        let cli = Cli::from_arguments(&call.arguments);
        let cli = cli.map_err(|failure| Declined::Unavailable(failure.message))?;
        let forwarded = call.forwarded.clone().unwrap_or_default();
        cli::forward::admit(&AdminContext::in_process(Arc::clone(node)), &cli.command, &forwarded).await
    }
}

async fn run(running: Arc<NodeContext>, call: Call, input: Input, events: Events) -> u8 {
    let Call { mut arguments, forwarded } = call;
    let outcome = match Cli::from_arguments(&arguments) {
        Ok(cli) => {
            if forwarded.is_none() {
                audit(&cli.command, &arguments);
            }

            if let Command::Undo(args) = &cli.command {
                args.since.replace_in(&mut arguments, "--since");
            }

            let admin = AdminContext::connected(running, events.clone(), input, forwarded);
            let out = Output::new(events.clone());
            let context = Context { admin, out, json: cli.globals.json, words: arguments };
            cli::forward::run(&context, cli.command).await
        }
        Err(failure) => Err(failure),
    };
    finish(&events, outcome).await
}

/// Records a command's name and users. Its other arguments can hold passwords and search text.
fn audit(command: &Command, arguments: &[String]) {
    // MTAs, monitoring and nodes in trouble run these all the time.
    if matches!(
        command,
        Command::Deliver(_)
            | Command::Check(_)
            | Command::Cluster(cli::commands::cluster::ClusterCommand::Fitness { .. })
            | Command::Stats(_)
            | Command::Who(_)
            | Command::Top(_)
            | Command::Volume(cli::commands::volume::VolumeCommand::List)
            | Command::Lock(_)
    ) {
        return;
    }

    let matches = <cli::Cli as clap::CommandFactory>::command()
        .no_binary_name(true)
        .try_get_matches_from(arguments)
        .unwrap_or_default();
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

async fn finish(events: &Events, outcome: Result<Exit, AdminError>) -> u8 {
    match outcome {
        Ok(exit) => exit.code(),
        Err(failure) => {
            // The client may have disconnected. The exit code is returned either way.
            let _ = events.stderr(wire::error_line(crate::sandbox::explain(&failure))).await;
            failure.kind.exit_code()
        }
    }
}
