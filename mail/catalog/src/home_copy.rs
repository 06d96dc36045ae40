//! The copy of an entry in `HOME/.roost/account`. It says whose files these are, and a lost catalog is rebuilt
//! from it.

use std::path::{Path, PathBuf};

use nfs_compat::{Error, ErrorKind, Fs, Result, publish};

use crate::Entry;
use crate::coding::{self, DecodeError};

const DIRECTORY: &str = ".roost";
const NAME: &str = "account";
const BYTES_MAX: u64 = 16 << 20;

fn path(home: &Path) -> PathBuf {
    home.join(DIRECTORY).join(NAME)
}

/// Returns `None` if the copy is missing or damaged.
pub fn read(fs: &dyn Fs, home: &Path) -> Result<Option<Entry>> {
    let path = path(home);
    let bytes = match fs.read(&path, BYTES_MAX) {
        Err(error) if error.is_not_found() || error.kind == ErrorKind::NotADirectory => return Ok(None),
        bytes => bytes?,
    };

    match coding::decode(&bytes) {
        Ok(entry) => Ok(Some(entry)),
        Err(DecodeError::Damaged) => Ok(None),
        Err(error @ DecodeError::Newer(_)) => Err(Error::new("read", &path, std::io::Error::other(error))),
    }
}

pub fn remove(fs: &dyn Fs, home: &Path) -> Result<()> {
    fs.unlink_auxiliary(&path(home))?;
    fs.sync_dir(&home.join(DIRECTORY))
}

/// Returns false, and writes nothing, if the home has another account's copy. Of two nodes that claim a new home
/// for two aliases, one succeeds.
pub fn write(fs: &dyn Fs, home: &Path, entry: &Entry) -> Result<bool> {
    let directory = home.join(DIRECTORY);
    let bytes = coding::encode(entry).map_err(|error| Error::new("write", home, error))?;
    fs.create_dir_all(&directory)?;
    match publish::publish_new(fs, &directory, NAME, &bytes) {
        Err(error) if error.is_exists() => fs.revalidate(&path(home))?,
        published => return published.map(|()| true),
    }

    if read(fs, home)?.is_some_and(|found| found.record.key != entry.record.key) {
        return Ok(false);
    }
    publish::publish(fs, &directory, NAME, &bytes).map(|()| true)
}
