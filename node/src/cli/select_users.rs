//! The arguments that select the users of a command: one, those matching a pattern, or all.

use auth::UserRecord;
use clap::Args;

use crate::admin::users::is_pattern;
use crate::admin::{AdminContext, AdminError, ErrorKind};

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
    /// The pattern, if the options can select several users.
    pub(super) fn wildcard(&self) -> Option<&str> {
        if self.all { Some("*") } else { self.pattern.as_deref().filter(|pattern| is_pattern(pattern)) }
    }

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

/// Arguments of commands that take only USER and QUERY.
#[derive(Debug, Args)]
pub(crate) struct UserAndQuery {
    #[command(flatten)]
    pub(crate) whom: UserSelector,
    /// The user, then IMAP search keys and MAILBOX NAME, such as: mailbox INBOX from ada since 2026-01-01
    #[arg(value_names = ["USER", "QUERY"], num_args = 1.., required = true)]
    pub(crate) words: Vec<String>,
}

/// Resolves the selection. In one step of a forwarded multi-user command, returns only that step's user.
pub(crate) async fn resolve_users(
    context: &AdminContext,
    selector: &UserSelector,
    words: &[String],
    place: UserPosition,
) -> Result<SelectedUsers, AdminError> {
    let one = |user, rest: &[String]| SelectedUsers { users: vec![user], many: false, rest: rest.to_vec() };
    let many = |users| SelectedUsers { users, many: true, rest: words.to_vec() };

    if let Some(user) = context.forwarded().and_then(|forwarded| forwarded.user.as_ref()) {
        return Ok(many(vec![context.find_user(user).await?]));
    }
    if let Some(pattern) = selector.wildcard() {
        return Ok(many(context.find_matching(pattern).await?));
    }
    if let Some(user) = &selector.pattern {
        return Ok(one(context.find_user(user).await?, words));
    }

    let Some((first, rest)) = words.split_first() else {
        return Err(AdminError::usage("specify USER, -A for all users, or -u PATTERN"));
    };
    match (context.find_user(first).await, rest.last()) {
        (Ok(user), _) => Ok(one(user, rest)),
        (Err(error), Some(last)) if place == UserPosition::FirstOrLast && error.kind == ErrorKind::NoUser => {
            let user = context.find_user(last).await.map_err(|_| error)?;
            Ok(one(user, &words[..rest.len()]))
        }
        (Err(error), _) => Err(error),
    }
}
