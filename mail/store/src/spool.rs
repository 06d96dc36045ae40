//! The spool holds an incoming message until the owners of all recipient accounts have stored it.
//!
//! Invariants:
//! - A [`Spooled`] is a complete message with a known size, wire size and content id.
//! - Its file is created on demand ([`Spooled::durable_path`]) and synced before its path is shared. A dbox store
//!   needs neither step, because it copies from memory or from the unsynced file.
//! - The file holds the message as the stores do, compressed and encrypted if that is configured.
//! - Reads from an unsynced file are verified by checksum, because a failed write is reported only on sync.
//! - The spool is on the mail volume, so delivery is a hard link and all recipients share one copy. A store that
//!   cannot link to it makes its own.
//! - A file is unlinked when its last `Spooled` is dropped, and leftovers from a crash are swept at startup.
//!   Each node removes only its own files.
//! - A message up to [`MEMORY_MAX`] is written in one piece once complete. A longer one is never entirely in
//!   memory.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::SystemTime;

use message::wire;
use model::ContentId;
use nfs_compat::{Error, ErrorKind, File, Fs, Result};
use parking_lot::{Mutex, MutexGuard};

use crate::body::Body;
use crate::dovecot::dbox::read_at;
use crate::spool_memory::{HeldOctets, SpoolMemory};
use crate::spool_removal::{EarlierRuns, Leftover, Removal};
use crate::transform::{DecodedBody, Encoder, Encoding, Magic};

pub use crate::spool_removal::Remover;

/// Bytes buffered before the file is created, and between writes.
pub const MEMORY_MAX: usize = 128 * 1024;
const COPY_BYTES: usize = 1 << 20;

/// A complete message awaiting delivery to mailboxes.
pub struct Spooled {
    fs: Arc<dyn Fs>,
    path: PathBuf,
    /// `None` if another node owns the file.
    removal: Option<Removal>,
    held: Mutex<SpoolState>,
    encoding: Encoding,
    /// The length of the file. It is unknown until the file is written or, for another node's, examined.
    stored_size: OnceLock<u64>,
    /// Kept between reads of an encoded file, so that each continues the previous one.
    decoded: Mutex<Option<Box<Body>>>,
    pub size: u64,
    pub wire_size: u64,
    pub content: ContentId,
    /// The id of the octets as the client sent them, before delivery added or changed header fields.
    pub received: ContentId,
    /// The length of the header fields that [`Incoming::prefix`] put in front.
    pub prefix_size: u64,
}

/// Where a spooled message is currently stored.
enum SpoolState {
    /// Only in memory.
    Octets(HeldOctets),
    /// In an unsynced file.
    Written(Box<dyn File>, Vec<WrittenChunk>),
    Stable,
    /// A write or sync failed. It is never retried (L-FS2).
    Lost(ErrorKind),
}

impl SpoolState {
    fn octets(&self) -> Option<Arc<Vec<u8>>> {
        match self {
            Self::Octets(held) => Some(Arc::clone(&held.octets)),
            Self::Written(..) | Self::Stable | Self::Lost(_) => None,
        }
    }
}

/// The range and checksum of one write.
#[derive(Clone, Copy)]
struct WrittenChunk {
    offset: u64,
    length: usize,
    checksum: u32,
}

impl WrittenChunk {
    fn write(file: &dyn File, octets: &[u8], offset: u64) -> Result<Self> {
        file.write_at(octets, offset)?;
        Ok(Self { offset, length: octets.len(), checksum: crc32fast::hash(octets) })
    }

    fn end(&self) -> u64 {
        self.offset + self.length as u64
    }
}

impl Spooled {
    /// Returns the path of the synced file. The first caller creates and syncs it, and concurrent callers
    /// wait.
    pub fn durable_path(&self) -> Result<&Path> {
        self.sync(&mut *self.ensure_file()?, |file| file.sync())?;
        Ok(&self.path)
    }

