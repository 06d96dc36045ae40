//! Snapshot files. Each holds the applied state up to a log index, so that earlier entries can be purged.
//!
//! Invariants:
//! - A snapshot gets its final name only when it is complete and durable (L-RS4).
//! - A snapshot is removed only after a newer one is durable.
//! - A snapshot includes the membership and is fully checksummed. It is not used unless it verifies.
//! - The file is processed one shard at a time, so it is never in memory as a whole.
//!
//! Layout: the magic "ROOSTSN5", then sections, then an end marker. Integers are little-endian.
//!
//! ```text
//! section  content length u32, crc32 of the section number (u32, from 0) and the content, content
//! end      an empty section
//! ```
//!
//! The first section is (meta, state without shards, weights). Each further section is one shard.
//!
//! "ROOSTSN4" is the same without weights. Releases up to 0.5.0 wrote it.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{fmt, io};

use nfs_compat::{File, Fs};
use parking_lot::Mutex;
use serde::Serialize;

use super::{SnapshotMeta, coding};
use crate::command::NodeId;
use crate::state::{SHARDS, Shard, State};

const MAGIC: &[u8; 8] = b"ROOSTSN5";
const MAGIC_WITHOUT_WEIGHTS: &[u8; 8] = b"ROOSTSN4";
const SECTION_HEADER_BYTES: usize = 8;
/// Maximum size of a section. Enough for a shard of several million accounts.
const SECTION_BYTES_MAX: usize = 512 << 20;
/// Sections are buffered into writes of about this size.
const WRITE_BYTES: usize = 1 << 20;

fn io_error(error: nfs_compat::Error) -> io::Error {
    io::Error::other(error)
}

/// A temporary snapshot file. It is deleted on drop unless it was published.
struct TempSnapshot {
    fs: Arc<dyn Fs>,
    path: PathBuf,
    named: AtomicBool,
}

impl Drop for TempSnapshot {
    fn drop(&mut self) {
        if !self.named.load(Ordering::Acquire)
            && let Err(error) = self.fs.unlink_auxiliary(&self.path)
        {
            // The next start removes it.
            tracing::debug!(%error, "cannot remove a temporary snapshot; the next start will remove it");
        }
    }
}

/// An open snapshot file. It stays readable after a newer snapshot replaces it.
#[derive(Clone)]
pub struct SnapshotFile {
    file: Arc<dyn File>,
    length: u64,
    unfinished: Option<Arc<TempSnapshot>>,
}

impl fmt::Debug for SnapshotFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} bytes", self.file.path().display(), self.length)
    }
}

impl SnapshotFile {
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Reads `bytes` bytes at `offset`, or fewer at the end of the file. Blocking.
    pub fn read_chunk(&self, offset: u64, bytes: usize) -> io::Result<Vec<u8>> {
        let left = usize::try_from(self.length.saturating_sub(offset)).unwrap_or(usize::MAX);
        read_exactly(&*self.file, offset, bytes.min(left))
    }

    /// Appends received bytes. Blocking.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(bytes, self.length).map_err(io_error)?;
        self.length += bytes.len() as u64;
        Ok(())
    }

    /// Verifies all checksums and returns the metadata. Blocking.
    pub fn verify(&self) -> io::Result<SnapshotMeta> {
        let mut sections = Sections::of(self)?;
        let (meta, _) = sections.read_head()?;
        for _ in 0..SHARDS {
            sections.expect_next()?;
        }
        sections.end()?;
        Ok(meta)
    }

    /// Reads the state, one shard at a time. Blocking.
    pub fn state(&self) -> io::Result<(SnapshotMeta, State)> {
        let mut sections = Sections::of(self)?;
        let (meta, mut state) = sections.read_head()?;
        state.shards.clear();
        for _ in 0..SHARDS {
            let shard: Shard = coding::decode(&sections.expect_next()?)?;
            state.shards.push(Arc::new(shard));
        }
        sections.end()?;
        if !state.is_consistent() {
            return Err(coding::invalid("snapshot state is inconsistent".to_owned()));
        }
        Ok((meta, state))
    }
}

