//! Resolves a user name to its database entry and its account. All functions here block.
//!
//! A name resolves to another user's account if its line has `user=`, or if both share a home. Among users
//! who share a home, the account belongs to the one whose journal is in that home, or else to the first.

use std::sync::Arc;

use model::user::UserName;
use nfs_compat::Fs;

use super::{OpenSource, Options, PassdbOptions, StartError};
use crate::passdb::{
    AccountStorage, Database, DatabaseRules, ExternalDatabase, ListedUser, Lookup, Passdb, PassdbEntry,
    PasswdFile, PasswdFiles, StaticPassdb, StaticUserdb, Unavailable, UserRange, check_populated,
    only_renames, refusal,
};

/// How many `user=` fields are followed for one name.
const ALIASES_MAX: usize = 8;

/// How far a login has come in the passdbs.
#[derive(Clone, Default)]
pub(super) struct PassdbCursor {
    /// The next passdb to ask.
    index: usize,
    /// The name that an earlier passdb has given the user.
    name: Option<UserName>,
}

impl PassdbCursor {
    pub(super) fn is_at_start(&self) -> bool {
        self.index == 0
    }
}

pub(super) struct UserResolver {
    pub(super) passdbs: Vec<Database>,
    /// The same databases as `passdbs`, unless the configuration lists others.
    pub(super) userdbs: Vec<Database>,
    pub(super) masters: Vec<Database>,
    pub(super) denied: Vec<Database>,
    public: Vec<PassdbEntry>,
    pub(super) storage: Arc<dyn AccountStorage>,
}

impl UserResolver {
    pub(super) fn open(
        options: &Options,
        fs: &Arc<dyn Fs>,
        storage: Arc<dyn AccountStorage>,
        open_source: OpenSource<'_>,
    ) -> Result<Self, StartError> {
        let realm = &options.default_realm;
        let open = |(driver, rules): &(PassdbOptions, DatabaseRules), passdbs: &[Database]| {
            let is_external = matches!(driver, PassdbOptions::External(_));
            let driver: Arc<dyn Passdb> = match driver {
                PassdbOptions::PasswdFile(file) => {
                    Arc::new(PasswdFile::new(file.clone(), realm.as_deref(), fs.clone(), storage.clone()))
                }
                PassdbOptions::PasswdFiles(files) => {
                    Arc::new(PasswdFiles::new(files.clone(), realm.clone(), fs.clone(), storage.clone()))
                }
                PassdbOptions::External(source) => Arc::new(ExternalDatabase {
                    source: open_source(source).map_err(StartError::External)?,
                    storage: storage.clone(),
                    realm: realm.clone(),
                    cache_for: options.cache,
                    cache: Default::default(),
                    listing: Default::default(),
                }),
                PassdbOptions::Static(fixed) => Arc::new(
                    StaticPassdb::new(fixed, realm.as_deref(), storage.clone())
                        .map_err(StartError::Static)?,
                ),
                PassdbOptions::StaticUserdb { allow_all_users } => {
                    Arc::new(StaticUserdb::new(passdbs, *allow_all_users, storage.clone()))
                }
            };

            Ok(Database {
                driver,
                rules: rules.clone(),
                realm: realm.clone(),
                is_external,
                storage: storage.clone(),
            })
        };
        let open_all = |all: &[_], passdbs: &[Database]| {
            all.iter().map(|one| open(one, passdbs)).collect::<Result<Vec<_>, StartError>>()
        };

        let (denied, passdbs): (Vec<_>, Vec<_>) =
            open_all(&options.passdbs, &[])?.into_iter().partition(|passdb| passdb.rules.deny);
        let userdbs =
            if options.userdbs.is_empty() { passdbs.clone() } else { open_all(&options.userdbs, &passdbs)? };
        let public = options.public.clone();
        Ok(Self { masters: open_all(&options.masters, &[])?, passdbs, userdbs, denied, public, storage })
    }

    /// The entry of a public namespace's account.
    pub(super) fn public_entry(&self, user: &UserName) -> Option<&PassdbEntry> {
        self.public.iter().find(|entry| entry.user == *user)
    }

    /// Returns the first entry that a login can be checked against, and the place to go on from if that fails.
    pub(super) fn credentials(
        &self,
        lookup: &Lookup,
        start: PassdbCursor,
    ) -> (Result<Option<PassdbEntry>, Unavailable>, Option<PassdbCursor>) {
        let databases = self.passdbs_for(lookup);
        let mut name = start.name;
        let mut renaming = None;
        for (index, database) in databases.iter().enumerate().skip(start.index) {
            if !database.handles(lookup.mechanism) {
                continue;
            }

            let continues = database.rules.continue_on_failure && index + 1 < databases.len();
            match database.query(&lookup.about(name.as_ref().unwrap_or(&lookup.user))) {
                Ok(None | Some(PassdbEntry { is_implied: true, .. })) => {}
                Ok(Some(entry)) if continues && only_renames(&entry) => {
                    name.clone_from(&entry.alias_of);
                    renaming = Some(entry);
                }
                found => return (found, continues.then_some(PassdbCursor { index: index + 1, name })),
            }
        }

        // Without a password, PAM finds nobody. A Kerberos login still needs the new name.
        let renaming = renaming.filter(|_| lookup.password().is_empty());
        (check_populated(databases).map(|()| renaming), None)
    }

