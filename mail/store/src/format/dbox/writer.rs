//! Appends new messages to the current dbox file.
//!
//! Invariants:
//! - Only the creator of a file writes to it (L-FN1). The file's number is claimed with a hard link, which is
//!   exclusive even on file servers where create is not.
//! - File numbers are timestamps, so a number is not reused after its file is purged.
//! - A file is abandoned after a failed write or sync (L-FS2), or if another program has removed, truncated
//!   or extended it.
//! - A file whose descriptor was released is reopened for the next message, unless it was purged or moved. The
//!   next owner with the same epoch may do that too ([`WriterState`]).

use std::borrow::Cow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::Epoch;
use nfs_compat::{Error, File, Fs, Result};
use serde::{Deserialize, Serialize};

use crate::body::Body;
use crate::dovecot::dbox::{HEADER_BYTES, header, read_at};
use crate::spool::Spooled;
use crate::transform::Encoding;

/// Octets read and written at a time. Most messages are shorter, and written at once.
const COPY_BYTES: usize = 1 << 20;
const TEMPORARY: &str = ".temp.";
/// Maximum number of files awaiting a sync. Each one uses a file descriptor.
const UNSYNCED_MAX: usize = 16;

/// The first line of a file. It has a fixed length, so rewriting it does not shift offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileHeader {
    pub(super) created_unix_s: u32,
    /// The epoch of the owner that wrote the messages.
    pub(super) epoch: Epoch,
    /// Bytes that purges have replaced with holes.
    pub(super) purged: u32,
}

impl FileHeader {
    /// Dovecot reads the version, `M` and `C`, and skips what it does not know.
    pub(super) fn line(&self) -> String {
        let Self { created_unix_s, epoch, purged } = self;
        format!("2 M{HEADER_BYTES:x} C{created_unix_s:08x} E{epoch} P{purged:08x}\n")
    }

    /// Returns `None` if Roost did not write this file.
    pub(super) fn read(file: &dyn File) -> Result<Option<Self>> {
        const LINE_BYTES: usize = 44;
        let line = read_at(file, 0, LINE_BYTES)?;
        Ok(std::str::from_utf8(&line).ok().and_then(Self::parse))
    }

    fn parse(line: &str) -> Option<Self> {
        let fields: Vec<_> = line.strip_suffix('\n')?.split(' ').collect();
        let ["2", size, created, epoch, purged] = fields[..] else { return None };
        let hex = |field: &str, key| u32::from_str_radix(field.strip_prefix(key)?, 16).ok();
        (u64::from(hex(size, 'M')?) == HEADER_BYTES).then_some(())?;
        let epoch = Epoch::parse_hex(epoch.strip_prefix('E')?)?;
        Some(Self { created_unix_s: hex(created, 'C')?, epoch, purged: hex(purged, 'P')? })
    }
}

/// The source of a body to append.
pub(super) enum AppendSource<'a> {
    Held(Arc<Vec<u8>>),
    Spooled(&'a Spooled),
    Stored(&'a Body),
}

impl AppendSource<'_> {
    /// Returns a source of the bytes to store, and their number. A stored message has `size` bytes and is not encoded yet.
    pub(super) fn encoded(self, encoding: &Encoding, size: u64) -> Result<(Self, u64)> {
        let stored = match &self {
            Self::Held(held) => held.len() as u64,
            Self::Spooled(message) => message.stored_size()?,
            Self::Stored(_) if encoding.is_plain() => size,
            Self::Stored(body) if body.size()? != size => return Err(changed(body.file().path())),
            Self::Stored(body) => {
                return Self::Held(Arc::new(encoding.encode_body(body)?)).encoded(encoding, size);
            }
        };
        Ok((self, stored))
    }

    /// Reads [`COPY_BYTES`] bytes, or fewer at the end.
    pub(super) fn read(&self, offset: u64) -> Result<Cow<'_, [u8]>> {
        match self {
            Self::Held(held) => {
                let rest = usize::try_from(offset).ok().and_then(|offset| held.get(offset..));
                let rest = rest.unwrap_or_default();
                Ok(Cow::Borrowed(rest.get(..COPY_BYTES).unwrap_or(rest)))
            }
            Self::Spooled(message) => message.read_stored(offset, COPY_BYTES).map(Cow::Owned),
            Self::Stored(body) => body.read_stored(offset, COPY_BYTES).map(Cow::Owned),
        }
    }
}

pub(super) struct Writer {
    fs: Arc<dyn Fs>,
    directory: PathBuf,
    /// The file name prefix: `m.` or `u.`.
    prefix: &'static str,
    /// The size limit in bytes. A message that would exceed it starts a new file.
    size_limit: u64,
    epoch: Epoch,
    temporary: u32,
    number: u32,
    open: Option<CurrentDboxFile>,
    released: Option<ReleasedFile>,
    unsynced: Vec<Arc<dyn File>>,
    /// True if the storage directory itself is known to be durable.
    has_directory: bool,
    /// True if the directory has unsynced changes.
    pub(super) has_new_names: bool,
}

