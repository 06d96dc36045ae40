//! Reconciles a Maildir's directories with the mailboxes in the journal
//! ([`MailboxDirectories::reconcile_mailboxes`](crate::format::MailboxDirectories::reconcile_mailboxes)).
//!
//! Invariants:
//! - A directory belongs to the mailbox whose id it contains, regardless of its name.
//! - An incremental update reads only the changed mailboxes' directories, unless one of them has moved
//!   unexpectedly.
//! - A directory whose id may not be read is taken for the mailbox of its name, and is neither moved nor replaced. The
//!   other mailboxes are served as usual.
//! - A folder whose directory cannot be created stops no other. It is tried again when all mailboxes are reconciled.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use model::{MailboxId, MailboxName};
use nfs_compat::{DirEntry, Error, ErrorKind, Result};

use super::mailbox::MtimeWatch;
use super::{Maildir, layout};
use crate::format::FoundMailbox;

/// Name prefix of a directory that was temporarily moved aside. The mailbox id follows.
const ASIDE: &str = "..roost-moving-";

/// Mailbox name and directory by stored id. The name is `None` if the directory was moved aside.
type DirectoriesById = HashMap<MailboxId, (Option<MailboxName>, PathBuf)>;

/// A directory's id, its mailbox name unless it was moved aside, and its path.
type IdentifiedDirectory = (MailboxId, Option<MailboxName>, PathBuf);

/// A mailbox listing, valid while the root's mtime is unchanged.
pub(super) struct RootListing {
    pub(super) watch: MtimeWatch,
    pub(super) mailboxes: Arc<[FoundMailbox]>,
    /// Whether each directory has its mailbox's regular name, and none was moved aside.
    pub(super) is_regular: bool,
}

fn is_aside(entry: &DirEntry) -> bool {
    entry.name.to_str().is_some_and(|name| name.starts_with(ASIDE))
}

impl Maildir {
    /// Lists the mailboxes, or returns the last listing if the root is unchanged.
    pub(super) fn list_root(&self, now: SystemTime) -> Result<Arc<[FoundMailbox]>> {
        let modified = match self.fs.fresh_dir_metadata(&self.root) {
            Err(error) if error.is_not_found() => return Ok(Arc::from([])),
            directory => directory?.modified,
        };
        if let Some(found) =
            self.found.lock().as_ref().filter(|found| found.watch.is_as_listed(modified, now))
        {
            return Ok(Arc::clone(&found.mailboxes));
        }

        let entries = self.root_entries()?;
        let mut mailboxes = Vec::new();
        let mut is_readable = true;
        let mut is_regular = !entries.iter().any(is_aside);
        for (name, directory) in layout::mailboxes_among(&*self.fs, self.tree(), &entries)? {
            let id = match layout::read_id(&*self.fs, &directory) {
                Err(error) if error.kind == ErrorKind::NotPermitted => {
                    is_readable = false;
                    Some(self.mailbox_in(&directory).ok_or(error)?)
                }
                id => id?,
            };
            is_regular &= directory == layout::path(self.tree(), &name);
            // A substitute directory without an id is Roost's own interrupted creation, which will be
            // resumed.
            if id.is_some() || !layout::is_substitute(&name) {
                mailboxes.push(FoundMailbox { name, id });
            }
        }

        // Cache only if all ids are present, because writing an id does not change the root's mtime.
        let is_whole = is_readable && mailboxes.iter().all(|found| found.id.is_some());
        let mailboxes = Arc::from(mailboxes);
        let watch = MtimeWatch::listed(modified, now);
        *self.found.lock() =
            is_whole.then(|| RootListing { watch, mailboxes: Arc::clone(&mailboxes), is_regular });
        Ok(mailboxes)
    }

    /// Where the mailbox of this name is, or would be.
    pub fn found_directory(&self, name: &MailboxName) -> Result<PathBuf> {
        let substitute = self.reserved.lock().get(name).cloned();
        substitute.map_or_else(|| layout::legacy_path(&*self.fs, self.tree(), name), Ok)
    }

    /// Whether the last attempt to create this mailbox's directory failed.
    pub fn lacks_directory(&self, id: MailboxId) -> bool {
        self.uncreated.lock().contains(&id)
    }

    /// Where a mailbox of this name is to go.
    fn choose_directory(&self, name: &MailboxName) -> Result<PathBuf> {
        let directory = layout::usable_path(&*self.fs, self.tree(), name)?;
        if directory == layout::path(self.tree(), name) {
            self.reserved.lock().remove(name);
        } else {
            self.reserved.lock().insert(name.clone(), directory.clone());
        }
        Ok(directory)
    }

