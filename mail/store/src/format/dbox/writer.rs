//! The file that new messages go into.
//!
//! Invariants
//! - A file has one writer, which made it (L-FN1): its number is taken by a link, which a file server gives to one alone, also where it lets
//!   two create one name.
//! - Numbers are times, so that one is never given again after its file was purged.
//! - What could not be written or synced once is never gone on with (L-FS2). Nor is a file that somebody has removed, cut off or added to.

use std::borrow::Cow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::Epoch;
use nfs_compat::{Error, File, Fs, Result};

use crate::body::Body;
use crate::dovecot::dbox::{HEADER_BYTES, header, read_at};
use crate::spool::Spooled;

/// Octets read and written at a time. Most messages are shorter, and written at once.
const COPY_BYTES: usize = 1 << 20;
const TEMPORARY: &str = ".temp.";
/// Files that wait to be synced together. Each is open, of which a process may have so many.
const UNSYNCED_MAX: usize = 16;

/// What the first line of a file says. It is as long in every file, so that it can be written anew.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileHeader {
    pub(super) created_unix_s: u32,
    /// Of the owner that wrote the messages.
    pub(super) epoch: Epoch,
    /// Octets that were purged: where they were is a hole.
    pub(super) purged: u32,
}

impl FileHeader {
    /// Dovecot reads the version, `M` and `C`, and skips what it does not know.
    pub(super) fn line(&self) -> String {
        let Self { created_unix_s, epoch, purged } = self;
        format!("2 M{HEADER_BYTES:x} C{created_unix_s:08x} E{epoch} P{purged:08x}\n")
    }

    /// `None`: it is no file of ours.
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

/// What a message is copied from.
pub(super) enum Octets<'a> {
    Held(Arc<Vec<u8>>),
    Spooled(&'a Spooled),
    Stored(Body),
}

impl Octets<'_> {
    /// Up to [`COPY_BYTES`] of them; fewer only at the end.
    fn read(&self, offset: u64) -> Result<Cow<'_, [u8]>> {
        match self {
            Self::Held(held) => {
                let rest = usize::try_from(offset).ok().and_then(|offset| held.get(offset..));
                let rest = rest.unwrap_or_default();
                Ok(Cow::Borrowed(rest.get(..COPY_BYTES).unwrap_or(rest)))
            }
            Self::Spooled(message) => message.read(offset, COPY_BYTES).map(Cow::Owned),
            Self::Stored(body) => body.read_stored(offset, COPY_BYTES).map(Cow::Owned),
        }
    }
}

pub(super) struct Writer {
    fs: Arc<dyn Fs>,
    directory: PathBuf,
    /// Of names: `m.` or `u.`.
    prefix: &'static str,
    /// Another file is begun before one becomes longer.
    most: u64,
    epoch: Epoch,
    temporary: u32,
    number: u32,
    open: Option<Open>,
    unsynced: Vec<Arc<dyn File>>,
    /// Whether the name of the directory is known to be durable.
    has_directory: bool,
    /// Whether there are names that a crash could take away.
    pub(super) has_new_names: bool,
}

struct Open {
    file: Arc<dyn File>,
    end: u64,
}

