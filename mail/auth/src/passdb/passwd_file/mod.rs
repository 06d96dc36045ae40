//! The passwd-file driver: reads Dovecot's passwd-file format and reloads the file when it changes.
//!
//! Invariants:
//! - The next lookup sees any change to the file. One lookup reloads it, and concurrent ones wait for the
//!   result.
//! - A broken line is logged with its number, and affects no other user.
//! - If the file cannot be read, or a user's line is broken, the result is a temporary failure and never "no
//!   such user".
//! - A claim to an account (`userdb_account=NAME`) holds even if the rest of its line is broken, so no other
//!   user gets that mail.

mod line;

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::user::UserName;
use nfs_compat::Fs;
use parking_lot::{Mutex, RwLock};

use super::files::{self, FileStamp};
use super::listing::SortedNames;
use super::name::folded;
use super::{
    AccountClaims, AccountStorage, ListedUser, Lookup, Passdb, PassdbEntry, Population, Secret, Unavailable,
    UserRange,
};
use crate::scheme::{Scheme, ScramDigest};
use line::{LineWarning, ParsedPasswd, parse};

/// Larger files are rejected. At a few hundred bytes per user, this allows about a million users.
const FILE_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Maximum number of warnings per load. A binary file would otherwise fill the log.
const WARNINGS_MAX: usize = 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PasswdFileOptions {
    pub path: PathBuf,
    /// The scheme of a hash without `{SCHEME}`.
    pub default_scheme: Scheme,
}

pub struct PasswdFile {
    options: PasswdFileOptions,
    default_realm: Option<String>,
    fs: Arc<dyn Fs>,
    storage: Arc<dyn AccountStorage>,
    loaded: RwLock<Option<Arc<PasswdTable>>>,
    /// Held while the file is read.
    reading: Mutex<()>,
}

struct PasswdTable {
    seen: FileStamp,
    /// [`AccountStorage::rename_version`] at the time of reading.
    renames: u64,
    users: HashMap<UserName, PassdbEntry>,
    /// The keys of `users`, without aliases.
    listed: SortedNames,
    /// Users whose lines are broken.
    broken: HashMap<UserName, LineWarning>,
    /// Names that are not ASCII, by their folded form.
    spellings: HashMap<String, UserName>,
    /// For each user who shares a home, all the users of that home.
    sharers: HashMap<UserName, Arc<[PassdbEntry]>>,
    holders: Arc<AccountClaims>,
    population: Population,
    serves_sha256: bool,
    serves_sha1: bool,
}

/// What `roost config check` reports about a passwd-file.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PasswdAudit {
    pub users: usize,
    /// Users who cannot log in because of a broken line or an unusable hash.
    pub locked_out: usize,
    /// How many users have a weak hash, by scheme.
    pub weak: BTreeMap<&'static str, usize>,
    pub warnings: Vec<String>,
}

impl PasswdFile {
    /// Reads the file at once, so that the first login need not wait. If the read fails, each lookup retries
    /// it.
    pub fn new(
        options: PasswdFileOptions,
        default_realm: Option<&str>,
        fs: Arc<dyn Fs>,
        storage: Arc<dyn AccountStorage>,
    ) -> Self {
        let default_realm = default_realm.map(str::to_owned);
        let file = Self {
            options,
            default_realm,
            fs,
            storage,
            loaded: Default::default(),
            reading: Default::default(),
        };
        if let Err(error) = file.refresh() {
            tracing::warn!(%error, "no user of this passwd-file can log in");
        }
        file
    }

