//! The `static` driver: one password for all users, or for a list of users. Intended for tests and demos.

use std::sync::Arc;

use super::listing::SortedNames;
use super::name::folded;
use super::{AccountStorage, ListedUser, Lookup, Passdb, PassdbEntry, Secret, Unavailable, UserRange};
use crate::scheme::{Scheme, SchemeError, ScramDigest, StoredPassword};
use model::user::UserName;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StaticPassdbOptions {
    /// `{SCHEME}hash`, or the password itself.
    pub password: String,
    /// The known users. If the list is empty, every user name is accepted.
    pub users: Vec<String>,
}

pub struct StaticPassdb {
    storage: Arc<dyn AccountStorage>,
    password: StoredPassword,
    users: Vec<UserName>,
    everybody: bool,
}

impl StaticPassdb {
    pub fn new(
        options: &StaticPassdbOptions,
        default_realm: Option<&str>,
        storage: Arc<dyn AccountStorage>,
    ) -> Result<Self, SchemeError> {
        let users = options.users.iter().filter_map(|user| match UserName::parse(user, default_realm) {
            Ok(user) => Some(user),
            Err(error) => {
                tracing::warn!(user, %error, "passdb static: skipping an invalid user name");
                None
            }
        });
        Ok(Self {
            storage,
            password: StoredPassword::parse(&options.password, Scheme::Plain)?,
            users: users.collect(),
            everybody: options.users.is_empty(),
        })
    }

    fn account(&self, user: &UserName) -> UserName {
        self.storage.renamed(user).unwrap_or_else(|| user.clone())
    }
}

impl Passdb for StaticPassdb {
    fn query(&self, Lookup { user, .. }: &Lookup) -> Result<Option<PassdbEntry>, Unavailable> {
        let wanted = folded(user);
        let known =
            if self.everybody { Some(user) } else { self.users.iter().find(|known| folded(known) == wanted) };
        Ok(known.map(|user| PassdbEntry {
            account: self.account(user),
            ..PassdbEntry::new(user.clone(), Secret::Stored(self.password.clone()))
        }))
    }

    fn users(&self, range: &UserRange) -> Result<Vec<ListedUser>, Unavailable> {
        let listed = |user: &UserName| ListedUser { user: user.clone(), account: self.account(user) };
        Ok(SortedNames::new(self.users.clone()).range(range).map(listed).collect())
    }

    fn supports_scram(&self, digest: ScramDigest) -> bool {
        self.password.supports_scram(digest)
    }
}
