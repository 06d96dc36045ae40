//! Looks up the names by which rules of the configuration select an account ([`AccountNames`]).

use std::sync::Arc;

use auth::UserName;
use catalog::Generation;
use model::user_pattern::AccountNames;
use replication::peer::account_view::AccountPeers;

use super::Account;
use super::homes::directory::AccountDirectory;

impl AccountDirectory {
    /// The names of one generation of the account `key`, which is served as `user`.
    pub fn names_of(&self, key: &UserName, generation: Generation, user: &str) -> AccountNames {
        let table = self.catalog.read();
        table.names_in(&table.entry(key).record, generation, user)
    }

    /// The names of the account that is listed under `user`.
    pub fn names_of_user(&self, user: &str) -> AccountNames {
        let Ok(name) = UserName::parse(user, None) else { return AccountNames::only(user) };
        let table = self.catalog.read();
        let record = table.named(&name).record;
        table.names_in(&record, record.generation(), user)
    }
}

impl Account {
    pub fn names(&self) -> AccountNames {
        self.shared.directory.names_of(&self.key, self.generation(), &self.user)
    }

    /// Whether the account's changes are sent to any peer site.
    pub fn is_replicated(&self) -> bool {
        self.shared.replicator.replicates(&self.names())
    }

    /// The sites that share the account, for its owner.
    pub(super) fn peers(&self) -> Arc<AccountPeers> {
        let directory = Arc::clone(&self.shared.directory);
        let key = self.key.clone();
        let user = self.user.clone();
        self.shared.replicator.peers_of(move || {
            let table = directory.catalog.read();
            let entry = table.entry(&key);
            table.names_in(&entry.record, entry.applied, &user)
        })
    }
}
