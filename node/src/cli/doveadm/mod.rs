//! `roost doveadm` accepts the doveadm calls that control panels make, with doveadm's output and exit codes.
//!
//! Each call becomes a typed operation, which the node runs. Its reply is printed in doveadm's format.

mod dict;
mod import;
mod mail;
mod print;
mod send;
mod status;
mod users;

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::Arc;

use clap::Args;
use codec::imap::MailboxNaming;

use super::commands::config::reload;
use super::commands::pw::{self, PwArgs};
use super::exit::{Exit, print_line};
use super::{Globals, prompt, stand_ins};
use crate::admin::AdminError;
use crate::admin::login::{FlushAuthCache, TestLogin};
use crate::admin::sessions::KickUser;
use crate::frontend::protocols;
use crate::server::load_config;

/// Run a doveadm command, for control panels and scripts that were written for Dovecot
///
/// Supported: pw, reload, stop, log reopen, user, who, kick, auth test, auth cache flush, quota get|recalc, mailbox
/// list|status|path|create|delete|rename|subscribe|unsubscribe, search, fetch, flags add|remove|replace, copy, move,
/// expunge, deduplicate, import, backup, sync, save, purge, index, force-resync, fts rescan|optimize, acl get|set|add|
/// remove|delete, sieve list|get|put|activate|deactivate|delete, dict get|iter|set|unset, and replicator|director|
/// service status. Where -A works, so does -F FILE. A link to roost named doveadm or dsync runs this command.
#[derive(Debug, Args)]
pub(crate) struct DoveadmArgs {
    /// The arguments of doveadm, such as: -f flow quota get -u USER
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

const WITH_SUBCOMMAND: [&str; 12] = [
    "quota",
    "flags",
    "mailbox",
    "acl",
    "sieve",
    "fts",
    "auth",
    "log",
    "dict",
    "replicator",
    "director",
    "service",
];

struct DoveadmCall {
    globals: Globals,
    /// The node's configuration, or the defaults if it cannot be read.
    settings: Arc<config::Config>,
    output: Output,
    names: MailboxNaming,
    /// One word, or two separated by a space.
    command: String,
    /// A flag has an empty value.
    options: BTreeMap<char, String>,
    operands: Vec<String>,
}

/// Where a call's rows go.
enum Output {
    /// The node's errors then go to standard error.
    Printed,
    Captured(RefCell<Vec<u8>>),
}

pub(super) fn run(args: DoveadmArgs, globals: &Globals) -> Result<Exit, AdminError> {
    let settings = |globals: &Globals| Arc::new(load_config(&globals.config_file()).unwrap_or_default());
    execute(&DoveadmCall::parse(args.arguments, globals.clone(), settings)?)
}

/// Returns what a call would print.
pub(super) fn capture(
    words: &[&str],
    settings: &Arc<config::Config>,
    socket: &Path,
) -> Result<Vec<u8>, AdminError> {
    let globals = Globals { socket: Some(socket.to_owned()), config: None, json: false };
    let call = DoveadmCall::parse(words.iter().map(|word| (*word).to_owned()).collect(), globals, |_| {
        Arc::clone(settings)
    })?;
    let call = DoveadmCall { output: Output::Captured(RefCell::default()), ..call };
    match (execute(&call)?, call.output) {
        (Exit::Ok, Output::Captured(rows)) => Ok(rows.into_inner()),
        _ => Err(AdminError::try_again(format!("doveadm {} has failed", call.command))),
    }
}

fn execute(call: &DoveadmCall) -> Result<Exit, AdminError> {
    match (call.command.as_str(), &call.operands[..]) {
        ("pw", []) => call.pw(),
        ("reload", []) => reload::send_to(&call.globals, &mut std::io::sink()),
        ("stop", []) => stand_ins::stop_node(call.option('c')),
        ("kick", [user]) => call.on_site(&KickUser { user: user.clone() }),
        ("auth test", [user]) => call.test_login(user, prompt::password("Password: ")?),
        ("auth test", [user, password]) => call.test_login(user, password.clone()),
        ("auth cache", [verb, ..]) if verb == "flush" => call.flush_cache(),
        ("user", [pattern]) => call.user(pattern),
        ("who", [] | [_]) => call.who(call.operands.first()),
        ("replicator status", [] | [_]) => call.replicator_status(call.operands.first()),
        ("director status", []) => call.director_status(),
        ("service status", _) => call.service_status(),
        (command, _) if let Some(verb) = command.strip_prefix("dict ") => call.dict(verb),
        // The log goes to standard error, and the audit file is opened for each line.
        ("log reopen", []) => Ok(Exit::Ok),
        _ => call.mail_command(),
    }
}

impl DoveadmCall {
    fn parse(
        words: Vec<String>,
        mut globals: Globals,
        settings: impl FnOnce(&Globals) -> Arc<config::Config>,
    ) -> Result<Self, AdminError> {
        let mut words = VecDeque::from(words);
        let mut options = BTreeMap::new();
        let mut operands = Vec::<String>::new();

        while let Some(word) = words.pop_front() {
            // The letters that take a value, and the flags. Any other option could change a command's meaning.
            let (valued, flags) = match operands.iter().take(2).map(String::as_str).collect::<Vec<_>>()[..] {
                [] => ("cfou", "Dv"),
                ["user", ..] => ("f", ""),
                ["mailbox", "delete"] => ("u", "Aers"),
                ["backup", ..] => ("ou", "fR"),
                ["sync", ..] => ("ou", "1fR"),
                ["index", ..] => ("u", "Aq"),
                ["pw"] => ("prstu", "lV"),
                ["mailbox", "list" | "create" | "rename"] | ["import", ..] => ("u", "As8"),
                ["sieve", "put"] => ("u", "a"),
                ["save"] => ("mu", ""),
                ["deduplicate"] => ("u", "Am"),
                ["auth", ..] => ("", ""),
                _ => ("u", "A"),
            };
            // A password or a negative right can start with a dash.
            let is_operand =
                operands.len() > 2 && ["acl", "auth", "dict"].contains(&operands[0].as_str()) && word != "-u";
            let letter =
                if is_operand { None } else { word.strip_prefix('-').and_then(|rest| rest.chars().next()) };

            match (word.as_str(), letter) {
                ("--", _) => operands.extend(words.drain(..)),
                ("--config", _) => globals.config = words.pop_front().map(Into::into),
                ("--socket", _) => globals.socket = words.pop_front().map(Into::into),
                (_, Some(letter)) if valued.contains(letter) || (letter == 'F' && flags.contains('A')) => {
                    let value = if word.len() > 2 { Some(word[2..].to_owned()) } else { words.pop_front() };
                    let value = value.ok_or_else(|| AdminError::usage(format!("{word} needs a value")))?;
                    // Scripts turn plugins off for a backup, which changes nothing here.
                    if letter == 'o' && !(value.starts_with("plugin/") && value.ends_with('=')) {
                        return Err(AdminError::usage("-o can only empty a plugin's setting"));
                    }
                    let names_field = letter == 'f' && !operands.is_empty();
                    options.insert(if names_field { users::FIELD } else { letter }, value);
                }
                (_, Some(_)) if word[1..].chars().all(|letter| flags.contains(letter)) => {
                    options.extend(word[1..].chars().map(|letter| (letter, String::new())))
                }
                (_, Some(letter)) => {
                    return Err(AdminError::usage(format!("the option -{letter} is not supported here")));
                }
                (_, None) => operands.push(word),
            }
        }

        let length = if operands.first().is_some_and(|first| WITH_SUBCOMMAND.contains(&first.as_str())) {
            2
        } else {
            1
        };
        let command = operands.drain(..length.min(operands.len())).collect::<Vec<_>>().join(" ");
        let settings = settings(&globals);
        Ok(Self {
            globals,
            output: Output::Printed,
            names: protocols::names(&settings),
            settings,
            command,
            options,
            operands,
        })
    }

