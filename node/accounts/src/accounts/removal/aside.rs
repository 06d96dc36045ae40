//! Keeps the files that deletions have set aside in `ROOT/.roost/aside`, and destroys them later. All functions block.
//!
//! Invariants:
//! - What could not be read waits for an operator. Anything else carries its expiry, so no node's settings
//!   end it sooner.
//! - Nothing is destroyed while the name is under a legal hold, or while its account is being brought back.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use backup::AccountKey;
use catalog::{AccountRecord, coding};
use nfs_compat::{Error, Fs, IdentityFs, Result, publish};
use replication::AUDIT;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::moved_files::Bin;
use super::plan::delete_objects;
use crate::accounts::RegistryContext;
use crate::accounts::homes::directory::{AccountDirectory, NO_ACCOUNT};
use crate::accounts::homes::files::names;
use crate::accounts::homes::owners::{Owner, read_owner};
use crate::accounts::homes::storage::SiteStorage;
use crate::time;
use crate::volume::tree_copy::{self, TreeSize};

/// Begins the name of a directory that expires.
const EXPIRING: &str = "removed-";
/// Ends the name of a directory from which the account can be brought back.
const ACCOUNT: &str = ".account";
/// Ends the name of a note that has the path of a directory on another volume.
const ELSEWHERE: &str = ".elsewhere";
/// Ends the name of a note that says from which directory some files were taken.
const ORIGIN: &str = ".origin";
/// In a directory on another volume, the files lie one level down, so that no store takes it for a folder.
const FILES: &str = "files";
/// The note with the uid of such directories, unless that is the node's.
pub(super) const OWNER: &str = "owner";
/// The note with the end of the period, in UNIX microseconds.
const EXPIRY: &str = "expiry";
/// The period of an account that an earlier release has kept, on a node without `mail.keep_deleted`.
const UNKNOWN_PERIOD: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RemainsKind {
    Unreadable,
    /// Of a missing home, a hand-back or a merge. They are kept for `mail.hold`.
    Removed,
    /// A whole account, which is kept for `mail.keep_deleted`.
    Account,
}

/// What is kept of one account.
#[derive(Clone)]
pub struct Remains {
    pub directory: PathBuf,
    pub kind: RemainsKind,
    /// `None` for a directory that Roost has not named.
    pub account: Option<AccountKey>,
}

impl AccountDirectory {
    /// What is kept of the record's deleted generations and has a period, starting with the last.
    pub fn remains_of(&self, record: &AccountRecord) -> Result<Vec<Remains>> {
        let mut generations: Vec<_> = record.deletions.iter().map(|deletion| deletion.of).collect();
        generations.sort_unstable();
        generations.dedup();

        let mut found = Vec::new();
        for generation in generations.into_iter().rev() {
            for kind in [RemainsKind::Account, RemainsKind::Removed] {
                let remains = Remains::new(self.root(), AccountKey { id: record.id(), generation }, kind);
                self.fs.revalidate(&remains.directory)?;
                if self.fs.exists(&remains.directory)? {
                    found.push(remains);
                }
            }
        }
        Ok(found)
    }
}

impl Remains {
    pub(super) fn new(root: &Path, account: AccountKey, kind: RemainsKind) -> Self {
        let name = match kind {
            RemainsKind::Unreadable => account.to_string(),
            RemainsKind::Removed => format!("{EXPIRING}{account}"),
            RemainsKind::Account => format!("{EXPIRING}{account}{ACCOUNT}"),
        };
        Self { directory: store::paths::aside(root).join(name), kind, account: Some(account) }
    }

