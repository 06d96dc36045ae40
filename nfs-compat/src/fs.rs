//! The `Fs` and `File` traits and their durability guarantees.
//!
//! Invariants:
//! - A change is durable only after the sync that covers it: [`File::sync`] for data and length,
//!   [`Fs::sync_dir`] for directory entries, and [`Fs::sync_new`] for both of these for a new file.
//! - After a crash, an unsynced rename leaves exactly one of the old name and the new name.
//! - A failed sync poisons its descriptor: every later call on it fails (L-FS2).
//! - `create` and `link` never replace a name. `rename` does, so it is used only if the caller owns the
//!   target or the target name is unique.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::{Error, ErrorKind, Result};

/// A filesystem with blocking calls that can be shared between threads.
pub trait Fs: Send + Sync + 'static {
    /// Opens for reading.
    fn open(&self, path: &Path) -> Result<Box<dyn File>>;
    /// Opens an existing file for reading and writing.
    fn open_write(&self, path: &Path) -> Result<Box<dyn File>>;
    /// Creates a file that did not exist (O_EXCL), for reading and writing, mode 0600.
    fn create(&self, path: &Path) -> Result<Box<dyn File>>;
    /// Creates a hard link. Fails with `Exists` if `to` is taken.
    fn link(&self, from: &Path, to: &Path) -> Result<()>;
    /// Renames, replacing `to` if it exists.
    fn rename(&self, from: &Path, to: &Path) -> Result<()>;
    /// Removes a file's name. Only `store::destroy` may call this; see [`Fs::unlink_auxiliary`].
    fn unlink(&self, path: &Path) -> Result<()>;
    /// Creates one directory, mode 0700. Fails with `Exists` if the name is taken.
    fn create_dir(&self, path: &Path) -> Result<()>;
    /// Removes an empty directory.
    fn remove_dir(&self, path: &Path) -> Result<()>;
    /// Lists a directory in unspecified order, without `.` and `..`.
    fn read_dir(&self, path: &Path) -> Result<Vec<DirEntry>>;
    /// Makes creations, links, renames and removals in a directory durable.
    fn sync_dir(&self, path: &Path) -> Result<()>;
    /// Returns a path's metadata, following symbolic links.
    fn metadata(&self, path: &Path) -> Result<Metadata>;
    /// Returns a directory's current metadata from the file server, so that its modification time reflects
    /// changes by other hosts. The result of [`Fs::metadata`] may be a minute old.
    fn fresh_dir_metadata(&self, path: &Path) -> Result<Metadata>;
    /// Free space on the volume that holds `path`.
    fn space(&self, path: &Path) -> Result<Space>;
    /// Sets a file's modification time.
    fn set_modified(&self, path: &Path, to: SystemTime) -> Result<()>;
    /// Refreshes this host's cached view of `path`, which may be a minute old, from the file server. This is
    /// best effort: an unsupported step or a missing path is not an error.
    fn revalidate(&self, path: &Path) -> Result<()>;

    /// Creates a symbolic link. Simulated filesystems have none.
    fn symlink(&self, _target: &Path, link: &Path) -> Result<()> {
        Err(Error::new("link", link, std::io::ErrorKind::Unsupported.into()))
    }

    /// The target of a symbolic link.
    fn read_link(&self, link: &Path) -> Result<PathBuf> {
        Err(Error::new("read the link", link, std::io::ErrorKind::Unsupported.into()))
    }

    /// Gives `to` the mode of `from`, and its group if that is permitted. Simulated filesystems have neither.
    fn copy_permissions(&self, _from: &Path, _to: &Path) -> Result<()> {
        Ok(())
    }

    /// Removes a file that holds no mail. Refuses a path at which a store keeps messages.
    #[expect(clippy::disallowed_methods, reason = "the path is no message's")]
    fn unlink_auxiliary(&self, path: &Path) -> Result<()> {
        crate::auxiliary::check(self, path)?;
        self.unlink(path)
    }

    /// Whether the name exists.
    fn exists(&self, path: &Path) -> Result<bool> {
        match self.metadata(path) {
            Ok(_) => Ok(true),
            Err(error) if error.is_not_found() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Creates a file under a name that is unique to the caller. If an empty file exists there, the reply to
    /// this same request was lost, so that file is opened (L-FS1).
    fn create_unique(&self, path: &Path) -> Result<Box<dyn File>> {
        match self.create(path) {
            Err(error) if error.is_exists() && self.metadata(path)?.length == 0 => self.open_write(path),
            created => created,
        }
    }

    /// Makes a new file and its directory entry durable. The file must have only the name it was created
    /// with.
    fn sync_new(&self, file: &dyn File) -> Result<()> {
        file.sync()?;
        let Some(directory) = file.path().parent() else { return Ok(()) };
        self.sync_dir(directory)
    }

    /// Makes a written file durable together with `name`, a hard link to it that was just created.
    fn sync_linked(&self, file: &dyn File, name: &Path) -> Result<()> {
        file.sync()?;
        let Some(directory) = name.parent() else { return Ok(()) };
        self.sync_dir(directory)
    }

    /// Reads a whole file, at most `limit` bytes of it.
    fn read(&self, path: &Path, limit: u64) -> Result<Vec<u8>> {
        let file = self.open(path)?;
        let length = file.metadata()?.length.min(limit);
        let mut bytes = vec![0; usize::try_from(length).unwrap_or(usize::MAX)];
        let mut filled = 0;
        while filled < bytes.len() {
            match file.read_at(&mut bytes[filled..], filled as u64)? {
                0 => break,
                count => filled += count,
            }
        }
        bytes.truncate(filled);
        Ok(bytes)
    }

    /// Creates a directory and its missing ancestors, and makes their entries durable. The entry of an
    /// existing directory is synced too, because its creator may have crashed before syncing.
    fn create_dir_all(&self, path: &Path) -> Result<()> {
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let existed = self.exists(path)?;
        if !existed {
            if let Some(parent) = parent {
                self.create_dir_all(parent)?;
            }
            match self.create_dir(path) {
                Err(error) if !error.is_exists() => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }

        let Some(parent) = parent else { return Ok(()) };
        match self.sync_dir(parent) {
            // If this process cannot open the parent, the parent's owner created the entry.
            Err(error) if error.kind == ErrorKind::NotPermitted => Ok(()),
            // The parent of a mount point can be on a filesystem that stores nothing and has no sync, such as autofs.
            Err(error) if existed && error.source.kind() == std::io::ErrorKind::InvalidInput => Ok(()),
            synced => synced,
        }
    }
}

/// An open file. All methods take `&self`, because reads and writes are positional.
pub trait File: Send + Sync {
    /// Reads up to the buffer's length. Returns 0 only at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize>;
    /// Writes all of `bytes`.
    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()>;
    /// Starts the write-back that [`sync`](Self::sync) will wait for. Calling this on many files before
    /// syncing any lets the disk batch the work. It is only a hint: it makes nothing durable, and `sync`
    /// reports any errors.
    fn begin_sync(&self) {}

    /// Takes shared fcntl and flock locks until the file is closed. Returns false if another program has an exclusive
    /// one. This is for files that other programs write; Roost's own safety never depends on it.
    fn try_lock_shared(&self) -> bool {
        true
    }
    /// Makes the data and the length durable, and the timestamps where the system stores them together.
    fn sync(&self) -> Result<()>;
    /// Reserves space up to `length` without changing the length. Best effort: an unsupported call is `Ok`.
    fn allocate(&self, length: u64) -> Result<()>;
    /// The space that the file takes, including what [`Self::allocate`] has really reserved.
    fn stored_bytes(&self) -> Result<u64> {
        Ok(self.metadata()?.length)
    }
    fn set_modified(&self, to: SystemTime) -> Result<()>;
    fn metadata(&self) -> Result<Metadata>;
    fn path(&self) -> &Path;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirEntry {
    pub name: OsString,
    pub kind: EntryKind,
    /// If it differs between two listings, the file may have been replaced. Some filesystems give all the same.
    pub inode: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    File,
    Directory,
    /// A symbolic link, a socket, or an entry of unknown type.
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metadata {
    pub kind: EntryKind,
    pub length: u64,
    pub modified: SystemTime,
    /// The `ctime`: the last change to the contents, name or timestamps. It cannot be set.
    pub changed: SystemTime,
    /// Identifies the file on its volume; two names with one inode are links.
    pub inode: u64,
    pub links: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    pub available_bytes: u64,
    pub total_bytes: u64,
    /// `None` if the filesystem reports no limit on the number of files.
    pub inodes: Option<Inodes>,
}

impl Space {
    /// The space that caches leave free on the disk of the state directory. It is at least twice the amount below which
    /// a node stops.
    pub fn reserved_from_caches(self) -> u64 {
        (self.total_bytes / 25).clamp(256 << 20, 2 << 30)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inodes {
    pub available: u64,
    pub total: u64,
}

/// Joins a file name to a directory.
pub fn join(directory: &Path, name: &str) -> PathBuf {
    directory.join(name)
}