    /// The mailbox that is read from this directory.
    fn mailbox_in(&self, directory: &Path) -> Option<MailboxId> {
        let known: Vec<_> =
            self.mailboxes.lock().iter().map(|(id, known)| (*id, Arc::clone(known))).collect();
        known.into_iter().find(|(_, known)| known.lock().directory == directory).map(|(id, _)| id)
    }

    fn root_entries(&self) -> Result<Vec<DirEntry>> {
        match self.fs.read_dir(&self.root) {
            Err(error) if error.is_not_found() => Ok(Vec::new()),
            entries => entries,
        }
    }

    /// Lists the directories of all mailboxes, including those moved aside.
    pub(super) fn all_directories(&self) -> Result<Vec<PathBuf>> {
        let entries = self.root_entries()?;
        let named = layout::mailboxes_among(&*self.fs, self.tree(), &entries)?;
        let aside = entries.iter().filter(|entry| is_aside(entry)).map(|entry| self.root.join(&entry.name));
        Ok(named.into_iter().map(|(_, directory)| directory).chain(aside).collect())
    }

    /// Gives each wanted mailbox its directory. Returns the mailboxes that had none.
    pub(super) fn reconcile(
        &self,
        wanted: &[(MailboxId, MailboxName)],
        is_gone: &dyn Fn(MailboxId) -> bool,
        now_unix_s: i64,
    ) -> Result<Vec<MailboxId>> {
        let by_id: HashMap<_, _> = wanted.iter().cloned().collect();
        let is_wanted = |found: &FoundMailbox| found.id.and_then(|id| by_id.get(&id)) == Some(&found.name);
        // A listing that already shows the result stays valid.
        let listing = self.found.lock().take().filter(|RootListing { mailboxes, .. }| {
            mailboxes.len() == by_id.len() && mailboxes.iter().all(is_wanted)
        });
        *self.reconciled.lock() = None;

        // An owner lists the root just before this first call. Later calls follow errors, and must not trust it.
        let is_first = self.mailboxes.lock().is_empty();
        let made = if is_first && listing.as_ref().is_some_and(|listing| listing.is_regular) {
            for (id, name) in wanted {
                self.remember(*id, name.clone(), layout::path(self.tree(), name));
            }
            Vec::new()
        } else {
            self.reconcile_all(wanted, is_gone, now_unix_s)?
        };

        *self.found.lock() = if made.is_empty() { listing } else { None };
        *self.reconciled.lock() = Some(by_id);
        Ok(made)
    }

    /// Returns false if all directories must be checked.
    pub(super) fn reconcile_moved(
        &self,
        moved: &[(MailboxId, Option<MailboxName>)],
        is_gone: &dyn Fn(MailboxId) -> bool,
        now_unix_s: i64,
        made: &mut Vec<MailboxId>,
    ) -> Result<bool> {
        let Some(mut arranged) = self.reconciled.lock().take() else { return Ok(false) };

        let mut changed = Vec::new();
        let mut carried = DirectoriesById::new();
        for (id, name) in moved {
            let before = match name {
                Some(name) => arranged.insert(*id, name.clone()),
                None => arranged.remove(id),
            };
            if before == *name {
                continue;
            }

            *self.found.lock() = None;
            changed.extend(name.clone().map(|name| (*id, name)));
            match self.verified_directory(*id)? {
                Some(known) => drop(carried.insert(*id, known)),
                None if before.is_some() => return Ok(false),
                None => {}
            }
        }

        made.extend(self.reconcile_each(&changed, &mut carried, now_unix_s)?);
        // A directory that is still set aside should belong to a deleted mailbox.
        let is_strange = |(id, (name, _)): (&MailboxId, &(Option<MailboxName>, PathBuf))| {
            name.is_none() && (arranged.contains_key(id) || !is_gone(*id))
        };
        if carried.iter().any(is_strange) {
            return Ok(false);
        }

        self.retire_deleted(carried, &changed, is_gone, now_unix_s)?;
        *self.reconciled.lock() = Some(arranged);
        Ok(true)
    }

    /// Whether the directory that is read for this mailbox no longer has its id.
    pub fn is_displaced(&self, id: MailboxId) -> Result<bool> {
        Ok(self.verified_directory(id)?.is_none())
    }

