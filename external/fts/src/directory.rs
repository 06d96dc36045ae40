//! The files of a tantivy index, with a checksum for each block.
//!
//! tantivy's own directory maps its files and does not verify what it reads. A damaged file could then hide
//! mail from a search, and a truncated one would kill the process. Here, both are read errors. For the same
//! reason nothing needs to be synced. No file stays open between reads.

use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nfs_compat::{File, Fs};
use parking_lot::Mutex;
use tantivy::directory::error::{DeleteError, LockError, OpenReadError, OpenWriteError};
use tantivy::directory::{
    AntiCallToken, DirectoryLock, FileHandle, Lock, OwnedBytes, TerminatingWrite, WatchCallback, WatchHandle,
    WritePtr,
};
use tantivy::{Directory, HasLen};

const BLOCK_BYTES: usize = 16 << 10;
const CHECKSUM_BYTES: usize = 4;
const DATA_BYTES: usize = BLOCK_BYTES - CHECKSUM_BYTES;
const FOOTER_BYTES_MIN: usize = 8;

#[derive(Clone)]
pub(crate) struct CheckedDirectory {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) path: PathBuf,
}

impl std::fmt::Debug for CheckedDirectory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.path.fmt(f)
    }
}

fn checksum(block: usize, data: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut hasher = crc32fast::Hasher::new_with_initial(block as u32);
    hasher.update(data);
    hasher.finalize().to_le_bytes()
}

fn open_error(path: &Path, error: nfs_compat::Error) -> OpenReadError {
    if error.is_not_found() {
        OpenReadError::FileDoesNotExist(path.into())
    } else {
        OpenReadError::wrap_io_error(error.source, path.into())
    }
}

impl Directory for CheckedDirectory {
    fn get_file_handle(&self, name: &Path) -> Result<Arc<dyn FileHandle>, OpenReadError> {
        let stored =
            self.fs.metadata(&self.path.join(name)).map_err(|error| open_error(name, error))?.length as usize;
        let file = CheckedFile { directory: self.clone(), name: name.into(), stored, last: Mutex::default() };

        // tantivy panics if a file is too short for its footer, before it has read anything.
        if file.len() < FOOTER_BYTES_MIN {
            file.read_block(0).map_err(|error| OpenReadError::wrap_io_error(error, name.into()))?;
        }
        Ok(Arc::new(file))
    }

    /// A running search may still read the file. It is removed after the update.
    fn delete(&self, _: &Path) -> Result<(), DeleteError> {
        Ok(())
    }

    fn exists(&self, name: &Path) -> Result<bool, OpenReadError> {
        self.fs.exists(&self.path.join(name)).map_err(|error| open_error(name, error))
    }

    fn open_write(&self, name: &Path) -> Result<WritePtr, OpenWriteError> {
        let path = self.path.join(name);
        // A crash can leave a file of this name.
        let _ = self.fs.unlink_auxiliary(&path);
        let file =
            self.fs.create(&path).map_err(|error| OpenWriteError::wrap_io_error(error.source, path))?;
        Ok(BufWriter::new(Box::new(BlockWriter { file, block: 0, data: Vec::new() })))
    }

    fn atomic_read(&self, name: &Path) -> Result<Vec<u8>, OpenReadError> {
        Ok(self
            .open_read(name)?
            .read_bytes()
            .map_err(|error| OpenReadError::wrap_io_error(error, name.into()))?
            .to_vec())
    }

    fn atomic_write(&self, name: &Path, data: &[u8]) -> io::Result<()> {
        let temporary = name.with_extension("new");
        let mut file = self.open_write(&temporary).map_err(io::Error::other)?;
        file.write_all(data)?;
        file.terminate()?;
        self.fs.rename(&self.path.join(temporary), &self.path.join(name)).map_err(io::Error::other)
    }

    fn sync_directory(&self) -> io::Result<()> {
        Ok(())
    }

    /// One thread of one process writes, and a lock file would outlive a crash.
    fn acquire_lock(&self, _: &Lock) -> Result<DirectoryLock, LockError> {
        Ok(Box::new(()).into())
    }

