//! User information stored on the mail volume: the account of each renamed user, and which user's journal is
//! in a shared home.
//!
//! Each renamed user has a file in `ROOT/.roost/renamed` with two lines: the user name and the account name.
//! Every node keeps all of them in memory, so that a lookup does not wait for the volume. In a multi-node
//! site, each node reloads them every [`REFRESH`] and before it creates an account.
//!
//! If a user database cannot list its users, `ROOT/.roost/users` has a file for each account that was opened,
//! with the user's name. Replication and `-A` find the accounts there.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use auth::passdb::{AccountStorage, PassdbEntry};
use auth::{Unavailable, UserName};
use config::{Config, MailLocation};
use model::AccountId;
use model::user::account_id;
use nfs_compat::{Fs, Metadata};
use parking_lot::{Mutex, RwLock};
use store::paths::Home;
use store::volume_io::SUSPENDED;
use tokio::sync::watch;

use crate::accounts::homes::notes::{list_notes, read_note, write_note};
use crate::accounts::homes::{AccountLocation, Homes};
use crate::volume::io_pool::IoPool;
use crate::volume::monitor::VolumeMonitor;

pub const REFRESH: Duration = Duration::from_secs(3);

pub struct AccountDirectory {
    pub fs: Arc<dyn Fs>,
    homes: Homes,
    /// `mail.root` without `..` and symbolic links.
    real_root: PathBuf,
    location: Option<MailLocation>,
    /// `mail.alternative`.
    pub alternative: Option<PathBuf>,
    monitor: Arc<VolumeMonitor>,
    renamed: RwLock<HashMap<UserName, UserName>>,
    renames: AtomicU64,
    is_recording: AtomicBool,
    /// Metadata of the `renamed` directory at the last reload. The lock is held during a reload or an update.
    seen: Mutex<Option<Metadata>>,
    /// Counts the deletions at this node.
    pub deletions: AtomicU64,
}

impl AccountDirectory {
    /// Loads the renames from the mail volume. Blocking.
    pub fn open(config: &Config, fs: Arc<dyn Fs>, monitor: Arc<VolumeMonitor>) -> nfs_compat::Result<Self> {
        let homes = Homes::new(config.mail.root.clone(), config.mail.account_dir.clone());
        let real_root = std::fs::canonicalize(homes.root()).unwrap_or_else(|_| homes.root().to_owned());
        let location = config.mail.location.clone();
        let alternative = config.mail.alternative_volume().cloned();

        let directory = Self {
            fs,
            homes,
            real_root,
            location,
            alternative,
            monitor,
            renamed: Default::default(),
            renames: Default::default(),
            seen: Default::default(),
            deletions: Default::default(),
            is_recording: Default::default(),
        };
        directory.refresh()?;
        Ok(directory)
    }

    /// Reads the renames again if another node has changed them. Blocking.
    pub fn refresh(&self) -> nfs_compat::Result<()> {
        let fs = &*self.fs;
        let path = store::paths::renamed(self.homes.root());
        let mut seen = self.seen.lock();
        fs.revalidate(&path)?;
        let now = match fs.fresh_dir_metadata(&path) {
            Err(error) if error.is_not_found() => return Ok(()),
            now => Some(now?),
        };
        if *seen == now {
            return Ok(());
        }

        let mut renamed = HashMap::new();
        for note in list_notes(fs, &path)? {
            let names: Vec<_> =
                read_note(fs, &note)?.iter().filter_map(|name| UserName::parse(name, None).ok()).collect();
            let corrupt =
                || std::io::Error::other("it must have two lines, the user's name and the account's name");
            let [user, account] =
                names.try_into().map_err(|_| nfs_compat::Error::new("read", &note, corrupt()))?;
            renamed.insert(user, account);
        }

        *self.renamed.write() = renamed;
        self.renames.fetch_add(1, Ordering::AcqRel);
        *seen = now;
        Ok(())
    }

    /// Turns [`Self::record_user`] on or off.
    pub fn set_recording(&self, is_on: bool) {
        self.is_recording.store(is_on, Ordering::Release);
    }

