//! Turns the rows of an external database, such as SQL or LDAP, into user entries, and caches them.
//!
//! The clients for those databases are in the `userdb` crate, so that this crate builds without them.
//!
//! Invariants:
//! - A failure of the database is temporary, and never "no such user".
//! - Only found users are cached, so mail for a new user does not bounce.
//! - A result that depends on the client's password is not cached.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use model::user::UserName;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::listing::SortedNames;
use super::name::{folded, third_spelling};
use super::{
    AccountStorage, ListedUser, Lookup, LookupPurpose, Passdb, PassdbEntry, Secret, Unavailable, UserRange,
    fields,
};
use crate::scheme::{Scheme, ScramDigest};

/// The cache is emptied when it has this many rows.
const CACHE_ROWS_MAX: usize = 100_000;
/// How long a listing serves further pages.
const LISTING_REUSE: Duration = Duration::from_secs(30);

/// A client of a database that is queried for each user. Its methods block.
pub trait UserSource: Send + Sync {
    fn fetch(&self, lookup: &Lookup) -> Result<Option<UserRow>, Unavailable>;
    /// A text that determines the result of `fetch`, or `None` if the result must not be cached.
    fn cache_key(&self, _lookup: &Lookup) -> Option<String> {
        None
    }

    /// See [`Passdb::needs_password`].
    fn needs_password(&self) -> bool {
        false
    }

    /// See [`Passdb::token_user`].
    fn token_user(&self, _token: &str) -> Result<Option<String>, Unavailable> {
        Ok(None)
    }

    /// See [`Passdb::finds_all_users`].
    fn finds_all_users(&self) -> bool {
        !self.needs_password()
    }

    /// See [`Passdb::seems_to_lack`].
    fn seems_to_lack(&self, _user: &UserName) -> Result<bool, Unavailable> {
        Ok(false)
    }

    /// See [`Passdb::can_veto`].
    fn can_veto(&self) -> bool {
        false
    }

    /// See [`Passdb::equates`]. A row has no identity, so its password stands for it.
    fn equates(&self, login: &Lookup, other: &UserName) -> Result<bool, Unavailable> {
        // Without the password, such a database may give one answer for all names.
        if self.needs_password() && login.password().is_empty() {
            return Ok(false);
        }

        let password_of = |user: &UserName| -> Result<Option<String>, Unavailable> {
            let row = self.fetch(&login.about(user))?.filter(|row| row.is_verified != Some(false));
            let stored = row.map(|mut row| row.fields.remove("password").unwrap_or_default());
            Ok(stored.filter(|stored| !stored.is_empty() || self.needs_password()))
        };

        let password = password_of(other)?;
        if password.is_none() || password_of(&login.user)? != password {
            return Ok(false);
        }
        if folded(&login.user) == folded(other) {
            return Ok(true);
        }

        // Two people can have similar names and the same unsalted password.
        let Some(third) = third_spelling(&login.user, other) else { return Ok(false) };
        Ok(password_of(&third)? == password)
    }

    /// The fields that name each user. Empty if the database cannot list them.
    fn list(&self) -> Result<Vec<UserFields>, Unavailable> {
        Ok(Vec::new())
    }

    /// Fails if the database cannot be reached.
    fn ping(&self) -> Result<(), Unavailable> {
        Ok(())
    }

    /// The scheme of a hash without `{SCHEME}`.
    fn default_scheme(&self) -> Scheme {
        Scheme::Crypt
    }
}

/// Values by Dovecot's field names, in lower case. NULL values are absent.
pub type UserFields = BTreeMap<String, String>;

#[derive(Clone, PartialEq, Eq)]
pub struct UserRow {
    pub fields: UserFields,
    /// Whether the password was right, if the database has checked it.
    pub is_verified: Option<bool>,
}

impl UserRow {
    /// A row from a database that has accepted the password.
    pub fn verified(fields: UserFields) -> Self {
        Self { fields, is_verified: Some(true) }
    }
}

