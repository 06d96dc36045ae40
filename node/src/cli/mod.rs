//! The `roost` command line: argument definitions and dispatch.
//!
//! Most commands run inside a node. The client sends the arguments over the admin socket, and the node parses
//! them with the same definitions. `demo`, `serve`, `init`, `join`, `doctor`, `config check|show`,
//! `cluster pki|rebuild|recover`, `backup extract`, `rehearse`, `pw`, `completions` and `man` need no running node.
//!
//! Invariants:
//! - Every command exits with one of the codes in [`exit`]. Errors go to standard error.
//! - With `--json`, standard output is one JSON value or empty.

mod child_node;
mod client;
pub(crate) mod commands;
pub mod demo;
mod doveadm;
pub(crate) mod exit;
mod fields;
pub(crate) mod forward;
pub mod handler;
mod help;
pub(crate) mod json_merge;
pub(crate) mod op_format;
mod output;
mod paths;
pub(crate) mod per_user;
mod progress;
mod prompt;
#[cfg(test)]
mod reference;
pub(crate) mod select_users;
mod setup;
mod shared_query;
mod sites;
mod stand_ins;
mod table;
pub(crate) mod target;
mod total;
mod typed_time;
#[cfg(test)]
mod wire_tests;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::error::ErrorKind::{DisplayHelp, DisplayVersion};
use clap::{Args, CommandFactory, FromArgMatches as _, Parser, Subcommand};

use crate::admin::{AdminError, ErrorKind};
use crate::server::rebuild_cluster::Purpose;
use exit::Exit;

pub(crate) use crate::time::format::rfc5322;
pub(crate) use output::{Context, Output};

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

