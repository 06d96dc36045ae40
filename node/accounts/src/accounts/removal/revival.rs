//! Lets a deleted account's own files continue as its next generation, without a copy. All functions block.
//!
//! An undelete renames the kept files back. A deletion that was only inferred from a missing home is provisional, and
//! ends as soon as that home is there again.
//!
//! Invariants:
//! - The files are in place, and have a witness under this node's epoch, before the catalog has the account again.
//! - No file replaces another.
//! - An account with objects is not revived, because their names have the deleted generation.

use std::path::{Path, PathBuf};

use account::api::fencing::{HighWaterMarks, Witnessed};
use account::owner::recovery::accept_loss::LossReport;
use backup::AccountKey;
use catalog::{AccountRef, DeletionCause, Entry, Generation, Placement, home_copy};
use model::Epoch;
use nfs_compat::{EntryKind, Fs};
use replication::AUDIT;
use store::format::dbox::is_deleted_object;
use store::paths::Home;

use super::aside::{Remains, RemainsKind};
use crate::accounts::Account;
use crate::accounts::error::AccountError;
use crate::accounts::homes::directory::AccountDirectory;
use crate::accounts::homes::files::names;
use crate::accounts::homes::relocation::{is_unused, remove_empty_tree};
use crate::time;

/// The note in [`Remains`] whose files have begun to move back.
const RETURNING: &str = "returning";

/// Which home a deleted account may return to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WantedHome {
    /// That of its user's entry.
    Named,
    /// It has no user.
    Any,
}

/// One rename that undoes a deletion.
struct Return {
    from: PathBuf,
    to: PathBuf,
}

impl Remains {
    pub fn is_returning(&self, fs: &dyn Fs) -> nfs_compat::Result<bool> {
        let note = self.directory.join(RETURNING);
        fs.revalidate(&note)?;
        fs.exists(&note)
    }

    /// Outer directories come first, and the journal last.
    fn returns(&self, site_fs: &dyn Fs, owner_fs: &dyn Fs) -> nfs_compat::Result<Vec<Return>> {
        let mut returns = Vec::new();
        for bin in self.bins(site_fs)? {
            owner_fs.revalidate(&bin.place)?;
            for name in names(owner_fs, &bin.place)? {
                returns.push(Return { from: bin.place.join(&name), to: bin.origin.join(&name) });
            }
        }
        returns.sort_by_key(|step| (step.to.ends_with(".roost"), step.to.components().count()));
        Ok(returns)
    }
}

impl AccountDirectory {
    /// Fails while an interrupted undelete has a part of the account in its home.
    pub(in crate::accounts) fn check_not_returning(&self, entry: &Entry) -> Result<(), AccountError> {
        for remains in self.kept_accounts(&entry.record)? {
            if remains.is_returning(&*self.fs)? && self.is_restoring(AccountKey::of(entry))? {
                return Err(AccountError::Restoring);
            }
        }
        Ok(())
    }
}

impl Account {
    /// Whether [`Self::rename_back`] can work. The name's present generation must have no files.
    pub fn can_rename_back(&self, remains: &Remains, wanted: WantedHome) -> Result<bool, AccountError> {
        let directory = &self.shared.directory;
        let Some(kept) = remains.description(&*directory.fs)? else { return Ok(false) };
        let is_wanted = wanted == WantedHome::Any || directory.is_same(&kept.home, self.home());

        Ok(is_wanted
            && kept.objects.is_empty()
            && remains.owner(&*directory.fs)? == directory.owners.of_account(self.id)?
            && directory.in_home(&kept.home).is_empty()
            && self.has_room_for(remains)?)
    }