/// The settings of a [`UserSource`], which the node reads while it opens the database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalOptions {
    pub driver: ExternalDriver,
    /// The lookups that the database must be able to answer.
    pub purposes: &'static [LookupPurpose],
    pub dovecot_file: Option<std::path::PathBuf>,
    /// Settings under Dovecot's names, which override those in the file. `url` may be repeated.
    pub settings: Vec<(String, SecretText)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExternalDriver {
    Sql,
    Ldap,
    Pam,
    Passwd,
    Oauth2,
    Http,
    Dict,
    Lua,
}

/// A setting that can be kept out of the configuration file. Its `Debug` output hides it.
#[derive(Clone, PartialEq, Eq)]
pub enum SecretText {
    Inline(String),
    File(std::path::PathBuf),
    Environment(String),
}

impl std::fmt::Debug for SecretText {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("SecretText(...)")
    }
}

pub(crate) struct ExternalDatabase {
    pub(crate) source: Arc<dyn UserSource>,
    pub(crate) storage: Arc<dyn AccountStorage>,
    pub(crate) realm: Option<String>,
    pub(crate) cache_for: Duration,
    pub(crate) cache: Mutex<HashMap<(LookupPurpose, String), CachedRow>>,
    pub(crate) listing: Mutex<Option<CachedListing>>,
}

pub(crate) struct CachedListing {
    expires: Instant,
    names: Arc<SortedNames>,
}

pub(crate) struct CachedRow {
    user: UserName,
    expires: Instant,
    row: UserRow,
}

impl ExternalDatabase {
    fn cache_key(&self, lookup: &Lookup) -> Option<(LookupPurpose, String)> {
        if self.cache_for.is_zero() {
            return None;
        }
        Some((lookup.purpose, self.source.cache_key(lookup)?))
    }

    fn cached(&self, key: &(LookupPurpose, String)) -> Option<UserRow> {
        let cache = self.cache.lock();
        cache.get(key).filter(|cached| Instant::now() < cached.expires).map(|cached| cached.row.clone())
    }

    fn row(&self, lookup: &Lookup) -> Result<Option<UserRow>, Unavailable> {
        let Some(key) = self.cache_key(lookup) else { return self.source.fetch(lookup) };
        if let Some(row) = self.cached(&key) {
            return Ok(Some(row));
        }

        let expires = Instant::now() + self.cache_for;
        let Some(row) = self.source.fetch(lookup)? else { return Ok(None) };

        let mut cache = self.cache.lock();
        if cache.len() >= CACHE_ROWS_MAX {
            cache.clear();
        }
        cache.insert(key, CachedRow { user: lookup.user.clone(), expires, row: row.clone() });
        Ok(Some(row))
    }

    fn account(&self, user: &UserName) -> UserName {
        self.storage.renamed(user).unwrap_or_else(|| user.clone())
    }

    fn recent_names(&self) -> Result<Arc<SortedNames>, Unavailable> {
        if let Some(cached) = &*self.listing.lock()
            && Instant::now() < cached.expires
        {
            return Ok(Arc::clone(&cached.names));
        }

        let names = self.list()?;
        *self.listing.lock() =
            Some(CachedListing { expires: Instant::now() + LISTING_REUSE, names: Arc::clone(&names) });
        Ok(names)
    }

    fn list(&self) -> Result<Arc<SortedNames>, Unavailable> {
        *self.listing.lock() = None;
        let rows = self.source.list()?;
        let names: Vec<_> = rows.iter().filter_map(|row| self.listed_name(row)).collect();
        if names.is_empty() && !rows.is_empty() {
            return Err(Unavailable(
                "the user listing must return a field named user or username".to_owned(),
            ));
        }
        Ok(Arc::new(SortedNames::new(names)))
    }

