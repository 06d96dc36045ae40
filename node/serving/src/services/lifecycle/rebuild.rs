//! Finds the accounts that have a witness but no place in the catalog: after an upgrade, after the catalog was
//! lost or damaged.
//!
//! Invariant: this only adds entries. It neither writes to a home nor opens an account.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use auth::{UserName, UserRecord};
use catalog::{Creation, Entry};
use locking::Locking;
use model::AccountId;
use model::user::account_id;
use store::paths::Home;

use super::Lifecycle;
use crate::accounts::error::AccountError;
use crate::accounts::homes::directory::AccountDirectory;
use crate::accounts::homes::{journal_scan, old_notes};
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

/// The least time between two looks at all witnesses.
const INTERVAL: Duration = Duration::from_secs(30);
/// The number of homes whose entries share one write.
const BATCH: usize = 1000;
/// How long a new account waits for the first search.
const SEARCH_WAIT: Duration = Duration::from_secs(10);

/// What the catalog knows of an account that has no placement.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Known {
    Nothing,
    Record,
}

pub(super) struct CatalogSearch {
    locking: Locking,
    compared_at: Option<Instant>,
    /// A search is repeated only if there is something new to look for.
    not_found: HashMap<AccountId, Known>,
    is_damaged: bool,
    /// Why the last search has failed.
    failure: Option<String>,
}

impl CatalogSearch {
    pub(super) fn new(locking: Locking) -> Self {
        Self { locking, compared_at: None, not_found: HashMap::new(), is_damaged: false, failure: None }
    }

    /// Whether a search must not wait for the walk's next round.
    pub(super) fn is_urgent(&mut self, lifecycle: &Lifecycle) -> bool {
        self.is_damaged |= lifecycle.directory.catalog.take_damage();
        self.is_damaged || self.failure.is_some()
    }

    /// Searches the homes if the catalog is damaged or lacks accounts. Does nothing within [`INTERVAL`] of the last time.
    pub(super) async fn compare_witnesses(&mut self, lifecycle: &Lifecycle) {
        if self.compared_at.is_some_and(|at| at.elapsed() < INTERVAL) {
            return;
        }

        self.is_damaged |= lifecycle.directory.catalog.take_damage();
        self.failure = None;
        let wanted = unplaced(lifecycle, &self.locking);
        if self.is_damaged || wanted.iter().any(|(id, known)| self.not_found.get(id) != Some(known)) {
            match search(lifecycle, &self.locking, self.is_damaged).await {
                Ok(()) => {
                    self.not_found = wanted;
                    self.is_damaged = false;
                }
                Err(error) => self.failure = Some(format!("{error:#}")),
            }
        }

        self.compared_at = Some(time::now());
        lifecycle.state.is_searched.send_replace(true);
    }

    /// Fails until a search has succeeded.
    pub(super) fn outcome(&self) -> Result<()> {
        match &self.failure {
            Some(why) => bail!("the account catalog cannot be completed: {why}"),
            None => Ok(()),
        }
    }
}

impl Lifecycle {
    /// Waits for the first search, before which the catalog may lack accounts.
    pub async fn searched_homes(&self) {
        let _ = self.state.is_searched.subscribe().wait_for(|is_searched| *is_searched).await;
    }

    /// An unknown name may belong to a renamed account that the search has yet to find.
    pub(in crate::services) async fn wait_for_search(&self, id: AccountId) -> Result<(), AccountError> {
        if *self.state.is_searched.borrow() || self.registry.has_witness(id).await? {
            return Ok(());
        }

        let mut searched = self.state.is_searched.subscribe();
        let waited = tokio::time::timeout(SEARCH_WAIT, searched.wait_for(|is_searched| *is_searched)).await;
        waited.map(drop).map_err(|_| AccountError::Rebuilding)
    }
}

fn unplaced(lifecycle: &Lifecycle, locking: &Locking) -> HashMap<AccountId, Known> {
    let mut accounts = HashMap::new();
    for id in locking.known_subkeys().into_iter().map(AccountId::from_bytes) {
        let table = lifecycle.directory.catalog.read();
        if !table.is_stored(id) {
            accounts.insert(id, if table.get(id).is_some() { Known::Record } else { Known::Nothing });
        }
    }
    accounts
}

