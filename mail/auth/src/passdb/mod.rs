//! User databases: the `Passdb` trait and its drivers, one per module.

mod external;
mod fields;
mod files;
mod fixed;
pub mod fuzz;
mod listing;
mod lookup;
mod name;
mod net;
mod passwd_file;
mod passwd_files;
mod rules;
mod static_userdb;

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

pub(crate) use external::ExternalDatabase;
pub use external::{ExternalDriver, ExternalOptions, SecretText, UserFields, UserRow, UserSource};
pub(crate) use fields::{NO_PASSWORD, only_renames, refusal};
pub use fields::{autoexpunge_mailbox, decode_text, has_unenforced_restriction, is_known_field};
pub use files::check_readable as check_passwd_file;
pub use fixed::{StaticPassdb, StaticPassdbOptions};
pub use listing::{ListedUser, UserRange};
pub use lookup::{Lookup, LookupPurpose};
pub(crate) use name::plainer_spellings;
pub use net::Network;
pub use passwd_file::{PasswdAudit, PasswdFile, PasswdFileOptions};
pub(crate) use passwd_files::PasswdFiles;
pub use passwd_files::PasswdFilesOptions;
pub(crate) use rules::Database;
pub use rules::DatabaseRules;
pub(crate) use static_userdb::StaticUserdb;

use crate::scheme::{ScramDigest, StoredPassword};
use model::user::UserName;

/// One user's record in a user database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PassdbEntry {
    pub user: UserName,
    /// The name that identifies the account: the user's own name, or the original name if the user was
    /// renamed.
    pub account: UserName,
    pub password: Secret,
    /// The account's home directory, if it overrides the configured one.
    pub home: Option<PathBuf>,
    /// The user's own mail location, in Dovecot's syntax.
    pub mail: Option<String>,
    /// The user as whom this name logs in and receives mail (`user=`).
    pub alias_of: Option<UserName>,
    /// The name that the database has returned, if it differs from `user` even in letter case.
    pub returned: Option<ReturnedName>,
    /// True if the database has no line for this user, but names the user in `user=` or cannot rule the user out.
    pub is_implied: bool,
    /// The networks that the client must be in.
    pub allow_nets: Option<Vec<Network>>,
    /// The networks that the socket's peer must be in, even if it is a load balancer.
    pub allow_real_nets: Option<Vec<Network>>,
    /// True if the user receives mail but may not log in.
    pub nologin: bool,
    /// Why the password is [`Secret::Never`], for the operator.
    pub refusal: Option<String>,
    /// All extra fields, with their names in lower case.
    pub extra: BTreeMap<String, String>,
}

/// A name as a database spells it. Dovecot uses it for the variables in paths.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReturnedName {
    pub name: String,
    /// Whether the name came without a domain, as an LDAP `uid` does.
    pub is_bare: bool,
    /// The entry's home, with this name for its variables.
    pub home: Option<PathBuf>,
}

impl PassdbEntry {
    /// Creates an entry with only a name and a password.
    pub fn new(user: UserName, password: Secret) -> Self {
        Self {
            account: user.clone(),
            user,
            password,
            home: None,
            mail: None,
            alias_of: None,
            returned: None,
            is_implied: false,
            allow_nets: None,
            allow_real_nets: None,
            nologin: false,
            refusal: None,
            extra: BTreeMap::new(),
        }
    }

    pub fn allows_address(&self, remote: IpAddr, peer: IpAddr) -> bool {
        let allows = |nets: &Option<Vec<Network>>, address| {
            nets.as_ref().is_none_or(|nets| nets.iter().any(|net| net.contains(address)))
        };
        allows(&self.allow_nets, remote) && allows(&self.allow_real_nets, peer)
    }
}

/// Looks up a name in the user databases, without [`AccountStorage::resolve`].
pub type FindEntry<'a> = &'a dyn Fn(&UserName) -> Result<Option<PassdbEntry>, Unavailable>;

/// What the user databases need to know about the mail volume.
pub trait AccountStorage: Send + Sync {
    /// The account that `roost account rename` gave to this user.
    fn renamed(&self, user: &UserName) -> Option<UserName>;
    /// A version number that changes whenever any result of [`Self::renamed`] changes.
    fn rename_version(&self) -> u64;
    /// The entry of the user whose account is in this entry's store, with the account's real home. Blocking.
    fn resolve(&self, entry: PassdbEntry, _find: FindEntry<'_>) -> Result<PassdbEntry, Unavailable> {
        Ok(entry)
    }
    /// An entry for a name that no database has, with the home of its account. Blocking.
    fn departed(&self, user: &UserName, _find: FindEntry<'_>) -> Result<PassdbEntry, Unavailable> {
        Ok(PassdbEntry::new(user.clone(), Secret::Never))
    }
    /// The user's home, and the store if a mail location names one. Users for whom both are equal share an account. Does no I/O.
    fn storage_paths(&self, entry: &PassdbEntry) -> Option<(PathBuf, Option<PathBuf>)>;
    /// The index of the user whose account already has a journal in the home that they all share. Blocking.
    fn journal_owner(&self, sharers: &[PassdbEntry]) -> Result<Option<usize>, Unavailable>;
    /// Gives an entry the home and location that its [`PassdbEntry::returned`] name leads to. Blocking.
    fn follow_returned_name(&self, entry: PassdbEntry) -> Result<PassdbEntry, Unavailable> {
        Ok(entry)
    }
    /// Whether Roost has made this name up for an account, so that no user can have it.
    fn is_reserved(&self, _name: &UserName) -> bool {
        false
    }
    /// Whether the catalog has an account of this name.
    fn has_account(&self, _user: &UserName) -> bool {
        false
    }
    /// Whether the user's account is stored in another home than the entry names, and so is no alias. Does no I/O.
    fn is_stored_apart(&self, _entry: &PassdbEntry) -> bool {
        false
    }
    /// Whether `entry` names an existing store that `other` does not name. Blocking.
    fn has_own_store(&self, _entry: &PassdbEntry, _other: &PassdbEntry) -> Result<bool, Unavailable> {
        Ok(false)
    }
    /// The users with accounts whose names may differ from `plain` only in accents.
    fn accented_users(&self, _plain: &UserName) -> Vec<UserName> {
        Vec::new()
    }
}

