//! The files of a move to another volume, and how one that was interrupted is cleared up. All functions block.
//!
//! 1. A note in `ROOT/.roost/moves` names the places, and the move's *work directory*, whose name is random.
//! 2. The copy grows in the work directory inside the target.
//! 3. While the account is paused, both work directories get the file `twin`. The copy is completed and moves up into
//!    the target, and the account's records [change](super::relocation).
//! 4. Of the two places, the one that the account does not use is removed. Then the note goes.
//!
//! Invariants:
//! - The account has a whole home at every step, and only step 4 removes anything.
//! - A place is removed only if it has this move's `twin`. The original must not have changed since, and
//!   [`store::destroy`] must find each of its messages in the other place.
//! - Files move into the work directory before they are removed. A stale owner finds that gone, and removes nothing.

use std::io;
use std::path::{Path, PathBuf};

use model::AccountId;
use nfs_compat::{
    DirEntry, EntryKind, Error, Fs, IfPresent as _, Inodes, Space, publish, remove_auxiliary_tree,
};
use serde::{Deserialize, Serialize};
use store::destroy::{MOVE_PREFIX, MOVE_STAGING, PresentStore, Proof, Removals, Unproven, remove_staged};

use super::directory::AccountDirectory;
use super::notes::list_notes;
use super::places::PlaceKind;
use super::relocation::{Move, remove_empty_tree};
use super::side_files::is_same_directory;
use crate::accounts::Account;
use crate::accounts::error::AccountError;
use crate::volume::tree_copy::{self, TreeCopy, TreeSize};
use crate::volume::{self, claim};

const TWIN: &str = "twin";
const DISCARDED: &str = "discarded";
const NOTE_BYTES_MAX: u64 = 1 << 20;

#[derive(Serialize, Deserialize)]
struct MoveNote {
    work_directory: String,
    places: Vec<NotedMove>,
}

#[derive(Serialize, Deserialize)]
struct NotedMove {
    from: PathBuf,
    to: PathBuf,
}

impl AccountDirectory {
    fn moves_directory(&self) -> PathBuf {
        volume::directory(self.root()).join("moves")
    }

    /// The accounts with a move that is running, or was interrupted.
    pub fn unfinished_moves(&self) -> nfs_compat::Result<Vec<AccountId>> {
        let notes = list_notes(&*self.fs, &self.moves_directory())?;
        Ok(notes.iter().filter_map(|note| AccountId::parse_hex(note.file_name()?.to_str()?)).collect())
    }

    fn move_note(&self, account: AccountId) -> nfs_compat::Result<Option<MoveNote>> {
        let path = self.moves_directory().join(account.to_string());
        self.fs.revalidate(&path)?;
        let Some(bytes) = self.fs.read(&path, NOTE_BYTES_MAX).if_present()? else { return Ok(None) };
        serde_json::from_slice(&bytes).map(Some).map_err(|why| Error::new("read", &path, why.into()))
    }

    pub fn has_unfinished_move(&self, account: AccountId) -> nfs_compat::Result<bool> {
        Ok(self.move_note(account)?.is_some())
    }

    /// Where the home was before an unfinished move.
    pub(super) fn home_before_move(&self, account: &Account) -> nfs_compat::Result<Option<PathBuf>> {
        let mut places = self.move_note(account.id)?.into_iter().flat_map(|note| note.places);
        Ok(places.find_map(|NotedMove { from, to }| {
            Some(from.iter().chain(account.home().strip_prefix(to).ok()?).collect())
        }))
    }

    /// Fails if a place cannot be copied, or its target would have less than the reserve left. Changes no place.
    pub fn check_room(&self, account: &Account, moves: &[Move]) -> Result<TreeSize, AccountError> {
        let fs = &*self.owners.fs_of(account.id);
        let mut total = TreeSize::default();
        for step @ Move { from, to, .. } in moves {
            self.volumes.require_mounted(fs, to)?;
            self.check_movable(account, step)?;
            if let Some(mount) = self.volumes.mounts().below(&self.volumes.real_path(fs, from)) {
                return Err(Error::new("copy", &mount.point, io::Error::other("it is a mount point")).into());
            }

            let size = tree_copy::measure(fs, from, account.home())?;
            total.bytes += size.bytes;
            total.files += size.files;
            self.check_space(account, to, total)?;
        }
        Ok(total)
    }