    /// Durably records an account's user. The owner calls this before it changes the account. Blocking.
    pub(in crate::accounts) fn record_user(&self, account: AccountId, user: &str) -> nfs_compat::Result<()> {
        if !self.is_recording.load(Ordering::Acquire) {
            return Ok(());
        }
        let directory = store::paths::recorded_users(self.homes.root());
        let name = account.to_string();
        if read_note(&*self.fs, &directory.join(&name))? == [user] {
            return Ok(());
        }
        write_note(&*self.fs, &directory, &name, &[user])
    }

    /// The directory that holds the deletion records.
    pub fn deleted(&self) -> PathBuf {
        store::paths::deleted(self.homes.root())
    }

    /// Durably maps each user to an account, in the given order. Blocking.
    pub(crate) fn assign(&self, accounts: &[(UserName, UserName)]) -> nfs_compat::Result<()> {
        let path = store::paths::renamed(self.homes.root());
        let mut seen = self.seen.lock();
        for (user, account) in accounts {
            write_note(&*self.fs, &path, &account_id(user).to_string(), &[user.as_str(), account.as_str()])?;
        }
        *seen = None;
        drop(seen);
        self.refresh()
    }
}

impl AccountStorage for AccountDirectory {
    fn renamed(&self, user: &UserName) -> Option<UserName> {
        self.renamed.read().get(user).cloned()
    }

    fn rename_version(&self) -> u64 {
        self.renames.load(Ordering::Acquire)
    }

    fn storage_paths(&self, entry: &PassdbEntry) -> Option<(PathBuf, Option<PathBuf>)> {
        let home = self.homes.home_of(&entry.user, &entry.account, entry.home.as_deref()).ok()?;
        let location = AccountLocation { home, mail: entry.mail.clone(), sieve: None };
        let root = location
            .configured_store(self.location.as_ref(), entry.user.as_str())
            .ok()?
            .map(|configured| configured.root);
        // An explicit default Maildir is equivalent to no location.
        let root = root.filter(|root| *root != location.home && *root != location.home.join("Maildir"));
        // The user database may reach `mail.root` by a different path than the configuration does.
        let real = |path: PathBuf| {
            path.strip_prefix(self.homes.root()).map(|rest| self.real_root.join(rest)).unwrap_or(path)
        };
        Some((real(location.home), root.map(real)))
    }

    fn recorded_users(&self) -> Result<Vec<UserName>, Unavailable> {
        if self.monitor.is_suspended() {
            return Err(Unavailable(SUSPENDED.to_owned()));
        }
        let read = || -> nfs_compat::Result<Vec<_>> {
            list_notes(&*self.fs, &store::paths::recorded_users(self.homes.root()))?
                .iter()
                .map(|note| read_note(&*self.fs, note))
                .collect()
        };
        let notes = read().map_err(|error| Unavailable(error.to_string()))?;
        Ok(notes.iter().flatten().filter_map(|name| UserName::parse(name, None).ok()).collect())
    }

    fn journal_owner(&self, sharers: &[PassdbEntry]) -> Result<Option<usize>, Unavailable> {
        let Some((home, _)) = sharers.first().and_then(|entry| self.storage_paths(entry)) else {
            return Ok(None);
        };
        if self.monitor.is_suspended() {
            return Err(Unavailable(SUSPENDED.to_owned()));
        }
        let account = journal::account_of(&*self.fs, &Home::journal_in(&home));
        let account = account.map_err(|error| Unavailable(error.to_string()))?;
        Ok(sharers.iter().position(|entry| Some(account_id(&entry.account)) == account))
    }
}

/// Polls for renames made by other nodes until shutdown.
pub async fn poll_renames(
    directory: Arc<AccountDirectory>,
    threads: Arc<IoPool>,
    mut ended: watch::Receiver<bool>,
) {
    while tokio::time::timeout(REFRESH, ended.wait_for(|ended| *ended)).await.is_err() {
        let directory = Arc::clone(&directory);
        let done = threads.run_for_site(move || directory.refresh().map_err(|error| error.to_string())).await;
        if let Err(why) = done.unwrap_or_else(|why| Err(why.to_string())) {
            tracing::debug!(why, "cannot read the list of renamed users");
        }
    }
}
