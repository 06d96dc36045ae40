//! The `roost` command line: argument definitions and dispatch.
//!
//! Most commands run inside a node. The client sends the arguments over the admin socket, and the node parses
//! them with the same definitions. `demo`, `serve`, `doctor`, `config check|show`, `cluster pki|rebuild`,
//! `pw`, `completions` and `man` need no running node.
//!
//! Invariants:
//! - Every command exits with one of the codes in [`exit`]. Errors go to standard error.
//! - With `--json`, standard output is one JSON value or empty.

mod about;
mod account;
mod acl;
mod adopt;
mod altmove;
mod auth;
mod choose;
mod client;
mod cluster;
mod config;
mod conflicts;
mod doctor;
mod dsync;
mod dump;
mod each;
pub(crate) mod elsewhere;
pub(crate) mod exit;
mod explain;
mod explain_message;
mod expunge;
mod fetch;
mod fields;
mod flags;
mod found;
mod home;
mod index;
mod journal;
mod journal_text;
mod kick;
mod lock;
pub mod logging;
mod mailbox;
mod man;
mod output;
mod paths;
mod pieces;
mod pki;
mod preflight;
mod progress;
mod prompt;
mod purge;
mod pw;
mod query;
mod quota;
mod rebuild;
mod release;
mod relocate;
mod replication;
mod save;
mod search;
mod serve;
mod sieve;
mod stats;
mod table;
mod uid;
mod undelete;
mod undelete_message;
mod verify;
pub(crate) mod when;
mod who;
pub(crate) mod wildcard;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{Args, CommandFactory, Parser, Subcommand};

use crate::demo;
use exit::{Exit, Failure};
pub(crate) use output::{Context, Output};
pub(crate) use when::rfc5322;

/// The configuration file used if neither `--config` nor `ROOST_CONFIG` is set.
const CONFIG_DEFAULT: &str = "/etc/roost/roost.toml";
const CONFIG_VARIABLE: &str = "ROOST_CONFIG";

/// A replicated, clustered mail store
#[derive(Debug, Parser)]
#[command(name = "roost", version, after_help = EXIT_CODES, disable_help_subcommand = false)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) globals: Globals,
    #[command(subcommand)]
    pub(crate) command: Command,
}

const EXIT_CODES: &str = "Exit codes: 0 success, 1 storage unsafe for mail, 64 usage error, 65 damaged data or impossible \
 request, 67 no such user, 68 no such mailbox, message or node, 70 internal error, 73 cannot \
 create, 74 I/O error, 75 try again, 77 not permitted, 78 configuration error";

#[derive(Clone, Debug, Args)]
pub(crate) struct Globals {
    /// Admin socket of the node to connect to
    #[arg(long, global = true, value_name = "PATH", display_order = 900)]
    pub(crate) socket: Option<PathBuf>,
    /// Configuration of the node [default: $ROOST_CONFIG, or /etc/roost/roost.toml]
    #[arg(long, global = true, value_name = "FILE", display_order = 901)]
    pub(crate) config: Option<PathBuf>,
    /// Print the output as one JSON value
    #[arg(long, global = true, display_order = 902)]
    pub(crate) json: bool,
}

impl Cli {
    /// Parses arguments received from another process.
    pub(crate) fn from_arguments(words: &[String]) -> Result<Self, Failure> {
        let words = std::iter::once("roost").chain(words.iter().map(String::as_str));
        // The sender has already parsed them, so this fails only if it runs a different version.
        Self::try_parse_from(words).map_err(|error| Failure::usage(error.to_string()))
    }
}

