//! Enumerates the catalog's accounts, together with the listed users who have no account yet.
//!
//! Invariant: no answer or failure of a user database hides an account.

use auth::{ListedUser, Unavailable, UserRange, UserRecord};
use catalog::Entry;
use model::AccountId;
use model::user::account_id;

use super::{AdminContext, AdminError, ErrorKind};
use crate::context::reach::Reach;

pub struct Listing {
    /// Sorted. Several can lead to one account.
    pub users: Vec<ListedUser>,
    /// Why users without an account may be missing.
    pub failure: Option<AdminError>,
}

pub struct FoundUser {
    pub record: UserRecord,
    /// Whether a user database leads to the account. After a failure, `record` lacks the user's settings, so the
    /// account must not be opened with it.
    pub has_user: Result<bool, Unavailable>,
}

impl AdminContext {
    /// The first names that sort after `after`. With a limit, the cost does not depend on the number of accounts.
    pub async fn listing(&self, after: &str, limit: Option<usize>) -> Listing {
        let services = &self.running.services;
        let range = limit.map_or(UserRange::ALL, |limit| UserRange::after(after, limit));
        let limit = range.limit;

        let mut failure = None;
        let mut users = services.auth.users_in(range).await.unwrap_or_else(|why| {
            failure =
                Some(AdminError::try_again(format!("cannot list the users who have no account yet: {why}")));
            Vec::new()
        });
        users.retain(|listed| listed.user.as_str() > after);

        let listed = |entry: Entry| ListedUser { user: entry.user().clone(), account: entry.record.key };
        users.extend(services.directory.catalog.read().accounts_after(after).take(limit).map(listed));
        users.sort();
        users.dedup();
        users.truncate(limit);
        Listing { users, failure }
    }

    /// The first `limit` names after `after` that are wanted, and that lead to accounts within `reach`.
    pub async fn listing_within(
        &self,
        reach: &Reach,
        after: &str,
        limit: usize,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Listing, AdminError> {
        let Listing { users: all, failure } = match reach.only_user() {
            Some(own) => {
                let listed = ListedUser { user: own.user.clone(), account: own.account.clone() };
                Listing { users: vec![listed], failure: None }
            }
            None => self.listing(after, None).await,
        };

        let mut users = Vec::new();
        for listed in all {
            tokio::task::coop::consume_budget().await;
            let name = listed.user.as_str();
            if users.len() == limit {
                break;
            }
            if name > after && is_wanted(name) && self.is_within(reach, name).await? {
                users.push(listed);
            }
        }
        Ok(Listing { users, failure })
    }

    /// Whether a list for `reach` may show the name.
    pub async fn is_within(&self, reach: &Reach, name: &str) -> Result<bool, AdminError> {
        if reach.is_site() || !reach.has_name(name) {
            return Ok(reach.is_site());
        }
        match self.find_within(reach, name).await {
            Err(error) if error.kind == ErrorKind::NoUser => Ok(false),
            found => found.map(|_| true),
        }
    }

    /// What an item of a listing stands for now. `None` if it has neither a user nor an account any more.
    pub async fn find_listed(&self, listed: &ListedUser) -> Result<Option<FoundUser>, AdminError> {
        if let Some(entry) = self.existing(account_id(&listed.account)) {
            let found = self.user_of(&entry).await;
            // Only the database knows where an account belongs that this site has not stored yet.
            if let (Err(why), None) = (&found.has_user, entry.stored()) {
                return Err(AdminError::try_again(why));
            }
            return Ok(Some(found));
        }

        let found = self.running.services.auth.lookup(listed.user.as_str()).await;
        Ok(found.map_err(AdminError::try_again)?.map(|record| FoundUser { record, has_user: Ok(true) }))
    }

    pub(super) fn existing(&self, id: AccountId) -> Option<Entry> {
        self.running.services.directory.catalog.read().get(id).filter(|entry| entry.record.exists())
    }

    pub(super) async fn user_of(&self, entry: &Entry) -> FoundUser {
        let services = &self.running.services;
        let has_user = match services.auth.lookup_holder(entry.user(), &entry.record.key).await {
            Ok(Some(record)) if record.account == entry.record.key => {
                return FoundUser { record, has_user: Ok(true) };
            }
            other => other.map(|_| false),
        };

        if has_user.is_ok()
            && let Some(record) = services.lifecycle.user_of_moved_home(entry).await
        {
            return FoundUser { record, has_user: Ok(true) };
        }

        let record = services.lifecycle.user_of(entry).await;
        FoundUser { record: record.unwrap_or_else(|_| services.directory.recorded_user(entry)), has_user }
    }
}
