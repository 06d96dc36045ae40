//! `roost serve` runs a node.

use std::io::Read as _;

use clap::Args;
use locking::StartError;
use nix::sys::signal::{Signal, kill};
use nix::unistd::getpid;

use crate::admin::{AdminError, ErrorKind};
use crate::cli::Globals;
use crate::cli::exit::Exit;
use crate::process::Audience;
use crate::server::{Misconfigured, Stop, stop_signals};
use crate::settings::node_file::NodeFile;
use crate::telemetry::logging;
use crate::volume::claim::TreeRefused;
use crate::volume::startup_check::{NotMounted, UnsafeVolume};

/// Run a node in the foreground, configured by --config FILE
///
/// Logs to standard error. Once it is serving, it logs "ready" and sends READY=1 to systemd. SIGTERM drains
/// and stops the node. SIGHUP reloads the configuration. Exits with 75 if it is to be started again: for
/// `roost cluster restart`, or because the mail volume is not mounted yet.
#[derive(Debug, Default, Args)]
pub(crate) struct ServeArgs {
    /// Stop when standard input closes, which means that the parent process has exited
    #[arg(long, hide = true)]
    until_stdin_ends: bool,
    /// Take only commands
    #[arg(long, hide = true)]
    without_clients: bool,
    /// Serve a rehearsal, which has this directory
    #[arg(long, hide = true)]
    rehearsal: Option<std::path::PathBuf>,
}

pub(crate) fn run(args: &ServeArgs, globals: &Globals) -> Result<Exit, AdminError> {
    stop_signals::exit_at_once()?;

    let misconfigured = |errors: Vec<String>| AdminError::new(ErrorKind::Config, errors.join("\n"));
    let file = NodeFile::read(&globals.config_file()).map_err(misconfigured)?;
    let scratch = args.rehearsal.clone().map(crate::server::rehearsal::Scratch);
    let log = match file.load() {
        Ok(config) if let Some(scratch) = &scratch => scratch.isolate(config).log,
        Ok(config) => config.log,
        // The site's newest settings may complete the file.
        Err(_) if file.own.can_invite() => file.own.log.clone(),
        Err(errors) => return Err(misconfigured(errors)),
    };
    logging::start(log.level, log.format);

    let watcher = args.until_stdin_ends.then_some(stop_with_parent as fn());
    let audience = match scratch {
        Some(scratch) => Audience::Rehearsal(scratch),
        None if args.without_clients => Audience::Operator,
        None => Audience::Everybody,
    };
    let error = match crate::process::run(file, audience, watcher, &crate::cli::handler::AdminCommands) {
        Ok(Stop::Terminated | Stop::Interrupted) => return Ok(Exit::Ok),
        Ok(Stop::ForRestart) => return Ok(Exit::Error(ErrorKind::TryAgain)),
        Err(error) => error,
    };

    tracing::error!("{error:#}");
    let is_old = matches!(error.downcast_ref(), Some(StartError::OldState { .. } | StartError::OldMajority));
    Ok(Exit::Error(if error.is::<NotMounted>() {
        ErrorKind::TryAgain
    } else if is_old || error.is::<UnsafeVolume>() || error.is::<TreeRefused>() || error.is::<Misconfigured>()
    {
        ErrorKind::Config
    } else {
        ErrorKind::Software
    }))
}

/// Sends SIGTERM to this process when standard input closes. The pipe closes however the parent exits.
fn stop_with_parent() {
    let mut ignored = [0; 64];
    while std::io::stdin().read(&mut ignored).is_ok_and(|count| count > 0) {}
    if let Err(error) = kill(getpid(), Signal::SIGTERM) {
        tracing::error!(%error, "standard input closed, but sending SIGTERM failed; the node keeps running");
    }
}