impl Globals {
    /// The configuration file to read.
    pub(crate) fn config_file(&self) -> PathBuf {
        let from_environment =
            || std::env::var_os(CONFIG_VARIABLE).filter(|file| !file.is_empty()).map(PathBuf::from);
        self.config.clone().or_else(from_environment).unwrap_or_else(|| CONFIG_DEFAULT.into())
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a demo cluster on loopback with two users and sample mail
    Demo(demo::DemoArgs),
    /// Run a node
    Serve(serve::ServeArgs),
    /// Check, print or reload a configuration
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Check whether a directory and its mount are safe for storing mail
    Doctor(doctor::DoctorArgs),
    /// Hash a password
    Pw(pw::PwArgs),
    /// Test a login
    #[command(subcommand)]
    Auth(auth::AuthCommand),
    /// List live sessions
    Who(who::WhoArgs),
    /// Disconnect a user's sessions
    Kick(kick::KickArgs),
    /// List and change mailboxes
    #[command(subcommand)]
    Mailbox(mailbox::MailboxCommand),
    /// List and change access rights on mailboxes
    #[command(subcommand)]
    Acl(acl::AclCommand),
    /// Show and recalculate quota usage
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    /// List and change Sieve scripts
    #[command(subcommand)]
    Sieve(sieve::SieveCommand),
    /// Print fields of messages
    Fetch(fetch::FetchArgs),
    /// Find messages
    Search(search::SearchArgs),
    /// Expunge messages
    Expunge(expunge::ExpungeArgs),
    /// Restore expunged messages
    Undelete(undelete_message::UndeleteArgs),
    /// Move messages to a mailbox
    Move(relocate::MoveArgs),
    /// Change flags of messages
    #[command(subcommand)]
    Flags(flags::FlagsCommand),
    /// Store a message read from standard input
    Save(save::SaveArgs),
    /// Serve another server's mail store in place
    Adopt(adopt::AdoptArgs),
    /// Export an account as a store that Dovecot can open
    Release(release::ReleaseArgs),
    /// Move old mail to the alternative storage, or back
    Altmove(altmove::AltmoveArgs),
    /// Reclaim the space of expunged messages in an mdbox or sdbox
    Purge(purge::PurgeArgs),
    /// Print a whole account as JSON
    Dump(dump::DumpArgs),
    /// Migrate mail from another server while it is still in use
    #[command(subcommand)]
    Dsync(dsync::DsyncCommand),
    /// Check all stored mail against the journal and index
    Verify(verify::VerifyArgs),
    /// Read an account's journal
    #[command(subcommand)]
    Journal(journal::JournalCommand),
    /// List, delete and rename accounts, or recover from data loss
    #[command(subcommand)]
    Account(account::AccountCommand),
    /// Rebuild derived files
    #[command(subcommand)]
    Index(index::IndexCommand),
    /// Print the metrics of a node
    Stats(stats::StatsArgs),
    /// Show an account's owner and files, or why a message is visible
    Explain(explain::ExplainArgs),
    /// Show bucket ownership
    #[command(subcommand)]
    Lock(lock::LockCommand),
    /// Show the UIDs of a mailbox
    #[command(subcommand)]
    Uid(uid::UidCommand),
    /// Show and manage the nodes of this site
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Show and manage replication with other sites
    #[command(subcommand)]
    Replication(replication::ReplicationCommand),
    /// Print completions for a shell
    Completions(man::CompletionsArgs),
    /// Write man pages to a directory
    Man(man::ManArgs),
}

/// Parses the process arguments and runs the command.
pub fn main() -> ExitCode {
    let words: Vec<OsString> = std::env::args_os().collect();
    match Cli::try_parse_from(&words) {
        Ok(cli) => run(cli, words),
        Err(error) => {
            let asked = matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion);
            // If the terminal is closed, there is nowhere to report that.
            let _ = error.print();
            if asked { Exit::Ok.into() } else { Exit::Usage.into() }
        }
    }
}

fn run(cli: Cli, words: Vec<OsString>) -> ExitCode {
    let outcome = match cli.command {
        Command::Demo(args) => demo::run(&args, cli.globals.json),
        Command::Serve(args) => serve::run(&args, &cli.globals),
        Command::Config(config::ConfigCommand::Check(args)) => config::check(&args, &cli.globals),
        Command::Config(config::ConfigCommand::Show(args)) => config::show(&args, &cli.globals),
        Command::Doctor(args) => doctor::run(&args, &cli.globals),
        Command::Pw(args) => pw::run(&args, cli.globals.json),
        Command::Completions(args) => man::completions(&args),
        Command::Man(args) => man::pages(&args),
        Command::Cluster(cluster::ClusterCommand::Pki(command)) => pki::run(&command, cli.globals.json),
        Command::Cluster(cluster::ClusterCommand::Rebuild) => rebuild::run(&cli.globals, cli.globals.json),
        command @ (Command::Config(config::ConfigCommand::Reload)
        | Command::Auth(_)
        | Command::Who(_)
        | Command::Kick(_)
        | Command::Mailbox(_)
        | Command::Acl(_)
        | Command::Quota(_)
        | Command::Sieve(_)
        | Command::Fetch(_)
        | Command::Search(_)
        | Command::Expunge(_)
        | Command::Undelete(_)
        | Command::Move(_)
        | Command::Flags(_)
        | Command::Save(_)
        | Command::Adopt(_)
        | Command::Release(_)
        | Command::Altmove(_)
        | Command::Purge(_)
        | Command::Dump(_)
        | Command::Dsync(_)
        | Command::Verify(_)
        | Command::Journal(_)
        | Command::Account(_)
        | Command::Index(_)
        | Command::Stats(_)
        | Command::Explain(_)
        | Command::Lock(_)
        | Command::Uid(_)
        | Command::Cluster(_)
        | Command::Replication(_)) => client::run(&command, &cli.globals, words),
    };
    outcome.unwrap_or_else(|failure| failure.report()).into()
}

