//! Runs the admin commands that the server receives.
//!
//! Client and server parse the arguments with the same clap definitions, so there is only one command syntax.

use std::sync::Arc;

use rpc::admin::{Call, Declined, Events, Input};

use crate::cli::exit::{Exit, Failure};
use crate::cli::{self, Cli, Context, Output};
use crate::server::NodeContext;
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
            Err(why) => finish(&events, Err(Failure::try_again(&*why))).await,
        }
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
            let (json, input) = (cli.globals.json, Some(input));
            let context = Context { running, out, input, json, words: arguments, forwarded };
            cli::forward::run(context, cli.command).await
        }
        Err(failure) => Err(failure),
    };
    finish(&events, outcome).await
}

async fn finish(events: &Events, outcome: Result<Exit, Failure>) -> u8 {
    match outcome {
        Ok(exit) => exit.code(),
        Err(failure) => {
            // The client may have disconnected. The exit code is returned either way.
            let _ = events.stderr(format!("roost: {failure}\n")).await;
            failure.exit.code()
        }
    }
}
