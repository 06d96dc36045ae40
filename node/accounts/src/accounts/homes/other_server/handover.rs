//! Replaces an account's store with an export of it, for `roost release --hand-back` without a directory.
//!
//! 1. The export is written to a staging directory on the store's volume. A Maildir's files are only linked.
//! 2. The [`Handover`] is saved in the home.
//! 3. The account is handed back. Of the store, that sets aside only what the export replaces.
//! 4. The export moves into place, and the note is removed.
//!
//! A peer site takes the same steps with its own copy when it learns of the hand-back ([`crate::accounts::removal::peer_export`]).
//!
//! The account goes on after a crash before step 3. After a later one it is deferred, and step 4 can be repeated. All
//! functions block.
//!
//! Invariants:
//! - Nothing of the store moves before the export is durable.
//! - The store's directory stays, with all in it that the account does not serve.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use catalog::{AccountRecord, Generation, coding};
use model::utf7::encode_utf7;
use nfs_compat::{EntryKind, Error, Fs, IfPresent as _, Result, publish};
use serde::{Deserialize, Serialize};
use store::destroy::{HAND_BACK_STAGING, remove_staged};
use store::dovecot::release::{ReleaseFormat, SCRIPTS};
use store::dovecot::{Layout, LegacyStore, Location, StoreKind};
use store::format::maildir::ID_FILE;
use store::paths::Home;

use super::export::Destination;
use super::place::{DBOX_MAILS, DovecotStore, holds};
use super::scripts::ExportedScripts;
use crate::accounts::error::AccountError;
use crate::accounts::homes::account_files::AccountFiles;
use crate::accounts::homes::files::{ROOST_DIRS, names};
use crate::accounts::homes::side_files::{INDEX_ENDINGS, INDEXES, with_ending};
use crate::time;

/// The file in the home.
const NOTE: &str = "roost-hand-back";
/// No server takes a name with two dots for a folder.
const PROBE: &str = "..roost-probe";
const STORE: &str = "store";
/// Name prefixes of the files in which either server describes the mailboxes.
const METADATA: [&str; 11] = [
    "dovecot.index",
    "dovecot.list.index",
    "dovecot.mailbox.log",
    "dovecot-uid",
    "dovecot-keywords",
    "dovecot-acl",
    "subscriptions",
    "maildirsize",
    "maildirfolder",
    "roost-store",
    ID_FILE,
];
const MAILDIR: [&str; 3] = ["cur", "new", "tmp"];
const DBOX: [&str; 5] = ["mailboxes", "storage", "counted", "search", "alternative"];
const LISTS: [&str; 2] = ["dovecot-uidlist", "dovecot-keywords"];

/// A hand-back whose export is being written.
pub struct Staging {
    pub store: DovecotStore,
    /// One attempt's own directory.
    directory: PathBuf,
    superseded: Vec<PathBuf>,
}

/// A complete export, and where its parts go.
#[derive(Serialize, Deserialize)]
pub struct Handover {
    of: Generation,
    root: PathBuf,
    staging: PathBuf,
    /// What the export replaces in the root.
    superseded: Vec<PathBuf>,
    /// Dovecot's old indexes and lists outside the store.
    outdated: BTreeSet<PathBuf>,
    /// The export's indexes and lists, each with its place outside the store.
    copies: Vec<(PathBuf, PathBuf)>,
    scripts: ExportedScripts,
}

impl Staging {
    fn export(&self) -> PathBuf {
        self.directory.join(STORE)
    }

    pub fn destination(&self) -> Destination {
        let to = match self.store.at.kind {
            StoreKind::Maildir => ReleaseFormat::Maildir,
            StoreKind::Mdbox => ReleaseFormat::Mdbox,
            StoreKind::Sdbox => ReleaseFormat::Sdbox,
        };
        Destination { root: self.export(), to, layout: Some(self.store.at.layout) }
    }

    /// Whether the hand-back leaves this file or directory where it is.
    pub fn leaves(&self, path: &Path) -> bool {
        let root = &self.store.at.root;
        path.starts_with(root) && path != root && !self.superseded.iter().any(|old| path.starts_with(old))
    }

    pub fn discard(&self, fs: &dyn Fs) {
        remove_staging(fs, &self.directory);
    }
}

