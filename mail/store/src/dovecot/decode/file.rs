//! Presents a decoded Dovecot message as a read-only `File`.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use nfs_compat::{EntryKind, Error, File, Metadata, Result};
use parking_lot::Mutex;

use super::DecodedMessage;

pub struct DecodedFile {
    plain: Mutex<DecodedMessage>,
    size: u64,
    path: PathBuf,
    modified: SystemTime,
}

impl DecodedFile {
    /// `modified` is the modification time that the file will report.
    pub fn new(plain: DecodedMessage, path: PathBuf, modified: SystemTime) -> Self {
        Self { size: plain.size(), plain: Mutex::new(plain), path, modified }
    }

    fn read_only(&self) -> Error {
        Error::new("change", &self.path, std::io::Error::from(std::io::ErrorKind::ReadOnlyFilesystem))
    }
}

impl File for DecodedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        self.plain.lock().read_at(buffer, offset)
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
        let (kind, modified) = (EntryKind::File, self.modified);
        Ok(Metadata { kind, length: self.size, modified, changed: modified, inode: 0, links: 1 })
    }

    fn path(&self) -> &Path {
        &self.path
    }
}