    /// Fails if files of this size would leave less than the reserve at `place`.
    pub fn check_space(&self, account: &Account, place: &Path, size: TreeSize) -> Result<(), AccountError> {
        let fs = &*self.owners.fs_of(account.id);
        let volume = self.volumes.require_mounted(fs, place)?;

        // A directory can have a quota of its own.
        let space = fs.space(place.ancestors().find(|above| fs.metadata(above).is_ok()).unwrap_or(place))?;
        let left = Space {
            available_bytes: space.available_bytes.saturating_sub(size.bytes),
            inodes: space
                .inodes
                .map(|inodes| Inodes { available: inodes.available.saturating_sub(size.files), ..inodes }),
            ..space
        };
        if account.shared.limits.full(left).is_some() {
            return Err(AccountError::NoRoom {
                volume: volume.path.clone(),
                bytes: size.bytes,
                files: size.files,
            });
        }
        Ok(())
    }

    /// Any earlier move must have been [cleared up](Self::clear_up_move).
    pub fn begin_move(&self, account: AccountId, moves: &[Move]) -> nfs_compat::Result<Vec<TreeCopy>> {
        let places =
            moves.iter().map(|step| NotedMove { from: step.from.clone(), to: step.to.clone() }).collect();
        let note = MoveNote { work_directory: format!("{MOVE_PREFIX}{}", claim::random_id()), places };
        let directory = self.moves_directory();
        let text = serde_json::to_vec(&note).map_err(|why| Error::new("write", &directory, why.into()))?;
        self.fs.create_dir_all(&directory)?;
        nfs_compat::publish_new(&*self.fs, &directory, &account.to_string(), &text)?;

        let mut copies = Vec::new();
        for NotedMove { from, to } in note.places {
            // The account must not count as stuck if the target hangs.
            let fs = self.owners.fs_of(account);
            let staging = to.join(&note.work_directory).join(MOVE_STAGING);
            fs.create_dir_all(&staging)?;
            copies.push(TreeCopy::new(fs, from, to, staging));
        }
        Ok(copies)
    }

    /// Removes what the account's last move has left, if anything.
    pub fn clear_up_move(&self, account: &Account, removals: Removals<'_>) -> Result<(), AccountError> {
        let Some(note) = self.move_note(account.id)? else { return Ok(()) };
        let fs = &*self.owners.fs_of(account.id);
        account.granted_epoch()?;
        self.refresh()?;
        let entry = self.catalog.read().entry(&account.key);
        let mut places = self.places(&entry)?;
        places.retain(|place| !matches!(fs.exists(&place.path), Ok(false)));

        // A link or a second mount can lead to a place under another path.
        let is_used = |directory: &Path| {
            let is_it = |above: &Path| {
                self.is_same(above, directory) || matches!(is_same_directory(fs, above, directory), Ok(true))
            };
            places.iter().any(|place| place.path.ancestors().any(is_it))
        };
        let own =
            places.iter().filter(|place| !place.kind.is_borrowed() && place.kind != PlaceKind::MboxInbox);
        let present: Vec<PathBuf> = own.map(|place| place.path.clone()).collect();

        for NotedMove { from, to } in &note.places {
            for (place, other) in [(from, to), (to, from)] {
                let work = place.join(&note.work_directory);
                fs.revalidate(&work.join(TWIN))?;
                if fs.exists(&work.join(TWIN))? && !is_used(place) && is_used(other) {
                    self.check_unheld(fs, place, account.id, &|_| true)?;
                    let home = account.home().strip_prefix(other).ok();
                    let former = FormerPlace { path: place, work: &work, home, is_original: place == from };
                    self.discard(account, &former, &present, removals)?;
                }

                fs.unlink_auxiliary(&work.join(TWIN)).if_present()?;
                remove_staged(fs, &work.join(MOVE_STAGING), EntryKind::Directory).if_present()?;
                remove_auxiliary_tree(fs, &work).if_present()?;
                if !is_used(place) {
                    // A mount point stays, and so does a home that only root can remove.
                    let _ = fs.remove_dir(place);
                    self.forget_unproven(place)?;
                }
            }
        }

        self.fs.unlink_auxiliary(&self.moves_directory().join(account.id.to_string())).if_present()?;
        Ok(())
    }

    /// Fails, and tells the verdict, if the place may have the only copy of a message.
    fn discard(
        &self,
        account: &Account,
        former: &FormerPlace<'_>,
        present: &[PathBuf],
        removals: Removals<'_>,
    ) -> Result<(), AccountError> {
        let fs = &*self.owners.fs_of(account.id);
        let FormerPlace { path, work, home, is_original } = *former;
        let bin = work.join(DISCARDED);

        // The owner has since taken the messages that the copy lacked for removed ones.
        let removals = if self.is_noted_unproven(path)? { Removals::Unknown } else { removals };
        let present = PresentStore::new(present, path, removals);
        let proof = Proof::Duplicates(&present);

        let mut unproven = proof.find_unproven(fs, path)?;
        if is_original && !fs.exists(&bin)? {
            unproven = find_changed(fs, path, work)?.or(unproven);
        }
        if unproven.is_none() {
            move_entries(fs, path, &bin, home, JournalOrder::First)?;
            unproven = proof.destroy(fs, &bin)?;
        }

        if let Some(unproven) = unproven {
            self.note_unproven(account.id, path, &unproven)?;
            return Err(AccountError::MailLeft { place: path.to_owned(), example: unproven.0 });
        }
        self.release_claim(path, account.id)?;
        self.volumes.forget_own_mount(fs, path)?;
        Ok(())
    }
}

