//! Enters an account into the catalog when it is opened.
//!
//! Invariants:
//! - A new account is in its home's copy and in the catalog before its first journal record.
//! - A home that is missing, or that belongs to another account, is neither written nor recorded.
//! - A home that the operator has moved or copied is recorded only after the account has opened there with its witness.

use std::path::Path;
use std::sync::atomic::Ordering;

use account::api::fencing::Volume;
use auth::UserName;
use catalog::{Entry, Generation, Placement, home_copy};
use store::paths::Home;

use super::changed_home::HomeChoice;
use crate::accounts::Account;
use crate::accounts::error::AccountError;
use crate::time;

/// What an account finds in its home.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HomeState {
    /// There is a journal, which may be another account's.
    Used,
    /// The account has never committed anything at this site.
    New,
    /// The account has a witness, but no journal.
    Missing,
}

impl Account {
    /// The generation of the files that this handle has last opened.
    pub fn generation(&self) -> Generation {
        self.generation.load(Ordering::Acquire)
    }

    pub(super) fn home_state(&self, home: &Home) -> Result<HomeState, AccountError> {
        let fs = &*self.fs;
        let witness = self.shared.witness.read(self.id)?;
        // The owner is about to read this segment, so looking for it costs less than a listing.
        let last_segment = witness.map(|witness| home.journal().join(witness.mark().name().to_string()));
        if last_segment.is_some_and(|segment| fs.metadata(&segment).is_ok()) || home.has_journal(fs)? {
            return Ok(HomeState::Used);
        }
        Ok(if witness.is_some() { HomeState::Missing } else { HomeState::New })
    }

    /// Reads the account's entry, and fails if the lookup that led here is outdated.
    pub(super) fn checked_entry(&self, home: &Home, state: HomeState) -> Result<Entry, AccountError> {
        let directory = &self.shared.directory;
        let known = directory.catalog.read().entry(&self.key);
        if state == HomeState::Used && known.record.deletions.is_empty() && self.is_recorded(&known, home) {
            return Ok(known);
        }

        if self.shared.volume == Volume::Shared {
            directory.refresh()?;
        }
        let copy = directory.copy_in(home.home())?.filter(|copy| copy.record.key == self.key);
        let on_disk = copy.as_ref().map(|copy| copy.applied);
        let entry = directory.recover(copy.unwrap_or_else(|| known.clone()))?;

        let is_deleted = match on_disk {
            Some(generation) => generation < entry.applied,
            None => state == HomeState::Used && self.predates_deletion(&entry)?,
        };
        if is_deleted {
            return Err(AccountError::DeletedHome { home: home.home().to_owned() });
        }
        if entry.is_deletion_pending() && (state == HomeState::New || !known.is_deletion_pending()) {
            return Err(AccountError::Deleted);
        }
        if !entry.is_deletion_pending() {
            directory.check_name(&self.user, &self.key)?;
        }

        if state == HomeState::Used && directory.choose_home(&entry, home.home()) != HomeChoice::Named {
            return Err(AccountError::Moved);
        }
        self.check_recorded_home_unneeded(&entry, home)?;
        if state == HomeState::New
            && let Some(recorded) = entry.stored().map(|placement| directory.absolute(&placement.home))
            && directory.journal_in(&recorded)? == Some(self.id)
        {
            // A former owner has made the journal since this node looked, so the account is opened anew.
            if directory.is_same(&recorded, home.home()) {
                return Err(AccountError::Moved);
            }
            return Err(AccountError::StoredElsewhere { recorded, wanted: home.home().to_owned() });
        }
        Ok(entry)
    }

