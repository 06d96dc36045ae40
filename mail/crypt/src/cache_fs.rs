//! A file system layer that encrypts a node's append-only caches.
//!
//! A file starts with a random nonce, and the rest is in AES-256-CTR. The layer gives confidentiality only: the
//! caches have checksums of their own. Overwriting a range would reuse its key stream.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use nfs_compat::{DirEntry, File, Fs, Metadata, Result, Space};

use crate::MessageKey;

const NONCE_BYTES: u64 = 12;

pub struct EncryptedFs {
    pub inner: Arc<dyn Fs>,
    pub key: MessageKey,
}

struct EncryptedFile {
    inner: Box<dyn File>,
    key: MessageKey,
    nonce: [u8; NONCE_BYTES as usize],
}

impl EncryptedFs {
    fn wrap(&self, inner: Box<dyn File>, is_writable: bool) -> Result<Box<dyn File>> {
        let mut nonce: [u8; NONCE_BYTES as usize] = rand::random();
        if inner.read_at(&mut nonce, 0)? < nonce.len() && is_writable {
            inner.write_at(&nonce, 0)?;
        }
        Ok(Box::new(EncryptedFile { inner, key: self.key.clone(), nonce }))
    }
}

fn without_nonce(metadata: Metadata) -> Metadata {
    Metadata { length: metadata.length.saturating_sub(NONCE_BYTES), ..metadata }
}

impl Fs for EncryptedFs {
    fn open(&self, path: &Path) -> Result<Box<dyn File>> {
        self.wrap(self.inner.open(path)?, false)
    }

    fn open_write(&self, path: &Path) -> Result<Box<dyn File>> {
        self.wrap(self.inner.open_write(path)?, true)
    }

    fn create(&self, path: &Path) -> Result<Box<dyn File>> {
        self.wrap(self.inner.create(path)?, true)
    }

    fn metadata(&self, path: &Path) -> Result<Metadata> {
        self.inner.metadata(path).map(without_nonce)
    }

    fn link(&self, from: &Path, to: &Path) -> Result<()> {
        self.inner.link(from, to)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.inner.rename(from, to)
    }

    #[expect(clippy::disallowed_methods, reason = "passes the call on")]
    fn unlink(&self, path: &Path) -> Result<()> {
        self.inner.unlink(path)
    }

    fn create_dir(&self, path: &Path) -> Result<()> {
        self.inner.create_dir(path)
    }

    fn remove_dir(&self, path: &Path) -> Result<()> {
        self.inner.remove_dir(path)
    }

    fn sync_dir(&self, path: &Path) -> Result<()> {
        self.inner.sync_dir(path)
    }

    fn revalidate(&self, path: &Path) -> Result<()> {
        self.inner.revalidate(path)
    }

    fn read_dir(&self, path: &Path) -> Result<Vec<DirEntry>> {
        self.inner.read_dir(path)
    }

    fn fresh_dir_metadata(&self, path: &Path) -> Result<Metadata> {
        self.inner.fresh_dir_metadata(path)
    }

    fn space(&self, path: &Path) -> Result<Space> {
        self.inner.space(path)
    }

    fn set_modified(&self, path: &Path, to: SystemTime) -> Result<()> {
        self.inner.set_modified(path, to)
    }
}

impl File for EncryptedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        let count = self.inner.read_at(buffer, offset + NONCE_BYTES)?;
        self.key.keystream(&self.nonce, &mut buffer[..count], offset);
        Ok(count)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        let mut bytes = bytes.to_vec();
        self.key.keystream(&self.nonce, &mut bytes, offset);
        self.inner.write_at(&bytes, offset + NONCE_BYTES)
    }

    fn metadata(&self) -> Result<Metadata> {
        self.inner.metadata().map(without_nonce)
    }

    fn sync(&self) -> Result<()> {
        self.inner.sync()
    }

    fn allocate(&self, length: u64) -> Result<()> {
        self.inner.allocate(length)
    }

    fn set_modified(&self, to: SystemTime) -> Result<()> {
        self.inner.set_modified(to)
    }

    fn path(&self) -> &Path {
        self.inner.path()
    }
}
