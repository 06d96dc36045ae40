//! The identity of a volume with homes: its marker, and its entry in the site's list. All functions block.
//!
//! The marker `VOLUME/.roost-volume/marker` has the ids of the mail tree and of the volume. The list in
//! `ROOT/.roost/volumes` has a file with each volume's path and id. The catalog cannot hold it, because earlier releases
//! would not read such entries.
//!
//! Invariants:
//! - A marker is written only to a mount, or into a directory that the operator has created for it.
//! - Once the list has a volume's id, nothing else is accepted at that path without the operator.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use nfs_compat::publish::is_temporary;
use nfs_compat::{Error, ErrorKind, Fs, IfPresent as _, Result, publish, publish_new};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use store::location::claim_name;

use super::claim;
use crate::time;

/// Roost's own directory at the top of a volume. The name `.roost` would make that look like a home.
pub const DIRECTORY: &str = ".roost-volume";
const MARKER: &str = "marker";
const BYTES_MAX: u64 = 16 << 10;

/// What is at a volume's path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    Marked,
    /// It is mounted, but the node may not write to its top directory.
    Unmarked,
    /// It is not mounted, or another volume is.
    Absent,
    /// It has the marker of another mail tree.
    Foreign,
}

pub(super) struct Inspection {
    pub(super) presence: Presence,
    due: Due,
    is_listed: bool,
}

/// What a node has yet to write.
enum Due {
    Nothing,
    /// A volume that replaces a lost one takes its id.
    Marker {
        replaces: Option<String>,
    },
    Entry {
        id: String,
    },
}

#[derive(Serialize, Deserialize)]
struct Marker {
    tree: String,
    id: String,
    /// When this volume took the place of a lost one, in UNIX microseconds.
    replaced_us: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct ListEntry {
    /// Relative to `mail.root`, if it lies below that.
    path: PathBuf,
    /// `None` until the volume has a marker.
    id: Option<String>,
}

pub struct VolumeList {
    fs: Arc<dyn Fs>,
    /// `mail.root` without `..` and symbolic links.
    root: PathBuf,
}

impl VolumeList {
    pub fn new(fs: Arc<dyn Fs>, root: &Path) -> Self {
        Self { fs, root: std::fs::canonicalize(root).unwrap_or_else(|_| root.to_owned()) }
    }

    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    fn directory(&self) -> PathBuf {
        super::directory(&self.root).join("volumes")
    }

