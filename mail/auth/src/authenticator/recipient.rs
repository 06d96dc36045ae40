//! Finds the user for a recipient's address, which may have a detail, as in `ada+shop@example.org`.
//!
//! The whole address comes first, so that a user can be named `a+b`. A database that knows every name is no
//! evidence of such a user.

use futures::future::BoxFuture;
use model::user::UserName;

use super::users::UserResolver;
use super::{Authenticator, UserRecord, record};
use crate::passdb::{Database, Lookup, Unavailable};

/// Added to a local part, this makes a name that nobody has.
const NOBODY: &str = "-roost-probe";

impl Authenticator {
    /// `bare` is the address without its detail, if it has one. `None` means that the mail may bounce.
    pub fn recipient<'a>(
        &'a self,
        address: &'a str,
        bare: Option<&'a str>,
        service: &'static str,
    ) -> BoxFuture<'a, Result<Option<UserRecord>, Unavailable>> {
        Box::pin(async move {
            let names = [address].into_iter().chain(bare).filter_map(|name| self.client_name(name));
            let format = self.recipient_format.as_ref().filter(|_| service == "lmtp");
            let names =
                names.filter_map(|name| format.map_or(Some(name.clone()), |format| format.rename(name)));
            let lookups: Vec<_> = names.map(|name| Lookup::by_service(name, service)).collect();
            match lookups.last().map(|bare| bare.user.clone()) {
                Some(user) => self.resolve_for(user, move |users| users.recipient(lookups)).await,
                None => self.resolve(move |users| users.recipient(lookups)).await,
            }
        })
    }
}

impl UserResolver {
    fn recipient(&self, mut lookups: Vec<Lookup>) -> Result<Option<UserRecord>, Unavailable> {
        lookups.retain(|lookup| self.public_entry(&lookup.user).is_none());
        if let [whole, bare] = &lookups[..]
            && !self.may_be_user(whole, bare)?
        {
            lookups.remove(0);
        }
        for lookup in &lookups {
            if let Some(entry) = self.find(lookup)? {
                return Ok(Some(record(entry)));
            }
        }

        for userdb in &self.userdbs {
            for lookup in &lookups {
                if !userdb.driver.rules_out(lookup)? {
                    return Err(Unavailable::recipient_uncertain());
                }
            }
        }
        Ok(None)
    }

    /// Whether an address with a detail may be the name of a user.
    fn may_be_user(&self, whole: &Lookup, bare: &Lookup) -> Result<bool, Unavailable> {
        let Some(entry) = self.find_entry(whole)? else { return Ok(false) };
        if self.storage.has_account(&whole.user) || has_own_entry(&self.userdbs, whole)? {
            return Ok(true);
        }

        let Some(bare) = self.find_entry(bare)? else { return Ok(true) };
        Ok((entry.user == whole.user && self.storage.has_own_store(&entry, &bare)?)
            || has_own_entry(&self.passdbs, &Lookup::imap_probe(&whole.user))?)
    }
}

/// Whether a database treats this name differently from one that nobody has.
fn has_own_entry(databases: &[Database], lookup: &Lookup) -> Result<bool, Unavailable> {
    let user = &lookup.user;
    let Ok(nobody) = UserName::parse(&format!("{}{NOBODY}", user.local()), user.domain()) else {
        return Ok(false);
    };

    for database in databases.iter().filter(|database| !database.checks_only_tokens()) {
        let Some(entry) = database.query(lookup)? else { continue };
        let Some(control) = database.query(&lookup.about(&nobody))? else { return Ok(true) };

        let target = entry.alias_of.map(|name| name.to_string());
        if target != control.alias_of.map(|name| name.as_str().replace(NOBODY, "")) {
            return Ok(true);
        }
    }
    Ok(false)
}
