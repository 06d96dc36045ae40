//! The `static` userdb. It has the users that the passdbs have, and its fields come from the configuration.

use std::sync::Arc;

use model::user::UserName;

use super::{
    AccountStorage, Database, ListedUser, Lookup, Passdb, PassdbEntry, Population, Secret, Unavailable,
};
use crate::scheme::ScramDigest;

const DELIVERY_SERVICES: [&str; 3] = ["lmtp", "lda", "quota-status"];

pub(crate) struct StaticUserdb {
    /// The passdbs that can find a user without a password.
    pub(crate) passdbs: Vec<Database>,
    pub(crate) allow_all_users: bool,
    pub(crate) storage: Arc<dyn AccountStorage>,
}

impl StaticUserdb {
    fn listed(&self, user: UserName) -> ListedUser {
        ListedUser { account: self.storage.renamed(&user).unwrap_or_else(|| user.clone()), user }
    }
}

impl Passdb for StaticUserdb {
    fn query(&self, lookup: &Lookup) -> Result<Option<PassdbEntry>, Unavailable> {
        let probe = lookup.without_password();
        if let Some(found) = self.passdbs.iter().find_map(|passdb| passdb.query(&probe).transpose()) {
            let PassdbEntry { user, account, alias_of, mut extra, .. } = found?;
            extra.retain(|name, _| {
                name.starts_with("userdb_") || ["user", "username", "domain"].contains(&name.as_str())
            });
            return Ok(Some(PassdbEntry {
                account,
                alias_of,
                extra,
                ..PassdbEntry::new(user, Secret::Never)
            }));
        }
        if !self.allow_all_users && !self.passdbs.is_empty() {
            return Ok(None);
        }
        if !self.allow_all_users && DELIVERY_SERVICES.contains(&lookup.service) {
            return Err(Unavailable(
                "no passdb can tell whether a recipient exists: use another userdb, or set allow_all_users"
                    .to_owned(),
            ));
        }
        let ListedUser { user, account } = self.listed(lookup.user.clone());
        Ok(Some(PassdbEntry { account, ..PassdbEntry::new(user, Secret::Never) }))
    }

    fn population(&self) -> Result<Population, Unavailable> {
        super::check_populated(&self.passdbs).map(|()| Population::Users)
    }

    fn can_list(&self) -> bool {
        let has_all_names =
            |passdb: &Database| passdb.driver.can_list() && passdb.rules.username_format.is_none();
        !self.allow_all_users && !self.passdbs.is_empty() && self.passdbs.iter().all(has_all_names)
    }

    fn users(&self) -> Result<Vec<ListedUser>, Unavailable> {
        let recorded = if self.can_list() { Vec::new() } else { self.storage.recorded_users()? };
        let mut users: Vec<_> = recorded.into_iter().map(|user| self.listed(user)).collect();
        for passdb in self.passdbs.iter().filter(|passdb| passdb.rules.username_format.is_none()) {
            users.extend(passdb.driver.users()?);
        }
        Ok(users)
    }

    fn supports_scram(&self, _: ScramDigest) -> bool {
        true
    }
}