    fn relative<'a>(&self, volume: &'a Path) -> &'a Path {
        volume.strip_prefix(&self.root).unwrap_or(volume)
    }

    pub(super) fn entry_name(&self, volume: &Path) -> String {
        claim_name(self.relative(volume))
    }

    pub(super) fn entry_names(&self) -> Result<Vec<String>> {
        let directory = self.directory();
        self.fs.revalidate(&directory)?;
        let entries = match self.fs.read_dir(&directory) {
            Err(error) if error.is_not_found() => Vec::new(),
            entries => entries?,
        };

        let names = entries.into_iter().filter_map(|entry| entry.name.into_string().ok());
        Ok(names.filter(|name| !is_temporary(name)).collect())
    }

    /// The path of the volume with this entry.
    pub(super) fn path_in(&self, name: &str) -> Result<Option<PathBuf>> {
        let entry: Option<ListEntry> = self.read(&self.directory().join(name))?;
        Ok(entry.map(|entry| self.root.join(entry.path)))
    }

    /// Lists a volume without writing to it. Does nothing if it is listed.
    pub fn add(&self, volume: &Path) -> Result<()> {
        self.write_entry(volume, None, publish_new)
    }

    pub(super) fn remove(&self, volume: &Path) -> Result<()> {
        match self.fs.unlink_auxiliary(&self.directory().join(self.entry_name(volume))) {
            Err(error) if error.is_not_found() => Ok(()),
            removed => removed.and_then(|()| self.fs.sync_dir(&self.directory())),
        }
    }

    /// Whether the list has this volume under another path too, as after a second mount.
    pub(super) fn has_other_path(&self, volume: &Path) -> Result<bool> {
        let id_of =
            |name: &str| Ok(self.read::<ListEntry>(&self.directory().join(name))?.and_then(|entry| entry.id));
        let own = self.entry_name(volume);
        let Some(id) = id_of(&own)? else { return Ok(false) };

        for name in self.entry_names()? {
            if name != own && id_of(&name)?.as_ref() == Some(&id) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Accounts from before this time may have had their homes on the volume that was lost.
    pub fn replaced_us(&self, volume: &Path) -> Result<Option<u64>> {
        let marker: Option<Marker> = self.read(&volume.join(DIRECTORY).join(MARKER))?;
        Ok(marker.and_then(|marker| marker.replaced_us))
    }

    /// Finds out what is at `volume`, and changes nothing. `is_mount` is called after an automounter has run.
    pub(super) fn inspect(&self, volume: &Path, is_mount: &dyn Fn() -> bool) -> Result<Inspection> {
        let entry: Option<ListEntry> = self.read(&self.directory().join(self.entry_name(volume)))?;
        let listed_id = entry.as_ref().and_then(|entry| entry.id.clone());
        let found = |presence, due| Ok(Inspection { presence, due, is_listed: entry.is_some() });

        let directory = volume.join(DIRECTORY);
        let marker: Option<Marker> = match self.read(&directory.join(MARKER)) {
            Err(error) if error.kind == ErrorKind::NotPermitted => {
                // The sandbox lets a node see files that it cannot read. Another site's user hides them.
                match self.fs.exists(&directory.join(MARKER)) {
                    Ok(true) if listed_id.is_some() => return found(Presence::Unmarked, Due::Nothing),
                    Ok(true) | Err(_) if self.fs.metadata(&directory).is_ok() => return Err(error),
                    Ok(_) | Err(_) => None,
                }
            }
            marker => marker?,
        };
        if marker.as_ref().is_some_and(|marker| Some(&marker.id) == listed_id.as_ref()) {
            return found(Presence::Marked, Due::Nothing);
        }

        let tree = marker.as_ref().map(|marker| marker.tree.clone()).or_else(|| self.tree_at(volume));
        if tree.is_some() && tree != self.tree_at(&self.root) {
            return found(Presence::Foreign, Due::Nothing);
        }

        let is_invited = self.fs.metadata(&directory).is_ok();
        match (marker, listed_id) {
            (Some(marker), None) => found(Presence::Marked, Due::Entry { id: marker.id }),
            (None, replaces @ Some(_)) if is_invited => found(Presence::Absent, Due::Marker { replaces }),
            // Unrelated sites can share the system's own filesystem.
            (None, None) if !is_invited && volume.parent().is_none() => {
                found(Presence::Unmarked, Due::Nothing)
            }
            (None, None) if is_invited || is_mount() => {
                found(Presence::Unmarked, Due::Marker { replaces: None })
            }
            (Some(_) | None, _) => found(Presence::Absent, Due::Nothing),
        }
    }

    /// Like [`Self::inspect`], but marks and lists a new volume. It reads again after each write, because another node
    /// may have been first.
    pub(super) fn identify(&self, volume: &Path, is_mount: &dyn Fn() -> bool) -> Result<Presence> {
        let mut found = self.inspect(volume, is_mount)?;
        if let Due::Marker { replaces } = &found.due {
            self.write_marker(volume, replaces.clone())?;
            found = self.inspect(volume, is_mount)?;
        }
        if let Due::Entry { id } = &found.due {
            self.write_entry(volume, Some(id.clone()), if found.is_listed { publish } else { publish_new })?;
            found = self.inspect(volume, is_mount)?;
        }

        if found.presence == Presence::Unmarked && !found.is_listed {
            self.add(volume)?;
        }
        Ok(found.presence)
    }

    fn tree_at(&self, root: &Path) -> Option<String> {
        Some(claim::read(&*self.fs, root).ok()??.id)
    }

    /// Does nothing if the volume takes no marker.
    fn write_marker(&self, volume: &Path, replaces: Option<String>) -> Result<()> {
        let Some(tree) = self.tree_at(&self.root) else { return Ok(()) };
        let replaced_us = replaces.is_some().then(time::unix_us);
        let marker = Marker { tree, id: replaces.unwrap_or_else(claim::random_id), replaced_us };

        match self.write(&volume.join(DIRECTORY), MARKER, &marker, publish_new) {
            Err(error) if error.is_unwritable() || error.kind == ErrorKind::NotPermitted => Ok(()),
            written => written,
        }
    }

    /// Mail stays readable while the root is full or read-only. A later check lists the volume.
    fn write_entry(&self, volume: &Path, id: Option<String>, write: Publish) -> Result<()> {
        let entry = ListEntry { path: self.relative(volume).to_owned(), id };
        match self.write(&self.directory(), &self.entry_name(volume), &entry, write) {
            Err(error) if error.is_unwritable() => Ok(()),
            written => written,
        }
    }

    /// Also succeeds if another node was first.
    fn write(&self, directory: &Path, name: &str, value: &impl Serialize, write: Publish) -> Result<()> {
        let text = toml::to_string(value)
            .map_err(|why| Error::new("write", directory, std::io::Error::other(why)))?;
        self.fs.create_dir_all(directory)?;
        match write(&*self.fs, directory, name, text.as_bytes()) {
            Err(error) if error.is_exists() => self.fs.revalidate(&directory.join(name)),
            written => written,
        }
    }

    fn read<T: DeserializeOwned>(&self, file: &Path) -> Result<Option<T>> {
        let mut read = self.fs.read(file, BYTES_MAX);
        if read.as_ref().is_err_and(Error::is_not_found) {
            read = self.fs.revalidate(file).and_then(|()| self.fs.read(file, BYTES_MAX));
        }

        let corrupt = |_| Error::new("read", file, std::io::Error::other("it is corrupt: remove it"));
        let Some(bytes) = read.if_present()? else { return Ok(None) };
        toml::from_slice(&bytes).map(Some).map_err(corrupt)
    }
}

type Publish = fn(&dyn Fs, &Path, &str, &[u8]) -> Result<()>;

#[cfg(test)]
mod tests {
    use nfs_compat::SimFs;

    use super::*;

    fn site(fs: &SimFs, root: &str) -> VolumeList {
        let directory = super::super::directory(root.as_ref());
        let claim = format!("id = \"{root}\"\nincarnation = 1\nstores = []\n");
        fs.create_dir_all(&directory).unwrap();
        publish(fs, &directory, "tree", claim.as_bytes()).unwrap();
        VolumeList::new(Arc::new(fs.clone()), root.as_ref())
    }

    fn mounted(list: &VolumeList, volume: &str) -> Presence {
        list.fs.create_dir_all(volume.as_ref()).unwrap();
        list.identify(volume.as_ref(), &|| true).unwrap()
    }

    #[test]
    fn a_volume_belongs_to_the_first_tree_and_a_root_to_its_own() {
        let fs = SimFs::new(1);
        let [first, second] = ["/a", "/b"].map(|root| site(&fs, root));
        assert_eq!(mounted(&first, "/v"), Presence::Marked);
        assert_eq!(mounted(&second, "/v"), Presence::Foreign);
        assert_eq!(mounted(&second, "/a"), Presence::Foreign);
        assert!(second.entry_names().unwrap().is_empty());
    }

    #[test]
    fn a_bare_mount_point_gets_no_marker() {
        let fs = SimFs::new(1);
        let list = site(&fs, "/a");
        fs.create_dir("/v".as_ref()).unwrap();
        list.add("/v".as_ref()).unwrap();

        assert_eq!(list.identify("/v".as_ref(), &|| false).unwrap(), Presence::Absent);
        assert!(fs.read_dir("/v".as_ref()).unwrap().is_empty());
    }

    #[test]
    fn only_the_operator_can_put_another_volume_in_the_place_of_one() {
        let fs = SimFs::new(1);
        let list = site(&fs, "/a");
        assert_eq!([mounted(&list, "/v"), mounted(&list, "/w")], [Presence::Marked; 2]);
        fs.rename("/v".as_ref(), "/lost".as_ref()).unwrap();
        fs.rename("/w".as_ref(), "/v".as_ref()).unwrap();
        assert_eq!([mounted(&list, "/v"), mounted(&list, "/w")], [Presence::Absent; 2]);

        fs.create_dir(&Path::new("/w").join(DIRECTORY)).unwrap();
        assert_eq!(mounted(&list, "/w"), Presence::Marked);
        assert!(list.replaced_us("/w".as_ref()).unwrap().is_some());
    }
}
