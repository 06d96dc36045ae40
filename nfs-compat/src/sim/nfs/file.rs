//! Implements [`File`] for a file opened through the simulated NFS client.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use nix::errno::Errno;

use super::handles::{OpenFile, SetAttributes};
use crate::sim::fault::Operation;
use crate::{Error, File, Metadata, Result};

pub(super) struct NfsFile {
    open: OpenFile,
    is_writable: bool,
    /// True once a sync has failed (L-FS2).
    poisoned: AtomicBool,
}

impl NfsFile {
    pub(super) fn new(open: OpenFile, is_writable: bool) -> Self {
        Self { open, is_writable, poisoned: AtomicBool::new(false) }
    }

    fn usable(&self, operation: Operation) -> Result<&OpenFile> {
        drop(self.open.host(operation)?);
        if self.poisoned.load(Ordering::Acquire) {
            return Err(crate::disk::poisoned(operation.verb(), self.open.path()));
        }
        Ok(&self.open)
    }
}

impl File for NfsFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        self.usable(Operation::Read)?.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        if !self.is_writable {
            return Err(Error::new("write", self.path(), Errno::EBADF.into()));
        }
        self.usable(Operation::Write)?.write_at(bytes, Some(offset))
    }

    fn sync(&self) -> Result<()> {
        let synced = self.usable(Operation::Sync)?.sync();
        if synced.is_err() {
            self.poisoned.store(true, Ordering::Release);
        }
        synced
    }

    /// NFS before 4.2 cannot preallocate, and an unsupported call returns `Ok`.
    fn allocate(&self, _length: u64) -> Result<()> {
        self.usable(Operation::Allocate).map(drop)
    }

    fn set_modified(&self, to: SystemTime) -> Result<()> {
        let change = SetAttributes { modified: Some(to), ..SetAttributes::default() };
        self.usable(Operation::SetModified)?.change_attributes(&change)
    }

    fn metadata(&self) -> Result<Metadata> {
        self.usable(Operation::Metadata)?.attributes().map(|found| found.metadata)
    }

    fn path(&self) -> &Path {
        self.open.path()
    }
}