    /// Whether the former path of each file is free.
    fn has_room_for(&self, remains: &Remains) -> Result<bool, AccountError> {
        let directory = &self.shared.directory;
        let fs = &*directory.owners.fs_of(self.id);
        for bin in remains.bins(&*directory.fs)? {
            if directory.volumes.require_mounted(fs, &bin.origin).is_err()
                || directory.other_holder(&bin.origin, self.id)?.is_some()
            {
                return Ok(false);
            }
        }

        for Return { to, .. } in remains.returns(&*directory.fs, fs)? {
            if !is_unused(fs, &to)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Brings the deleted generation `of` back. Its clients are deferred until the restore mark is removed. The account
    /// must be retired. It can be repeated.
    pub fn rename_back(&self, remains: &Remains, of: Generation) -> Result<(), AccountError> {
        let directory = &self.shared.directory;
        let epoch = self.granted_epoch()?;
        directory.refresh()?;
        let entry = directory.catalog.read().entry(&self.key);
        let kept = remains.description(&*directory.fs)?.ok_or(AccountError::Deleted)?;

        if entry.stored().is_some() {
            let waiting = remains.returns(&*directory.fs, &*directory.owners.fs_of(self.id))?;
            return if waiting.is_empty() { Ok(()) } else { Err(AccountError::Busy) };
        }

        directory.queue_restores(&[AccountKey::of(&entry)])?;
        remains.write(&*directory.fs, RETURNING, &())?;
        self.return_files(remains)?;
        self.continue_in(&kept.home, entry, of, epoch)
    }

    fn return_files(&self, remains: &Remains) -> nfs_compat::Result<()> {
        let directory = &self.shared.directory;
        let fs = &*directory.owners.fs_of(self.id);
        let mut changed: Vec<PathBuf> = Vec::new();

        for Return { from, to } in remains.returns(&*directory.fs, fs)? {
            let parents = [&to, &from].map(|path| path.parent().unwrap_or(path).to_owned());
            if !changed.contains(&parents[0]) {
                fs.create_dir_all(&parents[0])?;
                changed.extend(parents);
            }

            match fs.metadata(&to) {
                Ok(found) if found.kind == EntryKind::Directory => remove_empty_tree(fs, &to)?,
                Ok(found) if found.length > 0 => {
                    return Err(nfs_compat::Error::new(
                        "replace",
                        &to,
                        std::io::ErrorKind::AlreadyExists.into(),
                    ));
                }
                Ok(_) | Err(_) => {}
            }
            fs.rename(&from, &to)?;
        }
        changed.iter().try_for_each(|parent| fs.sync_dir(parent))
    }

    /// Makes the files of generation `of`, which are in `home`, the account of the entry's present generation.
    fn continue_in(
        &self,
        home: &Path,
        mut entry: Entry,
        of: Generation,
        epoch: Epoch,
    ) -> Result<(), AccountError> {
        let directory = &self.shared.directory;
        let fs = &*directory.owners.fs_of(self.id);
        let tail = journal::read_tail(fs, &Home::journal_in(home), self.id, None)?;
        let mark = tail.mark.ok_or_else(|| AccountError::HomeMissing { home: home.to_owned() })?;

        // Its own record says where the account had its store, also if the name has been used since.
        let before = directory.copy_in(home)?.and_then(|copy| copy.placement).or(entry.placement.clone());
        let before = before.filter(|before| directory.is_same(&directory.absolute(&before.home), home));
        let mail = before.as_ref().map_or(&self.location.mail, |before| &before.mail).clone();
        let placement = Placement {
            is_default_home: before.is_some_and(|before| before.is_default_home),
            ..directory.placement(&entry, None, &Home::recognise(fs, home)?, mail)
        };

        entry.record.revive(of);
        entry.placement = Some(placement.clone());
        for place in directory.places(&entry)? {
            if !place.kind.is_borrowed() && !directory.is_inside(&place.path, home) {
                directory.claimant(self.id).claim(&place.path)?;
            }
        }

        let high_water =
            HighWaterMarks { uid_validity: entry.record.uid_validity, ..HighWaterMarks::default() };
        self.forget_witness(epoch)?;
        self.shared.witness.accept(self.id, epoch, Witnessed::at(mark, high_water))?;
        directory.owners.record(self.id)?;
        directory.place(entry, placement)
    }

    /// The deleted generation whose files are in the home, if only a missing home has ended it and all later ones.
    pub fn returned_generation(&self) -> Result<Option<Generation>, AccountError> {
        let directory = &self.shared.directory;
        let entry = directory.catalog.read().entry(&self.key);
        let copy = directory.copy_in(self.home())?.filter(|copy| copy.record.key == self.key);
        let Some(of) = copy.map(|copy| copy.applied).filter(|of| *of < entry.applied) else {
            return Ok(None);
        };

        let mut since = entry.record.deletions.iter().filter(|deletion| deletion.of >= of);
        let is_provisional = since.all(|deletion| deletion.cause == DeletionCause::MissingHome);
        let is_at_home = directory.other_home(&entry, self.home()).is_none();
        Ok((is_provisional && is_at_home && !entry.is_deletion_pending()).then_some(of))
    }

    /// Takes back the files of [`Self::returned_generation`]. Returns whether it has. The account must be retired, and
    /// then has to look for messages that its journal lacks.
    pub fn take_home_back(&self) -> Result<bool, AccountError> {
        let directory = &self.shared.directory;
        let epoch = self.granted_epoch()?;
        directory.refresh()?;
        let Some(of) = self.returned_generation()? else { return Ok(false) };
        let mut entry = directory.catalog.read().entry(&self.key);

        let remains =
            Remains::new(directory.root(), AccountKey { id: self.id, generation: of }, RemainsKind::Removed);
        let kept_names = names(&*directory.fs, &remains.directory)?;
        if kept_names.iter().any(|name| is_deleted_object(name, entry.applied))
            || !self.has_room_for(&remains)?
        {
            return Ok(false);
        }
        self.return_files(&remains)?;

        if self.has_own_journal(epoch)? {
            // The files were copied over those of the present generation, which goes on.
            home_copy::write(&*self.fs, self.home(), &entry)?;
        } else {
            if entry.record.exists() {
                self.merge_into_next(&mut entry)?;
            }
            self.continue_in(self.home(), entry, of, epoch)?;
        }

        tracing::info!(target: AUDIT, user = self.user, "the missing home is back; the account continues in it");
        Ok(true)
    }

    /// Whether the home's journal is that of the present generation.
    fn has_own_journal(&self, epoch: Epoch) -> Result<bool, AccountError> {
        Ok(self.shared.witness.read(self.id)?.is_some()
            && LossReport::assess(&self.setup_in(self.home_for_removal()?, epoch)?)?.is_none())
    }

    /// Ends the generation that began while the home was away. The peer sites pass its mail on to the next.
    fn merge_into_next(&self, entry: &mut Entry) -> Result<(), AccountError> {
        let at_us = time::unix_us().max(entry.record.generation() + 1);
        let into = AccountRef { key: self.key.clone(), generation: at_us };

        entry.record.delete(at_us, Some(self.shared.site), Some(Vec::new()), DeletionCause::Merged { into });
        entry.record.uid_validity = entry.record.uid_validity.max(self.greatest_uid_validity()?);
        entry.applied = at_us;
        Ok(())
    }
}