    pub fn list(fs: &dyn Fs, root: &Path) -> Result<Vec<Self>> {
        let aside = store::paths::aside(root);
        fs.revalidate(&aside)?;
        let mut names = names(fs, &aside)?;
        names.retain(|name| !name.starts_with('.'));
        names.sort();

        let describe = |name: String| {
            let (kind, label) =
                match name.strip_prefix(EXPIRING).map(|rest| (rest, rest.strip_suffix(ACCOUNT))) {
                    Some((_, Some(label))) => (RemainsKind::Account, label),
                    Some((label, None)) => (RemainsKind::Removed, label),
                    None => (RemainsKind::Unreadable, name.as_str()),
                };
            Self { kind, account: AccountKey::parse(label), directory: aside.join(&name) }
        };
        Ok(names.into_iter().map(describe).collect())
    }

    /// Takes a directory of files under this name. Returns its new path, if it has to stay on its volume.
    pub(super) fn take(
        &self,
        site_fs: &dyn Fs,
        owner_fs: &dyn Fs,
        bin: &Path,
        name: &str,
    ) -> Result<Option<PathBuf>> {
        let origin = bin.parent().unwrap_or(bin);
        self.write(site_fs, &format!("{name}{ORIGIN}"), origin)?;
        if owner_fs.rename(bin, &self.directory.join(name)).is_ok() {
            return Ok(None);
        }

        // The bin is on another volume, or has another owner.
        let place = origin.join(name);
        self.write(site_fs, &format!("{name}{ELSEWHERE}"), &place)?;
        owner_fs.create_dir(&place)?;
        owner_fs.rename(bin, &place.join(FILES))?;
        owner_fs.sync_dir(&place)?;
        Ok(Some(place))
    }

    /// Where the files were, and where they are.
    pub(super) fn bins(&self, site_fs: &dyn Fs) -> Result<Vec<Bin>> {
        let notes = names(site_fs, &self.directory)?;
        let mut bins = Vec::new();
        for name in notes.iter().filter_map(|note| note.strip_suffix(ORIGIN)) {
            let origin: PathBuf = self.read(site_fs, &format!("{name}{ORIGIN}"))?;
            let is_elsewhere = notes.contains(&format!("{name}{ELSEWHERE}"));
            let place = if is_elsewhere { origin.join(name).join(FILES) } else { self.directory.join(name) };
            bins.push(Bin { origin, place });
        }
        Ok(bins)
    }

    pub(super) fn write<T: Serialize + ?Sized>(&self, fs: &dyn Fs, name: &str, value: &T) -> Result<()> {
        let encoded = coding::encode(value).map_err(|error| Error::new("write", &self.directory, error))?;
        publish(fs, &self.directory, name, &encoded)
    }

    pub(super) fn read<T: DeserializeOwned>(&self, fs: &dyn Fs, name: &str) -> Result<T> {
        let path = self.directory.join(name);
        coding::decode(&fs.read(&path, u64::MAX)?)
            .map_err(|error| Error::new("read", &path, std::io::Error::other(error)))
    }

    pub(super) fn owner(&self, site_fs: &dyn Fs) -> Result<Owner> {
        read_owner(site_fs, &self.directory.join(OWNER))
    }

    pub(super) fn owner_fs(&self, site_fs: &Arc<dyn Fs>) -> Result<Arc<dyn Fs>> {
        Ok(IdentityFs::wrap(Arc::clone(site_fs), self.owner(&**site_fs)?))
    }

    /// The directories that have the files.
    pub fn places(&self, site_fs: &dyn Fs) -> Result<Vec<PathBuf>> {
        Ok(self.bins(site_fs)?.into_iter().map(|bin| bin.place).collect())
    }

    /// Objects are not counted.
    pub fn size(&self, site_fs: &Arc<dyn Fs>) -> Result<TreeSize> {
        let owner_fs = self.owner_fs(site_fs)?;
        let mut size = TreeSize::default();
        let mut linked = HashSet::new();
        for place in self.places(&**site_fs)? {
            tree_copy::walk(&*owner_fs, &place, &mut |_, found| {
                size.add(found, &mut linked);
                Ok(())
            })?;
        }
        Ok(size)
    }