fn read_exactly(file: &dyn File, offset: u64, bytes: usize) -> io::Result<Vec<u8>> {
    let mut buffer = vec![0; bytes];
    let mut filled = 0;
    while filled < bytes {
        match file.read_at(&mut buffer[filled..], offset + filled as u64).map_err(io_error)? {
            0 => return Err(coding::invalid("snapshot is truncated".to_owned())),
            count => filled += count,
        }
    }
    Ok(buffer)
}

fn section_crc(number: u32, content: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&number.to_le_bytes());
    crc.update(content);
    crc.finalize()
}

/// Reads the sections of a snapshot in order.
struct Sections<'a> {
    snapshot: &'a SnapshotFile,
    at: u64,
    number: u32,
    has_weights: bool,
}

impl<'a> Sections<'a> {
    fn of(snapshot: &'a SnapshotFile) -> io::Result<Self> {
        let magic = snapshot.read_chunk(0, MAGIC.len())?;
        let has_weights = magic == MAGIC;
        if !has_weights && magic != MAGIC_WITHOUT_WEIGHTS {
            return Err(coding::invalid(
                "the file is not a snapshot, or a newer version of roost wrote it: in that case \
                 run that version, or a later one"
                    .to_owned(),
            ));
        }
        Ok(Self { snapshot, at: MAGIC.len() as u64, number: 0, has_weights })
    }

    /// The next section's content; `None` at the end.
    fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        let header = read_exactly(&*self.snapshot.file, self.at, SECTION_HEADER_BYTES)?;
        let number = |from: usize| {
            header
                .get(from..)
                .and_then(|bytes| bytes.first_chunk::<4>())
                .map_or(0, |b| u32::from_le_bytes(*b))
        };
        let length = number(0) as usize;
        let crc = number(4);

        let start = self.at + SECTION_HEADER_BYTES as u64;
        if length > SECTION_BYTES_MAX || start + length as u64 > self.snapshot.length {
            return Err(coding::invalid("a section of the snapshot is too long".to_owned()));
        }
        let content = read_exactly(&*self.snapshot.file, start, length)?;
        if section_crc(self.number, &content) != crc {
            return Err(coding::invalid("snapshot checksum does not match".to_owned()));
        }

        self.at = start + length as u64;
        self.number += 1;
        Ok((length > 0).then_some(content))
    }

    /// Reads the first section: the metadata and the state without its shards.
    fn read_head(&mut self) -> io::Result<(SnapshotMeta, State)> {
        let first = self.expect_next()?;
        if !self.has_weights {
            return coding::decode(&first);
        }
        let (meta, state, weights): (SnapshotMeta, State, BTreeMap<NodeId, u16>) = coding::decode(&first)?;
        Ok((meta, State { weights, ..state }))
    }

    fn expect_next(&mut self) -> io::Result<Vec<u8>> {
        self.next()?.ok_or_else(|| coding::invalid("the snapshot has too few sections".to_owned()))
    }

    fn end(&mut self) -> io::Result<()> {
        if self.next()?.is_some() || self.at != self.snapshot.length {
            return Err(coding::invalid("snapshot has trailing data".to_owned()));
        }
        Ok(())
    }
}

/// Writes sections sequentially.
struct Writer<'a> {
    file: &'a dyn File,
    written: u64,
    gathered: Vec<u8>,
    number: u32,
}

impl<'a> Writer<'a> {
    fn new(file: &'a dyn File) -> Self {
        Self { file, written: 0, gathered: MAGIC.to_vec(), number: 0 }
    }

    fn add<T: Serialize>(&mut self, value: &T) -> io::Result<()> {
        let content = coding::encode(value)?;
        if content.len() > SECTION_BYTES_MAX {
            return Err(coding::invalid(format!(
                "a snapshot section of {} bytes exceeds the limit",
                content.len()
            )));
        }
        self.section(&content)
    }

