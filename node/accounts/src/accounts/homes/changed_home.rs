//! Chooses between the home that the catalog has recorded and another one that the user database names.
//!
//! Suppose that ada's entry changes from `/mail1/ada` to `/mail2/ada`. She is served from the first until
//! `roost account relocate` has moved it, or the operator has. A copy counts as such a move only if it lacks nothing.

use std::io;
use std::path::{Path, PathBuf};

use catalog::{Entry, Placement};
use journal::SegmentName;
use nfs_compat::{EntryKind, Error, Metadata};
use store::paths::Home;

use super::directory::AccountDirectory;
use super::files::{self, names};
use super::relocation::{can_rename, is_vacant};
use super::resolve::KEPT_HOMES;
use super::side_files::is_same_directory;
use crate::accounts::Account;
use crate::accounts::error::AccountError;
use crate::volume::tree_copy;

/// The field in which a lookup gives the user database's home, if the account has yet to move there.
pub const NEW_HOME_FIELD: &str = "userdb_new_home";
/// An account that was created this soon after a deletion may have been opened for the former user.
const REOPENED_WITHIN_US: u64 = 24 * 3600 * 1_000_000;
/// The verdict names at most this many copies.
const COPIES_MAX: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HomeChoice {
    Named,
    Recorded,
    /// The recorded one, because the operator's copy lacks later changes, or the journal.
    OutdatedCopy,
    /// Both have the same journal. The owner takes the copy if it also has all files.
    EqualCopy,
}

/// A later end is greater.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct JournalEnd {
    segment: SegmentName,
    length: u64,
}

impl AccountDirectory {
    /// The recorded home, if that is not `named`.
    pub fn other_home(&self, entry: &Entry, named: &Path) -> Option<PathBuf> {
        let placement = entry.stored().filter(|_| !entry.is_deletion_pending())?;
        (placement.home != self.relative(named)).then(|| self.absolute(&placement.home))
    }

    /// Whether the recorded home answers, and has the account's journal. Blocking.
    pub fn is_in_recorded_home(&self, entry: &Entry) -> bool {
        entry
            .stored()
            .is_some_and(|at| matches!(self.journal_end(entry, &self.absolute(&at.home)), Ok(Some(_))))
    }

    /// Whether the account has a home of its own here, other than `shared`. Its name then leads to no account in that
    /// one, until the operator has merged or deleted it.
    pub(super) fn has_home_apart(&self, entry: &Entry, shared: &Path) -> bool {
        self.other_home(entry, shared).is_some_and(|own| !self.relative(&own).starts_with(KEPT_HOMES))
    }

    /// Blocking.
    pub fn choose_home(&self, entry: &Entry, named: &Path) -> HomeChoice {
        let Some(recorded) = self.other_home(entry, named) else { return HomeChoice::Named };
        let is_unfinished = || !matches!(self.has_unfinished_move(entry.record.id()), Ok(false));
        let can_follow =
            || can_rename(&*self.owners.fs_of(entry.record.id()), &recorded, named).unwrap_or(false);

        let choice = match (self.journal_end(entry, &recorded), self.journal_end(entry, named)) {
            (Ok(None), _) => HomeChoice::Named,
            (Ok(Some(_)), Ok(None)) if self.follows_next_user(entry, named) && can_follow() => {
                HomeChoice::Named
            }
            (Ok(Some(_)), Ok(None)) if self.has_stray_mail(entry, named) && !is_unfinished() => {
                HomeChoice::OutdatedCopy
            }
            (_, Ok(None) | Err(_)) => HomeChoice::Recorded,
            (Ok(Some(old)), Ok(Some(new))) if new > old => HomeChoice::Named,
            _ if is_unfinished() => HomeChoice::Recorded,
            // The old volume is gone. The account opens in the copy only with its witness.
            (Err(_), _) => HomeChoice::Named,
            (Ok(old), Ok(new)) if old == new => HomeChoice::EqualCopy,
            (Ok(_), Ok(_)) => HomeChoice::OutdatedCopy,
        };

        if choice == HomeChoice::OutdatedCopy {
            self.note_unused_copy(entry, named);
        }
        choice
    }

    /// Whether a directory that is nobody's home has a store with files.
    fn has_stray_mail(&self, entry: &Entry, directory: &Path) -> bool {
        let fs = &*self.owners.fs_of(entry.record.id());
        let stores = files::of_account(fs, &[directory.to_owned()]).unwrap_or_default();
        self.in_home(directory).is_empty()
            && stores.iter().any(|store| matches!(is_vacant(fs, store), Ok(false)))
    }

    /// Whether the account moves to `named` as soon as it is used, because that is the home of its name's next user.
    pub fn follows_next_user(&self, entry: &Entry, named: &Path) -> bool {
        let generation = entry.record.generation();
        let is_soon = |at_us: u64| at_us.abs_diff(generation) < REOPENED_WITHIN_US;
        let is_near =
            |recorded: PathBuf| self.volumes.of_place(&recorded).path == self.volumes.of_place(named).path;
        generation > 0
            && entry.record.created.is_some_and(|created| is_soon(created.at_us))
            && self.other_home(entry, named).is_some_and(is_near)
    }

