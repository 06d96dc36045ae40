//! The users whose accounts the catch-up scan visits.
//!
//! A user database's listing can fail, or leave users out. The witnesses show which accounts exist, but not their
//! names, so the mail tree is searched once for each account that the listing lacks.

use std::collections::{HashMap, HashSet};

use auth::Unavailable;
use model::AccountId;
use model::user::{UserName, account_id};

use crate::host::Host;

/// A listing is useless if a lookup finds none of about this many of its names.
const SAMPLE: usize = 20;

#[derive(Default)]
pub(super) struct UserList {
    /// The last listing that succeeded.
    listed: Vec<(AccountId, UserName)>,
    /// The other accounts, with the names that their homes reveal.
    unlisted: HashMap<AccountId, Option<UserName>>,
}

impl UserList {
    /// After an error, the list has the users that are known without a new listing.
    pub(super) async fn refresh(&mut self, host: &dyn Host) -> Result<(), Unavailable> {
        // These are read first, so that a user who is added meanwhile does not count as unlisted.
        let mut others: HashSet<AccountId> = host.stored_accounts().into_iter().collect();
        let outcome = self.list(host).await;

        for (account, _) in &self.listed {
            others.remove(account);
        }
        self.unlisted.retain(|account, _| others.remove(account));
        if !others.is_empty() {
            let mut names = host.find_names(others.clone()).await.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot search the mail tree; unlisted accounts are replicated only when used");
                HashMap::new()
            });
            self.unlisted.extend(others.into_iter().map(|account| (account, names.remove(&account))));
        }
        outcome
    }

    async fn list(&mut self, host: &dyn Host) -> Result<(), Unavailable> {
        let users = host.auth().users().await?;
        self.listed = users.into_iter().map(|listed| (account_id(&listed.account), listed.user)).collect();
        let Some((_, first)) = self.listed.first() else { return Ok(()) };

        for (_, user) in self.listed.iter().step_by(self.listed.len().div_ceil(SAMPLE)) {
            // The scan itself reports a lookup that fails.
            if !matches!(host.auth().lookup(user.as_str()).await, Ok(None)) {
                return Ok(());
            }
        }
        Err(Unavailable(format!("the listing has names such as {first}, which a lookup does not find")))
    }

    pub(super) fn named(&self) -> impl Iterator<Item = (AccountId, &UserName)> {
        let found = self.unlisted.iter().filter_map(|(account, user)| Some((*account, user.as_ref()?)));
        self.listed.iter().map(|(account, user)| (*account, user)).chain(found)
    }

    pub(super) fn nameless(&self) -> impl Iterator<Item = AccountId> {
        self.unlisted.iter().filter(|(_, user)| user.is_none()).map(|(account, _)| *account)
    }
}
