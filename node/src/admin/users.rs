//! Selects the users that a command applies to (one, those matching a pattern, or all) and opens their
//! accounts.

use std::sync::Arc;

use auth::{UserName, UserRecord};
use clap::Args;
use futures::future::BoxFuture;
use model::wildcard;
use serde_json::{Map, Value, json};

use super::exit::{Exit, Failure};
use super::output::Context;
use crate::accounts::Account;
use crate::server::NodeContext;
use crate::services::Services;

/// Options that select users instead of USER.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct UserSelector {
    /// Select all users instead of USER
    #[arg(short = 'A', long = "all", display_order = 800)]
    all: bool,
    /// Select users matching a pattern such as '*@example.org' instead of USER
    #[arg(short = 'u', long = "user", value_name = "PATTERN", conflicts_with = "all", display_order = 801)]
    pattern: Option<String>,
}

impl UserSelector {
    /// The user or pattern that was given.
    pub(crate) fn described<'a>(&'a self, words: &'a [String]) -> Option<&'a str> {
        if self.all { Some("*") } else { self.pattern.as_ref().or(words.first()).map(String::as_str) }
    }
}

/// The selected users and the remaining positional arguments.
pub(crate) struct SelectedUsers {
    pub(crate) users: Vec<UserRecord>,
    /// True for `-A` or a wildcard pattern, even if only one user matches. The output then names each user.
    pub(crate) many: bool,
    pub(crate) rest: Vec<String>,
}

/// Where USER may appear among the positional arguments.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum UserPosition {
    First,
    FirstOrLast,
}

/// One user's open account.
#[derive(Clone)]
pub(crate) struct SelectedAccount {
    pub(crate) record: UserRecord,
    pub(crate) account: Arc<Account>,
    pub(crate) services: Arc<Services>,
    pub(crate) many: bool,
}

impl SelectedAccount {
    pub(crate) fn name(&self) -> &str {
        self.record.user.as_str()
    }

    /// Formats an output line, prefixed with the user name if several users were selected.
    pub(crate) fn line(&self, text: &str) -> String {
        if self.many { format!("{} {text}\n", self.name()) } else { format!("{text}\n") }
    }

    pub(crate) fn snapshot(&self) -> Result<Arc<account::Snapshot>, Failure> {
        self.account.snapshot().ok_or_else(|| Failure::try_again("the account was closed meanwhile"))
    }

    pub(crate) fn reader(&self) -> Result<account::reader::Reader, Failure> {
        self.account.reader().ok_or_else(|| Failure::try_again("the account was closed meanwhile"))
    }
}

impl UserSelector {
    pub(crate) fn is_given(&self) -> bool {
        self.all || self.pattern.is_some()
    }
}

/// Resolves the selection. In one step of a forwarded multi-user command, returns only that step's user.
pub(crate) async fn resolve_users(
    context: &Context,
    selector: &UserSelector,
    words: &[String],
    place: UserPosition,
) -> Result<SelectedUsers, Failure> {
    match context.step_user() {
        Some(user) => Ok(SelectedUsers {
            users: vec![find_user(context, user).await?],
            many: true,
            rest: words.to_vec(),
        }),
        None => resolve_users_in(&context.running, selector, words, place).await,
    }
}

/// Resolves the whole selection, regardless of forwarding.
pub(super) async fn resolve_users_in(
    context: &NodeContext,
    selector: &UserSelector,
    words: &[String],
    place: UserPosition,
) -> Result<SelectedUsers, Failure> {
    if let Some(pattern) = selector.pattern.as_deref().filter(|pattern| !pattern.contains(['*', '?'])) {
        let users = vec![find_user_in(context, pattern).await?];
        return Ok(SelectedUsers { users, many: false, rest: words.to_vec() });
    }
    if selector.is_given() {
        let pattern = selector.pattern.as_deref().unwrap_or("*").to_ascii_lowercase();
        let users = matching(context, &pattern).await?;
        return Ok(SelectedUsers { users, many: true, rest: words.to_vec() });
    }
    let Some((first, rest)) = words.split_first() else {
        return Err(Failure::usage("specify USER, -A for all users, or -u PATTERN"));
    };
    match (find_user_in(context, first).await, rest.split_last()) {
        (Ok(user), _) => Ok(SelectedUsers { users: vec![user], many: false, rest: rest.to_vec() }),
        (Err(failure), Some((last, _)))
            if place == UserPosition::FirstOrLast && failure.exit == Exit::NoUser =>
        {
            let user = find_user_in(context, last).await.map_err(|_| failure)?;
            Ok(SelectedUsers { users: vec![user], many: false, rest: words[..words.len() - 1].to_vec() })
        }
        (Err(failure), _) => Err(failure),
    }
}

