//! Caches fields parsed from messages, so that a repeated FETCH need not open message files.
//!
//! Each account has one append-only file in the node's `state_dir`, which holds only derived data. Values are
//! small, opaque and keyed by entry id.
//!
//! Invariants:
//! - Each value has a checksum, and a corrupt value is treated as absent.
//! - At [`FILE_BYTES_MAX`], no more values are stored until [`Cache::purge`] frees space.
//! - The file is never synced, so a crash may lose its tail.
//! - The file is opened on first use. Failure to open it affects only performance.
//! - Corruption is reported once ([`Cache::take_damage`]). A missing tail is not corruption.
//!
//! Layout, little-endian: a magic with the layout and value versions, then records of entry id (16 bytes),
//! length (4), CRC32 of id, length and value (4), and value.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::{Buf, Bytes, BytesMut};
use foldhash::HashMap;
use model::EntryId;
use nfs_compat::{File, Fs, Result};
use parking_lot::{Mutex, MutexGuard};

use crate::heal::{DamageKind, Healed};

/// Maximum size of the cache file.
pub const FILE_BYTES_MAX: u64 = 1 << 30;
/// Values longer than this are not worth keeping.
pub const VALUE_BYTES_MAX: usize = 64 * 1024;

const MAGIC_BYTES: usize = 8;
/// Length of the magic without the version bytes.
const NAME_BYTES: usize = 6;
const LAYOUT_VERSION: u8 = 1;
const ENTRY_BYTES: usize = 16 + 4 + 4;
/// Read size when loading the file.
const CHUNK_BYTES: usize = 256 << 10;
/// The most records for which an estimate reserves room.
const RESERVED_RECORDS_MAX: u64 = 1 << 20;
/// Read-ahead size for sequential lookups, as in a search. Values tend to be read in the order in which they
/// were written.
const AHEAD_BYTES: usize = 64 << 10;
/// The minimum reclaimable space that justifies rewriting the file.
const RECLAIM_BYTES_MIN: u64 = 64 << 10;

/// Idle checks before the in-memory index is dropped. Rebuilding it reads the whole file, so short pauses
/// must not trigger this.
pub const UNUSED_MAX: u32 = 20;
/// Number of values sampled to estimate the share of removed messages.
const SAMPLE: usize = 256;

/// The cache of one account.
pub struct Cache {
    fs: Arc<dyn Fs>,
    path: PathBuf,
    magic: [u8; MAGIC_BYTES],
    /// `None`: the file cannot be opened.
    inner: OnceLock<Option<Mutex<Inner>>>,
    /// Kept outside the lock, which is held during disk I/O.
    is_corrupt: AtomicBool,
    is_logged: AtomicBool,
}

struct Inner {
    file: Box<dyn File>,
    /// The offset and length of each record.
    at: HashMap<EntryId, (u64, u32)>,
    end: u64,
    /// The end offset of the last record read.
    last: u64,
    ahead: ReadAheadBuffer,
    is_corrupt: bool,
    /// Consecutive idle checks without a request. `at` is cleared when this reaches [`UNUSED_MAX`].
    unused: u32,
}

/// The read-ahead buffer.
#[derive(Default)]
struct ReadAheadBuffer {
    at: u64,
    octets: Bytes,
}

impl ReadAheadBuffer {
    fn get(&self, offset: u64, length: usize) -> Option<Bytes> {
        let from = usize::try_from(offset.checked_sub(self.at)?).ok()?;
        let to = from.checked_add(length)?;
        (to <= self.octets.len()).then(|| self.octets.slice(from..to))
    }
}

impl Cache {
    /// Creates a cache backed by `path`. The file is recreated if it is missing, corrupt or has a different
    /// value version.
    pub fn new(fs: Arc<dyn Fs>, path: PathBuf, values_version: u8) -> Self {
        let magic = [b'R', b'o', b'o', b's', b't', b'C', LAYOUT_VERSION, values_version];
        Self { fs, path, magic, inner: OnceLock::new(), is_corrupt: false.into(), is_logged: false.into() }
    }

    /// A cache of the same file that has not opened it yet. It is to replace this one.
    pub fn unopened(&self) -> Self {
        Self::new(Arc::clone(&self.fs), self.path.clone(), self.magic[MAGIC_BYTES - 1])
    }

