//! The arguments that select the users of a command: one, those matching a pattern, or all.

use auth::{ListedUser, UserName, UserRecord};
use clap::Args;
use model::ownership::OwnerNode;
use model::user::account_id;
use model::user_pattern;

use super::total::Total;
use crate::admin::listing::{FoundUser, Listing};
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
    pub(crate) const ALL: Self = Self { all: true, pattern: None };
    pub(crate) const NONE: Self = Self { all: false, pattern: None };

    /// The pattern, if the options can select several users.
    pub(crate) fn wildcard(&self) -> Option<&str> {
        if self.all { Some("*") } else { self.pattern.as_deref().filter(|pattern| is_pattern(pattern)) }
    }

    /// The user or pattern that was given.
    pub(crate) fn described<'a>(&'a self, words: &'a [String]) -> Option<&'a str> {
        if self.all { Some("*") } else { self.pattern.as_ref().or(words.first()).map(String::as_str) }
    }
}

/// The selected users and the remaining positional arguments.
pub(crate) struct SelectedUsers {
    pub(crate) users: Vec<SelectedUser>,
    /// Why the selection may be incomplete.
    pub(crate) failure: Option<AdminError>,
    /// True for `-A` or a wildcard pattern, even if only one user matches. The output then names each user.
    pub(crate) many: bool,
    pub(crate) rest: Vec<String>,
    /// The last line of a command that prints nothing for an account that needed nothing.
    pub(crate) total: Option<Total>,
}

pub(crate) enum SelectedUser {
    Found(UserRecord),
    /// It is looked up when its turn comes, because it may be renamed or deleted until then.
    Listed(ListedUser),
    /// Like `Listed`, but it is skipped if the account has no user.
    IfCurrent(ListedUser),
}

impl SelectedUser {
    pub(crate) fn name(&self) -> &UserName {
        match self {
            Self::Found(UserRecord { user, .. })
            | Self::Listed(ListedUser { user, .. })
            | Self::IfCurrent(ListedUser { user, .. }) => user,
        }
    }

    /// The key of the account.
    pub(crate) fn account(&self) -> &UserName {
        let (Self::Found(UserRecord { account, .. })
        | Self::Listed(ListedUser { account, .. })
        | Self::IfCurrent(ListedUser { account, .. })) = self;
        account
    }

    pub(crate) fn owner(&self, context: &AdminContext) -> OwnerNode {
        context.running.services.router.owner(account_id(self.account()))
    }

    pub(crate) async fn find(self, context: &AdminContext) -> Result<Option<UserRecord>, AdminError> {
        let needs_user = matches!(self, Self::IfCurrent(_));
        let listed = match self {
            Self::Found(record) => return Ok(Some(record)),
            Self::Listed(listed) | Self::IfCurrent(listed) => listed,
        };

        let Some(FoundUser { record, has_user }) = context.find_listed(&listed).await? else {
            return Err(AdminError::no_user(listed.user.as_str()));
        };
        let has_user = has_user.map_err(AdminError::try_again)?;
        Ok((has_user || !needs_user).then_some(record))
    }
}

impl SelectedUsers {
    pub(crate) fn with_total(self, total: Total) -> Self {
        Self { total: Some(total), ..self }
    }

    /// Makes a wildcard skip the accounts without a user. Their mail is changed only if they are named.
    pub(crate) fn only_current(mut self) -> Self {
        for user in &mut self.users {
            if let SelectedUser::Listed(listed) = user {
                *user = SelectedUser::IfCurrent(listed.clone());
            }
        }
        self
    }

    pub(crate) fn are_local(&self, context: &AdminContext) -> bool {
        self.users.iter().all(|user| user.owner(context) == OwnerNode::Local)
    }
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
    let one = |user, rest: &[String]| SelectedUsers {
        total: None,
        users: vec![SelectedUser::Found(user)],
        failure: None,
        many: false,
        rest: rest.to_vec(),
    };

    if let Some(user) = context.forwarded().and_then(|forwarded| forwarded.user.as_ref()) {
        return Ok(SelectedUsers { many: true, ..one(context.find_user(user).await?, words) });
    }
    if let Some(pattern) = selector.wildcard() {
        return matching(context, pattern, words).await;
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

/// Fails if nothing matches.
async fn matching(
    context: &AdminContext,
    pattern: &str,
    words: &[String],
) -> Result<SelectedUsers, AdminError> {
    let services = &context.running.services;
    services.lifecycle.searched_homes().await;
    services.lifecycle.refresh_catalog().await.map_err(AdminError::try_again)?;

    let Listing { users: all, failure } = context.listing("", None).await;
    let mut users = Vec::new();
    for listed in all.into_iter().filter(|listed| user_pattern::matches(pattern, listed.user.as_str())) {
        // A listing can have names that no lookup finds, such as disabled users.
        let has_account = services.directory.catalog.read().entry(&listed.account).record.exists();
        if has_account || !matches!(services.auth.lookup(listed.user.as_str()).await, Ok(None)) {
            users.push(SelectedUser::Listed(listed));
        }
    }

    if users.is_empty() {
        return Err(failure
            .unwrap_or_else(|| AdminError::new(ErrorKind::NoUser, format!("no user matches {pattern}"))));
    }

    Ok(SelectedUsers { users, failure, many: true, rest: words.to_vec(), total: None })
}