/// One side of a move, from which the account is not served.
#[derive(Clone, Copy)]
struct FormerPlace<'a> {
    path: &'a Path,
    work: &'a Path,
    /// The home, relative to `path`, if it lies in there.
    home: Option<&'a Path>,
    is_original: bool,
}

fn work_directory(copy: &TreeCopy) -> &Path {
    copy.staging.parent().unwrap_or(&copy.staging)
}

/// Notes the time from which the original must not change. Call this before the last pass.
pub fn mark_original(fs: &dyn Fs, copy: &TreeCopy) -> nfs_compat::Result<()> {
    let work = copy.from.join(work_directory(copy).file_name().unwrap_or_default());
    fs.create_dir(&work)?;
    fs.sync_dir(&copy.from)?;
    // An empty file, because the volume may be full.
    publish(fs, &work, TWIN, b"")
}

/// Moves a complete copy into its target, which may have only empty directories. `home` is relative to the copy.
pub(super) fn put_in_place(fs: &dyn Fs, copy: &TreeCopy, home: Option<&Path>) -> nfs_compat::Result<()> {
    for entry in tree_copy::list(fs, &copy.to)? {
        remove_empty_tree(fs, &copy.to.join(entry.name))?;
    }
    publish(fs, work_directory(copy), TWIN, b"")?;

    move_entries(fs, &copy.staging, &copy.to, home, JournalOrder::Last)?;

    // The operator may have created the target with another owner.
    for below in home.unwrap_or(Path::new("")).ancestors() {
        let _ = fs.copy_permissions(&copy.from.join(below), &copy.to.join(below));
    }
    fs.sync_dir(&copy.to)
}

/// The journal makes a directory a home, so it must not be there while any mail is missing.
#[derive(Clone, Copy, PartialEq, Eq)]
enum JournalOrder {
    First,
    Last,
}

/// Moves all but [what stays](tree_copy::list). A `home` further inside, as with `maildir:~/..`, can have such files too.
fn move_entries(
    fs: &dyn Fs,
    from: &Path,
    to: &Path,
    home: Option<&Path>,
    order: JournalOrder,
) -> nfs_compat::Result<()> {
    if !fs.exists(to)? {
        fs.create_dir(to)?;
        fs.sync_dir(to.parent().unwrap_or(to))?;
    }

    let home_below = |entry: &DirEntry| {
        home?.strip_prefix(&entry.name).ok().filter(|_| entry.kind == EntryKind::Directory)
    };
    let mut entries = tree_copy::list(fs, from)?;
    entries.sort_by_key(|entry| {
        (entry.name == ".roost" || home_below(entry).is_some()) == (order == JournalOrder::Last)
    });
    for entry in entries {
        let source = from.join(&entry.name);
        let target = to.join(&entry.name);
        if let Some(rest) = home_below(&entry) {
            move_entries(fs, &source, &target, Some(rest), order)?;
            // It stays if it has a deleted account's files.
            let _ = fs.remove_dir(&source);
        } else {
            fs.rename(&source, &target)?;
        }
    }

    fs.sync_dir(to)?;
    fs.sync_dir(from)
}

/// Another program may still write to the old place. Both times are from the file server's clock.
fn find_changed(fs: &dyn Fs, place: &Path, work: &Path) -> nfs_compat::Result<Option<Unproven>> {
    let since = fs.metadata(&work.join(TWIN))?.changed;
    let mut changed = None;
    tree_copy::walk(fs, place, &mut |path, found| {
        // A message's modification time is its date, which can be in the future.
        let is_later = |found: nfs_compat::Metadata| found.modified > since && found.changed > since;
        if found.is_some_and(is_later) {
            changed = Some(Unproven(path.to_owned()));
        }
        Ok(())
    })?;

    let is_emptied = tree_copy::list(fs, place)?.is_empty();
    let has_new_name = !is_emptied && fs.fresh_dir_metadata(place)?.modified > since;
    Ok(changed.or_else(|| has_new_name.then(|| Unproven(place.to_owned()))))
}
