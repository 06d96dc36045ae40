//! A directory as the destination of backups. It needs neither links nor locks.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nfs_compat::{EntryKind, Error, ErrorKind, Fs, IfPresent as _, Result, Space};
use store::body::Body;
use store::bucket::{FileTree, Listing};

/// Gives the bytes that backups must leave free on a volume of this size.
pub type Reserve = Box<dyn Fn(Space) -> u64 + Send + Sync>;

pub struct Directory {
    fs: Arc<dyn Fs>,
    root: PathBuf,
    reserve: Option<Reserve>,
    /// The bytes of the writes in progress, which the free space does not show yet.
    writing: AtomicU64,
}

impl Directory {
    pub fn new(fs: Arc<dyn Fs>, root: PathBuf) -> Self {
        Self { fs, root, reserve: None, writing: AtomicU64::new(0) }
    }

    /// Refuses a write that would reach into the reserve.
    pub fn with_reserve(self, reserve: Reserve) -> Self {
        Self { reserve: Some(reserve), ..self }
    }

    fn check_space(&self, needed_bytes: u64) -> Result<()> {
        let Some(reserve) = &self.reserve else { return Ok(()) };
        // If the free space is unknown, the write finds out.
        let Ok(space) = self.fs.space(&self.root) else { return Ok(()) };
        let kept_bytes = reserve(space);
        if kept_bytes == 0 || space.available_bytes >= kept_bytes + needed_bytes {
            return Ok(());
        }

        let why = format!(
            "the volume also holds mail or this node's state, and its last {} MiB are kept for those; free some space, \
             or give backup.to a volume of its own",
            kept_bytes.div_ceil(1 << 20)
        );
        Err(Error {
            kind: ErrorKind::NoSpace,
            ..Error::new("write to", &self.root, std::io::Error::other(why))
        })
    }
}

impl FileTree for Directory {
    fn address(&self) -> String {
        self.root.display().to_string()
    }

    fn create_directory(&self, directory: &str) -> Result<()> {
        self.fs.create_dir_all(&self.root.join(directory))
    }

    fn write(&self, directory: &str, name: &str, bytes: Vec<u8>) -> Result<()> {
        let length = bytes.len() as u64;
        let needed_bytes = self.writing.fetch_add(length, Ordering::AcqRel) + length;
        let written = self
            .check_space(needed_bytes)
            .and_then(|()| nfs_compat::publish(&*self.fs, &self.root.join(directory), name, &bytes));

        self.writing.fetch_sub(length, Ordering::AcqRel);
        written
    }

    fn read(&self, path: &str, offset: u64, length: usize) -> Result<Vec<u8>> {
        let path = self.root.join(path);
        let file = match self.fs.open(&path) {
            // Another node may just have written it.
            Err(error) if error.is_not_found() => {
                self.fs.revalidate(&path)?;
                self.fs.open(&path)?
            }
            opened => opened?,
        };
        Body::new(file, true).read_stored(offset, length)
    }

    fn list(&self, directory: &str) -> Result<Listing> {
        let directory = self.root.join(directory);
        self.fs.revalidate(&directory)?;

        let mut listing = Listing::default();
        for entry in self.fs.read_dir(&directory).if_present()?.unwrap_or_default() {
            let Ok(name) = entry.name.into_string() else { continue };
            if entry.kind == EntryKind::Directory {
                listing.directories.push(name);
            } else if let Some(metadata) = self.fs.metadata(&directory.join(&name)).if_present()? {
                match metadata.kind {
                    EntryKind::File => listing.files.push((name, metadata.length)),
                    EntryKind::Directory => listing.directories.push(name),
                    EntryKind::Other => {}
                }
            }
        }
        Ok(listing)
    }

    fn remove(&self, directory: &str, names: &[String]) -> Result<()> {
        let directory = self.root.join(directory);
        // A killed process may not have synced the names of the files that replace these.
        self.fs.sync_dir(&directory)?;

        for name in names {
            self.fs.unlink_auxiliary(&directory.join(name)).if_present()?;
        }
        self.fs.sync_dir(&directory)
    }

    fn remove_directory(&self, directory: &str) -> Result<()> {
        match self.fs.remove_dir(&self.root.join(directory)) {
            Err(error) if matches!(error.kind, ErrorKind::NotEmpty | ErrorKind::NotFound) => Ok(()),
            removed => removed,
        }
    }
}