impl AccountFiles<'_> {
    /// Begins a hand-back in place.
    pub fn stage(&self) -> std::result::Result<Staging, AccountError> {
        // Dovecot would look in the new name's home.
        let entry = self.shared.directory.catalog.read().entry(self.key);
        if entry.is_rename_pending() || self.shared.directory.due_home(&entry).is_some() {
            return Err(AccountError::AwaitsRelocation);
        }

        let fs = &**self.fs;
        let home = Home::recognise(fs, self.home())?;
        let refuse = |why: &str| AccountError::NotInPlace(why.to_owned());
        let store = self.dovecot_store(&home)?.ok_or_else(|| refuse("its location names mbox files"))?;
        if store.at.layout == Layout::Guids {
            return Err(refuse("Roost does not write LAYOUT=index"));
        }

        let root = &store.at.root;
        let is_used = root == home.maildir() || home.configured_store().is_some_and(|own| own.root == *root);
        let is_linked = ROOST_DIRS
            .iter()
            .any(|name| fs.read_link(&home.home().join(name)).is_ok_and(|to| home.home().join(to) == *root));
        let is_usual = store::dovecot::HOME_STORES.iter().any(|name| home.home().join(name) == *root);
        let is_foreign = !is_used && !is_linked && !is_usual;
        let theirs = if is_foreign { self.read_as_dovecot(&store)? } else { None };
        let has_other_mail = theirs.as_ref().is_some_and(LegacyStore::has_messages);
        if has_other_mail || !self.is_own_place(&home, &store)? {
            return Err(refuse(&format!("{} is not the store of this account", root.display())));
        }

        // A new directory in the home could change which format the account is taken to have.
        let beside = if root.starts_with(home.home()) && !fs.exists(root)? { home.home() } else { root };
        remove_staged(fs, &beside.join(HAND_BACK_STAGING), EntryKind::Directory).if_present()?;
        let directory = beside.join(HAND_BACK_STAGING).join(time::unix_us().to_string());

        let superseded = superseded(fs, &store, &self.nested_folders(&store)?)?;
        Ok(Staging { store, directory, superseded })
    }

    /// The directories of the top folders, if the store is a Maildir with `LAYOUT=fs`.
    fn nested_folders(&self, store: &DovecotStore) -> std::result::Result<BTreeSet<String>, AccountError> {
        if (store.at.kind, store.at.layout) != (StoreKind::Maildir, Layout::Directories) {
            return Ok(BTreeSet::new());
        }
        let theirs = self.read_as_dovecot(store)?;
        let all = theirs.iter().flat_map(|theirs| &theirs.mailboxes);
        Ok(all.filter_map(|mailbox| mailbox.name.levels().next().map(encode_utf7)).collect())
    }

    /// Arranges a finished export as Dovecot's configuration wants it, and fails if a part could not get to its place.
    pub fn plan_handover(&self, staging: &Staging, active_script: Option<&str>) -> Result<Handover> {
        let fs = &**self.fs;
        let store = &staging.store;
        let export = staging.export();
        let exported_scripts = staging.directory.join(SCRIPTS);
        fs.rename(&export.join(SCRIPTS), &exported_scripts).if_present()?;
        if let Some(inbox) = &store.inbox {
            move_inbox(fs, &export, &export.join(inbox))?;
        }
        fs.sync_dir(&export)?;
        fs.sync_dir(&staging.directory)?;

        let mut handover = Handover {
            of: self.generation,
            root: store.at.root.clone(),
            staging: staging.directory.clone(),
            superseded: staging.superseded.clone(),
            outdated: BTreeSet::new(),
            copies: Vec::new(),
            scripts: ExportedScripts::new(fs, &exported_scripts, self.script_paths(), active_script)?,
        };
        handover.add_side_files(fs, store)?;

        let list_index = store.list_index.as_deref().and_then(Path::parent).map(Path::to_owned);
        let sides = [store.index.clone(), store.control.clone(), list_index].into_iter().flatten();
        for place in sides.chain(handover.scripts.places(fs)?) {
            // One that lies in a store which does not exist yet is created with it.
            if !place.starts_with(&handover.root) || fs.exists(&handover.root)? {
                fs.create_dir_all(&place)?;
                publish(fs, &place, PROBE, b"")?;
                fs.unlink_auxiliary(&place.join(PROBE))?;
            }
        }
        Ok(handover)
    }

    pub fn save_handover(&self, handover: &Handover) -> Result<()> {
        let encoded = coding::encode(handover).map_err(|error| Error::new("write", self.home(), error))?;
        publish(&**self.fs, self.home(), NOTE, &encoded)
    }

    fn saved_handover(&self) -> Result<Option<Handover>> {
        let note = self.home().join(NOTE);
        self.fs.revalidate(&note)?;
        let Some(bytes) = self.fs.read(&note, u64::MAX).if_present()? else { return Ok(None) };
        coding::decode(&bytes)
            .map(Some)
            .map_err(|error| Error::new("read", &note, std::io::Error::other(error)))
    }

    /// The saved handover, if it is that of the last deletion, and that is a hand-back.
    fn recorded_handover(&self, record: &AccountRecord) -> Result<Option<Handover>> {
        let last = record.deletions.last().map(|deletion| deletion.of);
        let is_hand_back =
            record.deletions.iter().any(|deletion| Some(deletion.of) == last && deletion.is_hand_back());
        Ok(self.saved_handover()?.filter(|handover| is_hand_back && Some(handover.of) == last))
    }

    /// Drops the export of an attempt that ended before the account was handed back.
    pub fn discard_handover(&self) -> Result<()> {
        self.saved_handover()?.map_or(Ok(()), |handover| self.end_handover(&handover))
    }

    fn end_handover(&self, handover: &Handover) -> Result<()> {
        self.fs.unlink_auxiliary(&self.home().join(NOTE))?;
        self.fs.sync_dir(self.home())?;
        remove_staging(&**self.fs, &handover.staging);
        Ok(())
    }

    /// Changes the `paths` that a hand-back sets aside, so that they include of the store only what its export replaces.
    pub(in crate::accounts) fn spare_handover(
        &self,
        record: &AccountRecord,
        paths: &mut Vec<PathBuf>,
    ) -> std::result::Result<(), AccountError> {
        let Some(handover) = self.recorded_handover(record)? else { return Ok(()) };
        let places = [&handover.root, &handover.staging, &handover.scripts.directory, &handover.scripts.link];

        paths.retain(|path| {
            let is_roosts = ROOST_DIRS.iter().any(|name| self.home().join(name) == *path);
            (is_roosts || !path.starts_with(&handover.root))
                && !places.iter().any(|place| holds(&**self.fs, path, place))
        });

        // The owner may have written more when it closed.
        let mut replaced = BTreeSet::from_iter(handover.superseded);
        let store = self.dovecot_store(&Home::recognise(&**self.fs, self.home())?)?;
        if let Some(store) = store.filter(|store| store.at.root == handover.root) {
            replaced.extend(superseded(&**self.fs, &store, &BTreeSet::new())?);
        }
        paths.extend(replaced);
        Ok(())
    }

    /// Moves the export of a user who was handed back into place. Returns what it has moved into the store's root, or
    /// `None` if no export was waiting.
    pub fn install_handover(&self) -> Result<Option<Vec<OsString>>> {
        let entry = self.shared.directory.catalog.read().entry(self.key);
        if !entry.record.is_handed_back() || entry.is_deletion_pending() {
            return Ok(None);
        }
        let Some(handover) = self.recorded_handover(&entry.record)? else { return Ok(None) };

        let installed = handover.install(&**self.fs)?;
        self.end_handover(&handover)?;
        Ok(Some(installed))
    }
}

