//! The `static` driver: one password for all users, or for a list of users. Intended for tests and demos.

use std::sync::Arc;

use super::name::folded;
use super::{Entry, Holders, Listed, Passdb, Population, Secret, Storage, Unavailable};
use crate::scheme::{Scheme, SchemeError, ScramDigest, Stored};
use model::user::UserName;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FixedOptions {
    /// `{SCHEME}hash`, or the password itself.
    pub password: String,
    /// The known users. If the list is empty, every user name is accepted.
    pub users: Vec<String>,
}

pub struct Fixed {
    storage: Arc<dyn Storage>,
    password: Stored,
    users: Vec<UserName>,
    everybody: bool,
}

impl Fixed {
    pub fn new(
        options: &FixedOptions,
        default_realm: Option<&str>,
        storage: Arc<dyn Storage>,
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
            password: Stored::parse(&options.password, Scheme::Plain)?,
            users: users.collect(),
            everybody: options.users.is_empty(),
        })
    }

    fn account(&self, user: &UserName) -> UserName {
        self.storage.renamed(user).unwrap_or_else(|| user.clone())
    }
}

impl Passdb for Fixed {
    fn lookup(&self, user: &UserName) -> Result<Option<Entry>, Unavailable> {
        let wanted = folded(user);
        let known =
            if self.everybody { Some(user) } else { self.users.iter().find(|known| folded(known) == wanted) };
        Ok(known.map(|user| Entry {
            account: self.account(user),
            ..Entry::new(user.clone(), Secret::Stored(self.password.clone()))
        }))
    }

    fn sharers(&self, _: &UserName) -> Result<Arc<[Entry]>, Unavailable> {
        Ok(Arc::default())
    }

    fn population(&self) -> Result<Population, Unavailable> {
        Ok(Population::Users)
    }

    fn holders(&self) -> Result<Arc<Holders>, Unavailable> {
        Ok(Arc::default())
    }

    fn users(&self) -> Result<Vec<Listed>, Unavailable> {
        let listed = |user: &UserName| Listed { user: user.clone(), account: self.account(user) };
        Ok(self.users.iter().map(listed).collect())
    }

    fn serves_scram(&self, digest: ScramDigest) -> bool {
        self.password.serves_scram(digest)
    }
}
