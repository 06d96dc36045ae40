//! Finds the [`AccountLoad`] of each account, also of one that is not open.
//!
//! Lookups, surveys and backups look into the homes of closed accounts. They use the same load as the account's owner, so
//! a home that hangs is noticed, named and refused whoever meets it first.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use catalog::Entry;
use model::AccountId;
use parking_lot::Mutex;

use super::directory::AccountDirectory;
use crate::budgets::load::{AccountLoad, BusyAccounts};
use crate::volume::account_fs::AccountFs;

/// An entry lasts for as long as its load is in use.
#[derive(Default)]
pub struct HomeLoads {
    known: Mutex<HashMap<AccountId, KnownLoad>>,
    busy: BusyAccounts,
}

struct KnownLoad {
    user: String,
    home: PathBuf,
    load: Weak<AccountLoad>,
}

pub struct HomeLoad {
    pub account: AccountId,
    pub user: String,
    pub home: PathBuf,
    pub load: Arc<AccountLoad>,
}

impl HomeLoads {
    pub fn of(&self, account: AccountId, user: &str, home: &Path) -> Arc<AccountLoad> {
        let mut all = self.known.lock();
        let load = all.get(&account).and_then(|known| known.load.upgrade());
        let load = load.unwrap_or_else(|| Arc::new(AccountLoad::listed_in(&self.busy, account)));
        let known = KnownLoad { user: user.to_owned(), home: home.to_owned(), load: Arc::downgrade(&load) };
        all.insert(account, known);
        load
    }

    pub fn all(&self) -> Vec<HomeLoad> {
        self.known.lock().iter().filter_map(|(account, known)| known.upgrade(*account)).collect()
    }

    /// Lists the loads with a pending file call, and forgets those that are no longer in use.
    pub fn busy(&self) -> Vec<HomeLoad> {
        let mut all = self.known.lock();
        let listed = std::mem::take(&mut *self.busy.lock());

        let mut busy = Vec::new();
        for account in listed {
            match all.get(&account).and_then(|known| known.upgrade(account)) {
                Some(found) => busy.extend(found.load.relist().then_some(found)),
                None => drop(all.remove(&account)),
            }
        }
        busy
    }
}

impl KnownLoad {
    fn upgrade(&self, account: AccountId) -> Option<HomeLoad> {
        Some(HomeLoad {
            account,
            load: self.load.upgrade()?,
            user: self.user.clone(),
            home: self.home.clone(),
        })
    }
}

impl AccountDirectory {
    pub fn account_fs(&self, account: AccountId, user: &str, home: &Path) -> AccountFs {
        AccountFs {
            fs: self.owners.fs_of(account),
            load: self.loads.of(account, user, home),
            home: home.to_owned(),
        }
    }

    /// The load for work in the home that the catalog has for the account.
    pub fn load_of(&self, entry: &Entry) -> Arc<AccountLoad> {
        let recorded = entry.stored().map(|placement| self.absolute(&placement.home));
        let home = recorded.or_else(|| self.default_home(&entry.record.key)).unwrap_or_default();
        self.loads.of(entry.record.id(), entry.user().as_str(), &home)
    }
}
