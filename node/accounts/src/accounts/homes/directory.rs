//! This node's access to the account catalog, for the user databases and the accounts.
//!
//! The catalog is in memory, so that a lookup does not wait for the volume. In a multi-node site, each node reads
//! the others' changes every [`REFRESH`], and before it creates an account.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use auth::passdb::{AccountStorage, FindEntry, PassdbEntry};
use auth::{Unavailable, UserName, UserRecord};
use catalog::{Catalog, Entry, Placement, home_copy};
use config::{Config, MailLocation};
use model::AccountId;
use model::user::account_id;
use nfs_compat::{Fs, IdentityFs};
use parking_lot::Mutex;
use store::paths::Home;

use super::loads::HomeLoads;
use super::old_notes::OldNotes;
use super::owners::{FileOwners, Owner};
use super::resolve::{KEPT_HOMES, Resolver};
use super::{AccountLocation, Homes};
use crate::accounts::error::AccountError;
use crate::accounts::quota::ledger::UsageLedger;
use crate::accounts::share_index::ShareIndex;
use crate::volume::site_volumes::SiteVolumes;

pub const REFRESH: Duration = Duration::from_secs(3);

/// Stands for the account that a forged journal names. No name has this id.
pub const NO_ACCOUNT: AccountId = AccountId::from_bytes([0; 16]);

pub struct AccountDirectory {
    /// For the site's own files. A home needs [`Self::fs_in`].
    pub fs: Arc<dyn Fs>,
    pub owners: Arc<FileOwners>,
    /// Change it with [`Self::commit`].
    pub catalog: Catalog,
    pub shares: ShareIndex,
    pub usage: Arc<UsageLedger>,
    pub loads: HomeLoads,
    /// `mail.alternative`.
    pub alternative: Option<PathBuf>,
    /// Whether `backup.to` is set. Otherwise only a deleted account can be waiting for its mail.
    pub(crate) has_backups: bool,
    pub(super) homes: Homes,
    pub(super) location: Option<MailLocation>,
    pub volumes: Arc<SiteVolumes>,
    /// `mail.root` without `..` and symbolic links.
    pub(super) real_root: PathBuf,
    /// Has the [claims](super::claims).
    pub(super) claims: PathBuf,
    /// See [`Self::unused_copies`].
    pub(super) unused_copies: Mutex<BTreeMap<UserName, PathBuf>>,
    old_notes: OldNotes,
}

impl AccountDirectory {
    /// Loads the catalog from the mail volume. Blocking.
    pub fn open(config: &Config, fs: Arc<dyn Fs>, volumes: Arc<SiteVolumes>) -> nfs_compat::Result<Self> {
        let root = &config.mail.root;
        let catalog = Catalog::open(Arc::clone(&fs), store::paths::catalog(root))?;
        let old_notes = OldNotes::import(Arc::clone(&fs), root, &catalog)?;

        Ok(Self {
            catalog,
            shares: ShareIndex::open(Arc::clone(&fs), root)?,
            usage: Arc::new(UsageLedger::open(Arc::clone(&fs), root)?),
            loads: HomeLoads::default(),
            alternative: config.mail.alternative_volume().cloned(),
            has_backups: config.backup.to.is_some(),
            homes: Homes::new(root.clone(), config.mail.account_dir.clone()),
            location: config.mail.location.clone(),
            owners: FileOwners::new(config, Arc::clone(&fs)),
            volumes,
            real_root: std::fs::canonicalize(root).unwrap_or_else(|_| root.clone()),
            claims: store::paths::claims(root),
            unused_copies: Mutex::default(),
            old_notes,
            fs,
        })
    }

    /// Reads the changes of the other nodes. Blocking.
    pub fn refresh(&self) -> nfs_compat::Result<()> {
        self.catalog.refresh()
    }

    /// Adds everything that this site knows of the account. Blocking.
    pub fn complete(&self, mut entry: Entry) -> nfs_compat::Result<Entry> {
        entry.merge(self.catalog.read().entry(&entry.record.key));
        self.old_notes.add_deletion(&mut entry)?;
        Ok(entry)
    }

    /// Durably merges entries into the catalog. Blocking.
    pub fn commit(&self, entries: Vec<Entry>) -> nfs_compat::Result<()> {
        let entries = entries.into_iter().map(|entry| self.complete(entry)).collect::<Result<Vec<_>, _>>()?;
        self.catalog.write(entries)
    }

    /// Merges an entry that is durable elsewhere, even if the volume cannot be written. Returns the result. Blocking.
    pub fn recover(&self, entry: Entry) -> nfs_compat::Result<Entry> {
        let entry = self.complete(entry)?;
        match self.commit(vec![entry.clone()]) {
            Err(error) if error.is_unwritable() => self.catalog.include(vec![entry.clone()]),
            committed => committed?,
        }
        Ok(entry)
    }