async fn search(lifecycle: &Lifecycle, locking: &Locking, is_damaged: bool) -> Result<()> {
    lifecycle.refresh_catalog().await?;
    let wanted = unplaced(lifecycle, locking);
    if wanted.is_empty() && !is_damaged {
        return Ok(());
    }

    let directory = Arc::clone(&lifecycle.directory);
    let root = lifecycle.homes.root().to_owned();
    let read = move || old_notes::recorded_users(&*directory.fs, &root);
    let mut names = lifecycle.threads.run(Whose::Node, IoClass::Site, read).await??;
    names.extend(
        wanted.keys().filter_map(|id| Some(lifecycle.directory.catalog.read().get(*id)?.user().clone())),
    );

    // Without a listing, the tree still has most homes.
    let listed = lifecycle.auth.users().await;
    let is_unplaced =
        |key: &UserName| is_damaged || !lifecycle.directory.catalog.read().is_stored(account_id(key));
    names.extend(listed.iter().flatten().filter(|one| is_unplaced(&one.account)).map(|one| one.user.clone()));
    for batch in names.chunks(BATCH) {
        search_users(lifecycle, batch).await?;
    }

    let left = unplaced(lifecycle, locking);
    // A user who owns a directory could put any journal into it.
    if (is_damaged || !left.is_empty()) && !lifecycle.directory.owners.is_per_user() {
        let directory = Arc::clone(&lifecycle.directory);
        let root = lifecycle.homes.root().to_owned();
        lifecycle
            .threads
            .run(Whose::Node, IoClass::Site, move || search_tree(&directory, &root, names, &left, is_damaged))
            .await??;
    }

    let missing = unplaced(lifecycle, locking).len();
    tracing::info!(searched = wanted.len(), missing, "the account catalog was completed from the homes");
    if missing > 0 {
        lifecycle.auth.check_readable().await?;
    }
    Ok(())
}

async fn search_users(lifecycle: &Lifecycle, names: &[UserName]) -> Result<()> {
    let mut users = Vec::new();
    for name in names {
        // One broken entry must not hide the others.
        if let Ok(Some(user)) = lifecycle.auth.lookup(name.as_str()).await
            && let Ok(home) = lifecycle.homes.home(&user)
        {
            users.push((home, user));
        }
    }

    let directory = Arc::clone(&lifecycle.directory);
    let read = move || {
        let found = users.iter().filter_map(|(home, user)| {
            identify(&directory, home, Some(user), &|id| {
                (account_id(&user.account) == id).then(|| user.account.clone())
            })
        });
        directory.commit(found.collect())
    };
    Ok(lifecycle.threads.run(Whose::Node, IoClass::Site, read).await??)
}

/// Blocking.
fn search_tree(
    directory: &AccountDirectory,
    root: &Path,
    names: Vec<UserName>,
    wanted: &HashMap<AccountId, Known>,
    is_damaged: bool,
) -> Result<()> {
    let keys: HashMap<_, _> = names.into_iter().map(|name| (account_id(&name), name)).collect();
    let mut found = Vec::new();
    let scanned = journal_scan::for_each_readable(&*directory.fs, root, &mut |home, _| {
        let key = |id| keys.get(&id).cloned().or_else(|| name_in_path(home, id));
        // A copy of a home must not overrule an entry that is intact.
        if let Some(entry) = identify(directory, home, None, &key)
            && (is_damaged || !directory.catalog.read().is_stored(entry.record.id()))
            && !is_backup(directory, &entry, home, wanted)
        {
            found.push(entry);
        }
        if found.len() == BATCH {
            directory.commit(std::mem::take(&mut found))?;
        }
        Ok(())
    });

    directory.commit(found)?;
    scanned
}

/// Whether a journal that has no copy of its entry is probably not the one in use. Blocking.
fn is_backup(
    directory: &AccountDirectory,
    entry: &Entry,
    home: &Path,
    wanted: &HashMap<AccountId, Known>,
) -> bool {
    if entry.stored().is_some_and(|placement| placement.version > 0) {
        return false;
    }

    let id = entry.record.id();
    let default = directory.default_home(&entry.record.key).filter(|default| default != home);
    !wanted.contains_key(&id)
        || default.is_some_and(|default| directory.journal_in(&default).is_ok_and(|found| found == Some(id)))
}

/// An id is a hash of the key, so a match is certain.
fn name_in_path(home: &Path, id: AccountId) -> Option<UserName> {
    let parts: Vec<&str> = home.iter().filter_map(|part| part.to_str()).collect();
    let domains = || parts.iter().copied().map(Some).chain([None]);
    let mut names =
        parts.iter().flat_map(|local| domains().filter_map(|domain| UserName::parse(local, domain).ok()));
    names.find(|name| account_id(name) == id)
}

/// The entry of the account in a home, if it can be read and its key is known. Blocking.
fn identify(
    directory: &AccountDirectory,
    home: &Path,
    user: Option<&UserRecord>,
    key_of: &dyn Fn(AccountId) -> Option<UserName>,
) -> Option<Entry> {
    if let Some(copy) = directory.copy_in(home).ok()? {
        return Some(copy);
    }

    let id = directory.journal_in(home).ok()??;
    let known = directory.catalog.read().get(id).map(|entry| entry.record.key);
    let key = known.or_else(|| key_of(id))?;
    let mut entry = directory.complete(catalog::AccountRecord::new(key).into()).ok()?;
    // Look again, because the entry may now be that of the generation after the one that was seen.
    if entry.stored().is_some() || (entry.applied > 0 && directory.journal_in(home).ok()? != Some(id)) {
        return None;
    }

    let user = user.filter(|user| user.account == entry.record.key);
    let home = Home::recognise(&*directory.fs_in(home).ok()?, home).ok()?;
    let mail = user.and_then(|user| user.mail.clone());
    entry.placement = Some(directory.placement(&entry, user.map(|user| user.user.clone()), &home, mail));
    entry.record.created = Some(Creation { generation: entry.applied, at_us: 0 });
    Some(entry)
}