    fn passdbs_for(&self, lookup: &Lookup) -> &[Database] {
        if lookup.login_user.is_some() { &self.masters } else { &self.passdbs }
    }

    /// Calls [`Passdb::refresh`] on each database that checks this login.
    pub(super) fn refresh(&self, lookup: &Lookup) -> Result<bool, Unavailable> {
        let mut was_outdated = false;
        for database in self.passdbs_for(lookup).iter().filter(|database| database.handles(lookup.mechanism))
        {
            was_outdated |= database.refresh(lookup)?;
        }
        Ok(was_outdated)
    }

    /// Whether `check_user` keeps a master user from logging in as the user that the login names.
    pub(super) fn bars_master(&self, login: &Lookup) -> Result<bool, Unavailable> {
        let is_checked = self.masters.iter().any(|master| master.rules.check_user);
        let Some(user) = login.login_user.as_ref().filter(|_| is_checked) else { return Ok(false) };

        let mut own = login.about(user).without_password();
        own.login_user = None;
        Ok(match self.credentials(&own, PassdbCursor::default()).0? {
            Some(entry) => entry.nologin || refusal(&entry).is_some(),
            None => self.passdbs.iter().all(|passdb| passdb.driver.finds_all_users()),
        })
    }

    /// Whether a deny database has this name, in any spelling that the passdbs take for the same.
    pub(super) fn is_denied(&self, login: &Lookup, name: &UserName) -> Result<bool, Unavailable> {
        let login = login.about(name);
        let lookup = login.without_password();

        for database in self.denied.iter().filter(|database| database.handles(lookup.mechanism)) {
            if database.query(&lookup)?.is_some() {
                return Ok(true);
            }
            for other in self.other_spellings(name, database)? {
                if database.query(&lookup.about(&other))?.is_some() && self.equates(&login, &other)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns the entry of the user to whom the name's account belongs.
    pub(super) fn find(&self, lookup: &Lookup) -> Result<Option<PassdbEntry>, Unavailable> {
        self.owner_of(self.find_entry(lookup)?)
    }

    /// The second half of [`Self::find`].
    pub(super) fn owner_of(&self, entry: Option<PassdbEntry>) -> Result<Option<PassdbEntry>, Unavailable> {
        let Some(entry) = entry else {
            return check_populated(&self.userdbs).map(|()| None);
        };
        self.storage.resolve(entry, &|name| self.unresolved(name)).map(Some)
    }

    /// What the databases say of a name, whatever is in its store.
    pub(super) fn unresolved(&self, name: &UserName) -> Result<Option<PassdbEntry>, Unavailable> {
        self.find_entry(&Lookup::internal(name.clone()))
    }

    pub(super) fn find_entry(&self, lookup: &Lookup) -> Result<Option<PassdbEntry>, Unavailable> {
        let user = &lookup.user;
        if self.storage.is_reserved(user) {
            return Ok(None);
        }
        if let Some(entry) = self.public_entry(user) {
            return Ok(Some(entry.clone()));
        }

        let Some(found) = first_entry(&self.userdbs, lookup)? else { return Ok(None) };
        let (mut owner, mut passdb) = self.usual_spelling(lookup, &found.0)?.unwrap_or(found);

        for _ in 0..ALIASES_MAX {
            let Some(target) = owner.alias_of.take() else { break };
            match first_entry(&self.userdbs, &lookup.settings_of(target.clone()))? {
                Some(found) => (owner, passdb) = found,
                // The entry keeps the name under which other nodes and sites can find it.
                None if describes_user(&owner) => check_populated(&self.userdbs)?,
                None => {
                    return Err(Unavailable(format!("user={target} in the entry of {user} names no user")));
                }
            }
        }
        if owner.alias_of.is_some() {
            return Err(Unavailable(format!("the user= fields that start at {user} form a loop")));
        }

        self.check_claim(&owner)?;
        let owner = self.home_owner(passdb, &owner.user)?.unwrap_or(owner);
        self.storage.follow_returned_name(owner).map(Some)
    }

    /// Builds an entry for a user who is no longer in any database.
    pub(super) fn removed_entry(&self, user: &UserName) -> Result<PassdbEntry, Unavailable> {
        let entry = self.storage.departed(user, &|name| self.unresolved(name))?;
        self.check_claim(&entry).map(|()| entry)
    }

    /// Lists one user for each account.
    pub(super) fn list(&self, range: &UserRange) -> Result<Vec<ListedUser>, Unavailable> {
        let public = self.public.iter().filter(|entry| range.admits(&entry.user));
        let mut users: Vec<_> = public
            .map(|entry| ListedUser { user: entry.user.clone(), account: entry.account.clone() })
            .collect();
        for userdb in &self.userdbs {
            users.extend(self.owners_in(userdb, range.clone())?);
        }
        Ok(range.merge(users))
    }

    /// Lists a database without the users whose accounts belong to others.
    fn owners_in(&self, userdb: &Database, mut range: UserRange) -> Result<Vec<ListedUser>, Unavailable> {
        let claims = self.userdbs.iter().map(|userdb| userdb.driver.account_claims());
        let claims = claims.collect::<Result<Vec<_>, _>>()?;

        let mut owners = Vec::new();
        while owners.len() < range.limit {
            let page = userdb.driver.users(&range)?;
            for listed in &page {
                let holder = claims.iter().find_map(|holders| holders.get(&listed.account));
                if holder.is_none_or(|holder| *holder == listed.user)
                    && userdb.is_asked_for(&listed.user)
                    && self
                        .home_owner(userdb, &listed.user)?
                        .is_none_or(|founder| founder.user == listed.user)
                {
                    owners.push(listed.clone());
                }
            }

            let Some(last) = page.get(range.limit - 1) else { break };
            range = UserRange::after(last.user.as_str(), range.limit);
        }
        Ok(owners)
    }

    /// Fails while a database cannot be read.
    pub(super) fn check_readable(&self) -> Result<(), Unavailable> {
        let separate = self
            .userdbs
            .iter()
            .filter(|userdb| !self.passdbs.iter().any(|passdb| Arc::ptr_eq(&passdb.driver, &userdb.driver)));
        for database in self.passdbs.iter().chain(separate) {
            database.driver.check_readable()?;
        }
        Ok(())
    }

    pub(super) fn is_home_shared(&self, user: &UserName) -> Result<bool, Unavailable> {
        let Some((entry, passdb)) = first_entry(&self.userdbs, &Lookup::internal(user.clone()))? else {
            return Ok(false);
        };
        Ok(!self.sharers(passdb, &entry.user)?.is_empty())
    }

    /// All users with this one's home, or none if it is not shared.
    fn sharers(&self, passdb: &Database, user: &UserName) -> Result<Vec<PassdbEntry>, Unavailable> {
        let mut sharers = passdb.driver.users_sharing_home(user)?.to_vec();
        let own = sharers.iter().find(|entry| entry.user == *user);
        let place = own.and_then(|entry| self.storage.storage_paths(entry));

        // A default home may have moved since the database was read.
        sharers.retain(|entry| self.storage.storage_paths(entry) == place);
        Ok(if sharers.len() > 1 { sharers } else { Vec::new() })
    }

    /// Returns the user whose account occupies a shared home, or `None` if the home is not shared.
    fn home_owner(&self, passdb: &Database, user: &UserName) -> Result<Option<PassdbEntry>, Unavailable> {
        let sharers = self.sharers(passdb, user)?;
        if sharers.is_empty() || passdb.rules.override_fields.contains_key("home") {
            return Ok(None);
        }
        let Some(account) =
            sharers.get(self.storage.journal_owner(&sharers)?.unwrap_or(0)).map(|entry| &entry.account)
        else {
            return Ok(None);
        };
        let own = sharers.iter().find(|entry| entry.user == *user);
        if own.is_some_and(|own| own.account != *account && self.storage.is_stored_apart(own)) {
            return Ok(None);
        }

        let claimed =
            sharers.iter().find(|entry| entry.account == *account && self.check_claim(entry).is_ok());
        claimed.map(|entry| passdb.with_fields(entry.clone())).transpose()
    }

    /// Fails if another user has claimed this account with `userdb_account`.
    fn check_claim(&self, entry: &PassdbEntry) -> Result<(), Unavailable> {
        match self.claimant(&entry.account)? {
            Some(holder) if holder != entry.user && self.storage.renamed(&entry.user).is_none() => {
                Err(Unavailable(format!(
                    "the account of {} is claimed by {holder}: give one of them \
                     userdb_account=NAME, with an unused name",
                    entry.user
                )))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// The user who has claimed this account with `userdb_account`.
    pub(super) fn claimant(&self, account: &UserName) -> Result<Option<UserName>, Unavailable> {
        for userdb in &self.userdbs {
            if let Some(holder) = userdb.driver.account_claims()?.get(account) {
                return Ok(Some(holder.clone()));
            }
        }
        Ok(None)
    }
}

/// Whether an entry that returns another name is that user's own, and not just a pointer to it.
fn describes_user(entry: &PassdbEntry) -> bool {
    entry.home.is_some() || entry.mail.is_some() || entry.returned.as_ref().is_some_and(|name| name.is_bare)
}

pub(super) fn first_entry<'a>(
    databases: &'a [Database],
    lookup: &Lookup,
) -> Result<Option<(PassdbEntry, &'a Database)>, Unavailable> {
    let mut implied = None;
    for passdb in databases {
        match passdb.query(lookup)? {
            Some(entry) if entry.is_implied => implied = implied.or(Some((entry, passdb))),
            Some(entry) => return Ok(Some((entry, passdb))),
            None => {}
        }
    }
    Ok(implied)
}