    /// Looks up each entry. Adjacent values share a buffer of about [`AHEAD_BYTES`], so holding one keeps the
    /// whole buffer alive.
    pub fn get_all(&self, entries: impl IntoIterator<Item = EntryId>) -> Vec<Option<Bytes>> {
        let mut inner = self.lock();
        // Do all hash lookups first, so that the CPU can overlap their cache misses.
        let place = |entry| Some((entry, *inner.as_ref()?.at.get(&entry)?));
        let places: Vec<_> = entries.into_iter().map(place).collect();
        let values = places.into_iter().map(|place| inner.as_mut()?.get(place?)).collect();
        if inner.is_some_and(|inner| inner.is_corrupt) {
            self.is_corrupt.store(true, Ordering::Relaxed);
        }
        values
    }

    /// True if there is unreported corruption.
    pub fn has_damage(&self) -> bool {
        self.is_corrupt.load(Ordering::Relaxed) && !self.is_logged.load(Ordering::Relaxed)
    }

    /// Returns a report, at most once, if a lookup found corruption.
    pub fn take_damage(&self) -> Option<Healed> {
        let is_news = self.has_damage() && !self.is_logged.swap(true, Ordering::Relaxed);
        let done = "its values are parsed from the messages again on demand";
        is_news
            .then(|| Healed::new(DamageKind::Cache, self.path.display(), "the field cache is corrupt", done))
    }

    /// Stores values with one write, and returns true if all were stored. A failure is harmless, because the
    /// values can be parsed again.
    pub fn put_all<'a>(&self, values: impl IntoIterator<Item = (EntryId, &'a [u8])>) -> bool {
        let mut records = Records::default();
        let mut is_all = true;
        for (entry, value) in values {
            is_all &= records.push(entry, value);
        }
        if records.octets.is_empty() {
            return is_all;
        }

        let Some(mut inner) = self.lock() else { return false };
        if inner.end + records.octets.len() as u64 > FILE_BYTES_MAX {
            return false;
        }
        inner.append(records).is_ok() && is_all
    }

    /// True if about half of the file is superseded or belongs to removed messages.
    pub fn is_half_dead(&self, is_live: &dyn Fn(EntryId) -> bool) -> bool {
        self.lock_if_open().filter(|inner| inner.unused < UNUSED_MAX).is_some_and(|inner| {
            let lengths = || inner.at.iter().map(|(entry, (_, length))| (*entry, u64::from(*length)));
            let sum = |lengths: &mut dyn Iterator<Item = (EntryId, u64)>| {
                lengths.map(|(_, length)| length).sum::<u64>()
            };
            let live = sum(&mut lengths().take(SAMPLE).filter(|(entry, _)| is_live(*entry)));
            let kept = sum(&mut lengths()) * live / sum(&mut lengths().take(SAMPLE)).max(1);
            inner.end.saturating_sub(kept) >= kept.max(RECLAIM_BYTES_MIN)
        })
    }

    /// Call periodically. Frees the cache's memory after [`UNUSED_MAX`] consecutive calls without a request.
    pub fn unload_if_idle(&self) {
        let Some(mut inner) = self.lock_if_open() else { return };
        inner.unused = inner.unused.saturating_add(1);
        if inner.unused == UNUSED_MAX {
            inner.at = Default::default();
            inner.ahead = Default::default();
        }
    }

    /// Rewrites the file with the values that `kept` returns, blocking readers meanwhile. Returns the bytes
    /// freed.
    pub fn purge(&self, kept: &dyn Fn(EntryId, Bytes) -> Option<Bytes>) -> Result<u64> {
        let Some(mut inner) = self.lock() else { return Ok(0) };
        let mut entries: Vec<_> = inner.at.iter().map(|(entry, at)| (*at, *entry)).collect();
        entries.sort_unstable();

        let path = self.path.with_extension("new");
        let mut new = Inner::begin(&*self.fs, &path, &self.magic)?;
        let mut records = Records::default();
        for (at, entry) in entries {
            if let Some(value) = inner.get((entry, at)).and_then(|value| kept(entry, value)) {
                records.push(entry, &value);
            }
            if records.octets.len() >= CHUNK_BYTES {
                new.append(std::mem::take(&mut records))?;
            }
        }
        new.append(records)?;

        self.fs.rename(&path, &self.path)?;
        let free = inner.end.saturating_sub(new.end);
        *inner = new;
        Ok(free)
    }

    fn lock(&self) -> Option<MutexGuard<'_, Inner>> {
        let open = || {
            let opened = Inner::open(&*self.fs, &self.path, &self.magic);
            if let Err(error) = &opened {
                tracing::warn!(%error, "cannot open the field cache; messages will be parsed on each request");
            }
            opened.ok().map(Mutex::new)
        };
        self.inner.get_or_init(open);
        let mut inner = self.lock_if_open()?;
        if inner.unused >= UNUSED_MAX {
            *inner = Inner::open(&*self.fs, &self.path, &self.magic).ok()?;
        }
        inner.unused = 0;
        Some(inner)
    }

    fn lock_if_open(&self) -> Option<MutexGuard<'_, Inner>> {
        Some(self.inner.get()?.as_ref()?.lock())
    }
}