    /// Describes an account that `user` has in `home`, with the version of its current placement.
    pub fn placement(
        &self,
        entry: &Entry,
        user: Option<UserName>,
        home: &Home,
        mail: Option<String>,
    ) -> Placement {
        let store =
            home.configured_store().map(|store| store.root.strip_prefix(home.home()).unwrap_or(&store.root));
        Placement {
            generation: entry.applied,
            version: entry.stored().map_or(0, |stored| stored.version),
            named_at_us: entry.stored().map_or(entry.record.named_at_us(), |stored| stored.named_at_us),
            alias: user.filter(|user| user != entry.record.name()),
            home: self.relative(home.home()),
            is_default_home: entry
                .stored()
                .is_some_and(|stored| stored.is_default_home && stored.home == self.relative(home.home())),
            store: store.map(Path::to_owned),
            mail,
        }
    }

    /// Records the next version of a placement, in the home and then in the catalog. Only for the owner. Blocking.
    pub fn place(&self, mut entry: Entry, mut placement: Placement) -> Result<(), AccountError> {
        let home = self.absolute(&placement.home);
        // The witness must never fall, so no account leaves a home for one with less of its journal.
        if let Some(recorded) = self.other_home(&entry, &home)
            && let Ok(end @ Some(_)) = self.journal_end(&entry, &recorded)
            && self.journal_end(&entry, &home)? < end
        {
            return Err(AccountError::StoredElsewhere { recorded, wanted: home });
        }

        placement.version += 1;
        entry.placement = Some(placement);

        if !home_copy::write(&*self.owners.fs_of(entry.record.id()), &home, &entry)? {
            return Err(AccountError::HomeTaken { home });
        }
        Ok(self.commit(vec![entry])?)
    }

    /// Brings the home's copy up to date, if it has one. Only for the owner. Blocking.
    pub fn update_copy(&self, entry: &Entry, home: &Path) -> nfs_compat::Result<()> {
        let fs = self.owners.fs_of(entry.record.id());
        let copy = home_copy::read(&*fs, home)?;
        if copy.is_some_and(|copy| copy.applied == entry.applied && copy.record != entry.record) {
            home_copy::write(&*fs, home, entry)?;
        }
        Ok(())
    }

    /// Fails if a rename has given the user another account than `key`.
    pub fn check_name(&self, user: &str, key: &UserName) -> Result<(), AccountError> {
        let renamed = UserName::parse(user, None).ok().and_then(|user| self.renamed(&user));
        if renamed.is_some_and(|renamed| renamed != *key) {
            return Err(AccountError::Renamed);
        }
        Ok(())
    }

    /// The account's user and location, as far as the catalog has them.
    pub fn recorded_user(&self, entry: &Entry) -> UserRecord {
        UserRecord {
            app_password: None,
            user: entry.user().clone(),
            account: entry.record.key.clone(),
            home: entry.stored().map(|placement| self.homes.field_for(&self.absolute(&placement.home))),
            mail: entry.stored().and_then(|placement| placement.mail.clone()),
            extra: Default::default(),
        }
    }

    /// The accounts that were last seen in a home.
    pub fn in_home(&self, home: &Path) -> Vec<Entry> {
        self.catalog.read().in_home(&self.relative(home))
    }

    /// The account whose journal is in a home. Blocking.
    pub fn journal_in(&self, home: &Path) -> Result<Option<AccountId>, journal::ReadError> {
        let owner = self.owner_of(home)?;
        let fs = IdentityFs::wrap(Arc::clone(&self.fs), owner.clone());
        let Some(account) = journal::account_of(&*fs, &Home::journal_in(home))? else { return Ok(None) };

        let uid = |owner: Owner| owner.map(|identity| identity.uid);
        let is_credible = uid(self.owners.of_account(account)?) == uid(owner);
        Ok(Some(if is_credible { account } else { NO_ACCOUNT }))
    }

    /// The home's copy of its catalog entry, unless a user could have written it. Blocking.
    pub fn copy_in(&self, home: &Path) -> nfs_compat::Result<Option<Entry>> {
        if self.owners.is_per_user() { Ok(None) } else { home_copy::read(&*self.fs, home) }
    }

    /// The file system for a home, or for a path below one. Blocking.
    pub fn fs_in(&self, home: &Path) -> nfs_compat::Result<Arc<dyn Fs>> {
        Ok(IdentityFs::wrap(Arc::clone(&self.fs), self.owner_of(home)?))
    }

    fn owner_of(&self, path: &Path) -> nfs_compat::Result<Owner> {
        if !self.owners.is_per_user() {
            return Ok(None);
        }

        for home in path.ancestors() {
            if let Some(owner) = self.owners.of_named_home(home) {
                return Ok(owner);
            }
            if let Some(entry) = self.in_home(home).first() {
                return self.owners.of_account(entry.record.id());
            }
        }
        Ok(None)
    }

