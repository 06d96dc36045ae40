//! Tells a directory from a copy of it.
//!
//! The file `seal` describes itself and its directory by what no program can copy: their times of birth, or their inodes on
//! a filesystem that has no such times. A rename, a remount and a change of owner keep both. A copy made of hard links
//! has another directory.
//!
//! A node seals anew whenever it has worked. So an older seal is also broken if it is copied over the present one.

use std::fs::Metadata;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::UNIX_EPOCH;

use nfs_compat::{Error, Fs, Result};

const FILE: &str = "seal";
const BYTES_MAX: u64 = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seal {
    /// The directory is new, or only releases without seals have used it.
    Missing,
    Intact,
    Broken,
}

struct FileIdentity {
    inode: u64,
    /// Since 1970, or 0 if it is not known.
    born_ns: u64,
}

impl FileIdentity {
    fn of(metadata: &Metadata) -> Self {
        let born = metadata.created().ok().and_then(|born| born.duration_since(UNIX_EPOCH).ok());
        Self {
            inode: metadata.ino(),
            born_ns: born.and_then(|born| born.as_nanos().try_into().ok()).unwrap_or(0),
        }
    }

    #[expect(clippy::disallowed_methods, reason = "`Fs` has no time of birth")]
    fn at(path: &Path) -> Result<Self> {
        std::fs::metadata(path).map(|found| Self::of(&found)).map_err(|error| Error::new("stat", path, error))
    }

    fn line(&self) -> String {
        format!("{} {}\n", self.inode, self.born_ns)
    }

    /// A copy can get the inode of the original that was removed before it, so the time of birth decides if it can.
    fn matches(&self, line: &str) -> bool {
        let mut numbers = line.split(' ').map(str::parse::<u64>);
        let (Some(Ok(inode)), Some(Ok(born_ns))) = (numbers.next(), numbers.next()) else { return false };
        if born_ns == 0 || self.born_ns == 0 { inode == self.inode } else { born_ns == self.born_ns }
    }
}

pub fn inspect(directory: &Path) -> Result<Seal> {
    let path = directory.join(FILE);
    let (file, text) = match read(&path).map_err(|error| Error::new("read", &path, error)) {
        Err(error) if error.is_not_found() => return Ok(Seal::Missing),
        found => found?,
    };

    let (first, second) = text.trim_end().split_once('\n').unwrap_or_default();
    let is_intact = file.matches(first) && FileIdentity::at(directory)?.matches(second);
    Ok(if is_intact { Seal::Intact } else { Seal::Broken })
}

/// Takes both from one descriptor, because another node may replace the file at any time.
#[expect(clippy::disallowed_methods, reason = "`Fs` has no time of birth")]
fn read(path: &Path) -> io::Result<(FileIdentity, String)> {
    let file = std::fs::File::open(path)?;
    let identity = FileIdentity::of(&file.metadata()?);

    let mut bytes = Vec::new();
    file.take(BYTES_MAX).read_to_end(&mut bytes)?;
    Ok((identity, String::from_utf8_lossy(&bytes).into_owned()))
}

/// Durably replaces the seal by an intact one.
pub fn renew(fs: &dyn Fs, directory: &Path) -> Result<()> {
    let temporary = directory.join(format!(".{FILE}.{}.new", rand::random::<u64>()));
    let file = fs.create_unique(&temporary)?;

    let replace = || {
        let text = FileIdentity::at(&temporary)?.line() + &FileIdentity::at(directory)?.line();
        file.write_at(text.as_bytes(), 0)?;
        file.sync()?;
        fs.rename(&temporary, &directory.join(FILE))
    };
    if let Err(error) = replace() {
        crate::places::discard(fs, &temporary);
        return Err(error);
    }
    fs.sync_dir(directory)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use nfs_compat::DiskFs;

    use super::*;

    #[test]
    fn every_way_to_copy_breaks_a_seal_and_no_way_to_keep_the_files_does() {
        for (script, expected) in [
            ("mv live found", Seal::Intact),
            ("ln -s live found", Seal::Intact),
            ("chmod -R g+rw live && touch live/seal && cp -al live backup && mv live found", Seal::Intact),
            ("cp -a live found", Seal::Broken),
            ("cp -al live found", Seal::Broken),
            ("mkdir found && tar -cC live . | tar -xC found", Seal::Broken),
            ("cp -a older/. live && mv live found", Seal::Broken),
            ("mkdir found", Seal::Missing),
        ] {
            let parent = tempfile::tempdir().unwrap();
            let shell = |script| {
                assert!(
                    Command::new("sh").args(["-c", script]).current_dir(&parent).status().unwrap().success()
                );
            };
            // Times of birth advance with the kernel's tick.
            let tick = "until touch now && [ now -nt live/seal ]; do :; done";

            shell("mkdir live");
            for next in ["cp -a live older", script] {
                renew(&DiskFs::new(), &parent.path().join("live")).unwrap();
                shell(tick);
                shell(next);
            }
            assert_eq!(inspect(&parent.path().join("found")).unwrap(), expected, "{script}");
        }
    }
}