const EXIT_CODES: &str = "Exit codes: 0 success, 1 a check found a problem, 64 usage error, 65 damaged data or impossible request,\n\
 67 no such user, 68 no such mailbox, message or node, 70 internal error, 73 cannot create, 74 I/O error,\n\
 75 try again, 77 not permitted, 78 configuration error";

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
    pub(crate) fn from_arguments(words: &[String]) -> Result<Self, AdminError> {
        let words = std::iter::once("roost").chain(words.iter().map(String::as_str));
        // The sender has already parsed them, so this fails only if it runs a different version.
        Self::try_parse_from(words).map_err(|error| AdminError::usage(error.to_string()))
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
    /// Run a demo cluster on loopback with two domains and sample mail
    Demo(demo::DemoArgs),
    Init(setup::init::InitArgs),
    Invite(commands::invite::InviteArgs),
    Join(setup::join::JoinArgs),
    /// Run a node
    Serve(commands::serve::ServeArgs),
    /// Check, print or reload a configuration, or change the settings of the whole site
    #[command(subcommand)]
    Config(commands::config::ConfigCommand),
    /// Check whether a directory and its mount are safe for storing mail
    Doctor(commands::doctor::DoctorArgs),
    /// Hash a password for the user database
    Pw(commands::pw::PwArgs),
    /// Manage app passwords
    #[command(subcommand)]
    Password(commands::password::PasswordCommand),
    /// Test a login, look a user up, or empty the cache of the user databases
    #[command(subcommand)]
    Auth(commands::auth::AuthCommand),
    /// Read and change the tables that are shared with other programs
    #[command(subcommand)]
    Dict(commands::dict::DictCommand),
    /// List the volumes that hold mail, or forget one
    #[command(subcommand)]
    Volume(commands::volume::VolumeCommand),
    /// List live sessions
    Who(commands::who::WhoArgs),
    Top(commands::top::TopArgs),
    Activity(commands::activity::ActivityArgs),
    /// Disconnect a user's sessions
    Kick(commands::kick::KickArgs),
    /// List and change mailboxes
    #[command(subcommand)]
    Mailbox(commands::mailbox::MailboxCommand),
    /// List and change access rights on mailboxes
    #[command(subcommand)]
    Acl(commands::acl::AclCommand),
    /// Show and recalculate quota usage
    #[command(subcommand)]
    Quota(commands::quota::QuotaCommand),
    /// List and change Sieve scripts
    #[command(subcommand)]
    Sieve(commands::sieve::SieveCommand),
    /// Print fields of messages
    Fetch(commands::fetch::FetchArgs),
    /// Find messages
    Search(commands::search::SearchArgs),
    /// Expunge messages
    Expunge(commands::expunge::ExpungeArgs),
    /// Bring back the expunged messages that match a query
    Undelete(commands::undelete_message::UndeleteArgs),
    Undo(commands::undo::UndoArgs),
    /// Move messages to a mailbox
    Move(commands::move_messages::MoveArgs),
    /// Change flags of messages
    #[command(subcommand)]
    Flags(commands::flags::FlagsCommand),
    /// Store a message read from standard input
    Save(commands::save::SaveArgs),
    Deliver(commands::deliver::DeliverArgs),
    Doveadm(doveadm::DoveadmArgs),
    Rehearse(commands::rehearse::RehearseArgs),
    /// Serve another server's mail store in place
    Adopt(commands::adopt::AdoptArgs),
    /// Export an account as a store that Dovecot can open
    Release(commands::release::ReleaseArgs),
    /// Move old mail to the alternative storage, or back
    Altmove(commands::altmove::AltmoveArgs),
    /// Reclaim the space of expunged messages
    Purge(commands::purge::PurgeArgs),
    Convert(commands::convert::ConvertArgs),
    /// Create, list, check and prune backups
    #[command(subcommand)]
    Backup(commands::backup::BackupCommand),
    Restore(commands::restore::RestoreArgs),
    /// Set, release and list legal holds
    #[command(subcommand)]
    Hold(commands::hold::HoldCommand),
    Export(commands::export::ExportArgs),
    /// Print a whole account as JSON
    Dump(commands::dump::DumpArgs),
    /// Migrate mail from another server while it is still in use
    #[command(subcommand)]
    Dsync(commands::dsync::DsyncCommand),
    /// Look for missing or damaged mail, and repair it
    Verify(commands::verify::VerifyArgs),
    /// Read an account's journal
    #[command(subcommand)]
    Journal(commands::journal::JournalCommand),
    /// List, delete and rename accounts, or recover from data loss
    #[command(subcommand)]
    Account(commands::account::AccountCommand),
    /// Rename or delete all accounts of a domain
    #[command(subcommand)]
    Domain(commands::domain::DomainCommand),
    /// Make a moved or restored site the live one
    #[command(subcommand)]
    Site(commands::site::SiteCommand),
    /// Another name for `roost site`
    #[command(subcommand)]
    Objects(commands::site::SiteCommand),
    /// Build the full-text index, or rebuild an account's indexes
    #[command(subcommand)]
    Index(commands::index::IndexCommand),
    /// Print the health of the site in one line, for monitoring
    ///
    /// Exits as a Nagios plugin does: 0 for OK, 1 for WARNING, 2 for CRITICAL and 3 for UNKNOWN.
    Check(commands::check::CheckArgs),
    /// Print the metrics of a node
    Stats(commands::stats::StatsArgs),
    /// Show an account's owner and files, or why a message is visible
    Explain(commands::explain::ExplainArgs),
    /// Show which node owns an account
    #[command(subcommand)]
    Lock(commands::lock::LockCommand),
    /// Show the UIDs of a mailbox
    #[command(subcommand)]
    Uid(commands::uid::UidCommand),
    /// Show and manage the nodes of this site
    #[command(subcommand)]
    Cluster(commands::cluster::ClusterCommand),
    /// Show and manage replication with other sites
    #[command(subcommand)]
    Replication(commands::replication::ReplicationCommand),
    /// Print completions for a shell
    Completions(commands::man::CompletionsArgs),
    /// Write man pages to a directory
    Man(commands::man::ManArgs),
}

/// Parses the process arguments and runs the command.
pub fn main() -> ExitCode {
    let mut words: Vec<OsString> = std::env::args_os().collect();
    if words.get(1).is_some_and(|word| word == pam::HELPER_ARGUMENT) {
        let arguments: Vec<String> =
            words[2..].iter().map(|word| word.to_string_lossy().into_owned()).collect();
        return pam::run_helper(&arguments).map_or_else(exit::report, |()| Exit::Ok).into();
    }
    if words.get(1).is_some_and(|word| word == crate::integrations::programs::helper::ARGUMENT) {
        return crate::integrations::programs::helper::main().map_or_else(exit::report, |()| Exit::Ok).into();
    }

    if crate::integrations::programs::is_login_acceptance(&words) {
        return crate::integrations::programs::accept_login()
            .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    if words.get(1).is_some_and(|word| word == crate::integrations::programs::EXTRACTOR_ARGUMENT) {
        return crate::sandbox::extractor::main(&words[2..]);
    }

    if words.get(1).is_some_and(|word| word == commands::rehearse::overlay::ARGUMENT) {
        let Err(error) = commands::rehearse::overlay::main(&words[2..]);
        return exit::report(AdminError::new(ErrorKind::NotPermitted, format!("{error:#}"))).into();
    }

    // A link with the name of one of Dovecot's programs stands in for that program.
    match words.first().and_then(|program| std::path::Path::new(program).file_name()?.to_str()) {
        Some("doveadm" | "dsync") => words.insert(1, "doveadm".into()),
        Some("dovecot-lda" | "deliver") => words.insert(1, "deliver".into()),
        Some(program) if let Some(outcome) = stand_ins::run(program, &words[1..]) => {
            return outcome.unwrap_or_else(exit::report).into();
        }
        Some(_) | None => {}
    }

    match definitions().try_get_matches_from(&words).and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => run(cli, words),
        Err(error) => {
            let asked = matches!(error.kind(), DisplayHelp | DisplayVersion);
            // If the terminal is closed, there is nowhere to report that.
            let _ = error.print();
            if asked { Exit::Ok.into() } else { Exit::Error(ErrorKind::Usage).into() }
        }
    }
}