/// Runs a command inside the node.
pub(crate) async fn dispatch(context: &mut Context, command: Command) -> Result<Exit, Failure> {
    match command {
        Command::Config(config::ConfigCommand::Reload) => config::reload(context).await,
        Command::Auth(auth::AuthCommand::Test(args)) => auth::test(context, &args).await,
        Command::Who(args) => who::run(context, &args).await,
        Command::Kick(args) => kick::run(context, &args).await,
        Command::Mailbox(command) => mailbox::run(context, command).await,
        Command::Acl(command) => acl::run(context, command).await,
        Command::Quota(command) => quota::run(context, &command).await,
        Command::Sieve(command) => sieve::run(context, command).await,
        Command::Fetch(args) => fetch::run(context, &args).await,
        Command::Search(args) => search::run(context, &args).await,
        Command::Expunge(args) => expunge::run(context, &args).await,
        Command::Undelete(args) => undelete_message::run(context, &args).await,
        Command::Move(args) => relocate::run(context, &args).await,
        Command::Flags(command) => flags::run(context, command).await,
        Command::Save(args) => save::run(context, &args).await,
        Command::Adopt(args) => adopt::run(context, &args).await,
        Command::Release(args) => release::run(context, &args).await,
        Command::Altmove(args) => altmove::run(context, &args).await,
        Command::Purge(args) => purge::run(context, &args).await,
        Command::Dump(args) => dump::run(context, &args).await,
        Command::Dsync(command) => dsync::run(context, &command).await,
        Command::Verify(args) => verify::run(context, &args).await,
        Command::Journal(journal::JournalCommand::Show(args)) => journal::show(context, &args).await,
        Command::Account(command) => account::run(context, &command).await,
        Command::Index(index::IndexCommand::Rebuild(args)) => index::rebuild(context, &args).await,
        Command::Stats(_) => stats::run(context).await,
        Command::Explain(args) => explain::run(context, &args).await,
        Command::Lock(lock::LockCommand::Show(args)) => lock::show(context, &args).await,
        Command::Uid(uid::UidCommand::Show(args)) => uid::show(context, &args).await,
        Command::Cluster(command) => cluster::run(context, command).await,
        Command::Replication(replication::ReplicationCommand::Status(args)) => {
            replication::status(context, &args).await
        }
        Command::Replication(replication::ReplicationCommand::Retry(args)) => {
            replication::retry(context, &args).await
        }
        Command::Replication(replication::ReplicationCommand::Conflicts(args)) => {
            conflicts::run(context, &args).await
        }
        Command::Replication(replication::ReplicationCommand::Home(args)) => home::run(context, &args).await,
        Command::Replication(replication::ReplicationCommand::Pause(args)) => {
            replication::pause(context, &args, true).await
        }
        Command::Replication(replication::ReplicationCommand::Promote(args)) => {
            replication::set_role(context, &args, true).await
        }
        Command::Replication(replication::ReplicationCommand::Demote(args)) => {
            replication::set_role(context, &args, false).await
        }
        Command::Replication(replication::ReplicationCommand::Resume(args)) => {
            replication::pause(context, &args, false).await
        }
        Command::Demo(_)
        | Command::Serve(_)
        | Command::Config(config::ConfigCommand::Check(_) | config::ConfigCommand::Show(_))
        | Command::Doctor(_)
        | Command::Pw(_)
        | Command::Completions(_)
        | Command::Man(_) => Err(Failure::usage("this command does not run inside a node")),
    }
}

/// The clap definitions, for man pages and completions.
pub(crate) fn definitions() -> clap::Command {
    Cli::command()
}

#[cfg(test)]
mod tests {
    #[test]
    fn clap_definitions_are_valid() {
        super::definitions().debug_assert();
    }
}
