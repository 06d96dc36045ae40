//! Exit codes and error messages of commands.

use std::io::Write as _;
use std::process::ExitCode;

use account::Refused;
use account::api::acl::GrantRefused;
use account::api::scripts::ScriptRefused;
use account::reader::ReadError;
use store::volume_io::NotRun;

/// Exit codes, as sysexits(3) names them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    Ok,
    /// The command's check has found a problem.
    Refused,
    /// The verdicts of `roost check` that are worse than a problem.
    Failing,
    Unknown,
    Usage,
    /// The data is damaged, or the request is impossible.
    Data,
    NoUser,
    /// No such mailbox, message or node.
    NotFound,
    Software,
    CannotCreate,
    Disk,
    TryAgain,
    NotPermitted,
    Config,
}

impl Exit {
    pub(crate) fn code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Refused => 1,
            Self::Failing => 2,
            Self::Unknown => 3,
            Self::Usage => 64,
            Self::Data => 65,
            Self::NoUser => 67,
            Self::NotFound => 68,
            Self::Software => 70,
            Self::CannotCreate => 73,
            Self::Disk => 74,
            Self::TryAgain => 75,
            Self::NotPermitted => 77,
            Self::Config => 78,
        }
    }
}

impl Exit {
    const ALL: [Self; 14] = [
        Self::Ok,
        Self::Refused,
        Self::Failing,
        Self::Unknown,
        Self::Usage,
        Self::Data,
        Self::NoUser,
        Self::NotFound,
        Self::Software,
        Self::CannotCreate,
        Self::Disk,
        Self::TryAgain,
        Self::NotPermitted,
        Self::Config,
    ];

    /// Converts an exit code received from a node.
    pub(crate) fn from_code(code: u8) -> Result<Self, Failure> {
        let known = Self::ALL.into_iter().find(|exit| exit.code() == code);
        known.ok_or_else(|| {
            Failure::new(Self::Software, format!("the node returned the unknown exit code {code}"))
        })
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

/// A failed command's exit code and message.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    pub(crate) message: String,
}

impl Failure {
    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into() }
    }

    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }

    pub(crate) fn try_again(message: impl std::fmt::Display) -> Self {
        Self::new(Exit::TryAgain, message.to_string())
    }

    pub(crate) fn no_user(user: &str) -> Self {
        Self::new(Exit::NoUser, format!("there is no user {user}"))
    }

    pub(crate) fn no_mailbox(name: &str) -> Self {
        Self::new(Exit::NotFound, format!("no mailbox {name}"))
    }

    /// Prints the message to standard error and returns the exit code.
    pub(crate) fn report(&self) -> Exit {
        eprint_line(format_args!("roost: {}", self.message));
        self.exit
    }
}

impl From<Refused> for Failure {
    fn from(refused: Refused) -> Self {
        let exit = match &refused {
            Refused::NoMailbox(_) | Refused::MailboxGone | Refused::Script(ScriptRefused::Missing) => {
                Exit::NotFound
            }
            Refused::MailboxExists(_)
            | Refused::Script(
                ScriptRefused::Exists
                | ScriptRefused::TooLarge
                | ScriptRefused::TooMany
                | ScriptRefused::TooMuch,
            )
            | Refused::Annotation(_)
            | Refused::Limit { .. }
            | Refused::OverQuota { .. }
            | Refused::NoSpace(_) => Exit::CannotCreate,
            Refused::Access(GrantRefused::TooMany) => Exit::CannotCreate,
            Refused::CannotDo { .. } | Refused::Script(ScriptRefused::Active) => Exit::Data,
            Refused::BadName(_)
            | Refused::Script(ScriptRefused::Name(_))
            | Refused::Access(GrantRefused::BadIdentifier(_)) => Exit::Usage,
            Refused::NotStored(_) => Exit::Disk,
            Refused::NotOwner | Refused::NoMajority | Refused::Unknown | Refused::Unavailable(_) => {
                Exit::TryAgain
            }
        };
        Self::new(exit, refused.to_string())
    }
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        let exit = match &error {
            ReadError::Gone => Exit::NotFound,
            ReadError::Failed(_) | ReadError::Unavailable(_) => Exit::Disk,
        };
        Self::new(exit, error.to_string())
    }
}

impl From<nfs_compat::Error> for Failure {
    fn from(error: nfs_compat::Error) -> Self {
        Self::new(Exit::Disk, error.to_string())
    }
}

impl From<rpc::admin::HungUp> for Failure {
    fn from(hung_up: rpc::admin::HungUp) -> Self {
        Self::try_again(hung_up)
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::new(Exit::Disk, error.to_string())
    }
}

impl From<NotRun> for Failure {
    fn from(why: NotRun) -> Self {
        let exit = match why {
            NotRun::Suspended => Exit::TryAgain,
            NotRun::Died => Exit::Software,
        };
        Self::new(exit, why.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_those_of_sysexits() {
        // These codes are a released interface. The compatibility tests cannot provoke 1, 70 and 74, so they
        // are pinned here.
        assert_eq!(Exit::ALL.map(Exit::code), [0, 1, 2, 3, 64, 65, 67, 68, 70, 73, 74, 75, 77, 78]);
        assert_eq!(Failure::no_user("x").exit.code(), 67);
        assert_eq!(Failure::from(Refused::Unknown).exit.code(), 75);
        assert_eq!(Failure::from(Refused::NoSpace("full".into())).exit.code(), 73);
        assert_eq!(Failure::from(Refused::MailboxExists(model::MailboxName::inbox())).exit.code(), 73);
    }
}