    /// Notes the uid in an entry of the user database. Blocking.
    pub(super) fn learn_owner(&self, entry: &PassdbEntry) -> Result<(), Unavailable> {
        if !self.owners.is_per_user() || self.stays_with_node(entry) {
            return Ok(());
        }

        let Some(home) = self.presumed_home(entry) else { return Ok(()) };
        let learned = self.owners.learn(account_id(&entry.account), home, &entry.extra);
        learned
            .map_err(|why| Unavailable(format!("the database entry of {} is unusable: {why:#}", entry.user)))
    }

    /// Whether the node created the account below the mail root before its user had a home and a uid. Blocking.
    fn stays_with_node(&self, entry: &PassdbEntry) -> bool {
        let known = self.catalog.read().entry(&entry.account);
        let Some(placement) = known.stored() else { return false };
        let is_nodes_choice = placement.is_default_home || placement.home.starts_with(KEPT_HOMES);
        if !is_nodes_choice || entry.home.is_none() {
            return false;
        }

        let account = known.record.id();
        let has_no_uid = self.owners.of_account(account).is_ok_and(|owner| owner.is_none());
        has_no_uid
            && self.journal_in(&self.absolute(&placement.home)).is_ok_and(|found| found == Some(account))
    }

    /// A path as the catalog stores it. The user database may reach `mail.root` by its real path.
    pub fn relative(&self, path: &Path) -> PathBuf {
        let below = path.strip_prefix(self.homes.root()).or_else(|_| path.strip_prefix(&self.real_root));
        below.unwrap_or(path).to_owned()
    }

    pub fn root(&self) -> &Path {
        self.homes.root()
    }

    pub fn absolute(&self, path: &Path) -> PathBuf {
        self.homes.root().join(path)
    }
}

impl AccountStorage for AccountDirectory {
    fn renamed(&self, user: &UserName) -> Option<UserName> {
        self.catalog.read().renamed(user).cloned()
    }

    fn rename_version(&self) -> u64 {
        self.catalog.read().names_version()
    }

    fn resolve(&self, entry: PassdbEntry, find: FindEntry<'_>) -> Result<PassdbEntry, Unavailable> {
        self.learn_owner(&entry)?;
        let resolved = self.with_implied_home(Resolver { directory: self, find }.resolve(entry)?);
        self.learn_owner(&resolved)?;
        Ok(resolved)
    }

    fn departed(&self, user: &UserName, find: FindEntry<'_>) -> Result<PassdbEntry, Unavailable> {
        Ok(self.with_implied_home(Resolver { directory: self, find }.departed(user)?))
    }

    fn storage_paths(&self, entry: &PassdbEntry) -> Option<(PathBuf, Option<PathBuf>)> {
        let home = self.presumed_home(entry)?;
        let location = AccountLocation { home, mail: entry.mail.clone(), ..AccountLocation::default() };
        let root = location
            .configured_store(self.location.as_ref(), entry.user.as_str())
            .ok()?
            .map(|configured| configured.root);
        // An explicit default Maildir is equivalent to no location.
        let root = root.filter(|root| *root != location.home && *root != location.home.join("Maildir"));
        Some((self.relative(&location.home), root.map(|root| self.relative(&root))))
    }

    fn follow_returned_name(&self, entry: PassdbEntry) -> Result<PassdbEntry, Unavailable> {
        if entry.returned.is_some() {
            self.learn_owner(&entry)?;
        }
        Ok(self.at_returned_name(&entry)?.unwrap_or(entry))
    }

    fn is_reserved(&self, name: &UserName) -> bool {
        if !name.local().contains('~') {
            return false;
        }
        let table = self.catalog.read();
        let is_successor_key = table.renamed(name).is_none() && table.entry(name).record.name() != name;
        is_successor_key || model::user::original_name(name.as_str()) != name.as_str()
    }

    fn has_account(&self, user: &UserName) -> bool {
        self.catalog.read().named(user).record.exists()
    }

    fn is_stored_apart(&self, entry: &PassdbEntry) -> bool {
        let own = self.catalog.read().entry(&entry.account);
        self.presumed_home(entry).is_some_and(|home| self.has_home_apart(&own, &home))
    }

    fn has_own_store(&self, entry: &PassdbEntry, other: &PassdbEntry) -> Result<bool, Unavailable> {
        self.has_store_apart(entry, other)
    }

    fn accented_users(&self, plain: &UserName) -> Vec<UserName> {
        self.catalog.read().accented_users(plain)
    }

    fn journal_owner(&self, sharers: &[PassdbEntry]) -> Result<Option<usize>, Unavailable> {
        sharers.iter().try_for_each(|entry| self.learn_owner(entry))?;
        let Some((home, _)) = sharers.first().and_then(|entry| self.storage_paths(entry)) else {
            return Ok(None);
        };
        self.check_volume(&self.absolute(&home))?;
        let account = self.journal_in(&self.absolute(&home));
        let account = account.map_err(|error| Unavailable(error.to_string()))?;

        // The account may not have moved to this home yet.
        let is_meant = |id| account.map_or_else(|| self.catalog.read().is_stored(id), |found| found == id);
        Ok(sharers.iter().position(|entry| is_meant(account_id(&entry.account))))
    }
}
