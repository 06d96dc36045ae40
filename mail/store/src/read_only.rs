//! Presents a decoded message or an object as a read-only `File`.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use nfs_compat::{EntryKind, Error, File, Metadata, Result};

type ReadAt = dyn Fn(&mut [u8], u64) -> Result<usize> + Send + Sync;

pub struct ReadOnlyFile {
    read: Box<ReadAt>,
    size: u64,
    path: PathBuf,
    pub(crate) modified: SystemTime,
}

impl ReadOnlyFile {
    pub fn new(
        path: &Path,
        size: u64,
        read: impl Fn(&mut [u8], u64) -> Result<usize> + Send + Sync + 'static,
    ) -> Self {
        Self { read: Box::new(read), size, path: path.to_owned(), modified: SystemTime::UNIX_EPOCH }
    }

    fn read_only(&self) -> Error {
        Error::new("change", &self.path, std::io::Error::from(std::io::ErrorKind::ReadOnlyFilesystem))
    }
}

impl File for ReadOnlyFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        (self.read)(buffer, offset)
    }

    fn write_at(&self, _bytes: &[u8], _offset: u64) -> Result<()> {
        Err(self.read_only())
    }

    fn sync(&self) -> Result<()> {
        Ok(())
    }

    fn allocate(&self, _length: u64) -> Result<()> {
        Err(self.read_only())
    }

    fn set_modified(&self, _to: SystemTime) -> Result<()> {
        Err(self.read_only())
    }

    fn metadata(&self) -> Result<Metadata> {
        let kind = EntryKind::File;
        let modified = self.modified;
        Ok(Metadata { kind, length: self.size, modified, changed: modified, inode: 0, links: 1 })
    }

    fn path(&self) -> &Path {
        &self.path
    }
}
