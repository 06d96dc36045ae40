//! Lists accounts, and checks that one can be deleted or renamed.

use std::collections::HashSet;
use std::ops::Bound;
use std::sync::Arc;

use async_trait::async_trait;
use auth::{ListedUser, UserRange, UserRecord};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use model::user::account_id;
use schemars::JsonSchema;
use serde::Serialize;

use super::listing::FoundUser;
use super::users::TargetUser;
use super::{AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::accounts::homes::places::Place;
use crate::context::NodeContext;
use crate::context::reach::Reach;
use crate::volume::io_pool::{IoClass, Whose};

/// Few enough to leave the user database's connections to logins.
const LOOKUPS_AT_ONCE: usize = 4;

/// Lists accounts in the order of their users' names, without opening them.
#[derive(Default, Serialize)]
pub struct ListAccounts {
    pub user: Option<String>,
    pub after: Option<String>,
    pub limit: Option<usize>,
}

#[derive(Serialize, JsonSchema)]
pub struct AccountEntry {
    pub user: String,
    pub account: String,
    pub home: Option<String>,
    pub used: bool,
    /// False if no user database leads to the account, and null if the lookup has failed.
    pub has_user: Option<bool>,
    /// Where this site has files of the account, starting with its home. Null if they cannot be read.
    pub places: Option<Vec<AccountPlace>>,
}

#[derive(Serialize, JsonSchema)]
pub struct AccountPlace {
    /// One of home, store, alternative, mbox, attachments and indexes.
    pub kind: &'static str,
    pub path: String,
}

pub struct AccountList {
    pub entries: Vec<AccountEntry>,
    /// Why users without an account may be missing.
    pub failure: Option<AdminError>,
}

#[async_trait]
impl SiteOperation for ListAccounts {
    type Reply = Vec<AccountEntry>;
    const COMMAND: &str = "account list";
    const OPERANDS: &[&str] = &["user"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        self.within(context, &Reach::Site).await
    }
}

impl ListAccounts {
    pub async fn within(
        &self,
        context: &AdminContext,
        reach: &Reach,
    ) -> Result<Vec<AccountEntry>, AdminError> {
        let AccountList { entries, failure } = self.list(context, reach).await?;
        failure.map_or(Ok(entries), Err)
    }

    pub async fn list(&self, context: &AdminContext, reach: &Reach) -> Result<AccountList, AdminError> {
        let mut after = self.after.clone().unwrap_or_default();
        let limit = self.limit.unwrap_or(usize::MAX);
        if let Some(user) = &self.user {
            let entry = AccountEntry::named(context, user).await?;
            let entries = if entry.user > after && limit > 0 { vec![entry] } else { Vec::new() };
            return Ok(AccountList { entries, failure: None });
        }

        // This costs a request for each file of the catalog, so further pages do without.
        if after.is_empty() && context.running.balances {
            context.running.services.lifecycle.refresh_catalog().await.map_err(AdminError::try_again)?;
        }

        let mut entries = Vec::new();
        let mut shown = HashSet::new();
        let mut failure = None;
        while entries.len() < limit {
            let listing = if reach.is_site() {
                context.listing(&after, self.limit).await
            } else {
                context.listing_within(reach, &after, limit, |_| true).await?
            };
            failure = failure.or(listing.failure);

            let lookups =
                stream::iter(0..listing.users.len()).map(|at| self.entry_of(context, &listing.users[at]));
            let mut found = lookups.buffered(LOOKUPS_AT_ONCE);
            while let Some(entry) = found.try_next().await? {
                entries.extend(entry.filter(|entry| shown.insert(entry.account.clone())));
            }

            let Some(last) = listing.users.get(limit - 1) else { break };
            after = last.user.to_string();
        }

        entries.truncate(limit);
        Ok(AccountList { entries, failure })
    }

    /// `None` if the account is gone, or appears under another name.
    async fn entry_of(
        &self,
        context: &AdminContext,
        listed: &ListedUser,
    ) -> Result<Option<AccountEntry>, AdminError> {
        let Some(FoundUser { record, has_user }) = context.find_listed(listed).await? else {
            return Ok(None);
        };
        let entry = AccountEntry::of(&context.running, &record, has_user.ok(), Effort::Catalog).await;
        if record.user == listed.user {
            return Ok(Some(entry));
        }

        let known = context.existing(account_id(&record.account));
        let first = UserRange { start: Bound::Included(entry.user.clone()), limit: 1 };
        let first = context.running.services.auth.users_in(first).await.unwrap_or_default();
        if known.is_some_and(|known| *known.user() == record.user)
            || first.iter().any(|first| first.user == record.user)
        {
            return Ok(None);
        }
        // The next page starts after the name that is shown.
        Ok(Some(if self.limit.is_some() {
            AccountEntry { user: listed.user.to_string(), ..entry }
        } else {
            entry
        }))
    }
}

impl AccountEntry {
    async fn named(context: &AdminContext, name: &str) -> Result<Self, AdminError> {
        // Another node may just have moved the account. While the volume fails, this node's copy must do.
        if context.running.balances {
            let _ = context.running.services.lifecycle.refresh_catalog().await;
        }

        let record = context.find_user(name).await?;
        let found = context.running.services.auth.lookup(record.user.as_str()).await;
        let has_user = found.ok().map(|found| found.is_some_and(|found| found.account == record.account));
        let entry = Self::of(&context.running, &record, has_user, Effort::Volume).await;

        // The witness of an account's first commit reaches the other nodes later than the catalog does.
        let is_stored =
            context.running.services.directory.catalog.read().is_stored(account_id(&record.account));
        Ok(Self { used: entry.used || is_stored, ..entry })
    }

    async fn of(running: &NodeContext, record: &UserRecord, has_user: Option<bool>, effort: Effort) -> Self {
        let id = account_id(&record.account);
        let (bucket, subkey) = crate::accounts::witness::key(id);
        Self {
            user: record.user.to_string(),
            account: id.to_string(),
            home: running.services.homes.home(record).ok().map(|home| home.display().to_string()),
            used: running.locking.known_witness(bucket, &subkey).is_some(),
            has_user,
            places: places_of(running, record, effort).await,
        }
    }
}

/// Where an account's places are looked for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effort {
    /// A long list looks at a home only if a setting or a rename gives reason to.
    Catalog,
    Volume,
}