    fn section(&mut self, content: &[u8]) -> io::Result<()> {
        self.gathered.extend_from_slice(&(content.len() as u32).to_le_bytes());
        self.gathered.extend_from_slice(&section_crc(self.number, content).to_le_bytes());
        self.gathered.extend_from_slice(content);
        self.number += 1;
        if self.gathered.len() >= WRITE_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.write_at(&self.gathered, self.written).map_err(io_error)?;
        self.written += self.gathered.len() as u64;
        self.gathered.clear();
        Ok(())
    }

    fn end(mut self) -> io::Result<u64> {
        self.section(&[])?;
        self.flush()?;
        Ok(self.written)
    }
}

fn write(file: &dyn File, meta: &SnapshotMeta, state: &State) -> io::Result<u64> {
    let heads = State { shards: Vec::new(), ..state.clone() };
    let mut writer = Writer::new(file);
    writer.add(&(meta, &heads, &heads.weights))?;
    for shard in &state.shards {
        writer.add(&**shard)?;
    }
    writer.end()
}

/// For fuzzing: wraps `content` with a valid checksum in each file format, as the first section.
pub(crate) fn wrap_in_all_formats(content: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let head = [content.len() as u32, section_crc(0, content)].map(u32::to_le_bytes).concat();
    [MAGIC, MAGIC_WITHOUT_WEIGHTS].map(|magic| [magic, &head[..], content].concat()).into_iter()
}

/// The directory that holds the newest snapshot.
pub struct Snapshots {
    fs: Arc<dyn Fs>,
    directory: PathBuf,
    made: AtomicU64,
    /// Size of the newest snapshot.
    length: AtomicU64,
    /// Serializes the renames that publish snapshots.
    naming: Mutex<()>,
}

fn index_of(name: &OsStr) -> Option<u64> {
    let digits = name.to_str()?.strip_suffix(".snap").filter(|digits| digits.len() == 16)?;
    u64::from_str_radix(digits, 16).ok()
}

impl Snapshots {
    /// Opens the directory and removes temporary files left by a crash.
    pub fn open(fs: Arc<dyn Fs>, directory: &Path) -> nfs_compat::Result<Self> {
        fs.create_dir_all(directory)?;
        for entry in fs.read_dir(directory)? {
            if entry.name.to_str().is_some_and(|name| name.ends_with(".new")) {
                fs.unlink_auxiliary(&directory.join(&entry.name))?;
            }
        }
        let snapshots = Self {
            fs,
            directory: directory.to_owned(),
            made: AtomicU64::new(0),
            length: AtomicU64::new(0),
            naming: Mutex::new(()),
        };
        if let Some(index) = snapshots.indexes()?.pop() {
            snapshots.length.store(snapshots.fs.metadata(&snapshots.path(index))?.length, Ordering::Release);
        }
        Ok(snapshots)
    }

    fn indexes(&self) -> nfs_compat::Result<Vec<u64>> {
        let mut indexes: Vec<u64> =
            self.fs.read_dir(&self.directory)?.iter().filter_map(|entry| index_of(&entry.name)).collect();
        indexes.sort_unstable();
        Ok(indexes)
    }

    fn path(&self, index: u64) -> PathBuf {
        self.directory.join(format!("{index:016x}.snap"))
    }

    /// The last log index that the newest snapshot covers.
    pub fn index(&self) -> nfs_compat::Result<Option<u64>> {
        Ok(self.indexes()?.pop())
    }

    /// Length of the newest snapshot, 0 without one.
    pub fn length(&self) -> u64 {
        self.length.load(Ordering::Acquire)
    }

