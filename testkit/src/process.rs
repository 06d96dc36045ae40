//! A server process with a log file: starts it, waits for it, signals it and cleans up after it.
//!
//! Invariants:
//! - If the server is too slow or exits unexpectedly, the error includes the end of its log.
//! - Dropping a running [`ServerProcess`] kills its whole process group.

use std::fs::{self, OpenOptions};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::{Pid, User, geteuid};

use crate::wait;

/// For a start or a stop.
const TIMEOUT: Duration = Duration::from_secs(60);
const LOG_TAIL_LINES: usize = 40;
const LOGIN: &str = "auth::authenticator: login user=";

#[derive(Debug)]
pub struct ServerProcess {
    child: Child,
    log: PathBuf,
    /// The length of the log file when this process started.
    log_start: usize,
    /// Set once the process is reaped. Its ID may then belong to another.
    status: Option<ExitStatus>,
}

impl ServerProcess {
    /// Starts `command` in a new process group, and appends its output to `log`. Its standard input is a pipe,
    /// which closes however the test ends.
    pub fn spawn(command: &mut Command, log: &Path) -> Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(log)?;
        let log_start = usize::try_from(file.metadata()?.len())?;

        command.stdin(Stdio::piped()).stdout(file.try_clone()?).stderr(file).process_group(0);
        let child = command.spawn().with_context(|| format!("cannot start {command:?}"))?;
        Ok(Self { child, log: log.to_owned(), log_start, status: None })
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// What this process has logged, without the lines of its predecessors.
    pub fn log(&self) -> String {
        let log = fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(log.get(self.log_start..).unwrap_or_default()).into_owned()
    }

    /// Returns the exit status if the process has ended.
    pub fn poll_exit(&mut self) -> Result<Option<ExitStatus>> {
        self.status = self.child.try_wait()?;
        Ok(self.status)
    }

    /// Returns an error if the process has ended.
    pub fn alive(&mut self) -> Result<()> {
        if let Some(status) = self.poll_exit()? {
            bail!(self.failure(&format!("exited unexpectedly, {status}")));
        }
        Ok(())
    }

    /// Waits until `is_ready` holds. Fails at once if the process ends.
    pub fn wait_until(&mut self, mut is_ready: impl FnMut(&Self) -> bool) -> Result<()> {
        let outcome = wait::promptly(TIMEOUT, || match self.alive() {
            Ok(()) => is_ready(self).then_some(Ok(())),
            Err(ended) => Some(Err(ended)),
        });
        outcome.with_context(|| self.failure(&format!("was not ready within {TIMEOUT:?}")))?
    }

    /// Signals the main process, and none of its helpers.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill(self.unreaped().context("the server has ended")?, signal)?)
    }

    /// Sends SIGTERM, and waits for the exit.
    pub fn stop(&mut self) -> Result<ExitStatus> {
        self.end_with(Signal::SIGTERM)
    }

    /// Sends SIGKILL, and waits for the exit. As after a crash, the helpers must end by themselves.
    pub fn kill(&mut self) -> Result<ExitStatus> {
        self.end_with(Signal::SIGKILL)
    }

    /// Closes the standard input, which stops a Roost node as SIGTERM does, and waits for the exit.
    pub fn close_input(&mut self) -> Result<ExitStatus> {
        drop(self.child.stdin.take());
        self.wait_for_exit()
    }

    fn end_with(&mut self, signal: Signal) -> Result<ExitStatus> {
        if let Some(pid) = self.unreaped() {
            kill(pid, signal)?;
        }
        self.wait_for_exit()
    }

    pub fn wait_for_exit(&mut self) -> Result<ExitStatus> {
        let status = wait::promptly(TIMEOUT, || self.poll_exit().transpose());
        status.with_context(|| self.failure(&format!("did not stop within {TIMEOUT:?}")))?
    }

    fn unreaped(&self) -> Option<Pid> {
        self.status.is_none().then(|| Pid::from_raw(self.pid().cast_signed()))
    }

    fn failure(&self, what: &str) -> String {
        format!("the server {what}; {} ends:\n{}", self.log.display(), tail_of(&self.log()))
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        let Some(group) = self.unreaped() else { return };
        let _gone = killpg(group, Signal::SIGKILL);
        if let Err(error) = self.wait_for_exit() {
            eprintln!("after SIGKILL, {error:#}");
        }
    }
}

/// Returns the last lines of a log. Logins are omitted, because retrying clients flood the log with them.
pub fn tail_of(log: &str) -> String {
    let lines: Vec<&str> = log.lines().filter(|line| !line.contains(LOGIN)).collect();
    lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
}

/// The user that servers run as, and that owns the mail: `nobody` under root, and otherwise the caller.
///
/// # Panics
/// If the system does not know that user.
pub fn mail_user() -> User {
    let found = if geteuid().is_root() { User::from_name("nobody") } else { User::from_uid(geteuid()) };
    found.ok().flatten().expect("the user that runs the servers does not exist")
}

/// Makes `command` run as [`mail_user`].
pub fn as_mail_user(command: &mut Command) -> &mut Command {
    if geteuid().is_root() {
        let user = mail_user();
        command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
    }
    command
}

/// Gives a file or directory to [`mail_user`].
pub fn chown_to_server(path: &Path) -> Result<()> {
    if !geteuid().is_root() {
        return Ok(());
    }

    let user = mail_user();
    nix::unistd::chown(path, Some(user.uid), Some(user.gid))
        .with_context(|| format!("chown {}", path.display()))
}