impl Writer {
    pub(super) fn new(
        fs: Arc<dyn Fs>,
        directory: PathBuf,
        (prefix, most): (&'static str, u64),
        epoch: Epoch,
    ) -> Self {
        Self {
            fs,
            directory,
            prefix,
            most,
            epoch,
            temporary: 0,
            number: 0,
            open: None,
            unsynced: Vec::new(),
            has_directory: false,
            has_new_names: false,
        }
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The file that is being written.
    pub(super) fn current(&self) -> Option<u32> {
        self.open.as_ref().map(|_| self.number)
    }

    /// Nothing more goes into this file.
    pub(super) fn close(&mut self, number: u32) {
        if self.number == number {
            self.open = None;
        }
    }

    /// Puts a message behind the others. Returns the number of its file and where its octets begin.
    pub(super) fn append(
        &mut self,
        message: &Octets<'_>,
        size: u64,
        metadata: &[u8],
        now_unix_s: u32,
    ) -> Result<(u32, u64)> {
        let length = HEADER_BYTES + size + metadata.len() as u64;
        let Open { file, end } = match self.open.take() {
            Some(open) if open.end + length <= self.most && self.is_as_left(&open) => open,
            Some(_) | None => self.begin(now_unix_s)?,
        };
        write(&*file, end, message, size, metadata)?;
        if !self.unsynced.iter().any(|unsynced| Arc::ptr_eq(unsynced, &file)) {
            if self.unsynced.len() == UNSYNCED_MAX {
                self.sync_files()?;
            }
            self.unsynced.push(Arc::clone(&file));
        }
        self.open = Some(Open { file, end: end + length });
        Ok((self.number, end + HEADER_BYTES))
    }

    /// Asked once between two syncs. What went into a file without a name would be acknowledged, and lost.
    fn is_as_left(&self, open: &Open) -> bool {
        self.unsynced.iter().any(|unsynced| Arc::ptr_eq(unsynced, &open.file))
            || open.file.metadata().is_ok_and(|found| found.links > 0 && found.length == open.end)
    }

    fn begin(&mut self, now_unix_s: u32) -> Result<Open> {
        let (temporary, file) = self.create(&self.directory.clone())?;
        let line = FileHeader { created_unix_s: now_unix_s, epoch: self.epoch, purged: 0 }.line();
        file.write_at(line.as_bytes(), 0)?;
        // NFS renames a file that is open when its name goes.
        drop(file);
        self.number = self.number.saturating_add(1).max(now_unix_s);
        while let Err(error) = self.fs.link(&temporary, &self.path(self.number)) {
            if !error.is_exists() {
                return Err(error);
            }
            self.number = self.number.saturating_add(1);
        }
        self.has_new_names = true;
        self.fs.unlink(&temporary)?;
        let file = self.fs.open_write(&self.path(self.number))?.into();
        Ok(Open { file, end: line.len() as u64 })
    }

    pub(super) fn path(&self, number: u32) -> PathBuf {
        self.directory.join(format!("{}{number}", self.prefix))
    }

    /// A file under a name that nobody else uses and nobody reads.
    pub(super) fn create(&mut self, directory: &Path) -> Result<(PathBuf, Box<dyn File>)> {
        loop {
            self.temporary += 1;
            let path = directory.join(temporary_name(self.epoch, self.temporary));
            match self.fs.create_own(&path) {
                // An earlier owner under the same epoch has left it.
                Err(error) if error.is_exists() => {}
                Err(error) if error.is_not_found() && directory == self.directory => {
                    self.fs.create_dir_all(directory)?;
                    return self.fs.create_own(&path).map(|file| (path, file));
                }
                file => return file.map(|file| (path, file)),
            }
        }
    }

    /// Makes everything durable that was written.
    pub(super) fn sync(&mut self) -> Result<()> {
        self.sync_files()?;
        if self.has_new_names {
            // Whoever made the directory may have been stopped before its own name was durable.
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
        // One that cannot be synced stays among them, so that nothing in it ever counts.
        while let Some(file) = self.unsynced.last() {
            file.sync().inspect_err(|_| self.open = None)?;
            self.unsynced.pop();
        }
        Ok(())
    }
}

/// `unique`: among the files of this epoch.
pub(super) fn temporary_name(epoch: Epoch, unique: impl std::fmt::Display) -> String {
    format!("{TEMPORARY}{epoch}.{unique}")
}

/// The epoch under which a file was made that never got its name.
pub(super) fn temporary_of(name: &str) -> Option<Epoch> {
    Epoch::parse_hex(name.strip_prefix(TEMPORARY)?.split('.').next()?)
}

fn write(file: &dyn File, at: u64, message: &Octets<'_>, size: u64, metadata: &[u8]) -> Result<()> {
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

fn changed(path: &Path) -> Error {
    Error::new("copy message into", path, std::io::Error::other("its length is not what it was"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_is_as_long_in_every_file_and_reads_the_same() {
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
    fn so_many_files_of_one_message_wait_to_be_synced_and_no_more() {
        let fs: Arc<dyn Fs> = Arc::new(nfs_compat::SimFs::new(1));
        fs.create_dir_all(Path::new("/store")).unwrap();
        let message = Octets::Held(Arc::new(b"hi".to_vec()));
        let mut writer = Writer::new(fs, "/store".into(), ("u.", 0), Epoch::new(1, 1));
        for _ in 0..3 * UNSYNCED_MAX {
            writer.append(&message, 2, b"\n", 7).unwrap();
            assert!(writer.unsynced.len() <= UNSYNCED_MAX);
        }
        writer.sync().unwrap();
        assert!(writer.unsynced.is_empty());
    }

    #[test]
    fn a_file_that_could_not_be_synced_is_not_taken_for_one_that_was() {
        let sim = nfs_compat::SimFs::new(1);
        let fs: Arc<dyn Fs> = Arc::new(sim.clone());
        fs.create_dir_all(Path::new("/store")).unwrap();
        let message = Octets::Held(Arc::new(b"hi".to_vec()));
        let mut writer = Writer::new(fs, "/store".into(), ("u.", 0), Epoch::new(1, 1));
        for _ in 0..UNSYNCED_MAX {
            writer.append(&message, 2, b"\n", 7).unwrap();
        }
        sim.fail(nfs_compat::sim::Operation::Sync, 1, nfs_compat::ErrorKind::Failed);
        writer.append(&message, 2, b"\n", 7).unwrap_err();
        assert_eq!(writer.unsynced.len(), UNSYNCED_MAX);
    }
}