impl Handover {
    fn add_side_files(&mut self, fs: &dyn Fs, store: &DovecotStore) -> Result<()> {
        let export = self.staging.join(STORE);
        let indexes: Vec<_> =
            INDEXES.iter().flat_map(|name| INDEX_ENDINGS.map(|ending| format!("{name}{ending}"))).collect();
        let lists = LISTS.map(str::to_owned).to_vec();

        for (top, files) in [(&store.index, &indexes), (&store.control, &lists)] {
            let Some(top) = top else { continue };
            let keeps_name = fs.exists(&top.join("mailboxes/INBOX").join(DBOX_MAILS))?;
            let mut directories = old_directories(fs, store, top)?;

            for below in directories_below(fs, &export, Path::new(""))? {
                let side = top.join(if keeps_name { below.clone() } else { store.side_directory(&below) });
                for name in files {
                    self.add_copy(fs, export.join(&below).join(name), side.join(name))?;
                }
                directories.push(side);
            }
            self.outdated
                .extend(directories.iter().flat_map(|side| files.iter().map(|name| side.join(name))));
        }

        if let Some(control) = &store.control {
            self.add_copy(fs, export.join("subscriptions"), control.join("subscriptions"))?;
            self.add_copy(fs, export.join("maildirsize"), control.join("maildirsize"))?;
        }
        if let Some(list) = &store.list_index {
            self.outdated.extend(INDEX_ENDINGS.map(|ending| with_ending(list, ending)));
        }

        for (_, copy) in &self.copies {
            self.outdated.remove(copy);
        }
        self.outdated.retain(|file| fs.metadata(file).is_ok());
        Ok(())
    }

    fn add_copy(&mut self, fs: &dyn Fs, from: PathBuf, to: PathBuf) -> Result<()> {
        if fs.exists(&from)? {
            self.copies.push((from, to));
        }
        Ok(())
    }

    fn install(&self, fs: &dyn Fs) -> Result<Vec<OsString>> {
        let export = self.staging.join(STORE);
        fs.revalidate(&export)?;
        let waiting: Vec<_> = fs.read_dir(&export)?.into_iter().map(|entry| entry.name).collect();
        fs.create_dir_all(&self.root)?;

        for file in &self.outdated {
            fs.unlink_auxiliary(file).if_present()?;
            fs.sync_dir(file.parent().unwrap_or(file)).if_present()?;
        }
        for (from, to) in &self.copies {
            // An earlier attempt has made all copies before it moved their originals.
            if fs.exists(from)? {
                replace(fs, from, to)?;
            }
        }
        self.scripts.install(fs, &self.staging.join(SCRIPTS))?;

        for name in &waiting {
            merge(fs, &export.join(name), &self.root.join(name))?;
        }
        fs.sync_dir(&self.root)?;
        Ok(waiting)
    }
}