    /// Hard-links or [copies](Self::copy) the file to `to` and optionally sets its mtime. Returns true if the name is
    /// durable, which happens when this call syncs the file and the name together.
    pub fn link(&self, fs: &dyn Fs, to: &Path, modified: Option<SystemTime>) -> Result<bool> {
        let mut held = self.ensure_file()?;
        if let Err(error) = fs.link(&self.path, to) {
            drop(held);
            return if error.needs_copy() { self.copy(fs, to, modified).map(|()| false) } else { Err(error) };
        }

        if let Some(modified) = modified {
            fs.set_modified(to, modified)?;
        }
        self.sync(&mut held, |file| fs.sync_linked(file, to))
    }

    /// Writes and syncs a copy of the file, for a store that cannot link it.
    pub(crate) fn copy(&self, fs: &dyn Fs, to: &Path, modified: Option<SystemTime>) -> Result<()> {
        self.spill_to_file()?;
        let file = fs.create_unique(to)?;
        let length = self.stored_size()?;
        for offset in (0..length).step_by(COPY_BYTES) {
            file.write_at(&self.read_stored(offset, COPY_BYTES)?, offset)?;
        }

        if let Some(modified) = modified {
            file.set_modified(modified)?;
        }
        file.sync()
    }

    /// Syncs the file using `how`. Returns false if it was already durable.
    fn sync(&self, held: &mut SpoolState, how: impl FnOnce(&dyn File) -> Result<()>) -> Result<bool> {
        let SpoolState::Written(file, _) = held else { return Ok(false) };
        let synced = how(&**file);
        let now = synced.as_ref().map_or_else(|error| SpoolState::Lost(error.kind), |()| SpoolState::Stable);
        if let (SpoolState::Written(file, _), Some(removal)) = (std::mem::replace(held, now), &self.removal) {
            removal.remove(Leftover::File(file));
        }
        synced.map(|()| true)
    }

    /// Moves the message from memory to its file, without starting a sync.
    pub fn spill_to_file(&self) -> Result<()> {
        self.ensure_file().map(drop)
    }

    /// Writes the file and starts a sync without waiting for it. Doing this for many messages before waiting
    /// on any lets the disk sync them together.
    pub fn write(&self) -> Result<()> {
        if let SpoolState::Written(file, _) = &*self.ensure_file()? {
            file.begin_sync();
        }
        Ok(())
    }

    /// Reads `bytes_max` bytes at `offset`, or fewer at the end of the message.
    pub fn read(&self, offset: u64, bytes_max: usize) -> Result<Vec<u8>> {
        if let Some(octets) = self.octets() {
            return Ok(octets
                .iter()
                .skip(usize::try_from(offset).unwrap_or(usize::MAX))
                .take(bytes_max)
                .copied()
                .collect());
        }

        let length = self.stored_size()?;
        if length == self.size {
            return self.read_stored(offset, bytes_max);
        }

        let mut decoded = self.decoded.lock();
        if let Some(body) = &*decoded {
            return body.read_stored(offset, bytes_max);
        }
        let message =
            DecodedBody::of_range(self.fs.open(&self.path)?.into(), (0, length), self.size, &self.encoding)?;
        decoded
            .insert(Box::new(message.into_body(false, SystemTime::UNIX_EPOCH)))
            .read_stored(offset, bytes_max)
    }

    /// The length of the file, which must exist.
    pub(crate) fn stored_size(&self) -> Result<u64> {
        if let Some(length) = self.stored_size.get() {
            return Ok(*length);
        }
        let file = self.fs.open(&self.path)?;
        let length = file.metadata()?.length;
        if length != self.size && Magic::sniff(&*file)? == Magic::Plain {
            return Err(self.write_error(ErrorKind::Failed));
        }
        Ok(*self.stored_size.get_or_init(|| length))
    }

    /// Returns the encoded message if it has no file yet.
    pub(crate) fn stored_octets(&self) -> Result<Option<Arc<Vec<u8>>>> {
        self.octets().map(|octets| self.encode(&octets)).transpose()
    }

