//! `roost init` and `roost join` write a machine's configuration and keys.
//!
//! Invariant: a command that fails leaves the machine as it was.

mod draft;
mod files;
mod from_backup;
mod imported;
pub(crate) mod init;
pub(crate) mod invite_offline;
pub(crate) mod join;

use std::path::PathBuf;

use clap::Args;

use crate::admin::{AdminError, ErrorKind};

/// What differs from machine to machine.
#[derive(Debug, Args)]
pub(crate) struct MachineArgs {
    /// Begin the site with the settings and the mail of this machine's Dovecot, as `roost config import` finds them
    #[arg(long, value_name = "DOVECOT_CONF")]
    from_dovecot: Option<PathBuf>,
    /// The mail tree [default: that of the inviting node, or /srv/mail]
    #[arg(long, value_name = "DIR")]
    mail_root: Option<PathBuf>,
    /// A directory on a local disk for this node's state
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    /// The socket on which this node takes commands
    #[arg(long, value_name = "PATH")]
    admin_socket: Option<PathBuf>,
    /// The user that the node runs as [default: that of the inviting node, the owner of the mail tree, roost, or roost-edge]
    #[arg(long, value_name = "USER")]
    run_as: Option<String>,
    /// The passwd-file with the users
    #[arg(long, value_name = "PASSWD_FILE")]
    users: Option<PathBuf>,
    /// Set a listener, as in imap=127.0.0.1:1143; if any is given, only those listen
    #[arg(long, value_name = "NAME=ADDRESS")]
    listen: Vec<String>,
}

fn misconfigured(why: impl std::fmt::Display) -> AdminError {
    AdminError::new(ErrorKind::Config, format!("{why:#}"))
}
