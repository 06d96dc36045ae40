//! Remembers the homes and stores that are mounts of their own, as with an automounter or a dataset for each user.
//!
//! Such a mount is no volume, and has no marker. While it is away, its place would pass for a removed one, and new mail
//! would go under the mount point. Each has a note in `ROOT/.roost/mounts`.
//!
//! Invariant: a place that has never been a mount costs an open account no file call.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nfs_compat::mount_table::MountTable;
use nfs_compat::{Error, Fs, IfPresent as _, Result, publish};
use parking_lot::RwLock;
use store::location::claim_name;

/// A directory with one of these is a home, a store or a volume, and no bare mount point.
const SIGNS_OF_USE: [&str; 5] = [".roost", "roost-mailbox", "storage", "mailboxes", super::marker::DIRECTORY];

/// Paths must be absolute and free of symbolic links. All methods block.
pub(super) struct OwnMounts {
    fs: Arc<dyn Fs>,
    notes: PathBuf,
    /// The names of the notes that this node has seen.
    known: RwLock<HashSet<String>>,
}

impl OwnMounts {
    pub(super) fn open(fs: Arc<dyn Fs>, root: &Path) -> Result<Self> {
        let notes = super::directory(root).join("mounts");
        let listed = fs.read_dir(&notes).if_present()?.unwrap_or_default();
        let known =
            RwLock::new(listed.into_iter().filter_map(|entry| entry.name.into_string().ok()).collect());
        Ok(Self { fs, notes, known })
    }

    /// Mail stays readable while the root cannot be written.
    pub(super) fn note(&self, place: &Path) -> Result<()> {
        if self.is_known(place) {
            return Ok(());
        }

        let name = claim_name(place);
        let text = format!("{}\n", place.display());
        let written = self.fs.create_dir_all(&self.notes);
        match written.and_then(|()| publish(&*self.fs, &self.notes, &name, text.as_bytes())) {
            Err(error) if error.is_unwritable() => return Ok(()),
            written => written?,
        }
        self.known.write().insert(name);
        Ok(())
    }

    /// Makes no file call, so it lacks what other nodes have noted since this one started.
    pub(super) fn is_known(&self, place: &Path) -> bool {
        let known = self.known.read();
        !known.is_empty() && known.contains(&claim_name(place))
    }

    /// Fails if the place was a mount, and is a bare mount point or missing now.
    pub(super) fn check(&self, mounts: &MountTable, owner_fs: &dyn Fs, place: &Path) -> Result<()> {
        let note = self.notes.join(claim_name(place));
        self.fs.revalidate(&note)?;
        if !self.fs.exists(&note)? {
            return Ok(());
        }

        // The look inside comes first, because it starts an automounter.
        let is_used = SIGNS_OF_USE.iter().any(|name| matches!(owner_fs.exists(&place.join(name)), Ok(true)));
        if is_used || mounts.current().at(place).is_some() {
            return Ok(());
        }

        let why = format!(
            "it is not mounted. Mount it, or, if that mount is gone for good, run `roost volume forget {}`",
            place.display()
        );
        Err(Error::new("use", place, std::io::Error::other(why)))
    }

    /// Returns whether the place had been noted.
    pub(super) fn forget(&self, place: &Path) -> Result<bool> {
        let name = claim_name(place);
        self.known.write().remove(&name);
        match self.fs.unlink_auxiliary(&self.notes.join(name)) {
            Err(error) if error.is_not_found() => Ok(false),
            removed => removed.and_then(|()| self.fs.sync_dir(&self.notes)).map(|()| true),
        }
    }
}

#[cfg(test)]
mod tests {
    use nfs_compat::SimFs;

    use super::*;

    /// A store around a home has no sign of its own after a conversion, and `roost volume forget` refuses a volume in use.
    #[test]
    fn a_former_mount_with_a_volume_marker_is_in_use() {
        let fs = Arc::new(SimFs::new(0));
        let place = Path::new("/mail/ada");
        fs.create_dir_all(place).unwrap();
        let own_mounts = OwnMounts::open(fs.clone(), Path::new("/mail")).unwrap();
        own_mounts.note(place).unwrap();
        assert!(own_mounts.check(&MountTable::default(), &*fs, place).is_err());

        fs.create_dir(&place.join(".roost-volume")).unwrap();
        own_mounts.check(&MountTable::default(), &*fs, place).unwrap();
    }
}