    /// Returns a mailbox's cached directory, if it still contains the mailbox's id.
    fn verified_directory(&self, id: MailboxId) -> Result<Option<(Option<MailboxName>, PathBuf)>> {
        let known = self.mailboxes.lock().get(&id).cloned();
        let Some((name, directory)) = known.map(|known| {
            let known = known.lock();
            (known.name.clone(), known.directory.clone())
        }) else {
            return Ok(None);
        };
        let is_there = layout::read_id(&*self.fs, &directory)? == Some(id);
        Ok(is_there.then_some((Some(name), directory)))
    }

    fn reconcile_all(
        &self,
        wanted: &[(MailboxId, MailboxName)],
        is_gone: &dyn Fn(MailboxId) -> bool,
        now_unix_s: i64,
    ) -> Result<Vec<MailboxId>> {
        // Creating a mailbox makes an existing root durable.
        if !self.fs.exists(&self.root)? {
            self.fs.create_dir_all(&self.root)?;
        }

        let mut all = self.directories_with_ids(wanted)?;
        if self.merge_duplicates(&all, wanted, now_unix_s)? {
            all = self.directories_with_ids(wanted)?;
        }

        let mut carried = all.into_iter().map(|(id, name, directory)| (id, (name, directory))).collect();
        self.uncreated.lock().clear();
        let made = self.reconcile_each(wanted, &mut carried, now_unix_s)?;
        self.retire_deleted(carried, wanted, is_gone, now_unix_s)?;
        Ok(made)
    }

    /// Renames or creates the directories of `these`. Removes them from `carried` and adds any directory that
    /// it moves aside. Returns the mailboxes that had no directory.
    fn reconcile_each(
        &self,
        these: &[(MailboxId, MailboxName)],
        carried: &mut DirectoriesById,
        now_unix_s: i64,
    ) -> Result<Vec<MailboxId>> {
        let mut made = Vec::new();
        for (id, name) in these {
            let aside = match carried.remove(id) {
                Some((Some(is), directory)) if is == *name => {
                    self.remember(*id, is, directory);
                    None
                }
                Some((_, directory)) => {
                    let mut to = layout::path(self.tree(), name);
                    if to != directory {
                        to = self.choose_directory(name)?;
                    }
                    let aside = self.rename_mailbox(*id, &directory, name, to.clone(), now_unix_s)?;
                    self.remember(*id, name.clone(), to);
                    aside
                }
                None => {
                    made.push(*id);
                    self.create_mailbox(*id, name)?
                }
            };

            // Later iterations must find the directory under its temporary name.
            carried.extend(aside.map(|(id, directory)| (id, (None, directory))));
        }
        Ok(made)
    }

    /// Moves the directories of deleted mailboxes into the hold.
    fn retire_deleted(
        &self,
        carried: DirectoriesById,
        wanted: &[(MailboxId, MailboxName)],
        is_gone: &dyn Fn(MailboxId) -> bool,
        now_unix_s: i64,
    ) -> Result<()> {
        for (id, (name, directory)) in carried {
            let is_wanted = || wanted.iter().any(|(wanted, _)| *wanted == id);
            if is_gone(id)
                && !is_wanted()
                && name.as_ref().is_none_or(|name| !name.is_inbox())
                && layout::read_id(&*self.fs, &directory)? == Some(id)
            {
                self.hold.move_in_directory(&directory, id, now_unix_s)?;
                self.mailboxes.lock().remove(&id);
                // A directory that a power failure brought back would look like a copy from a backup.
                self.fs.sync_dir(&self.root)?;
            }
        }
        Ok(())
    }

    /// Renames a mailbox's directory. If another mailbox's directory is in the way, moves that aside and
    /// returns it.
    fn rename_mailbox(
        &self,
        id: MailboxId,
        from: &Path,
        name: &MailboxName,
        to: PathBuf,
        now_unix_s: i64,
    ) -> Result<Option<(MailboxId, PathBuf)>> {
        if name.is_inbox() {
            // INBOX is always the root. Its contents were moved into a folder externally, so that folder
            // becomes a separate mailbox.
            self.fs.unlink_auxiliary(&from.join(layout::ID_FILE))?;
            return self.create_mailbox(id, name);
        }
        if from == to {
            return Ok(None);
        }

        let mut aside = None;
        if self.fs.exists(&to)? {
            if layout::read_id(&*self.fs, &to)?.is_some_and(|theirs| theirs != id) {
                aside = Some(self.move_aside(&to, id)?);
            } else {
                // Another program created the target directory. Merge its mail into this mailbox.
                self.move_parts(&to, from)?;
                self.hold.move_in_directory(&to, id, now_unix_s)?;
            }
        }

        self.fs.rename(from, &to)?;
        self.fs.sync_dir(&self.root)?;
        if let Some(mailbox) = self.mailboxes.lock().get(&id) {
            let mut mailbox = mailbox.lock();
            mailbox.name = name.clone();
            mailbox.directory = to;
        }
        Ok(aside)
    }