    fn encode(&self, octets: &Arc<Vec<u8>>) -> Result<Arc<Vec<u8>>> {
        if self.encoding.is_plain() {
            return Ok(Arc::clone(octets));
        }
        self.encoding.encode(octets).map(Arc::new).map_err(|error| Error::new("encode", &self.path, error))
    }

    /// Reads the file without decoding it.
    pub(crate) fn read_stored(&self, offset: u64, bytes_max: usize) -> Result<Vec<u8>> {
        let left =
            usize::try_from(self.stored_size()?.saturating_sub(offset)).unwrap_or(usize::MAX).min(bytes_max);
        let is_wanted = |piece: &&WrittenChunk| piece.end() > offset && piece.offset < offset + left as u64;
        let unsynced: Vec<_> = match &*self.held.lock() {
            SpoolState::Written(_, pieces) => pieces.iter().filter(is_wanted).copied().collect(),
            SpoolState::Octets(_) | SpoolState::Stable => Vec::new(),
            SpoolState::Lost(kind) => return Err(self.write_error(*kind)),
        };

        let file = self.fs.open(&self.path)?;
        let Some(from) = unsynced.first().map(|first| first.offset) else {
            return read_at(&*file, offset, left);
        };

        let mut octets = read_at(&*file, from, unsynced.iter().map(|piece| piece.length).sum())?;
        let is_as_written = |piece: &WrittenChunk| {
            let found = octets.get((piece.offset - from) as usize..(piece.end() - from) as usize);
            found.is_some_and(|found| crc32fast::hash(found) == piece.checksum)
        };
        if !unsynced.iter().all(is_as_written) {
            return Err(self.write_error(ErrorKind::Failed));
        }

        octets.drain(..(offset - from) as usize);
        octets.truncate(left);
        Ok(octets)
    }

    /// Returns the message if it is still in memory.
    pub fn octets(&self) -> Option<Arc<Vec<u8>>> {
        self.held.lock().octets()
    }

    /// Like [`octets`](Self::octets), but returns `None` instead of waiting for a thread that is writing the file.
    pub fn try_octets(&self) -> Option<Arc<Vec<u8>>> {
        self.held.try_lock()?.octets()
    }

    /// True if [`durable_path`](Self::durable_path) would not wait for the disk. Never blocks.
    pub fn is_durable(&self) -> bool {
        self.held.try_lock().is_some_and(|held| matches!(&*held, SpoolState::Stable))
    }

    fn ensure_file(&self) -> Result<MutexGuard<'_, SpoolState>> {
        let mut held = self.held.lock();
        match &*held {
            SpoolState::Octets(HeldOctets { octets, .. }) => {
                let octets = &self.encode(octets)?;
                self.stored_size.get_or_init(|| octets.len() as u64);
                let written = create(&*self.fs, &self.path).and_then(|file| {
                    WrittenChunk::write(&*file, octets, 0).map(|all| SpoolState::Written(file, vec![all]))
                });
                if let Err(error) = &written {
                    *held = SpoolState::Lost(error.kind);
                }
                *held = written?;
            }
            SpoolState::Written(..) | SpoolState::Stable => {}
            SpoolState::Lost(kind) => return Err(self.write_error(*kind)),
        }
        Ok(held)
    }

    fn write_error(&self, kind: ErrorKind) -> Error {
        let source = std::io::Error::other("an earlier write of this message to the volume failed");
        Error { kind, operation: "store", path: self.path.clone(), source }
    }

    /// The name in its node's spool.
    pub fn name(&self) -> &str {
        self.path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
    }
}

impl std::fmt::Debug for Spooled {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Spooled({}, {} octets)", self.path.display(), self.size)
    }
}

impl Drop for Spooled {
    fn drop(&mut self) {
        let Some(removal) = self.removal.take() else { return };
        if let Some(body) = self.decoded.get_mut().take() {
            removal.remove(Leftover::Body(body));
        }
        match std::mem::replace(self.held.get_mut(), SpoolState::Stable) {
            // It never had a file.
            SpoolState::Octets(_) => return,
            SpoolState::Written(file, _) => removal.remove(Leftover::File(file)),
            SpoolState::Stable | SpoolState::Lost(_) => {}
        }
        removal.remove(Leftover::Name(std::mem::take(&mut self.path)));
    }
}