    fn listed_name(&self, row: &UserFields) -> Option<UserName> {
        let name = row.get("user").or_else(|| row.get("username"))?;
        let domain = row.get("domain").filter(|domain| !domain.is_empty());
        UserName::parse(name, domain.or(self.realm.as_ref()).map(String::as_str)).ok()
    }
}

impl Passdb for ExternalDatabase {
    fn query(&self, lookup: &Lookup) -> Result<Option<PassdbEntry>, Unavailable> {
        let Some(UserRow { fields: mut extra, is_verified }) = self.row(lookup)? else { return Ok(None) };
        let user = &lookup.user;
        let hash = extra.remove("password").unwrap_or_default();
        let invalid = |why: &str| Unavailable(format!("the database entry of {user} is unusable: {why}"));
        // Without a view of all claims, a new user of the old name would get the same account.
        if extra.contains_key("userdb_account") {
            return Err(invalid("userdb_account works only in a passwd-file; use `roost account rename`"));
        }

        extra.retain(|name, value| !value.is_empty() || fields::is_restriction(name) || name == "nopassword");
        let mut entry = PassdbEntry {
            account: self.account(user),
            extra,
            ..PassdbEntry::new(user.clone(), Secret::Never)
        };
        fields::apply(&mut entry, "", self.realm.as_deref()).map_err(|why| invalid(&why))?;
        entry.refusal = fields::refusal(&entry);

        if entry.refusal.is_none() && lookup.purpose == LookupPurpose::Password {
            match is_verified {
                Some(true) => entry.password = Secret::Any,
                Some(false) => {}
                None => {
                    if let Err(error) = fields::set_password(&mut entry, &hash, self.source.default_scheme())
                    {
                        entry.refusal = Some(error.to_string());
                    }
                }
            }
        }
        Ok(Some(entry))
    }

    fn flush_cache(&self) -> usize {
        std::mem::take(&mut *self.cache.lock()).len()
    }

    fn refresh(&self, lookup: &Lookup) -> Result<bool, Unavailable> {
        let Some(row) = self.cache_key(lookup).and_then(|key| self.cached(&key)) else { return Ok(false) };

        let is_outdated = self.source.fetch(lookup)?.as_ref() != Some(&row);
        if is_outdated {
            // The rows for the user's other services, addresses and names have the old password too.
            self.cache.lock().retain(|_, other| other.user != lookup.user && other.row != row);
        }
        Ok(is_outdated)
    }

    fn needs_password(&self) -> bool {
        self.source.needs_password()
    }

    fn token_user(&self, token: &str) -> Result<Option<String>, Unavailable> {
        self.source.token_user(token)
    }

    fn finds_all_users(&self) -> bool {
        self.source.finds_all_users()
    }

    fn seems_to_lack(&self, user: &UserName) -> Result<bool, Unavailable> {
        self.source.seems_to_lack(user)
    }

    fn can_veto(&self) -> bool {
        self.source.can_veto()
    }

    fn check_readable(&self) -> Result<(), Unavailable> {
        self.source.ping()
    }

    fn equates(&self, login: &Lookup, other: &UserName) -> Result<bool, Unavailable> {
        self.source.equates(login, other)
    }

    fn accented_users(&self, plain: &UserName) -> Result<Vec<UserName>, Unavailable> {
        Ok(self.recent_names()?.accented(plain))
    }

    fn users(&self, range: &UserRange) -> Result<Vec<ListedUser>, Unavailable> {
        let names = if *range == UserRange::ALL { self.list()? } else { self.recent_names()? };
        let listed = |user: &UserName| ListedUser { user: user.clone(), account: self.account(user) };
        Ok(names.range(range).map(listed).collect())
    }

    /// The stored hashes cannot be inspected, so the default scheme stands for all of them.
    fn supports_scram(&self, digest: ScramDigest) -> bool {
        self.source.default_scheme()
            == match digest {
                ScramDigest::Sha256 => Scheme::ScramSha256,
                ScramDigest::Sha1 => Scheme::ScramSha1,
            }
    }
}
