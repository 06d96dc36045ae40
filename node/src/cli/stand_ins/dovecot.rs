//! `dovecot -F` runs the node, and `dovecot reload` and `dovecot stop` control it.
//!
//! The node has Roost's configuration. Dovecot's only says where `master.pid` belongs, which health checks read.
//!
//! Invariant: the node locks that file while it runs, so a stale process id is never signalled.

use std::fs::{self, File, TryLockError};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{Call, doveconf};
use crate::admin::{AdminError, ErrorKind};
use crate::cli::Globals;
use crate::cli::commands::config::reload;
use crate::cli::commands::serve::{self, ServeArgs};
use crate::cli::exit::{Exit, print_line};

/// Scripts choose the syntax of `doveadm` by it.
const DOVECOT_VERSION: &str = "2.3.21";
const BASE_DIR: &str = "/run/dovecot";

pub(super) fn run(call: &Call) -> Result<Exit, AdminError> {
    let globals = Globals { socket: None, config: None, json: false };
    match &call.operands[..] {
        [] if call.has('n') || call.has('a') => doveconf::run(call),
        [] if call.has('F') => serve(&pid_file(call)?, &globals),
        [command] if command == "reload" => reload::send_to(&globals, &mut std::io::sink()),
        [command] if command == "stop" => stop(&pid_file(call)?),
        _ => Err(AdminError::usage(
            "this program is Roost, which supports only -F, -n, --version, reload and stop",
        )),
    }
}

pub(super) fn print_version() -> Exit {
    print_line(format_args!("{DOVECOT_VERSION} (Roost {})", env!("CARGO_PKG_VERSION")));
    Exit::Ok
}

fn pid_file(call: &Call) -> Result<PathBuf, AdminError> {
    let has_file = call.has('c') || call.dovecot_file().exists();
    let base_dir = if has_file { call.dovecot_settings()?.take("base_dir") } else { None };
    Ok(Path::new(base_dir.as_deref().unwrap_or(BASE_DIR)).join("master.pid"))
}

fn serve(pid_file: &Path, globals: &Globals) -> Result<Exit, AdminError> {
    let open = || {
        fs::create_dir_all(pid_file.with_file_name(""))?;
        File::options().append(true).create(true).open(pid_file)
    };
    let mut file = open().map_err(|error| {
        AdminError::new(ErrorKind::CannotCreate, format!("cannot write {}: {error}", pid_file.display()))
    })?;
    if !lock(&file)? {
        return Err(AdminError::try_again(format!("a node with {} is running already", pid_file.display())));
    }

    file.set_len(0)?;
    writeln!(file, "{}", std::process::id())?;
    let outcome = serve::run(&ServeArgs::default(), globals);
    // The node has dropped root, so it cannot remove the file.
    file.set_len(0)?;
    outcome
}

/// Returns when the node has ended.
fn stop(pid_file: &Path) -> Result<Exit, AdminError> {
    let not_running = || AdminError::try_again(format!("no node with {} is running", pid_file.display()));
    let file = File::open(pid_file).map_err(|_| not_running())?;
    if lock(&file)? {
        return Err(not_running());
    }

    let pid = std::io::read_to_string(&file)?.trim().parse().ok().filter(|pid| *pid > 0);
    kill(Pid::from_raw(pid.ok_or_else(not_running)?), Signal::SIGTERM).map_err(std::io::Error::from)?;
    file.lock()?;
    Ok(Exit::Ok)
}

/// Returns false if a node holds the lock.
fn lock(file: &File) -> std::io::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}