/// A batch of encoded records.
#[derive(Default)]
struct Records {
    octets: Vec<u8>,
    /// The entry id and length of each record.
    each: Vec<(EntryId, u32)>,
}

impl Records {
    /// Returns false if the value is too long.
    fn push(&mut self, entry: EntryId, value: &[u8]) -> bool {
        if value.len() > VALUE_BYTES_MAX {
            return false;
        }

        let length = (value.len() as u32).to_le_bytes();
        let crc = crc_of(&[entry.as_bytes(), &length, value]).to_le_bytes();
        for part in [entry.as_bytes(), &length[..], &crc, value] {
            self.octets.extend_from_slice(part);
        }
        self.each.push((entry, (ENTRY_BYTES + value.len()) as u32));
        true
    }
}

impl Inner {
    fn open(fs: &dyn Fs, path: &Path, magic: &[u8; MAGIC_BYTES]) -> Result<Self> {
        let is_corrupt = match fs.open_write(path).map(Self::of) {
            Ok(mut inner) => {
                if inner.load(magic)? {
                    return Ok(inner);
                }
                inner.is_corrupt
            }
            Err(error) if error.is_not_found() => false,
            Err(error) => return Err(error),
        };
        Ok(Self { is_corrupt, ..Self::begin(fs, path, magic)? })
    }

    /// Creates an empty file, replacing any existing one.
    fn begin(fs: &dyn Fs, path: &Path, magic: &[u8; MAGIC_BYTES]) -> Result<Self> {
        if let Err(error) = fs.unlink_auxiliary(path)
            && !error.is_not_found()
        {
            return Err(error);
        }
        let file = fs.create(path)?;
        file.write_at(magic, 0)?;
        Ok(Self::of(file))
    }

    fn of(file: Box<dyn File>) -> Self {
        Self {
            file,
            at: HashMap::default(),
            end: MAGIC_BYTES as u64,
            last: 0,
            ahead: ReadAheadBuffer::default(),
            is_corrupt: false,
            unused: 0,
        }
    }

    fn get(&mut self, (entry, (offset, length)): (EntryId, (u64, u32))) -> Option<Bytes> {
        let read = self.record(offset, length as usize);
        let is_read = read.is_ok();
        // Check the entry id too, because two caches can briefly write the same file when an account is
        // reopened.
        let Some(mut record) = read
            .ok()
            .flatten()
            .filter(|record| has_valid_checksum(record) && record.starts_with(entry.as_bytes()))
        else {
            self.at.remove(&entry);
            self.is_corrupt |= is_read;
            return None;
        };

        record.advance(ENTRY_BYTES);
        Some(record)
    }

    fn append(&mut self, records: Records) -> Result<()> {
        self.file.write_at(&records.octets, self.end)?;
        for (entry, length) in records.each {
            self.at.insert(entry, (self.end, length));
            self.end += u64::from(length);
        }
        Ok(())
    }

