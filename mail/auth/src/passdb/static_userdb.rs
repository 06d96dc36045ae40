//! The `static` userdb. It has the users that the passdbs have, and its fields come from the configuration.
//!
//! If a passdb cannot find its users without a password, any name may be a user. Logins and commands then accept
//! the name, and its mail is deferred. There is one exception, because many sites have left PAM on beside their real
//! passdb: mail bounces if that one lacks the name, and the name has neither a system user nor an account.

use std::sync::Arc;

use super::{
    AccountStorage, Database, ListedUser, Lookup, Passdb, PassdbEntry, Population, ReturnedName, Secret,
    Unavailable, UserRange,
};
use crate::scheme::ScramDigest;

const DELIVERY_SERVICES: [&str; 3] = ["lmtp", "lda", "quota-status"];

pub(crate) struct StaticUserdb {
    passdbs: Vec<Database>,
    allow_all_users: bool,
    storage: Arc<dyn AccountStorage>,
}

impl StaticUserdb {
    pub(crate) fn new(passdbs: &[Database], allow_all_users: bool, storage: Arc<dyn AccountStorage>) -> Self {
        let mut passdbs = passdbs.to_vec();
        // A token proves who the client is. Another database says who has a mailbox.
        passdbs.retain(|passdb| !passdb.checks_only_tokens());
        if allow_all_users {
            passdbs.retain(|passdb| !passdb.driver.needs_password());
        }
        Self { passdbs, allow_all_users, storage }
    }

    /// Whether a name that no passdb finds is not a user.
    fn is_closed(&self) -> bool {
        !self.allow_all_users
            && !self.passdbs.is_empty()
            && self.passdbs.iter().all(|passdb| passdb.driver.finds_all_users())
    }
}

impl Passdb for StaticUserdb {
    fn query(&self, lookup: &Lookup) -> Result<Option<PassdbEntry>, Unavailable> {
        let probe = lookup.without_password();
        if let Some(found) = self.passdbs.iter().find_map(|passdb| passdb.query(&probe).transpose()) {
            let PassdbEntry { user, account, alias_of, returned, mut extra, .. } = found?;
            extra.retain(|name, _| {
                name.starts_with("userdb_") || ["user", "username", "domain"].contains(&name.as_str())
            });
            return Ok(Some(PassdbEntry {
                account,
                alias_of,
                returned: returned.map(|returned| ReturnedName { home: None, ..returned }),
                extra,
                ..PassdbEntry::new(user, Secret::Never)
            }));
        }
        if self.is_closed() {
            return Ok(None);
        }

        // Unless this userdb takes every name, a later one that has the user comes first.
        let is_implied =
            !self.allow_all_users && self.passdbs.iter().any(|passdb| passdb.driver.finds_all_users());
        if !self.allow_all_users && DELIVERY_SERVICES.contains(&lookup.service) {
            return if is_implied { Ok(None) } else { Err(Unavailable::recipient_uncertain()) };
        }

        let user = lookup.user.clone();
        let account = self.storage.renamed(&user).unwrap_or_else(|| user.clone());
        Ok(Some(PassdbEntry { account, is_implied, ..PassdbEntry::new(user, Secret::Never) }))
    }

    fn rules_out(&self, recipient: &Lookup) -> Result<bool, Unavailable> {
        if self.allow_all_users || self.is_closed() {
            return Ok(true);
        }

        let (searchable, blind): (Vec<_>, Vec<_>) =
            self.passdbs.iter().partition(|passdb| passdb.driver.finds_all_users());
        if searchable.is_empty() || self.storage.has_account(&recipient.user) {
            return Ok(false);
        }
        for passdb in blind {
            if !passdb.seems_to_lack(recipient)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn population(&self) -> Result<Population, Unavailable> {
        super::check_populated(&self.passdbs).map(|()| Population::Users)
    }

    fn users(&self, range: &UserRange) -> Result<Vec<ListedUser>, Unavailable> {
        let mut users = Vec::new();
        for passdb in self.passdbs.iter().filter(|passdb| passdb.rules.username_format.is_none()) {
            users.extend(passdb.driver.users(range)?);
        }
        Ok(range.merge(users))
    }

    fn supports_scram(&self, _: ScramDigest) -> bool {
        true
    }
}