    /// `None` if the home does not have the account's journal.
    pub(super) fn journal_end(&self, entry: &Entry, home: &Path) -> Result<Option<JournalEnd>, AccountError> {
        if let Some(obstacle) = self.volumes.of_place(home).obstacle() {
            return Err(obstacle.into());
        }
        let fs = self.owners.fs_of(entry.record.id());
        let journal = Home::journal_in(home);
        fs.revalidate(&journal)?;
        if self.journal_in(home)? != Some(entry.record.id()) {
            self.volumes.enter_own_mounts(&*fs, [self.volumes.real_path(&*fs, home)])?;
            return Ok(None);
        }

        let last = names(&*fs, &journal)?.iter().filter_map(|name| SegmentName::parse(name)).max();
        let Some(segment) = last else { return Ok(None) };
        let length = fs.open(&journal.join(segment.to_string()))?.metadata()?.length;
        Ok(Some(JournalEnd { segment, length }))
    }

    /// Whether the copy has each of the account's files in full, as it has not while `rsync` is at work. Blocking.
    pub fn is_complete_copy(&self, entry: &Entry, copy: &Path) -> bool {
        let Some(home) = self.other_home(entry, copy) else { return true };
        let fs = &*self.owners.fs_of(entry.record.id());

        // The copy's note still names the store around the old home, which the operator is about to remove.
        if self.recorded_places(entry).iter().skip(1).any(|store| self.is_inside(&home, store)) {
            if !matches!(is_same_directory(fs, &home, copy), Ok(true)) {
                self.note_unused_copy(entry, copy);
            }
            return false;
        }

        let mut compare = |path: &Path, found: Option<Metadata>| {
            let is_disposable =
                path.parent().is_some_and(|parent| parent.ends_with(".roost") || parent.ends_with("tmp"))
                    || path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"dovecot"));
            if let Some(found) = found.filter(|found| found.kind == EntryKind::File && !is_disposable)
                && let Ok(below) = path.strip_prefix(&home)
                && fs.metadata(&copy.join(below))?.length != found.length
            {
                return Err(Error::new("find all of", path, io::ErrorKind::UnexpectedEof.into()));
            }
            Ok(())
        };

        let mut roots = vec![home.clone()];
        roots.extend(entry.stored().and_then(|placement| Some(home.join(placement.store.as_ref()?))));
        roots.retain(|root| root.starts_with(&home));
        let is_directory =
            |path: &&PathBuf| !fs.metadata(path).is_ok_and(|found| found.kind == EntryKind::File);
        let compared = files::of_account(fs, &roots).and_then(|paths| {
            paths.iter().filter(is_directory).try_for_each(|path| tree_copy::walk(fs, path, &mut compare))
        });
        if compared.is_err() {
            self.note_unused_copy(entry, copy);
        }
        compared.is_ok()
    }

    fn note_unused_copy(&self, entry: &Entry, copy: &Path) {
        let mut copies = self.unused_copies.lock();
        if copies.len() < COPIES_MAX {
            copies.insert(entry.record.key.clone(), copy.to_owned());
        }
    }

    pub fn has_unused_copies(&self) -> bool {
        !self.unused_copies.lock().is_empty()
    }

    /// The copies that the user database has named, and that lack something. The operator may take them for the homes,
    /// and remove the real ones. Blocking.
    pub fn unused_copies(&self) -> Vec<(Entry, PathBuf)> {
        let noted = self.unused_copies.lock().clone();
        let mut unused = Vec::new();
        for (key, copy) in noted {
            let entry = self.catalog.read().entry(&key);
            match self.choose_home(&entry, &copy) {
                HomeChoice::OutdatedCopy | HomeChoice::EqualCopy => unused.push((entry, copy)),
                HomeChoice::Named | HomeChoice::Recorded => drop(self.unused_copies.lock().remove(&key)),
            }
        }
        unused
    }

    /// Records that the account is in `home`, if that is still the choice. The account must not be open. Blocking.
    pub fn take_home(
        &self,
        account: &Account,
        home: &Path,
        expected: HomeChoice,
    ) -> Result<(), AccountError> {
        account.granted_epoch()?;
        let entry = self.catalog.read().entry(&account.key);
        match entry.stored().cloned() {
            Some(before) if self.choose_home(&entry, home) == expected => {
                self.place(entry, Placement { home: self.relative(home), is_default_home: false, ..before })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Undoes the last step of a move by a stale owner, whose copy lacks what its successor has committed. Returns
    /// whether there was one. Blocking.
    pub fn undo_stale_move(&self, account: &Account) -> Result<bool, AccountError> {
        let Some(before) = self.home_before_move(account)? else { return Ok(false) };
        let entry = self.catalog.read().entry(&account.key);
        let is_stale = self.journal_end(&entry, &before)? > self.journal_end(&entry, account.home())?;
        if is_stale {
            self.take_home(account, &before, HomeChoice::Named)?;
        }
        Ok(is_stale)
    }
}
