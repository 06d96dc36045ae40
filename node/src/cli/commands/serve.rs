//! `roost serve` runs a node.

use std::io::Read as _;

use clap::Args;
use nix::sys::signal::{Signal, kill};
use nix::unistd::getpid;

use crate::admin::{AdminError, ErrorKind};
use crate::cli::Globals;
use crate::cli::exit::Exit;
use crate::server::load_config;
use crate::telemetry::logging;

/// Run a node in the foreground, configured by --config FILE
///
/// Logs to standard error. Once it is serving, it logs "ready" and sends READY=1 to systemd. SIGTERM drains
/// and stops the node. SIGHUP reloads the configuration.
#[derive(Debug, Args)]
pub(crate) struct ServeArgs {
    /// Stop when standard input closes, which means that the parent process has exited
    #[arg(long, hide = true)]
    until_stdin_ends: bool,
}

pub(crate) fn run(args: &ServeArgs, globals: &Globals) -> Result<Exit, AdminError> {
    let file = globals.config_file();
    let config =
        load_config(&file).map_err(|errors| AdminError::new(ErrorKind::Config, errors.join("\n")))?;
    logging::start(config.log.level, config.log.format);

    let watcher = args.until_stdin_ends.then_some(stop_with_parent as fn());
    match crate::process::run(config, file, watcher, &crate::cli::handler::AdminCommands) {
        Ok(()) => Ok(Exit::Ok),
        Err(error) => {
            tracing::error!("{error:#}");
            let is_config = error.is::<crate::volume::startup_check::UnsafeVolume>()
                || error.is::<crate::volume::claim::TreeRefused>()
                || error.is::<crate::server::Misconfigured>();
            Ok(Exit::Error(if is_config { ErrorKind::Config } else { ErrorKind::Software }))
        }
    }
}

/// Sends SIGTERM to this process when standard input closes. The pipe closes however the parent exits.
fn stop_with_parent() {
    let mut ignored = [0; 64];
    while std::io::stdin().read(&mut ignored).is_ok_and(|count| count > 0) {}
    if let Err(error) = kill(getpid(), Signal::SIGTERM) {
        tracing::error!(%error, "standard input closed, but sending SIGTERM failed; the node keeps running");
    }
}