    fn watch(&self, _: WatchCallback) -> tantivy::Result<WatchHandle> {
        Ok(WatchHandle::empty())
    }
}

#[derive(Debug)]
struct CheckedFile {
    directory: CheckedDirectory,
    name: PathBuf,
    /// The size with the checksums.
    stored: usize,
    /// The block read last, because a merge reads in small steps.
    last: Mutex<Option<(usize, Vec<u8>)>>,
}

impl CheckedFile {
    fn read_block(&self, block: usize) -> io::Result<Vec<u8>> {
        let file = self.directory.fs.open(&self.directory.path.join(&self.name)).map_err(io::Error::other)?;
        let mut data = vec![0; BLOCK_BYTES.min(self.stored.saturating_sub(block * BLOCK_BYTES))];
        file.read_at(&mut data, (block * BLOCK_BYTES) as u64).map_err(io::Error::other)?;
        if data.split_off(data.len().saturating_sub(CHECKSUM_BYTES)) != checksum(block, &data) {
            return Err(io::Error::other(format!("wrong checksum in {}", self.name.display())));
        }
        Ok(data)
    }
}

impl HasLen for CheckedFile {
    fn len(&self) -> usize {
        self.stored.saturating_sub(self.stored.div_ceil(BLOCK_BYTES) * CHECKSUM_BYTES)
    }
}

impl FileHandle for CheckedFile {
    fn read_bytes(&self, range: Range<usize>) -> io::Result<OwnedBytes> {
        let mut bytes = Vec::with_capacity(range.len());
        let mut last = self.last.lock();
        for block in range.start / DATA_BYTES..range.end.div_ceil(DATA_BYTES) {
            let data = match last.take() {
                Some((known, data)) if known == block => data,
                Some(_) | None => self.read_block(block)?,
            };
            let [start, end] =
                [range.start, range.end].map(|at| at.saturating_sub(block * DATA_BYTES).min(DATA_BYTES));
            bytes.extend_from_slice(data.get(start..end).ok_or(io::ErrorKind::UnexpectedEof)?);
            *last = Some((block, data));
        }
        Ok(OwnedBytes::new(bytes))
    }
}

struct BlockWriter {
    file: Box<dyn File>,
    block: usize,
    data: Vec<u8>,
}

impl BlockWriter {
    fn end_block(&mut self) -> io::Result<()> {
        self.data.extend(checksum(self.block, &self.data));
        self.file.write_at(&self.data, (self.block * BLOCK_BYTES) as u64).map_err(io::Error::other)?;
        self.data.clear();
        self.block += 1;
        Ok(())
    }
}

impl Write for BlockWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.data.len() == DATA_BYTES {
            self.end_block()?;
        }
        let count = bytes.len().min(DATA_BYTES - self.data.len());
        self.data.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl TerminatingWrite for BlockWriter {
    fn terminate_ref(&mut self, _: AntiCallToken) -> io::Result<()> {
        self.end_block()
    }
}

#[cfg(test)]
mod tests {
    use nfs_compat::SimFs;
    use tantivy::directory::ManagedDirectory;

    use super::*;

    #[test]
    fn a_file_that_is_truncated_anywhere_is_a_read_error() {
        let fs: Arc<dyn Fs> = Arc::new(SimFs::new(1));
        let checked = CheckedDirectory { fs: Arc::clone(&fs), path: "/".into() };
        let directory = ManagedDirectory::wrap(Box::new(checked)).unwrap();
        let mut file = directory.open_write(Path::new("whole")).unwrap();
        file.write_all(b"terms").unwrap();
        file.terminate().unwrap();
        assert_eq!(directory.open_read(Path::new("whole")).unwrap().len(), 5);

        let stored = fs.read(Path::new("/whole"), 4096).unwrap();
        for length in 0..stored.len() {
            let name = PathBuf::from(format!("cut-{length}"));
            fs.create(&Path::new("/").join(&name)).unwrap().write_at(&stored[..length], 0).unwrap();
            assert!(directory.open_read(&name).is_err(), "{length}");
        }
    }
}