/// The spool of one node. Other nodes on the volume have their own directory.
pub struct Spool {
    encoding: Encoding,
    fs: Arc<dyn Fs>,
    directory: PathBuf,
    removal: Removal,
    /// Makes names unique within this run; `run` makes them unique among runs.
    next: AtomicU64,
    run: u64,
    memory: SpoolMemory,
    /// Set if the startup sweep failed and must be retried.
    unswept: Option<EarlierRuns>,
}

impl Spool {
    /// Opens the spool of `node` under the mail root and removes files from earlier runs. If the volume is
    /// unwritable, the remover retries later. `run` must differ from all earlier runs; the start time is
    /// suitable.
    pub fn open(fs: Arc<dyn Fs>, root: &Path, node: u8, run: u64) -> Self {
        let directory = crate::paths::spool(root).join(node.to_string());
        let earlier = EarlierRuns { directory: directory.clone(), ours: format!("{run:x}-") };
        let swept = earlier.sweep(&*fs);
        if let Err(error) = &swept {
            tracing::warn!(
                "cannot remove spool files from an earlier run; the spool is swept later: {error}"
            );
        }
        let unswept = swept.is_err().then_some(earlier);
        let removal = Removal::AtOnce(Arc::clone(&fs));
        Self {
            fs,
            directory,
            removal,
            next: AtomicU64::new(0),
            run,
            memory: SpoolMemory::default(),
            unswept,
            encoding: Encoding::default(),
        }
    }

    pub fn with_encoding(self, encoding: Encoding) -> Self {
        Self { encoding, ..self }
    }

    pub fn encoding(&self) -> &Encoding {
        &self.encoding
    }

    /// Delegates the cleanup of all future messages to the returned remover.
    pub fn remover(&mut self) -> Remover {
        let (sender, leftovers) = mpsc::channel();
        self.removal = Removal::Background(sender);
        Remover { fs: Arc::clone(&self.fs), leftovers, unswept: self.unswept.take() }
    }

    /// Refers to a message in the spool of another node at this site, which keeps the file until it learns
    /// the outcome. Does no I/O: `name` is new to this host, so no cached data for it can be stale (L-FN3).
    pub fn on_other_node(
        &self,
        node: u8,
        name: &str,
        size: u64,
        wire_size: u64,
        content: ContentId,
    ) -> Spooled {
        let mut path = self.directory.clone();
        path.set_file_name(node.to_string());
        path.push(name);
        self.in_file(path, size, wire_size, content)
    }

    /// Refers to a durable link to a spool file, which the caller removes. Does no I/O.
    pub fn in_file(&self, path: PathBuf, size: u64, wire_size: u64, content: ContentId) -> Spooled {
        Spooled {
            fs: Arc::clone(&self.fs),
            removal: None,
            encoding: self.encoding.clone(),
            stored_size: OnceLock::new(),
            decoded: Mutex::default(),
            path,
            held: Mutex::new(SpoolState::Stable),
            size,
            wire_size,
            content,
            received: content,
            prefix_size: 0,
        }
    }

    /// Holds a complete message without any I/O. Returns `None` if the message is too long for that.
    pub fn in_memory(&self, octets: &[u8]) -> Option<Spooled> {
        let mut incoming = Some(self.begin()).filter(|incoming| !incoming.would_block(octets.len()))?;
        incoming.write(octets).and_then(|()| incoming.complete()).ok()
    }

    /// Whether complete messages may go on waiting in memory.
    pub fn has_spare_memory(&self) -> bool {
        self.memory.has_room()
    }

    /// Begins a message.
    pub fn begin(&self) -> Incoming {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        Incoming {
            fs: Arc::clone(&self.fs),
            removal: self.removal.clone(),
            memory: self.memory.clone(),
            path: self.directory.join(format!("{:x}-{number:x}", self.run)),
            file: None,
            encoding: self.encoding.clone(),
            encoder: None,
            written: Vec::new(),
            waiting: Vec::new(),
            measure: Box::default(),
            after_prefix: None,
        }
    }
}

