//! Sends operations to the node, for the users that `-u`, `-A` or `-F` selects. The node's errors go to standard error.

use std::collections::BTreeMap;
use std::io::Write as _;

use nfs_compat::{DiskFs, Fs as _};

use super::{DoveadmCall, Output};
use crate::admin::doveadm::with_local_names;
use crate::admin::quota::RecalcQuota;
use crate::admin::scripts::ListScripts;
use crate::admin::users::is_pattern;
use crate::admin::{AccountOperation, AdminError, SiteOperation, wire};
use crate::cli::client::{self, CommandInput};
use crate::cli::exit::Exit;

const USER_LIST_BYTES_MAX: u64 = 256 << 20;

pub(super) struct UserReplies<R> {
    pub(super) exit: Exit,
    /// `None` for a user for whom the operation failed.
    pub(super) by_user: BTreeMap<String, Option<R>>,
}

impl DoveadmCall {
    pub(super) fn users(&self) -> Result<&str, AdminError> {
        self.option('u')
            .or(self.option('A').map(|_| "*"))
            .ok_or_else(|| AdminError::usage("specify -u USER or -A"))
    }

    /// Each is a name or a pattern.
    fn selection(&self) -> Result<Vec<String>, AdminError> {
        let Some(file) = self.option('F') else { return Ok(vec![self.users()?.to_owned()]) };
        let text = if file == "-" {
            std::io::read_to_string(std::io::stdin())?.into_bytes()
        } else {
            DiskFs::new().read(file.as_ref(), USER_LIST_BYTES_MAX)?
        };

        let text = auth::passdb::decode_text(&text);
        let names: Vec<String> =
            text.lines().map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned).collect();
        match names.iter().find(|name| is_pattern(name)) {
            Some(pattern) => Err(AdminError::usage(format!("-F takes names, and {pattern} is a pattern"))),
            None => Ok(names),
        }
    }

    pub(super) fn is_many(&self) -> bool {
        self.option('F').is_some() || self.users().is_ok_and(is_pattern)
    }

    pub(super) fn on_site(&self, operation: &impl SiteOperation) -> Result<Exit, AdminError> {
        self.send(wire::for_site(operation), CommandInput::Empty, &mut Vec::new())
    }

    /// The reply of a site's operation. `None` if it failed, which the node has reported.
    pub(super) fn ask<O>(
        &self,
        operation: &O,
        options: &[&str],
    ) -> Result<(Exit, Option<O::Reply>), AdminError>
    where
        O: SiteOperation<Reply: serde::de::DeserializeOwned>,
    {
        let mut words = wire::for_site(operation);
        let end = words.iter().position(|word| word == "--").unwrap_or(words.len());
        words.splice(end..end, options.iter().map(|option| (*option).to_owned()));

        let mut output = Vec::new();
        let exit = self.send(words, CommandInput::Empty, &mut output)?;
        Ok((exit, if output.is_empty() { None } else { Some(wire::decode(&output)?) }))
    }

    /// Runs a command whose output is doveadm's already, and can be too long to collect.
    pub(super) fn relay(&self, command: &[&str], operands: &[String]) -> Result<Exit, AdminError> {
        let operands = with_local_names(self.names, operands);
        let mut exit = Exit::Ok;
        for users in self.selection()? {
            let arguments = for_selected(command, &users, &operands);
            if self.option('F').is_none() || command != ["search"] {
                exit = exit.and(self.send(arguments, CommandInput::Empty, &mut std::io::stdout())?);
                continue;
            }

            let mut output = Vec::new();
            exit = exit.and(self.send(arguments, CommandInput::Empty, &mut output)?);
            let named = |line: &[u8]| [users.as_bytes(), b" ", line].concat();
            let lines: Vec<u8> = output.split_inclusive(|byte| *byte == b'\n').flat_map(named).collect();
            std::io::stdout().write_all(&lines)?;
        }
        Ok(exit)
    }

    /// Runs a command for which doveadm prints nothing.
    pub(super) fn run_silently(&self, command: &[&str], operands: &[String]) -> Result<Exit, AdminError> {
        let mut exit = Exit::Ok;
        for users in self.selection()? {
            exit = exit.and(self.send(
                for_selected(command, &users, operands),
                CommandInput::Empty,
                &mut Vec::new(),
            )?);
        }
        Ok(exit)
    }

    /// Roost indexes whole accounts. Without a text index, it only looks for new files.
    pub(super) fn index(&self) -> Result<Exit, AdminError> {
        if self.settings.search.engine == config::SearchEngine::None {
            return Ok(self.for_users(&RecalcQuota)?.exit);
        }
        self.run_silently(&["index", "text"], &[])
    }

    /// Runs an operation that reads standard input.
    pub(super) fn with_input(&self, operation: &impl AccountOperation) -> Result<Exit, AdminError> {
        if self.is_many() {
            return Err(AdminError::usage("name one user with -u"));
        }
        self.send(wire::for_user(operation, self.users()?)?, CommandInput::Stdin, &mut Vec::new())
    }

    /// Has the node run an operation for all selected users.
    pub(super) fn for_users<O: AccountOperation>(
        &self,
        operation: &O,
    ) -> Result<UserReplies<O::Reply>, AdminError> {
        let mut exit = Exit::Ok;
        let mut by_user = BTreeMap::new();
        for users in self.selection()? {
            let mut output = Vec::new();
            exit =
                exit.and(self.send(wire::for_users(operation, &users), CommandInput::Empty, &mut output)?);
            if output.is_empty() {
                continue;
            }

            if is_pattern(&users) {
                by_user.extend(wire::decode_by_user(&output)?);
            } else {
                by_user.insert(users, Some(wire::decode(&output)?));
            }
        }
        Ok(UserReplies { exit, by_user })
    }

    /// Like [`Self::for_users`], for an operation whose command takes no pattern.
    pub(super) fn one_by_one<O: AccountOperation>(
        &self,
        operation: &O,
    ) -> Result<UserReplies<O::Reply>, AdminError> {
        let mut exit = Exit::Ok;
        let mut users = self.selection()?;
        if users.iter().any(|users| is_pattern(users)) {
            // Any operation that takes a pattern and changes nothing can expand it.
            let listed = self.for_users(&ListScripts)?;
            exit = listed.exit;
            users = listed.by_user.into_keys().collect();
        }

        let mut by_user = BTreeMap::new();
        for user in users {
            let mut output = Vec::new();
            exit =
                exit.and(self.send(wire::for_user(operation, &user)?, CommandInput::Empty, &mut output)?);
            by_user.insert(user, if output.is_empty() { None } else { Some(wire::decode(&output)?) });
        }
        Ok(UserReplies { exit, by_user })
    }

    pub(super) fn send(
        &self,
        arguments: Vec<String>,
        input: CommandInput,
        output: &mut dyn std::io::Write,
    ) -> Result<Exit, AdminError> {
        let socket = client::socket(&self.globals)?;
        match self.output {
            Output::Printed => client::send(&socket, arguments, input, output),
            Output::Captured(_) => {
                Ok(output.write_all(&client::collect(&socket, arguments)?).map(|()| Exit::Ok)?)
            }
        }
    }
}

fn for_selected(command: &[&str], users: &str, operands: &[String]) -> Vec<String> {
    let words = command.iter().map(|word| (*word).to_owned());
    words.chain([format!("--user={users}"), "--".to_owned()]).chain(operands.iter().cloned()).collect()
}
