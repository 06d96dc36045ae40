//! Lists and expires the files that deletions have kept in `ROOT/.roost/aside`. All functions block.
//!
//! Invariant: only the remains of a missing home or a hand-back expire. Anything else waits for an operator.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use catalog::coding;
use nfs_compat::probe::remove_all;
use nfs_compat::{Error, Fs, IdentityFs, Result, publish};

use super::plan::unless_missing;
use crate::accounts::homes::files::names;
use crate::accounts::homes::owners::read_owner;

/// Begins the name of a directory that expires.
pub(super) const EXPIRING: &str = "removed-";
/// Ends the name of a note that has the path of a directory on another volume.
const ELSEWHERE: &str = ".elsewhere";
/// The note with the uid of such directories, unless that is the node's.
pub(super) const OWNER: &str = "owner";

/// What is kept of one account.
pub struct Remains {
    pub directory: PathBuf,
    pub expires: bool,
}

/// Records that `place` belongs to the remains in `directory`.
pub(super) fn note_elsewhere(fs: &dyn Fs, directory: &Path, place: &Path) -> Result<()> {
    let name = format!("{}{ELSEWHERE}", place.file_name().unwrap_or_default().display());
    let encoded = coding::encode(place).map_err(|error| Error::new("write", directory, error))?;
    publish(fs, directory, &name, &encoded)
}

impl Remains {
    pub fn list(fs: &dyn Fs, root: &Path) -> Result<Vec<Self>> {
        let aside = store::paths::aside(root);
        fs.revalidate(&aside)?;
        let mut names = names(fs, &aside)?;
        names.retain(|name| !name.starts_with('.'));
        names.sort();

        let describe =
            |name: String| Self { expires: name.starts_with(EXPIRING), directory: aside.join(name) };
        Ok(names.into_iter().map(describe).collect())
    }

    /// Removes remains that expire, if they were set aside before that time.
    pub fn expire(&self, site_fs: &Arc<dyn Fs>, before: SystemTime) -> Result<()> {
        let fs = &**site_fs;
        if !self.expires || fs.fresh_dir_metadata(&self.directory)?.modified >= before {
            return Ok(());
        }

        let owner_fs = IdentityFs::wrap(Arc::clone(site_fs), read_owner(fs, &self.directory.join(OWNER))?);
        for note in names(fs, &self.directory)? {
            if let Some(name) = note.strip_suffix(ELSEWHERE)
                && let Ok(place) = coding::decode::<PathBuf>(&fs.read(&self.directory.join(&note), u64::MAX)?)
                && place.file_name().is_some_and(|last| last == name)
            {
                unless_missing(remove_all(&*owner_fs, &place))?;
            }
        }
        remove_all(fs, &self.directory)
    }
}