/// A partly received message. Dropping it discards the data.
pub struct Incoming {
    fs: Arc<dyn Fs>,
    removal: Removal,
    memory: SpoolMemory,
    path: PathBuf,
    file: Option<Box<dyn File>>,
    encoding: Encoding,
    /// Starts with the file, unless messages are stored plain.
    encoder: Option<Box<Encoder>>,
    written: Vec<WrittenChunk>,
    waiting: Vec<u8>,
    /// Boxed, because the hasher takes 2 KB and every session has a place for an incoming message.
    measure: Box<Measure>,
    /// Measures the client's own octets, if the message has a prefix.
    after_prefix: Option<Box<Measure>>,
}

impl Incoming {
    /// Begins the message with header fields that the client did not send. Call it before `write`. It does not touch the disk.
    pub fn prefix(&mut self, fields: &[u8]) {
        self.measure.feed(fields);
        self.waiting.extend_from_slice(fields);
        self.after_prefix = Some(Box::default());
    }

    /// Appends bytes. Writes to disk only once per [`MEMORY_MAX`] bytes.
    pub fn write(&mut self, octets: &[u8]) -> Result<()> {
        self.measure.feed(octets);
        if let Some(measure) = &mut self.after_prefix {
            measure.feed(octets);
        }
        self.waiting.extend_from_slice(octets);
        if self.waiting.len() >= MEMORY_MAX { self.flush(false) } else { Ok(()) }
    }

    /// Whether the next `write` of this many octets touches the disk.
    pub fn would_block(&self, octets: usize) -> bool {
        self.waiting.len() + octets >= MEMORY_MAX
    }

    pub fn size(&self) -> u64 {
        self.measure.size
    }

    /// True if part of the message is already on the volume, so completing it requires I/O.
    pub fn is_on_volume(&self) -> bool {
        self.file.is_some()
    }

    fn encode_waiting(&mut self, is_last: bool) -> std::io::Result<Vec<u8>> {
        let encoder = self.encoder.take().map_or_else(|| self.encoding.encoder(None).map(Box::new), Ok)?;
        if is_last { encoder.finish(&self.waiting) } else { self.encoder.insert(encoder).push(&self.waiting) }
    }

    fn flush(&mut self, is_last: bool) -> Result<()> {
        if !self.encoding.is_plain() {
            self.waiting =
                self.encode_waiting(is_last).map_err(|error| Error::new("encode", &self.path, error))?;
        }

        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(create(&*self.fs, &self.path)?),
        };
        let offset = self.written.last().map_or(0, WrittenChunk::end);
        if !self.waiting.is_empty() {
            self.written.push(WrittenChunk::write(&**file, &self.waiting, offset)?);
        }
        self.waiting.clear();
        Ok(())
    }

    /// Completes the message without syncing. A short message stays in memory until its file is needed. A
    /// longer message's file stays open until it is synced.
    pub fn complete(mut self) -> Result<Spooled> {
        if self.is_on_volume() {
            self.flush(true)?;
        }

        let stored_size = self.written.last().map_or_else(OnceLock::new, |last| last.end().into());
        let held = match self.file.take() {
            Some(file) => SpoolState::Written(file, std::mem::take(&mut self.written)),
            None => SpoolState::Octets(self.memory.hold(std::mem::take(&mut self.waiting))),
        };

        let (size, wire_size, content) = std::mem::take(&mut self.measure).finish();
        let own = self.after_prefix.take().map(|measure| measure.finish());
        let (prefix_size, received) = own.map_or((0, content), |(own, _, id)| (size - own, id));

        Ok(Spooled {
            fs: Arc::clone(&self.fs),
            removal: Some(self.removal.clone()),
            encoding: self.encoding.clone(),
            stored_size,
            decoded: Mutex::default(),
            path: std::mem::take(&mut self.path),
            held: Mutex::new(held),
            size,
            wire_size,
            content,
            received,
            prefix_size,
        })
    }

    /// True if the complete message may wait in memory among many others.
    pub fn may_stay_in_memory(&self) -> bool {
        !self.is_on_volume() && self.memory.has_room()
    }

    /// Completes a message that is to wait among many others, so that it holds no descriptor.
    pub fn set_aside(self) -> Result<Spooled> {
        if self.may_stay_in_memory() { self.complete() } else { self.finish() }
    }

    /// Completes the message and makes it durable.
    pub fn finish(self) -> Result<Spooled> {
        let spooled = self.complete()?;
        spooled.durable_path()?;
        Ok(spooled)
    }
}