    /// Checks a file for mistakes and weak hashes, without using it for logins. `check_fields` returns the mistakes in
    /// those extra fields that only the caller understands.
    pub fn audit(
        options: &PasswdFileOptions,
        realm: Option<&str>,
        fs: &dyn Fs,
        check_fields: impl Fn(&BTreeMap<String, String>) -> Vec<String>,
    ) -> Result<PasswdAudit, Unavailable> {
        let ParsedPasswd { entries, lines, broken, warnings: mut remarks, unusable, .. } =
            read(options, realm, fs)?;
        for (entry, line) in entries.iter().zip(lines) {
            remarks.extend(check_fields(&entry.extra).into_iter().map(|reason| LineWarning { line, reason }));
        }

        let entries = entries.iter().filter(|entry| !entry.is_implied);
        let mut audit = PasswdAudit {
            users: entries.clone().count() + broken.len(),
            locked_out: broken.len() + unusable,
            warnings: warnings(&options.path, &remarks),
            ..PasswdAudit::default()
        };
        for entry in entries {
            if let Secret::Stored(stored) = &entry.password
                && stored.scheme().is_weak()
            {
                *audit.weak.entry(stored.scheme().name()).or_default() += 1;
            }
        }
        Ok(audit)
    }

    fn lookup(&self, user: &UserName) -> Result<Option<PassdbEntry>, Unavailable> {
        let loaded = self.refresh()?;
        let user = loaded.spelling(user);
        match loaded.broken.get(&user) {
            Some(remark) => Err(Unavailable(remark.at(&self.options.path))),
            None => Ok(loaded.users.get(&user).cloned()),
        }
    }

    /// Returns the user table, after reloading it if the file or the account renames have changed.
    fn refresh(&self) -> Result<Arc<PasswdTable>, Unavailable> {
        let inspect =
            || files::stamp(&*self.fs, &self.options.path).map_err(|error| Unavailable(error.to_string()));
        if let Some(current) = self.cached_if_current(&inspect()?) {
            return Ok(current);
        }

        let _reading = self.reading.lock();
        let seen = inspect()?;
        if let Some(current) = self.cached_if_current(&seen) {
            return Ok(current);
        }

        let loaded = Arc::new(self.load(seen)?);
        let before = self.loaded.write().replace(loaded.clone());
        // Freeing a large table takes time, so the lock is released first.
        drop(before);
        Ok(loaded)
    }

    fn cached(&self) -> Option<Arc<PasswdTable>> {
        self.loaded.read().clone()
    }

    fn cached_if_current(&self, seen: &FileStamp) -> Option<Arc<PasswdTable>> {
        self.cached().filter(|known| known.seen == *seen && known.renames == self.storage.rename_version())
    }

    fn load(&self, seen: FileStamp) -> Result<PasswdTable, Unavailable> {
        let path = &self.options.path;
        let renames = self.storage.rename_version();
        let ParsedPasswd { mut entries, broken, mut holders, warnings: remarks, .. } =
            read(&self.options, self.default_realm.as_deref(), &*self.fs)?;
        for warning in warnings(path, &remarks) {
            tracing::warn!("{warning}");
        }

        holders.retain(|_, user| self.storage.renamed(user).is_none());
        for entry in &mut entries {
            if let Some(account) = self.storage.renamed(&entry.user) {
                entry.account = account;
            }
        }

        let had_users = self.cached().is_some_and(|known| known.population != Population::Empty);
        let population = match (entries.is_empty(), had_users) {
            (false, _) => Population::Users,
            (true, false) => Population::Empty,
            (true, true) => Population::Emptied,
        };
        if entries.is_empty() {
            tracing::warn!("{} has no users: mail for its users is deferred", path.display());
        }

        let names = entries.iter().map(|entry| &entry.user).chain(broken.keys());
        let spellings = names
            .filter(|name| !name.as_str().is_ascii())
            .map(|name| (folded(name).into_owned(), name.clone()));
        let serves = |digest| entries.iter().all(|entry| entry.password.supports_scram(digest));
        let listed = entries.iter().filter(|entry| entry.alias_of.is_none()).map(|entry| entry.user.clone());
        Ok(PasswdTable {
            listed: SortedNames::new(listed.collect()),
            seen,
            renames,
            spellings: spellings.collect(),
            sharers: self.group_by_home(&entries),
            holders: Arc::new(holders),
            population,
            serves_sha256: serves(ScramDigest::Sha256),
            serves_sha1: serves(ScramDigest::Sha1),
            users: entries.into_iter().map(|entry| (entry.user.clone(), entry)).collect(),
            broken,
        })
    }