    fn move_aside(&self, directory: &Path, or: MailboxId) -> Result<(MailboxId, PathBuf)> {
        let id = layout::read_id(&*self.fs, directory)?.unwrap_or(or);
        let aside = self.root.join(format!("{ASIDE}{id}"));
        self.fs.rename(directory, &aside)?;
        Ok((id, aside))
    }

    /// Creates a mailbox's directory. If another mailbox's directory is in the way, moves that aside and
    /// returns it.
    fn create_mailbox(&self, id: MailboxId, name: &MailboxName) -> Result<Option<(MailboxId, PathBuf)>> {
        let to = self.choose_directory(name)?;
        let theirs = match layout::read_id(&*self.fs, &to) {
            // A file is in the way, so the creation fails below.
            Err(error) if layout::is_broken_path(&error) => None,
            theirs => theirs?.filter(|theirs| *theirs != id),
        };
        let aside = if theirs.is_some() && !name.is_inbox() { Some(self.move_aside(&to, id)?) } else { None };

        let created = match layout::create(&*self.fs, self.tree(), name, id, to) {
            Err(error) if name.is_inbox() => return Err(error),
            created => created,
        };

        // The cached state describes the old directory.
        self.mailboxes.lock().remove(&id);
        match created {
            Ok(directory) => drop(self.remember(id, name.clone(), directory)),
            Err(error) => {
                tracing::warn!(%error, "cannot create a mailbox's directory; that mailbox is unavailable until a retry succeeds");
                self.uncreated.lock().insert(id);
            }
        }
        Ok(aside)
    }

    fn move_parts(&self, from: &Path, to: &Path) -> Result<()> {
        for part in ["tmp", "new", "cur"] {
            self.move_files(&from.join(part), &to.join(part))?;
        }
        Ok(())
    }

    /// Lists all directories that contain an id, including those moved aside.
    fn directories_with_ids(&self, wanted: &[(MailboxId, MailboxName)]) -> Result<Vec<IdentifiedDirectory>> {
        let mut carried = Vec::new();
        let entries = self.root_entries()?;
        for entry in entries.iter().filter(|entry| is_aside(entry)) {
            let directory = self.root.join(&entry.name);
            if let Some(id) = layout::read_id(&*self.fs, &directory)? {
                carried.push((id, None, directory));
            }
        }

        let mut unreadable: Vec<(MailboxName, PathBuf, Error)> = Vec::new();
        for (name, directory) in layout::mailboxes_among(&*self.fs, self.tree(), &entries)? {
            match layout::read_id(&*self.fs, &directory) {
                Err(error) if error.kind == ErrorKind::NotPermitted => {
                    unreadable.push((name, directory, error))
                }
                id => carried.extend(id?.map(|id| (id, Some(name), directory))),
            }
        }

        // One that fits no name may belong to a renamed mailbox, which must not get an empty directory instead.
        for (name, directory, error) in unreadable {
            let named = wanted.iter().find(|(_, wanted)| *wanted == name).map(|(id, _)| *id);
            let id = named.filter(|id| carried.iter().all(|(other, ..)| other != id)).ok_or(error)?;
            carried.push((id, Some(name), directory));
        }
        Ok(carried)
    }

    /// Merges directories with the same id into the one that has the mailbox's name. A stale owner can
    /// create such duplicates. Returns true if any were merged.
    fn merge_duplicates(
        &self,
        all: &[IdentifiedDirectory],
        wanted: &[(MailboxId, MailboxName)],
        now_unix_s: i64,
    ) -> Result<bool> {
        let mut by_id: HashMap<_, Vec<_>> = HashMap::new();
        for (id, name, directory) in all {
            by_id.entry(id).or_default().push((name, directory));
        }

        let mut has_merged = false;
        for (id, name) in wanted {
            let Some(twins) = by_id.get(id).filter(|twins| twins.len() > 1) else { continue };
            let Some(kept) = twins.iter().find(|(is, _)| is.as_ref() == Some(name)).or(twins.first()) else {
                continue;
            };
            for (_, other) in twins.iter().filter(|(_, directory)| directory != &kept.1) {
                self.move_parts(other, kept.1)?;
                self.hold.move_in_directory(other, *id, now_unix_s)?;
                has_merged = true;
            }
        }
        Ok(has_merged)
    }
}