/// Creates a spool file, and its directory if the volume was unwritable when the spool was opened.
fn create(fs: &dyn Fs, path: &Path) -> Result<Box<dyn File>> {
    match (fs.create_unique(path), path.parent()) {
        (Err(error), Some(directory)) if error.is_not_found() => {
            fs.create_dir_all(directory)?;
            fs.create_unique(path)
        }
        (created, _) => created,
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        if let Some(file) = self.file.take() {
            self.removal.remove(Leftover::File(file));
            self.removal.remove(Leftover::Name(std::mem::take(&mut self.path)));
        }
    }
}

/// Incrementally computes a message's size, wire size and content id.
#[derive(Default)]
pub struct Measure {
    size: u64,
    wire: wire::WireSizeCounter,
    hasher: Hasher,
}

/// BLAKE3 with `Default`.
#[derive(Default)]
struct Hasher(blake3::Hasher);

impl Measure {
    pub fn feed(&mut self, octets: &[u8]) {
        self.size += octets.len() as u64;
        self.wire.push(octets);
        self.hasher.0.update(octets);
    }

    pub fn finish(self) -> (u64, u64, ContentId) {
        (self.size, self.wire.size(), ContentId::from_bytes(*self.hasher.0.finalize().as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use nfs_compat::sim::Operation;
    use nfs_compat::{DiskFs, SimClient, SimFs};

    use super::*;

    fn spools() -> (tempfile::TempDir, Arc<dyn Fs>, Spool, Spool) {
        let dir = tempfile::tempdir().unwrap();
        let fs: Arc<dyn Fs> = Arc::new(DiskFs::new());
        let [one, two] = [1, 2].map(|node| Spool::open(Arc::clone(&fs), dir.path(), node, 0x5f));
        (dir, fs, one, two)
    }

    fn spooled(spool: &Spool) -> Spooled {
        let mut incoming = spool.begin();
        incoming.write(b"Subject: x\r\n\r\nhi\r\n").unwrap();
        incoming.finish().unwrap()
    }

    #[test]
    fn a_message_is_read_piece_by_piece_from_memory_and_from_its_file() {
        let (_dir, _fs, spool, _) = spools();
        let mut incoming = spool.begin();
        incoming.write(b"Subject: x\r\n\r\nhi\r\n").unwrap();
        let message = incoming.complete().unwrap();
        for _ in 0..2 {
            assert_eq!(message.read(0, 7).unwrap(), b"Subject");
            assert_eq!(message.read(14, 100).unwrap(), b"hi\r\n");
            assert!(message.read(100, 1).unwrap().is_empty());
            message.durable_path().unwrap();
        }
    }

    #[test]
    fn reads_of_an_unsynced_file_detect_corruption() {
        let (_dir, fs, spool, _) = spools();
        let text: Vec<u8> = (0..3 * MEMORY_MAX + 5).map(|at| (at % 251) as u8).collect();
        let mut incoming = spool.begin();
        text.chunks(50_000).for_each(|piece| incoming.write(piece).unwrap());
        let message = incoming.complete().unwrap();
        for (from, limit) in [(0, 1), (149_999, 2), (7, 1 << 20), (text.len() - 1, 9), (text.len(), 9)] {
            assert_eq!(message.read(from as u64, limit).unwrap(), text[from..text.len().min(from + limit)]);
        }
        assert!(!message.is_durable());
        fs.open_write(&message.path).unwrap().write_at(&[0; 4096], 200_000).unwrap();
        assert!(message.read(0, 1000).is_ok() && message.read(0, 1 << 20).is_err());
    }

    #[test]
    fn another_nodes_message_is_found_by_name_and_not_removed() {
        let (_dir, fs, edge, owner) = spools();
        let ours = spooled(&edge);
        let theirs = owner.on_other_node(1, ours.name(), ours.size, ours.wire_size, ours.content);
        assert_eq!(theirs.durable_path().unwrap(), ours.durable_path().unwrap());
        drop(theirs);
        assert!(fs.exists(ours.durable_path().unwrap()).unwrap());
    }

    #[test]
    fn a_short_message_gets_its_file_on_demand() {
        let (_dir, fs, spool, _) = spools();
        let mut incoming = spool.begin();
        incoming.write(b"hi").unwrap();
        let message = incoming.complete().unwrap();
        let path = message.path.clone();
        assert_eq!(*message.octets().unwrap(), b"hi");
        assert!(!fs.exists(&path).unwrap());
        message.write().unwrap();
        assert!(fs.exists(&path).unwrap() && !message.is_durable() && message.octets().is_none());
        assert_eq!(message.durable_path().unwrap(), path);
        assert!(message.is_durable());
        drop(message);
        assert!(!fs.exists(&path).unwrap());
    }

    #[test]
    fn a_failed_sync_is_not_retried() {
        let sim = SimFs::new(0);
        let spool = Spool::open(Arc::new(SimClient::new(sim.clone())), Path::new("/mail"), 1, 1);
        let mut incoming = spool.begin();
        incoming.write(b"hi").unwrap();
        let message = incoming.complete().unwrap();
        sim.fail_when(ErrorKind::NoSpace, |call| call.operation == Operation::Sync);
        assert!(message.durable_path().unwrap_err().is_full());
        sim.clear_faults();
        assert!(message.durable_path().unwrap_err().is_full());
    }

    #[test]
    fn the_remover_deletes_dropped_messages() {
        let (_dir, fs, mut spool, _) = spools();
        let remover = spool.remover();
        let (message, begun) = (spooled(&spool), spool.begin());
        let path = message.durable_path().unwrap().to_owned();
        drop((message, begun, spool));
        assert!(fs.exists(&path).unwrap());
        remover.run();
        assert!(!fs.exists(&path).unwrap());
    }

    #[test]
    fn old_files_are_swept_once_the_volume_is_writable() {
        let sim = SimFs::new(0);
        let fs: Arc<dyn Fs> = Arc::new(SimClient::new(sim.clone()));
        let open = |run| Spool::open(Arc::clone(&fs), Path::new("/mail"), 1, run);
        let left = spooled(&open(1));
        let path = left.durable_path().unwrap().to_owned();
        std::mem::forget(left);
        sim.fail_when(ErrorKind::ReadOnly, |call| {
            matches!(call.operation, Operation::Create | Operation::CreateDir | Operation::Unlink)
        });
        let mut spool = open(2);
        assert!(fs.exists(&path).unwrap());
        let remover = spool.remover();
        sim.clear_faults();
        let (kept, dropped) = (spooled(&spool), spooled(&spool));
        drop((dropped, spool));
        let kept_path = kept.durable_path().unwrap().to_owned();
        std::thread::scope(|scope| {
            scope.spawn(|| remover.run());
            while fs.exists(&path).unwrap() {
                std::thread::yield_now();
            }
            assert!(fs.exists(&kept_path).unwrap(), "a message of this run");
            drop(kept);
        });
        assert!(!fs.exists(&kept_path).unwrap());
    }

    #[test]
    fn a_missing_spool_directory_is_created_later() {
        let sim = SimFs::new(0);
        sim.fail_when(ErrorKind::NoSpace, |call| call.operation == Operation::CreateDir);
        let spool = Spool::open(Arc::new(SimClient::new(sim.clone())), Path::new("/mail"), 1, 1);
        let mut refused = spool.begin();
        refused.write(b"x").unwrap();
        assert!(refused.finish().unwrap_err().is_full());
        sim.clear_faults();
        spooled(&spool);
    }
}