    fn group_by_home(&self, entries: &[PassdbEntry]) -> HashMap<UserName, Arc<[PassdbEntry]>> {
        let mut sharers = HashMap::new();
        // Default homes are different for different accounts.
        if entries.iter().all(|entry| entry.home.is_none()) {
            return sharers;
        }

        let mut groups: HashMap<_, Vec<&PassdbEntry>> = HashMap::new();
        for entry in entries.iter().filter(|entry| entry.alias_of.is_none()) {
            if let Some(place) = self.storage.storage_paths(entry) {
                groups.entry(place).or_default().push(entry);
            }
        }

        for group in groups.into_values().filter(|group| group.len() > 1) {
            let group: Arc<[PassdbEntry]> = group.into_iter().cloned().collect();
            sharers.extend(group.iter().map(|entry| (entry.user.clone(), Arc::clone(&group))));
        }
        sharers
    }
}

impl PasswdTable {
    /// The name as the file spells it.
    fn spelling(&self, user: &UserName) -> UserName {
        if self.users.contains_key(user) {
            return user.clone();
        }
        let folded = folded(user);
        let spelled = self.spellings.get(&*folded).cloned();
        spelled.or_else(|| UserName::parse(&folded, None).ok()).unwrap_or_else(|| user.clone())
    }
}

impl Passdb for PasswdFile {
    fn query(&self, lookup: &Lookup) -> Result<Option<PassdbEntry>, Unavailable> {
        self.lookup(&lookup.user)
    }

    fn users_sharing_home(&self, user: &UserName) -> Result<Arc<[PassdbEntry]>, Unavailable> {
        Ok(self.cached().and_then(|loaded| loaded.sharers.get(user).cloned()).unwrap_or_default())
    }

    fn population(&self) -> Result<Population, Unavailable> {
        Ok(self.refresh()?.population)
    }

    fn account_claims(&self) -> Result<Arc<AccountClaims>, Unavailable> {
        Ok(Arc::clone(&self.refresh()?.holders))
    }

    fn accented_users(&self, plain: &UserName) -> Result<Vec<UserName>, Unavailable> {
        Ok(self.refresh()?.listed.accented(plain))
    }

    fn users(&self, range: &UserRange) -> Result<Vec<ListedUser>, Unavailable> {
        let loaded = self.refresh()?;
        let listed =
            |user: &UserName| ListedUser { user: user.clone(), account: loaded.users[user].account.clone() };
        Ok(loaded.listed.range(range).map(listed).collect())
    }

    fn supports_scram(&self, digest: ScramDigest) -> bool {
        self.cached().is_some_and(|loaded| match digest {
            ScramDigest::Sha256 => loaded.serves_sha256,
            ScramDigest::Sha1 => loaded.serves_sha1,
        })
    }
}

fn read(options: &PasswdFileOptions, realm: Option<&str>, fs: &dyn Fs) -> Result<ParsedPasswd, Unavailable> {
    let path = &options.path;
    let failed = |error: nfs_compat::Error| Unavailable(error.to_string());
    if files::stamp(fs, path).map_err(failed)?.length > FILE_BYTES_MAX {
        return Err(Unavailable(format!("{} is longer than {FILE_BYTES_MAX} bytes", path.display())));
    }
    let bytes = files::read(fs, path, FILE_BYTES_MAX).map_err(failed)?;
    if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") {
        return Err(Unavailable(format!("{} is in UTF-16: save it as UTF-8", path.display())));
    }
    Ok(parse(&bytes, options.default_scheme, realm))
}

/// Whether the metadata shows the file to be unchanged. The stored metadata is taken before the file is read,
/// so the next lookup detects a write during the read.
fn warnings(path: &Path, remarks: &[LineWarning]) -> Vec<String> {
    let mut warnings: Vec<String> = remarks.iter().take(WARNINGS_MAX).map(|remark| remark.at(path)).collect();
    if remarks.len() > WARNINGS_MAX {
        warnings.push(format!("{}: {} more lines have errors", path.display(), remarks.len() - WARNINGS_MAX));
    }
    warnings
}

#[cfg(test)]
mod tests;
