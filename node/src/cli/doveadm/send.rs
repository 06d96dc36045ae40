//! Sends operations to the node, for the users that `-u` or `-A` selects. The node's errors go to standard error.

use std::collections::BTreeMap;

use super::DoveadmCall;
use crate::admin::doveadm::with_local_names;
use crate::admin::quota::RecalcQuota;
use crate::admin::scripts::ListScripts;
use crate::admin::users::is_pattern;
use crate::admin::{AccountOperation, AdminError, SiteOperation, wire};
use crate::cli::client::{self, CommandInput};
use crate::cli::exit::Exit;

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

    pub(super) fn is_many(&self) -> bool {
        self.users().is_ok_and(is_pattern)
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
        let mut arguments: Vec<String> = command.iter().map(|word| (*word).to_owned()).collect();
        arguments.extend([format!("--user={}", self.users()?), "--".to_owned()]);
        arguments.extend(with_local_names(self.names, operands));
        self.send(arguments, CommandInput::Empty, &mut std::io::stdout())
    }

    /// Roost indexes whole accounts. Without a text index, it only looks for new files.
    pub(super) fn index(&self) -> Result<Exit, AdminError> {
        if self.settings.search.engine == config::SearchEngine::None {
            return Ok(self.for_users(&RecalcQuota)?.exit);
        }
        let arguments = vec!["index".to_owned(), "text".to_owned(), format!("--user={}", self.users()?)];
        self.send(arguments, CommandInput::Empty, &mut Vec::new())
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
        let users = self.users()?;
        let mut output = Vec::new();
        let exit = self.send(wire::for_users(operation, users), CommandInput::Empty, &mut output)?;

        let by_user = if output.is_empty() {
            BTreeMap::new()
        } else if self.is_many() {
            wire::decode_by_user(&output)?
        } else {
            BTreeMap::from([(users.to_owned(), Some(wire::decode(&output)?))])
        };
        Ok(UserReplies { exit, by_user })
    }

    /// Like [`Self::for_users`], for an operation whose command takes no pattern.
    pub(super) fn one_by_one<O: AccountOperation>(
        &self,
        operation: &O,
    ) -> Result<UserReplies<O::Reply>, AdminError> {
        let mut exit = Exit::Ok;
        let mut users = vec![self.users()?.to_owned()];
        if self.is_many() {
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
        client::send(&client::socket(&self.globals)?, arguments, input, output)
    }
}
