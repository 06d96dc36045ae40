//! Listings of users, which are kept sorted so that the cost of a page does not depend on the number of users.

use std::collections::HashMap;
use std::ops::Bound;

use model::user::UserName;

/// One item in a listing of users.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedUser {
    pub user: UserName,
    /// See [`super::PassdbEntry::account`].
    pub account: UserName,
}

/// The part of a listing that is asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserRange {
    pub start: Bound<String>,
    pub limit: usize,
}

impl UserRange {
    /// The only range that is never answered from a cache.
    pub const ALL: Self = Self { start: Bound::Unbounded, limit: usize::MAX };

    pub fn after(name: &str, limit: usize) -> Self {
        Self { start: Bound::Excluded(name.to_owned()), limit }
    }

    /// Whether the name is not before the start.
    pub(crate) fn admits(&self, name: &UserName) -> bool {
        match &self.start {
            Bound::Included(start) => name.as_str() >= start.as_str(),
            Bound::Excluded(start) => name.as_str() > start.as_str(),
            Bound::Unbounded => true,
        }
    }

    /// Combines this range of several listings.
    pub(crate) fn merge(&self, mut users: Vec<ListedUser>) -> Vec<ListedUser> {
        users.sort();
        users.dedup();
        users.truncate(self.limit);
        users
    }
}

/// The names of one database.
pub(crate) struct SortedNames {
    names: Vec<UserName>,
    /// By [`UserName::unaccented`].
    accented: HashMap<UserName, Vec<UserName>>,
}

impl SortedNames {
    pub(crate) fn new(mut names: Vec<UserName>) -> Self {
        names.sort_unstable();
        names.dedup();

        let mut accented: HashMap<_, Vec<_>> = HashMap::new();
        for name in names.iter().filter(|name| !name.as_str().is_ascii()) {
            if let Some(plain) = name.unaccented() {
                accented.entry(plain).or_default().push(name.clone());
            }
        }
        Self { names, accented }
    }

    pub(crate) fn range(&self, range: &UserRange) -> impl Iterator<Item = &UserName> {
        let first = self.names.partition_point(|name| !range.admits(name));
        self.names[first..].iter().take(range.limit)
    }

    pub(crate) fn accented(&self, plain: &UserName) -> Vec<UserName> {
        self.accented.get(plain).cloned().unwrap_or_default()
    }
}