    /// Builds the in-memory index. Returns false if the magic is wrong or the record boundaries are corrupt.
    fn load(&mut self, magic: &[u8; MAGIC_BYTES]) -> Result<bool> {
        let length = self.file.metadata()?.length;
        let found = self.read(0, MAGIC_BYTES, BytesMut::new())?;
        self.is_corrupt = found.as_ref().is_some_and(|found| !found.starts_with(&magic[..NAME_BYTES]));
        if found.is_none_or(|found| found != magic[..]) {
            return Ok(false);
        }

        let mut chunk = Bytes::new();
        let mut chunk_at = self.end;
        // Only record headers are parsed here. Checksums are verified on lookup.
        while self.end + ENTRY_BYTES as u64 <= length {
            let within = usize::try_from(self.end - chunk_at).unwrap_or(usize::MAX);
            let Some(head) = chunk.get(within..within.saturating_add(ENTRY_BYTES)) else {
                let want = CHUNK_BYTES.min(usize::try_from(length - self.end).unwrap_or(CHUNK_BYTES));
                let room = std::mem::take(&mut chunk).try_into_mut().unwrap_or_default();
                let Some(next) = self.read(self.end, want, room)? else { break };
                if chunk_at == MAGIC_BYTES as u64 {
                    self.reserve_for(length);
                }
                chunk = next;
                chunk_at = self.end;
                continue;
            };

            let mut id = [0; 16];
            id.copy_from_slice(&head[..16]);
            let value = u32::from_le_bytes([head[16], head[17], head[18], head[19]]) as usize;
            let record = (ENTRY_BYTES + value) as u64;
            if value > VALUE_BYTES_MAX {
                // Discard the file. Otherwise the corruption would be hit again at every open.
                self.is_corrupt = true;
                return Ok(false);
            }
            if self.end + record > length {
                break;
            }

            self.at.insert(EntryId::from_bytes(id), (self.end, record as u32));
            self.end += record;
        }

        self.at.shrink_to_fit();
        Ok(true)
    }

    /// Sizes the index for a file whose other records are like those read so far. Growing it costs as much as the reading.
    fn reserve_for(&mut self, file_bytes: u64) {
        let further = (self.at.len() as u64).saturating_mul(file_bytes - self.end) / self.end;
        self.at.reserve(further.min(RESERVED_RECORDS_MAX) as usize);
    }

    fn record(&mut self, offset: u64, length: usize) -> Result<Option<Bytes>> {
        let known = self.ahead.get(offset, length);
        let is_next = offset.checked_sub(self.last).is_some_and(|skipped| skipped < AHEAD_BYTES as u64);
        self.last = offset + length as u64;
        if known.is_some() {
            return Ok(known);
        }

        let before = std::mem::take(&mut self.ahead).octets;
        if !is_next {
            return self.read(offset, length, BytesMut::new());
        }

        let left = usize::try_from(self.end.saturating_sub(offset)).unwrap_or(usize::MAX);
        // Reuse the buffer if no caller holds a slice of it.
        let room = before.try_into_mut().unwrap_or_default();
        let Some(octets) = self.read(offset, left.min(AHEAD_BYTES.max(length)), room)? else {
            return Ok(None);
        };
        self.ahead = ReadAheadBuffer { at: offset, octets };
        Ok(self.ahead.get(offset, length))
    }

    /// Reads into `bytes`, overwriting its contents. Returns `None` on a short read.
    fn read(&self, offset: u64, length: usize, mut bytes: BytesMut) -> Result<Option<Bytes>> {
        bytes.resize(length, 0);
        let mut filled = 0;
        while filled < length {
            match self.file.read_at(&mut bytes[filled..], offset + filled as u64)? {
                0 => return Ok(None),
                count => filled += count,
            }
        }
        Ok(Some(bytes.freeze()))
    }
}

fn crc_of(parts: &[&[u8]]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for part in parts {
        hasher.update(part);
    }
    hasher.finalize()
}

/// True if the record's checksum is correct.
fn has_valid_checksum(record: &[u8]) -> bool {
    let Some((head, value)) = record.split_first_chunk::<ENTRY_BYTES>() else { return false };
    let (head, crc) = head.split_at(ENTRY_BYTES - 4);
    crc_of(&[head, value]).to_le_bytes() == crc
}