    fn period(&self, periods: Periods) -> Option<Duration> {
        match self.kind {
            RemainsKind::Unreadable => None,
            RemainsKind::Removed => Some(periods.hold),
            RemainsKind::Account if periods.keep_deleted.is_zero() => Some(UNKNOWN_PERIOD),
            RemainsKind::Account => Some(periods.keep_deleted),
        }
    }

    /// Begins the period.
    pub(super) fn set_expiry(&self, fs: &dyn Fs, periods: Periods) -> Result<()> {
        let Some(period) = self.period(periods) else { return Ok(()) };
        let period_us = u64::try_from(period.as_micros()).unwrap_or(u64::MAX);
        self.write(fs, EXPIRY, &time::unix_us().saturating_add(period_us))
    }

    /// `None` if they wait for an operator. `periods` apply only to what earlier releases have set aside.
    pub fn expiry(&self, fs: &dyn Fs, periods: Periods) -> Result<Option<SystemTime>> {
        let Some(period) = self.period(periods) else { return Ok(None) };
        fs.revalidate(&self.directory.join(EXPIRY))?;
        match self.read(fs, EXPIRY) {
            Ok(unix_us) => Ok(UNIX_EPOCH.checked_add(Duration::from_micros(unix_us))),
            Err(error) if error.is_not_found() => {
                Ok(fs.fresh_dir_metadata(&self.directory)?.modified.checked_add(period))
            }
            Err(error) => Err(error),
        }
    }

    /// Whether their period has ended, or a final deletion has ended it.
    pub fn is_due(&self, directory: &AccountDirectory, periods: Periods, now: SystemTime) -> Result<bool> {
        let Some(expiry) = self.expiry(&*directory.fs, periods)? else { return Ok(false) };
        let is_final = self.account.is_some_and(|AccountKey { id, generation }| {
            directory.catalog.read().get(id).is_some_and(|entry| entry.record.is_finally_deleted(generation))
        });
        Ok(is_final || now > expiry)
    }

    /// Returns false if they have to stay.
    pub fn destroy(&self, directory: &AccountDirectory, storage: &SiteStorage) -> Result<bool> {
        let fs = &*directory.fs;
        let id = self.account.map_or(NO_ACCOUNT, |account| account.id);
        if self.account.is_some() {
            let generation = directory.catalog.read().get(id).map_or(0, |entry| entry.record.generation());
            let hold = storage.holds.join(id.to_string());
            fs.revalidate(&hold)?;
            if fs.exists(&hold)? || directory.is_restoring(AccountKey { id, generation })? {
                return Ok(false);
            }
            if let Some(kept) = self.description(fs)? {
                delete_objects(storage, id, &kept.objects)?;
            }
        }

        let owner_fs = self.owner_fs(&directory.fs)?;
        for note in names(fs, &self.directory)? {
            if let Some(name) = note.strip_suffix(ELSEWHERE)
                && let Ok(place) = coding::decode::<PathBuf>(&fs.read(&self.directory.join(&note), u64::MAX)?)
                && place.file_name().is_some_and(|last| last == name)
                && !directory.destroy_deleted(&*owner_fs, &place, id)?
            {
                return Ok(false);
            }
        }

        let has_returned = self.is_returning(fs)?;
        let is_destroyed = directory.destroy_deleted(fs, &self.directory, id)?;
        if is_destroyed && !has_returned {
            let user = directory.holder_name(id);
            tracing::info!(target: AUDIT, user, directory = %self.directory.display(), "kept files destroyed");
        }
        Ok(is_destroyed)
    }
}

/// The settings of those names in `[mail]`.
#[derive(Clone, Copy)]
pub struct Periods {
    pub hold: Duration,
    pub keep_deleted: Duration,
}

impl Periods {
    pub fn of(context: &RegistryContext) -> Self {
        Self { hold: context.limits.hold, keep_deleted: context.storage.keep_deleted }
    }
}