async fn places_of(running: &NodeContext, record: &UserRecord, effort: Effort) -> Option<Vec<AccountPlace>> {
    let directory = Arc::clone(&running.services.directory);
    let entry = directory.catalog.read().entry(&record.account);
    let places = match directory.known_places(&entry).filter(|_| effort == Effort::Catalog) {
        Some(places) => places,
        None => {
            let load = directory.load_of(&entry);
            let read = running
                .services
                .threads
                .run(Whose::Account(&load), IoClass::Site, move || directory.places(&entry));
            read.await.ok()?.ok()?
        }
    };

    let describe =
        |Place { kind, path }| AccountPlace { kind: kind.name(), path: path.display().to_string() };
    Some(places.into_iter().map(describe).collect())
}

/// Refuses a standby and an alias.
pub(super) fn check_changeable(
    context: &AdminContext,
    TargetUser { name, record }: &TargetUser,
) -> Result<(), AdminError> {
    let services = &context.running.services;
    if let Some(why) = services.standby.reason() {
        return Err(AdminError::try_again(why));
    }

    if services.auth.name(name).as_ref() != Some(&record.user)
        && *name != account_id(&record.account).to_string()
    {
        let user = &record.user;
        return Err(AdminError::new(
            ErrorKind::Data,
            format!("{name} is another name of {user}. To change that account, name {user}"),
        ));
    }
    Ok(())
}
