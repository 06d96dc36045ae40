//! Server side of admin commands. They arrive on the admin socket, or are forwarded by another node because
//! this node owns the account.
//!
//! Client and server parse the arguments with the same clap definitions, so there is only one command syntax.

use std::os::unix::net::UnixListener;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rpc::PeerIdentity;
use rpc::admin::{AdminSocket, AdmittedCommand, Call, Declined, Events, ForwardHandler, Handler, Input};
use tokio::sync::watch;

use crate::cli::exit::{Exit, Failure};
use crate::cli::{self, Cli, Context, Output};
use crate::server::NodeContext;
use crate::server::startup::Startup;

/// How long a command waits for a node that is starting.
const START_WAIT: Duration = Duration::from_secs(5);

/// Only the socket's owner and root may connect.
const SOCKET_MODE: u32 = 0o600;

/// Serves admin commands until the node stops.
pub async fn serve(listener: UnixListener, startup: Startup, mut ended: watch::Receiver<bool>) {
    let socket = match AdminSocket::from_listener(listener, SOCKET_MODE) {
        Ok(socket) => socket,
        Err(error) => {
            tracing::error!(%error, "cannot set up the admin socket; this node will not accept commands on it");
            return;
        }
    };
    let shutdown = async move {
        // The sender is dropped only when the node stops, so an error also means shutdown.
        let _ = ended.wait_for(|ended| *ended).await;
    };
    if let Err(error) = rpc::admin::serve(socket, Arc::new(AdminHandler { startup }), shutdown).await {
        tracing::error!(%error, "the admin socket failed and no longer accepts commands");
    }
}

struct AdminHandler {
    startup: Startup,
}

impl Handler for AdminHandler {
    async fn run(&self, call: Call, input: Input, events: Events) -> u8 {
        match self.startup.running(START_WAIT).await {
            Ok(running) => run(running, call, input, events).await,
            Err(why) => finish(&events, Err(Failure::try_again(&*why))).await,
        }
    }
}

async fn run(running: Arc<NodeContext>, call: Call, input: Input, events: Events) -> u8 {
    let Call { arguments, carried } = call;
    let outcome = match Cli::from_arguments(&arguments) {
        Ok(cli) => {
            let out = Output::new(events.clone());
            let (json, input) = (cli.globals.json, Some(input));
            let context = Context { running, out, input, json, words: arguments, carried };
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

/// Handles commands forwarded by other nodes. It exists before the node is ready, and declines commands until
/// then.
#[derive(Default)]
pub struct ForwardedCommandHandler(OnceLock<Arc<NodeContext>>);

impl ForwardedCommandHandler {
    /// Starts accepting commands.
    pub fn open(&self, running: Arc<NodeContext>) {
        // A second call has no effect.
        let _ = self.0.set(running);
    }
}

impl ForwardHandler for ForwardedCommandHandler {
    async fn admit(&self, from: PeerIdentity, call: Call) -> Result<AdmittedCommand, Declined> {
        let running = self.0.get().cloned();
        let running = running.ok_or_else(|| Declined::Unavailable("this node is starting".into()))?;
        let cli = Cli::from_arguments(&call.arguments);
        let cli = cli.map_err(|failure| Declined::Unavailable(failure.message))?;
        let carried = call.carried.clone().unwrap_or_default();
        cli::forward::admit(&running, &cli.command, &carried).await?;
        tracing::debug!(%from, "accepted a forwarded command");
        Ok(Box::new(move |input, events| Box::pin(run(running, call, input, events))))
    }
}
