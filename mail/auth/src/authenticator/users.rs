//! Resolves a user name to its database entry and its account. All functions here block.
//!
//! A name resolves to another user's account if its line has `user=`, or if both share a home. Among users
//! who share a home, the account belongs to the one whose journal is in that home, or else to the first.

use std::sync::Arc;

use model::user::UserName;

use crate::passdb::{
    AccountStorage, ListedUser, Lookup, Passdb, PassdbEntry, Population, Secret, Unavailable,
};

/// How many `user=` fields are followed for one name.
const ALIASES_MAX: usize = 8;

pub(super) struct UserResolver {
    pub(super) passdbs: Vec<Arc<dyn Passdb>>,
    /// The same databases as `passdbs`, unless the configuration lists others.
    pub(super) userdbs: Vec<Arc<dyn Passdb>>,
    pub(super) masters: Vec<Arc<dyn Passdb>>,
    pub(super) storage: Arc<dyn AccountStorage>,
}

impl UserResolver {
    /// Returns the entry that a login is checked against.
    pub(super) fn credentials(&self, lookup: &Lookup) -> Result<Option<PassdbEntry>, Unavailable> {
        let databases = if lookup.login_user.is_some() { &self.masters } else { &self.passdbs };
        match first_entry(databases, lookup)? {
            Some((entry, _)) => Ok(Some(entry)),
            None => check_populated(databases).map(|()| None),
        }
    }

    /// Returns the entry of the user to whom the name's account belongs.
    pub(super) fn find(&self, lookup: &Lookup) -> Result<Option<PassdbEntry>, Unavailable> {
        let user = &lookup.user;
        let Some((mut owner, mut passdb)) = first_entry(&self.userdbs, lookup)? else {
            return check_populated(&self.userdbs).map(|()| None);
        };
        for _ in 0..ALIASES_MAX {
            let Some(target) = &owner.alias_of else { break };
            let missing = || Unavailable(format!("user={target} in the entry of {user} names no user"));
            (owner, passdb) =
                first_entry(&self.userdbs, &lookup.settings_of(target.clone()))?.ok_or_else(missing)?;
        }
        if owner.alias_of.is_some() {
            return Err(Unavailable(format!("the user= fields that start at {user} form a loop")));
        }
        self.check_claim(&owner)?;
        Ok(Some(self.home_owner(passdb, &owner.user)?.unwrap_or(owner)))
    }

    /// Builds an entry, with the default home, for a user who is no longer in any database.
    pub(super) fn removed_entry(&self, user: &UserName) -> Result<PassdbEntry, Unavailable> {
        let account = self.storage.renamed(user).unwrap_or_else(|| user.clone());
        let entry = PassdbEntry { account, ..PassdbEntry::new(user.clone(), Secret::Never) };
        self.check_claim(&entry).map(|()| entry)
    }

    /// Lists one user for each account.
    pub(super) fn list(&self) -> Result<Vec<ListedUser>, Unavailable> {
        let mut users = Vec::new();
        let holders =
            self.userdbs.iter().map(|passdb| passdb.account_claims()).collect::<Result<Vec<_>, _>>()?;
        for passdb in &self.userdbs {
            for listed in passdb.users()? {
                let holder = holders.iter().find_map(|holders| holders.get(&listed.account));
                if holder.is_none_or(|holder| *holder == listed.user)
                    && self
                        .home_owner(&**passdb, &listed.user)?
                        .is_none_or(|founder| founder.user == listed.user)
                {
                    users.push(listed);
                }
            }
        }
        users.sort_unstable();
        users.dedup();
        Ok(users)
    }

    /// Fails while a database cannot be read.
    pub(super) fn check_readable(&self) -> Result<(), Unavailable> {
        let separate = self
            .userdbs
            .iter()
            .filter(|userdb| !self.passdbs.iter().any(|passdb| Arc::ptr_eq(passdb, userdb)));
        self.passdbs.iter().chain(separate).try_for_each(|database| database.check_readable())
    }

    /// Returns the user whose account occupies a shared home, or `None` if the home is not shared.
    fn home_owner(&self, passdb: &dyn Passdb, user: &UserName) -> Result<Option<PassdbEntry>, Unavailable> {
        let sharers = passdb.users_sharing_home(user)?;
        if sharers.is_empty() {
            return Ok(None);
        }
        let Some(account) =
            sharers.get(self.storage.journal_owner(&sharers)?.unwrap_or(0)).map(|entry| &entry.account)
        else {
            return Ok(None);
        };
        let claimed =
            sharers.iter().find(|entry| entry.account == *account && self.check_claim(entry).is_ok());
        Ok(claimed.cloned())
    }

    /// Fails if another user has claimed this account with `userdb_account`.
    fn check_claim(&self, entry: &PassdbEntry) -> Result<(), Unavailable> {
        for passdb in &self.userdbs {
            match passdb.account_claims()?.get(&entry.account) {
                Some(holder) if *holder != entry.user && self.storage.renamed(&entry.user).is_none() => {
                    return Err(Unavailable(format!(
                        "the account of {} is claimed by {holder}: give one of them \
                         userdb_account=NAME, with an unused name",
                        entry.user
                    )));
                }
                Some(_) => return Ok(()),
                None => {}
            }
        }
        Ok(())
    }
}

fn first_entry<'a>(
    databases: &'a [Arc<dyn Passdb>],
    lookup: &Lookup,
) -> Result<Option<(PassdbEntry, &'a dyn Passdb)>, Unavailable> {
    let mut implied = None;
    for passdb in databases {
        match passdb.query(lookup)? {
            Some(entry) if entry.is_implied => implied = implied.or(Some((entry, &**passdb))),
            Some(entry) => return Ok(Some((entry, &**passdb))),
            None => {}
        }
    }
    Ok(implied)
}

/// Fails if a database has lost all its users, or if no database has any. Mail is then deferred instead
/// of bounced.
fn check_populated(databases: &[Arc<dyn Passdb>]) -> Result<(), Unavailable> {
    let all = databases.iter().map(|passdb| passdb.population()).collect::<Result<Vec<_>, _>>()?;
    if all.contains(&Population::Emptied)
        || (all.contains(&Population::Empty) && !all.contains(&Population::Users))
    {
        return Err(Unavailable("a user database has no users".to_owned()));
    }
    Ok(())
}
