//! Passwd-files whose path depends on the user's domain or on the service, such as `/etc/domains/%d/passwd`.
//!
//! Invariants:
//! - A file that appears is used by the next lookup. A missing one has no users, unless the directory above the
//!   first variable is missing too.
//! - In a domain's file, a name without a domain belongs to that domain. Users of other domains are not found there.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::user::UserName;
use nfs_compat::{ErrorKind, Fs};
use parking_lot::Mutex;

use super::files;
use super::{
    AccountStorage, ListedUser, Lookup, Passdb, PassdbEntry, PasswdFile, PasswdFileOptions, Unavailable,
    UserRange,
};
use crate::scheme::{Scheme, ScramDigest};
use crate::variables::{Template, Variable, VariableSource};

/// Stands for the domain in an expanded path, which can have no NUL.
const DOMAIN: &str = "\0";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PasswdFilesOptions {
    path: Template,
    default_scheme: Scheme,
}

impl PasswdFilesOptions {
    /// `None` unless the path is absolute, and its only variables are the whole domain and the service.
    pub fn new(pattern: &str, default_scheme: Scheme) -> Option<Self> {
        let path = Template::parse(pattern).ok()?;
        let is_allowed = |variable: &Variable| {
            let is_domain = variable.filtered("local@a.example".to_owned()) == "a.example";
            variable.source == VariableSource::Service
                || (variable.source == VariableSource::User && is_domain)
        };

        let checked =
            path.expand(|variable| if is_allowed(variable) { String::new() } else { DOMAIN.to_owned() });
        (pattern.starts_with('/') && !checked.contains(DOMAIN)).then_some(Self { path, default_scheme })
    }

    /// The directory that contains all the files.
    pub fn directory(&self) -> PathBuf {
        let path = self.path.expand(|_| DOMAIN.to_owned());
        let start = path.split(DOMAIN).next().unwrap_or_default();
        start[..start.rfind('/').map_or(0, |at| at + 1)].into()
    }

    fn has_domain(&self) -> bool {
        self.path.sources().any(|source| *source == VariableSource::User)
    }
}

pub(crate) struct PasswdFiles {
    options: PasswdFilesOptions,
    default_realm: Option<String>,
    fs: Arc<dyn Fs>,
    storage: Arc<dyn AccountStorage>,
    /// Only files that exist, so clients cannot make it grow.
    files: Mutex<HashMap<PathBuf, Arc<PasswdFile>>>,
}

fn unavailable(error: nfs_compat::Error) -> Unavailable {
    Unavailable(error.to_string())
}

impl PasswdFiles {
    pub(crate) fn new(
        options: PasswdFilesOptions,
        default_realm: Option<String>,
        fs: Arc<dyn Fs>,
        storage: Arc<dyn AccountStorage>,
    ) -> Self {
        Self { options, default_realm, fs, storage, files: Mutex::default() }
    }

    fn file(&self, lookup: &Lookup) -> Result<Option<Arc<PasswdFile>>, Unavailable> {
        let realm = if self.options.has_domain() {
            let is_level = |domain: &&str| !domain.starts_with('.') && !domain.contains('/');
            let Some(domain) = lookup.user.domain().filter(is_level) else { return Ok(None) };
            Some(domain)
        } else {
            self.default_realm.as_deref()
        };

        let path = PathBuf::from(self.options.path.render(lookup));
        if !self.exists(&path)? {
            self.files.lock().remove(&path);
            return self.check_readable().map(|()| None);
        }
        if let Some(file) = self.files.lock().get(&path) {
            return Ok(Some(Arc::clone(file)));
        }

        let options = PasswdFileOptions { path: path.clone(), default_scheme: self.options.default_scheme };
        let file = Arc::new(PasswdFile::new(options, realm, Arc::clone(&self.fs), Arc::clone(&self.storage)));
        self.files.lock().insert(path, Arc::clone(&file));
        Ok(Some(file))
    }

    fn exists(&self, path: &Path) -> Result<bool, Unavailable> {
        match files::stamp(&*self.fs, path) {
            Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(false),
            found => found.map(|_| true).map_err(unavailable),
        }
    }

    /// The domains that may have a file.
    fn domains(&self) -> Result<Vec<String>, Unavailable> {
        let path = self.options.path.expand(|_| DOMAIN.to_owned());
        let level = path.split('/').find(|level| level.contains(DOMAIN)).unwrap_or_default();
        let Some((before, after)) = level.split_once(DOMAIN).filter(|_| self.options.has_domain()) else {
            return Ok(Vec::new());
        };

        let entries = files::names_in(&*self.fs, &self.options.directory()).map_err(unavailable)?;
        let names = entries.into_iter().filter_map(|name| name.into_string().ok());
        Ok(names
            .filter_map(|name| Some(name.strip_prefix(before)?.strip_suffix(after)?.to_owned()))
            .collect())
    }
}

impl Passdb for PasswdFiles {
    fn query(&self, lookup: &Lookup) -> Result<Option<PassdbEntry>, Unavailable> {
        self.file(lookup)?.map_or(Ok(None), |file| file.query(lookup))
    }

    fn users_sharing_home(&self, user: &UserName) -> Result<Arc<[PassdbEntry]>, Unavailable> {
        let file = self.file(&Lookup::internal(user.clone()))?;
        file.map_or_else(|| Ok(Arc::default()), |file| file.users_sharing_home(user))
    }

    fn check_readable(&self) -> Result<(), Unavailable> {
        files::stamp(&*self.fs, &self.options.directory()).map(drop).map_err(unavailable)
    }

    fn users(&self, range: &UserRange) -> Result<Vec<ListedUser>, Unavailable> {
        let mut users = Vec::new();
        for domain in self.domains()? {
            let Ok(anybody) = UserName::parse("user", Some(&domain)) else { continue };
            let Some(file) = self.file(&Lookup::internal(anybody.clone()))? else { continue };
            users.extend(
                file.users(range)?.into_iter().filter(|listed| listed.user.domain() == anybody.domain()),
            );
        }
        Ok(range.merge(users))
    }

    /// Files that have not been read may have any hash.
    fn supports_scram(&self, _: ScramDigest) -> bool {
        false
    }
}
