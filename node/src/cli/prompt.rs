//! Asks for a confirmation, and reads passwords without echoing them.
//!
//! The prompt uses standard input, because `/dev/tty` cannot be opened under `su USER -c`. That rules out the
//! rpassword crate.

use std::io::{BufRead as _, IsTerminal as _, Write as _};

use nix::sys::termios::{LocalFlags, SetArg, Termios, tcgetattr, tcsetattr};

use super::exit::eprint_line;
use crate::admin::AdminError;

/// Prompts on the terminal. Without a terminal, reads the first line of standard input.
pub(crate) fn password(question: &str) -> Result<String, AdminError> {
    let stdin = std::io::stdin();
    let hidden = if stdin.is_terminal() { Some(EchoGuard::begin()?) } else { None };
    if hidden.is_some() {
        let mut stderr = std::io::stderr();
        write!(stderr, "{question}")?;
        stderr.flush()?;
    }

    let mut line = String::new();
    let read = stdin.lock().read_line(&mut line);
    if hidden.is_some() {
        eprint_line("");
    }
    drop(hidden);

    if read? == 0 {
        return Err(AdminError::usage("no password was given"));
    }
    let password = line.strip_suffix('\n').unwrap_or(&line);
    Ok(password.strip_suffix('\r').unwrap_or(password).to_owned())
}

/// Fails unless the operator answers yes on standard input.
pub(crate) fn confirm(question: &str) -> Result<(), AdminError> {
    let mut stderr = std::io::stderr();
    write!(stderr, "{question} [y/N] ")?;
    stderr.flush()?;

    let mut line = String::new();
    if std::io::stdin().lock().read_line(&mut line)? == 0 {
        eprint_line("");
    }
    if ["y", "yes"].iter().any(|word| line.trim().eq_ignore_ascii_case(word)) {
        return Ok(());
    }
    Err(AdminError::usage("nothing has changed: answer y, or add --yes"))
}

/// Disables terminal echo until dropped.
struct EchoGuard {
    before: Termios,
}

impl EchoGuard {
    fn begin() -> Result<Self, AdminError> {
        let failed = |error: nix::Error| {
            AdminError::usage(format!("cannot disable terminal echo for the password: {error}"))
        };
        let before = tcgetattr(std::io::stdin()).map_err(failed)?;
        let mut silent = before.clone();
        silent.local_flags.remove(LocalFlags::ECHO);
        tcsetattr(std::io::stdin(), SetArg::TCSAFLUSH, &silent).map_err(failed)?;
        Ok(Self { before })
    }
}

impl Drop for EchoGuard {
    fn drop(&mut self) {
        // If the terminal has closed, there is nothing to restore.
        let _ = tcsetattr(std::io::stdin(), SetArg::TCSAFLUSH, &self.before);
    }
}