fn warn_of_typed_times(words: &[OsString]) {
    for warning in typed_time::warnings(words.iter().filter_map(|word| word.to_str())) {
        exit::eprint_line(format_args!("warning: {warning}"));
    }
}

fn run(cli: Cli, words: Vec<OsString>) -> ExitCode {
    warn_of_typed_times(&words);

    let outcome = match cli.command {
        Command::Demo(args) => demo::run(&args, cli.globals.json),
        Command::Init(args) => setup::init::run(&args, &cli.globals),
        Command::Join(args) => setup::join::run(&args, &cli.globals),
        Command::Serve(args) => commands::serve::run(&args, &cli.globals),
        Command::Config(commands::config::ConfigCommand::Check(args)) => {
            commands::config::check(&args, &cli.globals)
        }
        Command::Config(commands::config::ConfigCommand::Show(args)) => {
            commands::config::show(&args, &cli.globals)
        }
        Command::Config(commands::config::ConfigCommand::Import(args)) => {
            commands::config::import(&args, cli.globals.json)
        }
        Command::Config(commands::config::ConfigCommand::Reload) => {
            commands::config::reload::send(&cli.globals)
        }
        Command::Config(commands::config::ConfigCommand::Apply(args)) => {
            commands::config::apply::send(&args, &cli.globals)
        }
        Command::Config(commands::config::ConfigCommand::Rollback(args)) => {
            commands::config::apply::send_rollback(&args, &cli.globals)
        }
        Command::Cluster(commands::cluster::ClusterCommand::Restart(args)) => {
            commands::cluster::restart::restart_all(&args, &cli.globals)
        }
        Command::Backup(commands::backup::BackupCommand::Extract(args)) => {
            commands::backup::extract::run(&args, &cli.globals)
        }
        Command::Doveadm(args) => doveadm::run(args, &cli.globals),
        Command::Adopt(args) if args.prepare => commands::adopt::prepare::run(&args, &cli.globals),
        Command::Rehearse(args) => commands::rehearse::run(&args, &cli.globals),
        Command::Doctor(args) => commands::doctor::run(&args, &cli.globals),
        Command::Pw(args) => commands::pw::run(&args, cli.globals.json),
        Command::Completions(args) => commands::man::completions(&args),
        Command::Man(args) => commands::man::pages(&args),
        Command::Cluster(commands::cluster::ClusterCommand::Pki(command)) => {
            commands::cluster::pki::run(&command, cli.globals.json)
        }
        Command::Cluster(commands::cluster::ClusterCommand::Rebuild) => {
            commands::cluster::rebuild::run(&cli.globals, Purpose::Rebuild)
        }
        Command::Cluster(commands::cluster::ClusterCommand::Recover(_)) => {
            commands::cluster::rebuild::run(&cli.globals, Purpose::Recover)
        }
        Command::Check(args) => Ok(commands::check::send(args, &cli.globals, words)),
        Command::Deliver(args) => commands::deliver::send(args, &cli.globals, words),
        Command::Top(args) => commands::top::watch(args, &cli.globals, words),
        command @ (Command::Config(_)
        | Command::Auth(_)
        | Command::Dict(_)
        | Command::Password(_)
        | Command::Invite(_)
        | Command::Activity(_)
        | Command::Volume(_)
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
        | Command::Undo(_)
        | Command::Move(_)
        | Command::Flags(_)
        | Command::Save(_)
        | Command::Adopt(_)
        | Command::Release(_)
        | Command::Altmove(_)
        | Command::Purge(_)
        | Command::Convert(_)
        | Command::Backup(_)
        | Command::Restore(_)
        | Command::Hold(_)
        | Command::Export(_)
        | Command::Dump(_)
        | Command::Dsync(_)
        | Command::Verify(_)
        | Command::Journal(_)
        | Command::Account(_)
        | Command::Domain(_)
        | Command::Site(_)
        | Command::Objects(_)
        | Command::Index(_)
        | Command::Stats(_)
        | Command::Explain(_)
        | Command::Lock(_)
        | Command::Uid(_)
        | Command::Cluster(_)
        | Command::Replication(_)) => client::run(&command, &cli.globals, words),
    };
    outcome.unwrap_or_else(exit::report).into()
}