    /// Takes back what an account without a commit has noted in the home that it was to begin in. The notes would
    /// refuse that home's next user, and the account itself after a deletion.
    pub(super) fn free_former_home(&self, entry: &Entry) -> nfs_compat::Result<()> {
        let fs = &*self.fs;
        let Some(former) = self.shared.directory.other_home(entry, self.home()) else { return Ok(()) };
        let is_own = |copy: Entry| copy.record.key == self.key && copy.applied == entry.applied;
        if !home_copy::read(fs, &former)?.is_some_and(is_own) {
            return Ok(());
        }

        let home = Home::recognise(fs, &former)?;
        if home.has_journal(fs)? {
            return Ok(());
        }
        store::location::remove(fs, &home)?;
        home_copy::remove(fs, &former)
    }

    fn placement(&self, entry: &Entry, home: &Home) -> Placement {
        let user = UserName::parse(&self.user, None).ok();
        self.shared.directory.placement(entry, user, home, self.location.mail.clone())
    }

    fn is_recorded(&self, entry: &Entry, home: &Home) -> bool {
        let placement = self.placement(entry, home);
        placement.version > 0 && entry.stored() == Some(&placement)
    }

    /// Records the home in which the account has just opened, if the catalog has another.
    pub(in crate::accounts) fn record_moved_home(&self, home: &Home) -> Result<(), AccountError> {
        let entry = self.shared.directory.catalog.read().entry(&self.key);
        match self.shared.directory.other_home(&entry, self.home()) {
            Some(_) => self.record_placement(entry, home, HomeState::Used),
            None => Ok(()),
        }
    }

    /// Whether a copy of the account's home lacks acknowledged changes. Blocking.
    pub fn is_outdated_copy(&self, home: &Path) -> bool {
        let Ok(Some(witness)) = self.shared.witness.read(self.id) else { return false };
        let read = journal::read_exact(&*self.fs, &Home::journal_in(home), self.id, &witness.mark());
        matches!(read, Err(journal::ReadError::Stale { .. }))
    }

    /// Fails with the trouble of the recorded home's volume, unless this home has all that is committed.
    fn check_recorded_home_unneeded(&self, entry: &Entry, home: &Home) -> Result<(), AccountError> {
        let Some(recorded) = self.shared.directory.other_home(entry, home.home()) else { return Ok(()) };
        let Err(trouble) = self.shared.directory.journal_end(entry, &recorded) else { return Ok(()) };

        let mark = self.shared.witness.read(self.id)?.map(|witness| witness.mark());
        let is_complete =
            mark.is_some_and(|mark| journal::read_exact(&*self.fs, &home.journal(), self.id, &mark).is_ok());
        if is_complete { Ok(()) } else { Err(trouble) }
    }

    /// Records that the account is in `home`.
    pub(super) fn record_placement(
        &self,
        mut entry: Entry,
        home: &Home,
        state: HomeState,
    ) -> Result<(), AccountError> {
        let directory = &self.shared.directory;
        directory.owners.record(self.id)?;
        let is_needed = match state {
            HomeState::New => true,
            HomeState::Missing => false,
            HomeState::Used if entry.is_deletion_pending() || self.is_recorded(&entry, home) => false,
            HomeState::Used => directory.journal_in(home.home())?.is_none_or(|id| id == self.id),
        };
        if !is_needed {
            return Ok(());
        }

        if state == HomeState::New && entry.record.exists() && entry.stored().is_none() {
            self.rollback_check.awaits_first_copy.store(true, Ordering::Release);
        }

        // An account from before the catalog counts as older than all others.
        entry.record.create(if state == HomeState::New { time::unix_us() } else { 0 });
        let mut placement = self.placement(&entry, home);
        placement.is_default_home |= self.home_facts.is_default.load(Ordering::Relaxed);
        if state == HomeState::New
            && directory.due_home(&Entry { placement: Some(placement.clone()), ..entry.clone() }).is_some()
        {
            // As a pending rename, it moves to its name's home once that is free.
            placement.named_at_us = 0;
        }
        match directory.place(entry, placement) {
            // Mail stays readable on a volume that is full or read-only.
            Err(AccountError::Fs(error)) if state == HomeState::Used && error.is_unwritable() => Ok(()),
            placed => placed,
        }
    }
}