    fn option(&self, letter: char) -> Option<&str> {
        self.options.get(&letter).map(String::as_str)
    }

    fn flush_cache(&self) -> Result<Exit, AdminError> {
        let (exit, flushed) = self.ask(&FlushAuthCache, &[])?;
        if let Some(flushed) = flushed {
            print_line(format_args!("{} cache entries flushed", flushed.entries));
        }
        Ok(exit)
    }

    fn test_login(&self, user: &str, password: String) -> Result<Exit, AdminError> {
        let exit = self.on_site(&TestLogin { user: user.to_owned(), password })?;
        let result = if exit == Exit::Ok { "succeeded" } else { "failed" };
        print_line(format_args!("passdb: {user} auth {result}"));
        Ok(exit)
    }

    /// `-r` and `-u` have no effect: each scheme has a fixed cost, and none depends on the user's name.
    fn pw(&self) -> Result<Exit, AdminError> {
        let scheme = self.option('l').map(|_| "list").or(self.option('s')).unwrap_or("CRYPT").to_owned();
        let args = PwArgs {
            scheme,
            password: self.options.get(&'p').cloned(),
            test: self.options.get(&'t').cloned(),
        };
        // doveadm exits with 75 for a wrong password.
        pw::run(&args, false).map_err(AdminError::try_again)
    }
}