/// Looks up a user by name.
pub(crate) async fn find_user(context: &Context, user: &str) -> Result<UserRecord, Failure> {
    find_user_in(&context.running, user).await
}

pub(super) async fn find_user_in(running: &NodeContext, user: &str) -> Result<UserRecord, Failure> {
    match running.services.auth.lookup(user).await {
        Ok(Some(record)) => Ok(record),
        Ok(None) => Err(Failure::no_user(user)),
        Err(unavailable) => Err(Failure::try_again(unavailable)),
    }
}

/// Looks up a user who may have been removed from the user database.
pub(crate) async fn find_even_if_removed(running: &NodeContext, user: &str) -> Result<UserRecord, Failure> {
    let found = running.services.auth.lookup_or_removed(user).await;
    let record = found.map_err(Failure::try_again)?.ok_or_else(|| Failure::no_user(user))?;
    // A name without a home cannot have had an account.
    running.services.homes.home(&record).map_err(|error| Failure::new(Exit::NoUser, error.to_string()))?;
    Ok(record)
}

async fn matching(running: &NodeContext, pattern: &str) -> Result<Vec<UserRecord>, Failure> {
    let names = running.services.auth.users().await;
    let names = names.map_err(Failure::try_again)?;
    let names = names.into_iter().map(|listed| listed.user);
    let names: Vec<UserName> = names.filter(|name| wildcard::matches(pattern, name.as_str())).collect();
    let mut users = Vec::new();
    for name in names {
        // Skip users that were removed after the list was read.
        match find_user_in(running, name.as_str()).await {
            Err(failure) if failure.exit == Exit::NoUser => {}
            found => users.push(found?),
        }
    }
    if users.is_empty() {
        return Err(Failure::new(Exit::NoUser, format!("no user matches {pattern}")));
    }
    Ok(users)
}

pub(crate) async fn open(
    context: &Context,
    record: UserRecord,
    many: bool,
) -> Result<SelectedAccount, Failure> {
    let opened = context.running.services.open_for_command(&record).await;
    let account =
        opened.map_err(|reason| Failure::try_again(format!("{}: {reason}", record.user.as_str())))?;
    Ok(SelectedAccount { record, account, services: Arc::clone(&context.running.services), many })
}

/// A command's output for one user, as text and as JSON.
pub(crate) struct UserOutput {
    pub(crate) text: String,
    pub(crate) value: Value,
}

/// Opens each selected account, runs `each` on it and prints the output. Continues after a failure, and
/// returns the exit code of the first one.
pub(crate) async fn for_each_account<'a>(
    context: &'a Context,
    chosen: SelectedUsers,
    each: impl Fn(SelectedAccount) -> BoxFuture<'a, Result<UserOutput, Failure>>,
) -> Result<Exit, Failure> {
    let many = chosen.many;
    let mut exit = Exit::Ok;
    let mut values = Map::new();
    for record in chosen.users {
        let user = record.user.as_str().to_owned();
        let output = match open(context, record, many).await {
            Ok(one) => each(one).await,
            Err(failure) => Err(failure),
        };
        match output {
            Ok(output) if context.json => drop(values.insert(user, output.value)),
            Ok(output) => context.out.print(output.text).await?,
            Err(failure) if !many => return Err(failure),
            Err(failure) => {
                let failure = Failure::new(failure.exit, format!("{user}: {failure}"));
                context.out.warn(&failure).await?;
                values.insert(user, json!({ "error": failure.message, "exit": failure.exit.code() }));
                exit = if exit == Exit::Ok { failure.exit } else { exit };
            }
        }
    }
    if context.json {
        let only = if many { None } else { values.values().next().cloned() };
        context.out.value(&only.unwrap_or(Value::Object(values))).await?;
    }
    Ok(exit)
}
