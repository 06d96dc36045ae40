//! `roost doveadm` accepts the doveadm calls that control panels make, with doveadm's output and exit codes.
//!
//! Each call becomes one of Roost's own commands, whose JSON output is then reformatted.

mod import;
mod mail;
mod print;

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsString;

use clap::Args;
use codec::imap::MailboxNaming;
use serde_json::Value;

use super::commands::pw::{self, PwArgs};
use super::exit::{Exit, Failure, print_line};
use super::{Cli, Globals, client};
use crate::frontend::protocols;
use crate::server::load_config;

/// Run a doveadm command, for control panels and scripts that were written for Dovecot
///
/// Supported: pw, reload, kick, auth test, quota get|recalc, mailbox list|status|create|delete|rename|
/// subscribe|unsubscribe, expunge, import, save, purge, force-resync, fts rescan|optimize,
/// acl get|set|add|remove|delete, and sieve list|get|put|activate|deactivate|delete. A link to roost named
/// doveadm runs this command.
#[derive(Debug, Args)]
pub(crate) struct DoveadmArgs {
    /// The arguments of doveadm, such as: -f flow quota get -u USER
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

const WITH_SUBCOMMAND: [&str; 6] = ["quota", "mailbox", "acl", "sieve", "fts", "auth"];

struct DoveadmCall {
    globals: Globals,
    names: MailboxNaming,
    /// One word, or two separated by a space.
    command: String,
    /// A flag has an empty value.
    options: BTreeMap<char, String>,
    operands: Vec<String>,
}

pub(super) fn run(args: DoveadmArgs, globals: &Globals) -> Result<Exit, Failure> {
    let call = DoveadmCall::parse(args.arguments, globals.clone())?;
    match (call.command.as_str(), &call.operands[..]) {
        ("pw", []) => call.pw(),
        ("reload", []) => Ok(call.roost(&["config", "reload"], &[])?.0),
        ("kick", [_]) => Ok(call.roost(&["kick"], &call.operands)?.0),
        ("auth test", [user, ..]) => {
            let (exit, _) = call.roost(&["auth", "test"], &call.operands)?;
            print_line(format_args!(
                "passdb: {user} auth {}",
                if exit == Exit::Ok { "succeeded" } else { "failed" }
            ));
            Ok(exit)
        }
        _ => call.mail_command(),
    }
}

impl DoveadmCall {
    fn parse(words: Vec<String>, mut globals: Globals) -> Result<Self, Failure> {
        let mut words = VecDeque::from(words);
        let mut options = BTreeMap::new();
        let mut operands = Vec::<String>::new();
        while let Some(word) = words.pop_front() {
            // The letters that take a value, and the flags. Any other option could change a command's meaning.
            let (valued, flags) = match operands.iter().take(2).map(String::as_str).collect::<Vec<_>>()[..] {
                [] => ("cf", "Dv"),
                ["pw"] => ("prstu", "lV"),
                ["mailbox", "list" | "create"] | ["import", ..] => ("u", "As8"),
                ["sieve", "put"] => ("u", "a"),
                ["save"] => ("mu", ""),
                ["auth", ..] => ("", ""),
                _ => ("u", "A"),
            };
            // A password or a negative right can start with a dash.
            let is_operand =
                operands.len() > 2 && ["acl", "auth"].contains(&operands[0].as_str()) && word != "-u";
            match (
                word.as_str(),
                word.strip_prefix('-').and_then(|rest| rest.chars().next()).filter(|_| !is_operand),
            ) {
                ("--", _) => operands.extend(words.drain(..)),
                ("--config", _) => globals.config = words.pop_front().map(Into::into),
                ("--socket", _) => globals.socket = words.pop_front().map(Into::into),
                (_, Some(letter)) if valued.contains(letter) => {
                    let value = if word.len() > 2 { Some(word[2..].to_owned()) } else { words.pop_front() };
                    options.insert(
                        letter,
                        value.ok_or_else(|| Failure::usage(format!("{word} needs a value")))?,
                    );
                }
                (_, Some(_)) if word[1..].chars().all(|letter| flags.contains(letter)) => {
                    options.extend(word[1..].chars().map(|letter| (letter, String::new())))
                }
                (_, Some(letter)) => {
                    return Err(Failure::usage(format!("the option -{letter} is not supported here")));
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
        let names =
            load_config(&globals.config_file()).map(|config| protocols::names(&config)).unwrap_or_default();
        Ok(Self { globals, names, command, options, operands })
    }

    fn option(&self, letter: char) -> Option<&str> {
        self.options.get(&letter).map(String::as_str)
    }

    /// Runs one of Roost's commands. Its errors go to standard error.
    fn roost(&self, command: &[&str], operands: &[String]) -> Result<(Exit, Value), Failure> {
        let words: Vec<String> = [&["--json"], command, &["--"]]
            .concat()
            .into_iter()
            .map(str::to_owned)
            .chain(operands.iter().cloned())
            .collect();
        let cli = Cli::from_arguments(&words)?;
        let mut output = Vec::new();
        let words = std::iter::once("roost".to_owned()).chain(words).map(OsString::from).collect();
        let exit = client::run_to(&cli.command, &self.globals, words, &mut output)?;
        Ok((exit, serde_json::from_slice(&output).unwrap_or_default()))
    }

    /// `-r` and `-u` have no effect: each scheme has a fixed cost, and none depends on the user's name.
    fn pw(&self) -> Result<Exit, Failure> {
        let scheme = self.option('l').map(|_| "list").or(self.option('s')).unwrap_or("CRYPT").to_owned();
        let args = PwArgs {
            scheme,
            password: self.options.get(&'p').cloned(),
            test: self.options.get(&'t').cloned(),
        };
        // doveadm exits with 75 for a wrong password.
        pw::run(&args, false).map_err(Failure::try_again)
    }
}