/// Runs a command inside the node.
pub(crate) async fn dispatch(context: &Context, command: Command) -> Result<Exit, AdminError> {
    match command {
        Command::Config(command) => commands::config::run(context, command).await,
        Command::Auth(commands::auth::AuthCommand::Test(args)) => commands::auth::test(context, &args).await,
        Command::Auth(commands::auth::AuthCommand::Check { user }) => {
            commands::auth::check(context, &user).await
        }
        Command::Auth(commands::auth::AuthCommand::Contact { user }) => {
            commands::auth::contact(context, &user).await
        }
        Command::Auth(commands::auth::AuthCommand::Lookup(args)) => {
            commands::auth::lookup(context, &args).await
        }
        Command::Password(command) => commands::password::run(context, command).await,
        Command::Invite(args) => commands::invite::run(context, args).await,
        Command::Activity(args) => commands::activity::run(context, args).await,
        Command::Volume(command) => commands::volume::run(context, command).await,
        Command::Top(_) => commands::top::run(context).await,
        Command::Who(args) => commands::who::run(context, &args).await,
        Command::Auth(commands::auth::AuthCommand::Flush) => commands::auth::flush(context).await,
        Command::Dict(command) => commands::dict::run(context, command).await,
        Command::Kick(args) => commands::kick::run(context, &args).await,
        Command::Mailbox(command) => commands::mailbox::run(context, command).await,
        Command::Acl(command) => commands::acl::run(context, command).await,
        Command::Quota(command) => commands::quota::run(context, &command).await,
        Command::Sieve(command) => commands::sieve::run(context, command).await,
        Command::Fetch(args) => commands::fetch::run(context, &args).await,
        Command::Search(args) => commands::search::run(context, &args).await,
        Command::Expunge(args) => commands::expunge::run(context, &args).await,
        Command::Undelete(args) => commands::undelete_message::run(context, &args).await,
        Command::Undo(args) => commands::undo::run(context, &args).await,
        Command::Move(args) => commands::move_messages::run(context, &args).await,
        Command::Flags(command) => commands::flags::run(context, command).await,
        Command::Deliver(args) => commands::deliver::run(context, &args).await,
        Command::Save(args) => commands::save::run(context, &args).await,
        Command::Adopt(args) => commands::adopt::run(context, &args).await,
        Command::Release(args) => commands::release::run(context, &args).await,
        Command::Altmove(args) => commands::altmove::run(context, &args).await,
        Command::Purge(args) => commands::purge::run(context, &args).await,
        Command::Convert(args) => commands::convert::run(context, &args).await,
        Command::Backup(command) => commands::backup::run(context, command).await,
        Command::Restore(args) => commands::restore::run(context, &args).await,
        Command::Hold(command) => commands::hold::run(context, command).await,
        Command::Export(args) => commands::export::run(context, &args).await,
        Command::Dump(args) => commands::dump::run(context, &args).await,
        Command::Dsync(command) => commands::dsync::run(context, &command).await,
        Command::Verify(args) => commands::verify::run(context, &args).await,
        Command::Journal(commands::journal::JournalCommand::Show(args)) => {
            commands::journal::show(context, &args).await
        }
        Command::Account(command) => commands::account::run(context, command).await,
        Command::Domain(command) => commands::domain::run(context, command).await,
        Command::Site(command) => commands::site::run(context, command).await,
        Command::Objects(command) => commands::site::run_for_objects(context, command).await,
        Command::Index(command) => commands::index::run(context, &command).await,
        Command::Check(args) => commands::check::run(context, &args).await,
        Command::Stats(_) => commands::stats::run(context).await,
        Command::Explain(args) => commands::explain::run(context, &args).await,
        Command::Lock(commands::lock::LockCommand::Show(args)) => commands::lock::show(context, &args).await,
        Command::Uid(commands::uid::UidCommand::Show(args)) => commands::uid::show(context, &args).await,
        Command::Cluster(command) => commands::cluster::run(context, command).await,
        Command::Replication(command) => commands::replication::run(context, command).await,
        Command::Demo(_)
        | Command::Init(_)
        | Command::Join(_)
        | Command::Serve(_)
        | Command::Doctor(_)
        | Command::Pw(_)
        | Command::Doveadm(_)
        | Command::Rehearse(_)
        | Command::Completions(_)
        | Command::Man(_) => Err(AdminError::usage("this command does not run inside a node")),
    }
}

/// The clap definitions with their help, also for man pages and completions.
pub(crate) fn definitions() -> clap::Command {
    help::arrange(Cli::command())
}

#[cfg(test)]
mod tests {
    #[test]
    fn clap_definitions_are_valid() {
        super::definitions().debug_assert();
    }
}
