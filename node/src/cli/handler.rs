//! Runs the admin commands that the server receives.
//!
//! Client and server parse the arguments with the same clap definitions, so there is only one command syntax.

use std::sync::Arc;

use rpc::admin::{Call, Declined, Event, Events, Input};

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

    async fn query(&self, node: &Arc<NodeContext>, words: &[&str]) -> Result<serde_json::Value, String> {
        let words: Vec<String> = ["--json"].iter().chain(words).map(|word| (*word).to_owned()).collect();
        let command = Cli::from_arguments(&words).map_err(|failure| failure.message)?.command;
        let ((events, mut captured), mut text) = (rpc::admin::captured(), Vec::new());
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
                if let Event::Stdout(bytes) | Event::Stderr(bytes) = event {
                    text.extend_from_slice(&bytes);
                }
            }
        };
        match tokio::join!(cli::forward::run(context, command), collect).0 {
            Ok(Exit::Ok) => serde_json::from_slice(&text).map_err(|error| error.to_string()),
            Ok(_) => Err(String::from_utf8_lossy(&text).trim().to_owned()),
            Err(failure) => Err(failure.message),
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
