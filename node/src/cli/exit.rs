//! Exit codes and error messages of commands.

use std::io::Write as _;
use std::process::ExitCode;

use crate::admin::{AdminError, ErrorKind};

/// How a command ends. A command can print its whole output and still end with an error's code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    Ok,
    /// The verdicts of `roost check` that are worse than a problem.
    Failing,
    Unknown,
    Error(ErrorKind),
}

impl Exit {
    pub(crate) fn code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Failing => 2,
            Self::Unknown => 3,
            Self::Error(kind) => kind.exit_code(),
        }
    }

    /// Converts an exit code received from a node.
    pub(crate) fn from_code(code: u8) -> Result<Self, AdminError> {
        match code {
            0 => Ok(Self::Ok),
            2 => Ok(Self::Failing),
            3 => Ok(Self::Unknown),
            _ => ErrorKind::from_exit_code(code).map(Self::Error),
        }
    }

    /// For a command that has asked all sites.
    pub(crate) fn of_answers(unreachable_sites: &[String]) -> Self {
        if unreachable_sites.is_empty() { Self::Ok } else { Self::Error(ErrorKind::TryAgain) }
    }

    /// Combines the ends of two steps. The first failure counts.
    pub(crate) fn and(self, next: Self) -> Self {
        if self == Self::Ok { next } else { self }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

/// Prints a line to standard output. Ignores errors, because a reader such as `head` may close the pipe
/// early.
pub(crate) fn print_line(text: impl std::fmt::Display) {
    let _ = writeln!(std::io::stdout(), "{text}");
}

/// Prints a line to standard error, ignoring errors.
pub(crate) fn eprint_line(text: impl std::fmt::Display) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Prints the error to standard error and returns its exit code.
pub(crate) fn report(error: impl Into<AdminError>) -> Exit {
    let error = error.into();
    eprint_line(format_args!("roost: {error}"));
    Exit::Error(error.kind)
}

#[cfg(test)]
mod tests {
    use account::Refused;

    use super::*;

    #[test]
    fn codes_are_those_of_sysexits() {
        // These codes are a released interface. The compatibility tests cannot provoke 1, 70 and 74, so they
        // are pinned here.
        assert_eq!([Exit::Ok, Exit::Failing, Exit::Unknown].map(Exit::code), [0, 2, 3]);
        assert_eq!(ErrorKind::ALL.map(ErrorKind::exit_code), [1, 64, 65, 67, 68, 70, 73, 74, 75, 77, 78]);
        assert_eq!(AdminError::no_user("x").kind.exit_code(), 67);
        assert_eq!(AdminError::from(Refused::Unknown).kind.exit_code(), 75);
        assert_eq!(AdminError::from(Refused::NoSpace("full".into())).kind.exit_code(), 73);
        assert_eq!(
            AdminError::from(Refused::MailboxExists(model::MailboxName::inbox())).kind.exit_code(),
            73
        );
    }
}
