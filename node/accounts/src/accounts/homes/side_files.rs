//! The files that Dovecot keeps apart from the mail, with `INDEX=`, `CONTROL=`, `LISTINDEX=` or `INBOX=`.
//!
//! The stores look for them beside the mail. Adoption puts a link to each index and directory there, and a copy of each list, because
//! Roost goes on writing the lists. Dovecot ignores both. A preview reads the same files through [`SideFiles::view`].
//!
//! Invariants:
//! - The originals are never changed.
//! - A store that would lose its UIDs or flags without a missing directory is not adopted.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use nfs_compat::{DirEntry, EntryKind, Error, File, Fs, Metadata, Result, Space, publish};
use store::dovecot::{Location, StoreKind};

use super::files::names;

const LIST_INDEX: &str = "dovecot.list.index";
pub(super) const INDEXES: [&str; 3] = ["dovecot.index", "dovecot.map.index", LIST_INDEX];
pub(super) const INDEX_ENDINGS: [&str; 5] = ["", ".backup", ".cache", ".log", ".log.2"];
const LISTS: [&str; 4] = ["dovecot-uidlist", "dovecot-keywords", "subscriptions", "maildirsize"];
const MESSAGE_DIRECTORIES: [&str; 3] = ["cur", "new", "tmp"];
/// Deeper than any mailbox name. It ends a cycle of links.
const LEVELS_MAX: usize = 64;

/// The options of a location, expanded for one user.
pub struct Directories {
    pub index: Option<PathBuf>,
    pub control: Option<PathBuf>,
    /// The name of a file, without the endings of an index.
    pub list_index: Option<PathBuf>,
    pub inbox: Option<PathBuf>,
}

/// The original for each path beside the mail. An original that does not exist hides an outdated file there.
#[derive(Default)]
pub struct SideFiles(BTreeMap<PathBuf, PathBuf>);

impl SideFiles {
    pub fn find(fs: &dyn Fs, store: &Location, directories: &Directories) -> Result<Self> {
        let is_maildir = store.kind == StoreKind::Maildir;
        let mut files = Self::default();

        let Directories { index, control, list_index, inbox } = directories;
        for path in [index, control, list_index, inbox].into_iter().flatten() {
            revalidate(fs, path);
        }

        if let Some(inbox) = inbox
            && fs.exists(&inbox.join("cur"))?
        {
            files.add_inbox(fs, inbox, &store.root)?;
        }
        if let Some(top) = index {
            if !is_maildir {
                require(fs, top)?;
            }
            for (side, beside) in mailbox_directories(fs, store, top)? {
                for name in INDEXES {
                    files.add_index(fs, &side.join(name), &beside.join(name))?;
                }
            }
        }
        if let Some(file) = list_index {
            require(fs, file.parent().unwrap_or(file))?;
            files.add_index(fs, file, &store.root.join(LIST_INDEX))?;
        }

        if let Some(top) = control {
            // Only a server moves mail to `cur`, and gives it UIDs.
            if is_maildir && !names(fs, &store.root.join("cur"))?.is_empty() {
                require(fs, top)?;
            }
            for (side, beside) in mailbox_directories(fs, store, top)? {
                for name in LISTS {
                    if fs.exists(&side.join(name))? && side != beside {
                        files.0.insert(beside.join(name), side.join(name));
                    }
                }
            }
        }
        Ok(files)
    }

    fn add_inbox(&mut self, fs: &dyn Fs, inbox: &Path, root: &Path) -> Result<()> {
        self.add_index(fs, &inbox.join(INDEXES[0]), &root.join(INDEXES[0]))?;
        for name in
            MESSAGE_DIRECTORIES.into_iter().chain(["dovecot-uidlist", "dovecot-keywords", "dovecot-acl"])
        {
            if fs.exists(&inbox.join(name))? {
                self.0.insert(root.join(name), inbox.join(name));
            }
        }
        Ok(())
    }

    /// The files of one index belong together, so all are replaced or none.
    fn add_index(&mut self, fs: &dyn Fs, original: &Path, beside: &Path) -> Result<()> {
        if original == beside || !fs.exists(&with_ending(original, ".log"))? {
            return Ok(());
        }
        self.0
            .extend(INDEX_ENDINGS.map(|ending| (with_ending(beside, ending), with_ending(original, ending))));
        Ok(())
    }

    /// Puts the links and copies beside the mail, durably. It can be repeated.
    pub fn install(&self, fs: &dyn Fs) -> Result<()> {
        let mut directories = BTreeSet::new();
        for (beside, original) in &self.0 {
            let Some(directory) = beside.parent() else { continue };
            if let Some(name) = LISTS.into_iter().find(|name| beside.ends_with(name)) {
                publish(fs, directory, name, &fs.read(original, u64::MAX)?)?;
                continue;
            }

            // The two paths can be one file, through a link to a directory.
            if is_same_directory(fs, directory, original.parent().unwrap_or(original))? {
                continue;
            }
            // A directory with mail of its own stays, and stops the adoption.
            let is_directory = fs.read_link(beside).is_err() && fs.read_dir(beside).is_ok();
            match if is_directory { fs.remove_dir(beside) } else { fs.unlink_auxiliary(beside) } {
                Err(error) if !error.is_not_found() => return Err(error),
                Ok(()) | Err(_) => {}
            }
            if fs.exists(original)? {
                link(fs, original, beside)?;
            }
            directories.insert(directory);
        }
        directories.into_iter().try_for_each(|directory| fs.sync_dir(directory))
    }