    /// Opens the newest snapshot. A verification failure is an error, because the log that it covers has been
    /// purged.
    pub fn newest(&self) -> io::Result<Option<(SnapshotMeta, SnapshotFile)>> {
        let Some(index) = self.indexes().map_err(io_error)?.pop() else { return Ok(None) };
        let path = self.path(index);
        let file: Arc<dyn File> = self.fs.open(&path).map_err(io_error)?.into();
        let length = file.metadata().map_err(io_error)?.length;
        let snapshot = SnapshotFile { file, length, unfinished: None };
        let meta = snapshot.verify().map_err(|error| {
            coding::invalid(format!("{} is damaged: {error}; refusing to start", path.display()))
        })?;
        Ok(Some((meta, snapshot)))
    }

    /// Creates a temporary file for writing or receiving a snapshot.
    pub fn begin(&self) -> nfs_compat::Result<SnapshotFile> {
        let number = self.made.fetch_add(1, Ordering::Relaxed);
        let path = self.directory.join(format!("{number}.new"));
        let file: Arc<dyn File> = self.fs.create(&path)?.into();
        let unfinished = TempSnapshot { fs: Arc::clone(&self.fs), path, named: AtomicBool::new(false) };
        Ok(SnapshotFile { file, length: 0, unfinished: Some(Arc::new(unfinished)) })
    }

    /// Like `begin`, but fails unless the disk has `bytes` bytes free.
    pub fn begin_for(&self, bytes: u64) -> io::Result<SnapshotFile> {
        let space = self.fs.space(&self.directory).map_err(io_error)?;
        if bytes > space.available_bytes {
            return Err(io::Error::other(format!(
                "not enough space for a snapshot of {bytes} bytes in {}: {} bytes are free",
                self.directory.display(),
                space.available_bytes
            )));
        }
        self.begin().map_err(io_error)
    }

    /// Writes the state, and makes it the newest snapshot.
    pub fn write(&self, meta: &SnapshotMeta, state: &State) -> io::Result<SnapshotFile> {
        let mut snapshot = self.begin().map_err(io_error)?;
        snapshot.length = write(&*snapshot.file, meta, state)?;
        self.publish(meta, &snapshot)?;
        Ok(snapshot)
    }

    /// Makes this the newest snapshot, unless one with the same or a higher index exists. Snapshots with the
    /// same index hold the same state.
    pub fn publish(&self, meta: &SnapshotMeta, snapshot: &SnapshotFile) -> io::Result<()> {
        let ours = snapshot.unfinished.as_ref().filter(|unfinished| {
            unfinished.path.parent() == Some(&self.directory) && !unfinished.named.load(Ordering::Acquire)
        });
        let index = meta.last_log_id.map_or(0, |last| last.index);
        if self.indexes().map_err(io_error)?.last().is_some_and(|newest| *newest >= index) {
            return Ok(());
        }

        let Some(unfinished) = ours else {
            // The file belongs to another directory, so copy it first.
            let mut copy = self.begin_for(snapshot.length)?;
            while copy.length < snapshot.length {
                let part = snapshot.read_chunk(copy.length, WRITE_BYTES)?;
                copy.append(&part)?;
            }
            return self.publish(meta, &copy);
        };
        self.rename_into_place(index, snapshot, unfinished).map_err(io_error)
    }

    fn rename_into_place(
        &self,
        index: u64,
        snapshot: &SnapshotFile,
        unfinished: &TempSnapshot,
    ) -> nfs_compat::Result<()> {
        let _one_at_a_time = self.naming.lock();
        if self.indexes()?.last().is_some_and(|newest| *newest >= index) {
            return Ok(());
        }

        snapshot.file.sync()?;
        self.fs.rename(&unfinished.path, &self.path(index))?;
        unfinished.named.store(true, Ordering::Release);
        self.fs.sync_dir(&self.directory)?;
        self.length.store(snapshot.length, Ordering::Release);

        for older in self.indexes()?.into_iter().filter(|older| *older < index) {
            self.fs.unlink_auxiliary(&self.path(older))?;
        }
        Ok(())
    }
}
