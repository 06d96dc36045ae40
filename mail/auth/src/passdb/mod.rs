//! Where users and their stored passwords come from: a file a driver.

pub mod exercise;
mod fixed;
mod name;
mod net;
mod passwd_file;

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

pub use fixed::{Fixed, FixedOptions};
pub use net::Network;
pub use passwd_file::{Audit, PasswdFile, PasswdFileOptions};

use crate::scheme::{ScramDigest, Stored};
use model::user::UserName;

/// What a user database knows of one user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub user: UserName,
    /// The name that his account goes by: his own, or the one that he had when it began.
    pub account: UserName,
    pub password: Secret,
    /// The account's home, where it is not the configured one.
    pub home: Option<PathBuf>,
    /// The user's own mail location, in Dovecot's syntax.
    pub mail: Option<String>,
    /// The user as whom this name logs in and receives mail (`user=`).
    pub alias_of: Option<UserName>,
    /// True if the database has no line for this user, and only names the user in `user=`.
    pub is_implied: bool,
    /// A client must be in one network of each list (`allow_nets`, `allow_real_nets`).
    pub allow_nets: Vec<Vec<Network>>,
    /// The account gets mail, but nobody may log in to it.
    pub nologin: bool,
    /// Why the password is [`Secret::Never`], for the operator.
    pub refusal: Option<String>,
    /// All extra fields, with their names in lower case.
    pub extra: BTreeMap<String, String>,
}

impl Entry {
    /// A user with nothing but a name and a password.
    pub fn new(user: UserName, password: Secret) -> Self {
        Self {
            account: user.clone(),
            user,
            password,
            home: None,
            mail: None,
            alias_of: None,
            is_implied: false,
            allow_nets: Vec::new(),
            nologin: false,
            refusal: None,
            extra: BTreeMap::new(),
        }
    }

    pub fn may_come_from(&self, remote: IpAddr) -> bool {
        self.allow_nets.iter().all(|nets| nets.iter().any(|net| net.contains(remote)))
    }
}

/// What the user databases need to know about the mail volume.
pub trait Storage: Send + Sync {
    /// The account that `roost account rename` gave to this user.
    fn renamed(&self, user: &UserName) -> Option<UserName>;
    /// Changes whenever an answer of [`Self::renamed`] does.
    fn renames(&self) -> u64;
    /// The user's home, and the store if a mail location names one. Users for whom both are equal share an account. Does no I/O.
    fn place(&self, entry: &Entry) -> Option<(PathBuf, Option<PathBuf>)>;
    /// The index of the user whose account already has a journal in the home that they all share. Blocking.
    fn founder(&self, sharers: &[Entry]) -> Result<Option<usize>, Unavailable>;
}

/// Stands in where there is no mail volume: homes are compared as they are written.
pub struct NoStorage;

impl Storage for NoStorage {
    fn renamed(&self, _: &UserName) -> Option<UserName> {
        None
    }

    fn renames(&self) -> u64 {
        0
    }

    fn place(&self, entry: &Entry) -> Option<(PathBuf, Option<PathBuf>)> {
        Some((entry.home.clone()?, entry.mail.clone().map(PathBuf::from)))
    }

    fn founder(&self, _: &[Entry]) -> Result<Option<usize>, Unavailable> {
        Ok(None)
    }
}

/// A user in a list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Listed {
    pub user: UserName,
    /// As [`Entry::account`].
    pub account: UserName,
}

/// By the names that accounts go by.
pub type Holders = HashMap<UserName, UserName>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Secret {
    Stored(Stored),
    /// Any password is right (`nopassword`).
    Any,
    /// No password is right: none is stored, or it is locked, or what is stored cannot be used.
    Never,
}

impl Secret {
    pub fn serves_scram(&self, digest: ScramDigest) -> bool {
        match self {
            Self::Stored(stored) => stored.serves_scram(digest),
            // Nobody logs in with it one way or another.
            Self::Never => true,
            Self::Any => false,
        }
    }
}

/// The database cannot be asked now; whether the user exists is unknown.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unavailable(pub String);

/// An empty database usually means that the program which writes it has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Population {
    Users,
    /// It has had no user since the node started.
    Empty,
    Emptied,
}

/// One user database. Blocking.
pub trait Passdb: Send + Sync {
    fn lookup(&self, user: &UserName) -> Result<Option<Entry>, Unavailable>;
    /// All users who have the same home as this one, in the database's order. Empty if the user has the home alone.
    fn sharers(&self, user: &UserName) -> Result<Arc<[Entry]>, Unavailable>;
    /// Whether the database has any user, and whether it had one earlier.
    fn population(&self) -> Result<Population, Unavailable>;
    /// Users who have accounts that go by other names than theirs.
    fn holders(&self) -> Result<Arc<Holders>, Unavailable>;
    /// All users that can be listed, without aliases.
    fn users(&self) -> Result<Vec<Listed>, Unavailable>;
    /// Whether every user it knew when last asked can log in by SCRAM over `digest`. Does not block.
    fn serves_scram(&self, digest: ScramDigest) -> bool;
}