    /// A read-only view of `fs` as it would be after [`Self::install`].
    pub fn view(self, fs: Arc<dyn Fs>) -> impl Fs {
        InstalledView { files: self, fs }
    }
}

/// The user may lack the right to open a directory above `path`. Any other failure shows again when `path` is read.
pub(super) fn revalidate(fs: &dyn Fs, path: &Path) {
    if let Err(error) = fs.revalidate(path) {
        tracing::debug!(%error, "cannot revalidate a path with the file server");
    }
}

pub(super) fn link(fs: &dyn Fs, original: &Path, link: &Path) -> Result<()> {
    // A relative link stays valid in a moved or restored home.
    if let Some(below) = link.parent().and_then(|directory| original.strip_prefix(directory).ok()) {
        return fs.symlink(below, link);
    }

    let original = std::path::absolute(original).map_err(|error| Error::new("link", link, error))?;
    fs.symlink(&original, link)
}

pub(super) fn is_same_directory(fs: &dyn Fs, one: &Path, other: &Path) -> Result<bool> {
    let identity = |path| fs.metadata(path).map(|found| (found.inode, found.changed));
    Ok(identity(one)? == identity(other)?)
}

pub(super) fn with_ending(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(ending);
    name.into()
}

fn require(fs: &dyn Fs, directory: &Path) -> Result<()> {
    if !names(fs, directory)?.is_empty() {
        return Ok(());
    }
    let what = "it is missing or empty, and the store would lose its UIDs or flags: mount its volume. If the files \
        are lost, give the user a location without this option";
    Err(Error::new("read Dovecot's files in", directory, std::io::Error::other(what)))
}

/// Each directory from `top` down, with the directory of the store that it belongs to.
fn mailbox_directories(fs: &dyn Fs, store: &Location, top: &Path) -> Result<Vec<(PathBuf, PathBuf)>> {
    let mut pairs = Vec::new();
    let mut waiting = vec![PathBuf::new()];
    while let Some(below) = waiting.pop() {
        let side = top.join(&below);
        let is_inbox = store.kind == StoreKind::Maildir
            && [".INBOX", "INBOX"].iter().any(|name| below == Path::new(name));
        let beside = if is_inbox { store.root.clone() } else { store.root.join(&below) };
        if !fs.exists(&side)? || !fs.exists(&beside)? {
            continue;
        }

        let inside = fs.read_dir(&side)?.into_iter().filter(|entry| entry.kind == EntryKind::Directory);
        if below.components().count() < LEVELS_MAX {
            waiting.extend(inside.map(|entry| below.join(entry.name)));
        }

        let mails = beside.join("dbox-Mails");
        pairs.push((side, if fs.exists(&mails)? { mails } else { beside }));
    }
    Ok(pairs)
}

struct InstalledView {
    files: SideFiles,
    fs: Arc<dyn Fs>,
}

impl InstalledView {
    fn real(&self, path: &Path) -> PathBuf {
        let in_directory = || Some(self.files.0.get(path.parent()?)?.join(path.file_name()?));
        self.files.0.get(path).cloned().or_else(in_directory).unwrap_or_else(|| path.to_owned())
    }
}

fn read_only<T>(path: &Path) -> Result<T> {
    Err(Error::new("change", path, std::io::ErrorKind::ReadOnlyFilesystem.into()))
}

impl Fs for InstalledView {
    fn open(&self, path: &Path) -> Result<Box<dyn File>> {
        self.fs.open(&self.real(path))
    }

    fn metadata(&self, path: &Path) -> Result<Metadata> {
        self.fs.metadata(&self.real(path))
    }

    fn revalidate(&self, path: &Path) -> Result<()> {
        self.fs.revalidate(&self.real(path))
    }

    fn read_dir(&self, path: &Path) -> Result<Vec<DirEntry>> {
        let mut entries = self.fs.read_dir(&self.real(path))?;
        for name in MESSAGE_DIRECTORIES.into_iter().filter(|name| self.files.0.contains_key(&path.join(name)))
        {
            entries.retain(|entry| entry.name != name);
            entries.push(DirEntry { name: name.into(), kind: EntryKind::Directory, inode: 0 });
        }
        Ok(entries)
    }

    fn fresh_dir_metadata(&self, path: &Path) -> Result<Metadata> {
        self.fs.fresh_dir_metadata(&self.real(path))
    }

    fn read_link(&self, link: &Path) -> Result<PathBuf> {
        self.files.0.get(link).cloned().map_or_else(|| self.fs.read_link(link), Ok)
    }

    fn space(&self, path: &Path) -> Result<Space> {
        self.fs.space(path)
    }

    fn open_write(&self, path: &Path) -> Result<Box<dyn File>> {
        read_only(path)
    }

    fn create(&self, path: &Path) -> Result<Box<dyn File>> {
        read_only(path)
    }

    fn link(&self, _: &Path, path: &Path) -> Result<()> {
        read_only(path)
    }

    fn rename(&self, path: &Path, _: &Path) -> Result<()> {
        read_only(path)
    }

    fn unlink(&self, path: &Path) -> Result<()> {
        read_only(path)
    }

    fn create_dir(&self, path: &Path) -> Result<()> {
        read_only(path)
    }

    fn remove_dir(&self, path: &Path) -> Result<()> {
        read_only(path)
    }

    fn sync_dir(&self, path: &Path) -> Result<()> {
        read_only(path)
    }

    fn set_modified(&self, path: &Path, _: SystemTime) -> Result<()> {
        read_only(path)
    }
}
