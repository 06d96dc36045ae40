//! Gives one account to all the spellings of a name that a database's collation equates. All functions here block.
//!
//! A query for `adá` can find Ada's row without saying whose row it is.
//!
//! Invariants:
//! - Two spellings are one user only if a passdb shows that they reach one entry.
//! - A spelling that has an account, or a store of its own, keeps it.

use model::user::UserName;

use super::users::{UserResolver, first_entry};
use crate::passdb::{Database, Lookup, PassdbEntry, Unavailable, plainer_spellings};

impl UserResolver {
    /// The entry under the spelling that has the account or should get it, unless that is the lookup's.
    pub(super) fn usual_spelling(
        &self,
        lookup: &Lookup,
        entry: &PassdbEntry,
    ) -> Result<Option<(PassdbEntry, &Database)>, Unavailable> {
        let name = &lookup.user;
        let mut spellings = self.spellings_in_use(name);
        if spellings.is_empty() || self.storage.has_account(name) {
            return Ok(None);
        }

        // The spelling with an account comes first, then a listed one, and then the plainest.
        if let Some(plain) = name.unaccented() {
            // Many databases are not set up for a listing.
            let listed = self.passdbs.iter().filter_map(|passdb| passdb.driver.accented_users(&plain).ok());
            spellings.splice(..0, listed.flatten());
        }
        spellings.sort_by_key(|spelling| !self.storage.has_account(spelling));

        for spelling in spellings.iter().take_while(|spelling| *spelling != name) {
            if let Some((other, database)) = first_entry(&self.userdbs, &lookup.about(spelling))?
                && self.equates(&Lookup::imap_probe(name), spelling)?
                && !self.storage.has_own_store(entry, &other)?
            {
                return Ok(Some((other, database)));
            }
        }
        Ok(None)
    }

    /// The spellings under which a deny database may have a name.
    pub(super) fn other_spellings(
        &self,
        name: &UserName,
        database: &Database,
    ) -> Result<Vec<UserName>, Unavailable> {
        let mut spellings = self.spellings_in_use(name);
        // A login must not wait for the listing of a server.
        if !database.is_external
            && let Some(plain) = name.unaccented()
        {
            spellings.extend(database.driver.accented_users(&plain)?);
        }
        Ok(spellings)
    }

    /// The accented spellings that have accounts, and the plainer ones. Empty for most names.
    fn spellings_in_use(&self, name: &UserName) -> Vec<UserName> {
        let mut spellings =
            name.unaccented().map(|plain| self.storage.accented_users(&plain)).unwrap_or_default();
        spellings.extend(plainer_spellings(name));
        spellings
    }

    /// Whether the passdb that checks this login takes `other` for the same name.
    pub(super) fn equates(&self, login: &Lookup, other: &UserName) -> Result<bool, Unavailable> {
        for passdb in self.passdbs.iter().filter(|passdb| passdb.handles(login.mechanism)) {
            if passdb.equates(login, other)? {
                return Ok(true);
            }
            if passdb.query(&login.without_password())?.is_some() {
                break;
            }
        }
        Ok(false)
    }
}