/// Used when there is no mail volume. Home paths are compared as written.
pub struct NoStorage;

impl AccountStorage for NoStorage {
    fn renamed(&self, _: &UserName) -> Option<UserName> {
        None
    }

    fn rename_version(&self) -> u64 {
        0
    }

    fn storage_paths(&self, entry: &PassdbEntry) -> Option<(PathBuf, Option<PathBuf>)> {
        Some((entry.home.clone()?, entry.mail.clone().map(PathBuf::from)))
    }

    fn journal_owner(&self, _: &[PassdbEntry]) -> Result<Option<usize>, Unavailable> {
        Ok(None)
    }
}

/// Maps an account name to the user who has claimed it with `userdb_account`.
pub type AccountClaims = HashMap<UserName, UserName>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Secret {
    Stored(StoredPassword),
    /// Any password is accepted (`nopassword`).
    Any,
    /// No password is accepted, because the stored one is missing, locked or unusable.
    Never,
}

impl Secret {
    pub fn supports_scram(&self, digest: ScramDigest) -> bool {
        match self {
            Self::Stored(stored) => stored.supports_scram(digest),
            // This user cannot log in with any mechanism, so offering SCRAM does no harm.
            Self::Never => true,
            Self::Any => false,
        }
    }
}

/// The database cannot be queried at the moment, so it is unknown whether the user exists.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unavailable(pub String);

impl Unavailable {
    pub(crate) fn recipient_uncertain() -> Self {
        Self("a passdb cannot tell the static userdb whether the recipient exists: use another userdb, or set \
              allow_all_users".to_owned())
    }
}

/// Whether a database has users. An empty database usually means that the program which writes it has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Population {
    Users,
    /// The database has had no users since the node started. `Emptied` means that it had some earlier.
    Empty,
    Emptied,
}

/// One user database. Blocking.
pub trait Passdb: Send + Sync {
    fn query(&self, lookup: &Lookup) -> Result<Option<PassdbEntry>, Unavailable>;
    /// Drops the cached answer to a lookup if the database now gives another. Returns whether it did.
    fn refresh(&self, _lookup: &Lookup) -> Result<bool, Unavailable> {
        Ok(false)
    }
    /// Forgets all cached rows, and returns their number.
    fn flush_cache(&self) -> usize {
        0
    }
    /// Returns all users who have the same home as this one, in database order. Empty if the home is not
    /// shared.
    fn users_sharing_home(&self, _user: &UserName) -> Result<Arc<[PassdbEntry]>, Unavailable> {
        Ok(Arc::default())
    }
    /// Whether the database has any user, and whether it had one earlier.
    fn population(&self) -> Result<Population, Unavailable> {
        Ok(Population::Users)
    }
    /// Fails while the database cannot be read.
    fn check_readable(&self) -> Result<(), Unavailable> {
        self.population().map(drop)
    }
    /// True if the database says nothing about a login unless it is given the password.
    fn needs_password(&self) -> bool {
        false
    }

    /// The user whom an OAuth 2 token names. The login still has to check the token for that user.
    fn token_user(&self, _token: &str) -> Result<Option<String>, Unavailable> {
        Ok(None)
    }

    /// Whether a lookup without a password finds every user, so that no entry means no such user.
    fn finds_all_users(&self) -> bool {
        true
    }

    /// True if the password check can end a login that a lookup, or a later passdb, would allow.
    fn can_veto(&self) -> bool {
        false
    }

    /// For a passdb that cannot find all its users: whether it has another sign that a name is none of them.
    fn seems_to_lack(&self, _user: &UserName) -> Result<bool, Unavailable> {
        Ok(false)
    }

    /// For a recipient whom this userdb has not found: false if the name may be a user all the same.
    fn rules_out(&self, _recipient: &Lookup) -> Result<bool, Unavailable> {
        Ok(true)
    }

    /// Whether the database shows that `other` reaches the same entry as the name of a login.
    fn equates(&self, _login: &Lookup, _other: &UserName) -> Result<bool, Unavailable> {
        Ok(false)
    }
    /// The listed names that differ from `plain` only in accents.
    fn accented_users(&self, _plain: &UserName) -> Result<Vec<UserName>, Unavailable> {
        Ok(Vec::new())
    }

    /// Returns the accounts that are claimed by a user with a different name.
    fn account_claims(&self) -> Result<Arc<AccountClaims>, Unavailable> {
        Ok(Arc::default())
    }
    /// The users that can be listed, in order and without aliases.
    fn users(&self, range: &UserRange) -> Result<Vec<ListedUser>, Unavailable>;
    /// Whether all users, as last loaded, can log in with SCRAM over `digest`. Does not block.
    fn supports_scram(&self, digest: ScramDigest) -> bool;
}

/// Fails if a database has lost all its users, or if no database has any. Mail is then deferred instead
/// of bounced.
pub(crate) fn check_populated(databases: &[Database]) -> Result<(), Unavailable> {
    let all = databases.iter().map(|passdb| passdb.driver.population()).collect::<Result<Vec<_>, _>>()?;
    if all.contains(&Population::Emptied)
        || (all.contains(&Population::Empty) && !all.contains(&Population::Users))
    {
        return Err(Unavailable("a user database has no users".to_owned()));
    }
    Ok(())
}