/// A fully synced file whose descriptor is closed.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct ReleasedFile {
    epoch: Epoch,
    number: u32,
    end: u64,
}

/// What a writer leaves for the account's next owner.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct WriterState {
    released: Option<ReleasedFile>,
    has_directory: bool,
}

struct CurrentDboxFile {
    file: Arc<dyn File>,
    end: u64,
}

impl Writer {
    pub(super) fn new(
        fs: Arc<dyn Fs>,
        directory: PathBuf,
        (prefix, size_limit): (&'static str, u64),
        epoch: Epoch,
    ) -> Self {
        Self {
            fs,
            directory,
            prefix,
            size_limit,
            epoch,
            temporary: 0,
            number: 0,
            open: None,
            released: None,
            unsynced: Vec::new(),
            has_directory: false,
            has_new_names: false,
        }
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the length of file `number`, if it is open for writing.
    pub(super) fn length_if_current(&self, number: u32) -> Option<u64> {
        self.open.as_ref().filter(|_| self.number == number).map(|open| open.end)
    }

    /// Stops appending to file `number`.
    pub(super) fn close(&mut self, number: u32) {
        if self.number == number {
            self.open = None;
        }
        self.released.take_if(|released| released.number == number);
    }

    /// Makes the next message start a new file.
    pub(super) fn end_file(&mut self) {
        self.open = None;
        self.released = None;
    }

    /// Closes the descriptor until the next message. A file with unsynced messages is not continued.
    pub(super) fn release_file(&mut self) {
        if let Some(open) = self.open.take()
            && self.unsynced.is_empty()
        {
            self.released = Some(ReleasedFile { epoch: self.epoch, number: self.number, end: open.end });
        }
    }

    /// Returns `None` if the file has no room for `length` more bytes, or cannot be opened.
    fn reopen(&mut self, length: u64) -> Option<CurrentDboxFile> {
        let ReleasedFile { epoch, number, end } = self.released.take()?;
        if epoch != self.epoch || end + length > self.size_limit {
            return None;
        }

        self.number = number;
        Some(CurrentDboxFile { file: self.fs.open_write(&self.path(number)).ok()?.into(), end })
    }

    pub(super) fn state(&self) -> WriterState {
        WriterState { released: self.released, has_directory: self.has_directory }
    }

    /// Does nothing if this writer has begun a file of its own.
    pub(super) fn resume(&mut self, state: WriterState) {
        if self.number == 0 {
            self.released = state.released;
            self.has_directory |= state.has_directory;
        }
    }

    /// Appends a message. Returns the file number and the offset of the body.
    pub(super) fn append(
        &mut self,
        message: &AppendSource<'_>,
        size: u64,
        metadata: &[u8],
        now_unix_s: u32,
    ) -> Result<(u32, u64)> {
        let length = HEADER_BYTES + size + metadata.len() as u64;
        let CurrentDboxFile { file, end } = match self.open.take().or_else(|| self.reopen(length)) {
            Some(open) if open.end + length <= self.size_limit && self.is_unchanged(&open) => open,
            Some(_) | None => self.begin(now_unix_s)?,
        };
        write(&*file, end, message, size, metadata)?;

        if !self.unsynced.iter().any(|unsynced| Arc::ptr_eq(unsynced, &file)) {
            if self.unsynced.len() == UNSYNCED_MAX {
                self.sync_files()?;
            }
            self.unsynced.push(Arc::clone(&file));
        }
        self.open = Some(CurrentDboxFile { file, end: end + length });
        Ok((self.number, end + HEADER_BYTES))
    }

    /// True if the file is still linked and has the expected length. Checked once between syncs, because a
    /// message appended to an unlinked file would be acknowledged and then lost.
    fn is_unchanged(&self, open: &CurrentDboxFile) -> bool {
        self.unsynced.iter().any(|unsynced| Arc::ptr_eq(unsynced, &open.file))
            || open.file.metadata().is_ok_and(|found| found.links > 0 && found.length == open.end)
    }

    fn begin(&mut self, now_unix_s: u32) -> Result<CurrentDboxFile> {
        let (temporary, file) = self.create(&self.directory.clone())?;
        let line = FileHeader { created_unix_s: now_unix_s, epoch: self.epoch, purged: 0 }.line();
        file.write_at(line.as_bytes(), 0)?;
        // Close first, because NFS silly-renames a file that is unlinked while open.
        drop(file);

        self.number = self.number.saturating_add(1).max(now_unix_s);
        while let Err(error) = self.fs.link(&temporary, &self.path(self.number)) {
            if !error.is_exists() {
                return Err(error);
            }
            self.number = self.number.saturating_add(1);
        }
        self.has_new_names = true;

        self.fs.unlink_auxiliary(&temporary)?;
        let file = self.fs.open_write(&self.path(self.number))?.into();
        Ok(CurrentDboxFile { file, end: line.len() as u64 })
    }

    pub(super) fn path(&self, number: u32) -> PathBuf {
        self.directory.join(format!("{}{number}", self.prefix))
    }

    /// Creates a temporary file with a unique name that readers ignore.
    pub(super) fn create(&mut self, directory: &Path) -> Result<(PathBuf, Box<dyn File>)> {
        loop {
            self.temporary += 1;
            let path = directory.join(temporary_name(self.epoch, self.temporary));
            match self.fs.create_unique(&path) {
                // Left by an earlier owner with the same epoch.
                Err(error) if error.is_exists() => {}
                Err(error) if error.is_not_found() && directory == self.directory => {
                    self.fs.create_dir_all(directory)?;
                    return self.fs.create_unique(&path).map(|file| (path, file));
                }
                file => return file.map(|file| (path, file)),
            }
        }
    }

    /// Makes all writes durable.
    pub(super) fn sync(&mut self) -> Result<()> {
        self.sync_files()?;
        if self.has_new_names {
            // The directory's creator may have crashed before making it durable.
            if !self.has_directory {
                self.fs.create_dir_all(&self.directory)?;
                self.has_directory = true;
            }
            self.fs.sync_dir(&self.directory)?;
            self.has_new_names = false;
        }
        Ok(())
    }
}

impl Writer {
    fn sync_files(&mut self) -> Result<()> {
        // A file that fails to sync stays in the list, so its messages are never committed.
        while let Some(file) = self.unsynced.last() {
            if let Err(error) = file.sync() {
                self.open = None;
                return Err(error);
            }
            self.unsynced.pop();
        }
        Ok(())
    }
}

/// `unique` must be unique within the epoch.
pub(super) fn temporary_name(epoch: Epoch, unique: impl std::fmt::Display) -> String {
    format!("{TEMPORARY}{epoch}.{unique}")
}

/// Returns the epoch in a temporary file's name, or `None` for other names.
pub(super) fn temporary_epoch(name: &str) -> Option<Epoch> {
    Epoch::parse_hex(name.strip_prefix(TEMPORARY)?.split('.').next()?)
}

fn write(file: &dyn File, at: u64, message: &AppendSource<'_>, size: u64, metadata: &[u8]) -> Result<()> {
    let first = message.read(0)?;
    let mut octets = header(size).into_bytes();
    octets.reserve(first.len() + metadata.len());
    octets.extend_from_slice(&first);

    let mut copied = first.len() as u64;
    let mut written = at;
    while copied < size {
        file.write_at(&octets, written)?;
        written += octets.len() as u64;
        octets = message.read(copied)?.into_owned();
        if octets.is_empty() {
            break;
        }
        copied += octets.len() as u64;
    }
    if copied != size {
        return Err(changed(file.path()));
    }

    octets.extend_from_slice(metadata);
    file.write_at(&octets, written)
}

pub(super) fn changed(path: &Path) -> Error {
    Error::new(
        "copy message into",
        path,
        std::io::Error::other("the message's length changed during the copy"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_header_has_a_fixed_length_and_round_trips() {
        let header = |created_unix_s, epoch, purged| FileHeader { created_unix_s, epoch, purged };
        let headers = [
            header(0, Epoch::new(0, 1), 0),
            header(u32::MAX, Epoch::new(u32::MAX, u32::MAX), u32::MAX),
            header(1_797_895_760, Epoch::new(1, 7), 9 << 20),
        ];
        for header in headers {
            assert_eq!((header.line().len(), FileHeader::parse(&header.line())), (44, Some(header)));
        }
        assert_eq!(FileHeader::parse("2 M1e C6b0267f4\n"), None);
    }

    #[test]
    fn the_number_of_unsynced_files_is_bounded() {
        let fs: Arc<dyn Fs> = Arc::new(nfs_compat::SimFs::new(1));
        fs.create_dir_all(Path::new("/store")).unwrap();
        let message = AppendSource::Held(Arc::new(b"hi".to_vec()));
        let mut writer = Writer::new(fs, "/store".into(), ("u.", 0), Epoch::new(1, 1));
        for _ in 0..3 * UNSYNCED_MAX {
            writer.append(&message, 2, b"\n", 7).unwrap();
            assert!(writer.unsynced.len() <= UNSYNCED_MAX);
        }
        writer.sync().unwrap();
        assert!(writer.unsynced.is_empty());
    }

    #[test]
    fn a_file_stays_unsynced_after_a_failed_sync() {
        let sim = nfs_compat::SimFs::new(1);
        let fs: Arc<dyn Fs> = Arc::new(sim.clone());
        fs.create_dir_all(Path::new("/store")).unwrap();
        let message = AppendSource::Held(Arc::new(b"hi".to_vec()));
        let mut writer = Writer::new(fs, "/store".into(), ("u.", 0), Epoch::new(1, 1));
        for _ in 0..UNSYNCED_MAX {
            writer.append(&message, 2, b"\n", 7).unwrap();
        }
        sim.fail(nfs_compat::sim::Operation::Sync, 1, nfs_compat::ErrorKind::Failed);
        writer.append(&message, 2, b"\n", 7).unwrap_err();
        assert_eq!(writer.unsynced.len(), UNSYNCED_MAX);
    }
}
