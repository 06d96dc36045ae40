//! Whose accounts a caller of the API may see and change.

use auth::{UserName, UserRecord};
use model::user_pattern::AccountNames;

/// The field of the user database that makes a user the administrator of others.
const ADMIN_OF: &str = "admin_of";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The operator's: all accounts, and the site itself.
    Site,
    Users {
        /// Only an account's present name counts, so a rename to another domain takes it away.
        patterns: Vec<String>,
        /// Set if a user has signed in.
        own: Option<OwnAccount>,
    },
}

/// It is no pattern, because a name can have wildcards in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnAccount {
    pub user: UserName,
    pub account: UserName,
}

impl Reach {
    pub fn of_patterns(patterns: Vec<String>) -> Self {
        Self::Users { patterns, own: None }
    }

    pub fn of_user(record: &UserRecord) -> Self {
        let listed = record.field(ADMIN_OF).unwrap_or_default().split([',', ' ']);
        Self::Users {
            patterns: listed.filter(|pattern| !pattern.is_empty()).map(str::to_owned).collect(),
            own: Some(OwnAccount { user: record.user.clone(), account: record.account.clone() }),
        }
    }

    pub fn is_site(&self) -> bool {
        *self == Self::Site
    }

    /// `None` for the whole site.
    pub fn patterns(&self) -> Option<&[String]> {
        if let Self::Users { patterns, .. } = self { Some(patterns) } else { None }
    }

    pub fn own(&self) -> Option<&OwnAccount> {
        if let Self::Users { own, .. } = self { own.as_ref() } else { None }
    }

    /// The user who has signed in, if she administers nobody else. Her lists need no search.
    pub fn only_user(&self) -> Option<&OwnAccount> {
        self.own().filter(|_| self.patterns().is_some_and(<[String]>::is_empty))
    }

    /// `user` is the present name of the account with the key `account`.
    pub fn has_account(&self, user: &UserName, account: &UserName) -> bool {
        self.own().is_some_and(|own| own.account == *account) || self.selects(user.as_str())
    }

    /// For a name that is known to be no alias.
    pub fn has_name(&self, user: &str) -> bool {
        self.own().is_some_and(|own| own.user.as_str() == user) || self.selects(user)
    }

    fn selects(&self, user: &str) -> bool {
        self.patterns().is_none_or(|patterns| AccountNames::only(user).is_selected_by(patterns))
    }
}