/// The entries of the root that belong to the mailboxes. `folders` are those of a Maildir with `LAYOUT=fs`.
fn superseded(fs: &dyn Fs, store: &DovecotStore, folders: &BTreeSet<String>) -> Result<Vec<PathBuf>> {
    let root = &store.at.root;
    let kinds = [Some(store.at.kind), Location::recognise(fs, root)?.map(|found| found.kind)];
    let is_maildir = kinds.contains(&Some(StoreKind::Maildir));
    let is_dbox = kinds.into_iter().flatten().any(|kind| kind != StoreKind::Maildir);

    let mut paths = Vec::new();
    for name in names(fs, root)? {
        let path = root.join(&name);
        let has = |inside: &str| fs.exists(&path.join(inside)).unwrap_or(false);
        let is_folder = MAILDIR.contains(&name.as_str())
            || folders.contains(&name)
            || store.inbox.as_ref() == Some(&name)
            || (name.starts_with('.') && has(ID_FILE));

        let is_superseded = METADATA.iter().any(|prefix| name.starts_with(prefix))
            || (is_maildir && is_folder)
            || (is_dbox && DBOX.contains(&name.as_str()))
            || store.at.alternative.as_ref() == Some(&path);
        // A directory with a journal is a home.
        if is_superseded && !has(".roost") {
            paths.push(path);
        }
    }
    Ok(paths)
}

/// Moves INBOX out of the root of an export.
fn move_inbox(fs: &dyn Fs, export: &Path, inbox: &Path) -> Result<()> {
    fs.create_dir_all(inbox)?;
    for name in names(fs, export)? {
        let is_list = LISTS.contains(&name.as_str()) || name == "dovecot-acl";
        if MAILDIR.contains(&name.as_str()) || is_list || name.starts_with(INDEXES[0]) {
            fs.rename(&export.join(&name), &inbox.join(&name))?;
        }
    }
    fs.sync_dir(inbox)
}

/// The directories in which Dovecot may have left indexes or lists, also of mailboxes that are gone.
fn old_directories(fs: &dyn Fs, store: &DovecotStore, top: &Path) -> Result<Vec<PathBuf>> {
    let below = if store.is_maildir_plus_plus() {
        names(fs, top)?.into_iter().filter(|name| name.starts_with('.')).map(PathBuf::from).collect()
    } else {
        directories_below(fs, top, Path::new("mailboxes"))?
    };
    Ok(below.iter().map(|below| top.join(below)).chain([top.to_owned()]).collect())
}

/// `start` and all directories in it, relative to `top`, except a Maildir's directories of messages.
fn directories_below(fs: &dyn Fs, top: &Path, start: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut waiting = vec![start.to_owned()];
    while let Some(below) = waiting.pop() {
        let inside = fs.read_dir(&top.join(&below)).if_present()?.unwrap_or_default();
        let is_maildir = !below.starts_with("mailboxes");
        for entry in inside.into_iter().filter(|entry| entry.kind == EntryKind::Directory) {
            if !is_maildir || !MAILDIR.iter().any(|name| entry.name == *name) {
                waiting.push(below.join(entry.name));
            }
        }
        found.push(below);
    }
    Ok(found)
}

/// Moves a file or directory. Another program may have delivered meanwhile, and so created the directory.
fn merge(fs: &dyn Fs, from: &Path, to: &Path) -> Result<()> {
    if !fs.metadata(to).if_present()?.is_some_and(|found| found.kind == EntryKind::Directory) {
        return fs.rename(from, to);
    }

    for entry in fs.read_dir(from)? {
        merge(fs, &from.join(&entry.name), &to.join(&entry.name))?;
    }
    fs.sync_dir(to)
}

/// Durably copies a small file, which may cross volumes.
pub(super) fn replace(fs: &dyn Fs, from: &Path, to: &Path) -> Result<()> {
    let directory = to.parent().unwrap_or(to);
    fs.create_dir_all(directory)?;
    publish(fs, directory, &to.file_name().unwrap_or_default().to_string_lossy(), &fs.read(from, u64::MAX)?)
}

/// What stays behind does no harm, and the next attempt removes it.
fn remove_staging(fs: &dyn Fs, directory: &Path) {
    let _ = remove_staged(fs, directory, EntryKind::Directory);
    let _ = fs.remove_dir(directory.parent().unwrap_or(directory));
}
