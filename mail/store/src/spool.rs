//! Message bytes on their way in, until every owner has them where they are kept.
//!
//! Invariants
//! - A [`Spooled`] is a whole message, with the length, wire length and content id that it says.
//! - Its file is made when somebody needs one ([`Spooled::stable`]), and is synced before anybody hears its name. A store that writes
//!   messages behind each other needs neither: it copies them from memory, or from a file that nobody has synced.
//! - What is read from such a file is compared with what was written: a disk that failed to take it tells only who syncs.
//! - The spool lies on the volume of the mail, so that a message comes into a mailbox by a link: N recipients, one
//!   copy of the bytes.
//! - When the last `Spooled` of a file is dropped, its name is removed; what a crash left behind is swept at start. One
//!   in another node's spool is that node's to remove.
//! - A message up to [`MEMORY_MAX`] is written in one piece when it is complete; a longer one never stands in memory.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::SystemTime;

use message::wire;
use model::ContentId;
use nfs_compat::{Error, ErrorKind, File, Fs, Result};

use crate::dovecot::dbox::read_at;

/// Octets gathered in memory before the file is begun, and between writes.
pub const MEMORY_MAX: usize = 128 * 1024;

/// A message that waits to be put into mailboxes.
pub struct Spooled {
    fs: Arc<dyn Fs>,
    path: PathBuf,
    /// `None`: the name is not ours to remove.
    removal: Option<Removal>,
    held: Mutex<Held>,
    pub size: u64,
    pub wire_size: u64,
    pub content: ContentId,
    /// The id of the octets as the client sent them, before delivery added or changed header fields.
    pub received: ContentId,
    /// The length of the header fields that [`Incoming::prefix`] put in front.
    pub prefix_size: u64,
}

/// Where the octets of a whole message are.
enum Held {
    /// In memory alone.
    Octets(Arc<Vec<u8>>),
    /// In a file that a crash can take away.
    Written(Box<dyn File>, Vec<Piece>),
    Stable,
    /// The volume failed. What could not be written or synced once is never gone on with (L-FS2).
    Lost(ErrorKind),
}

/// Octets that were written at once.
#[derive(Clone, Copy)]
struct Piece {
    offset: u64,
    length: usize,
    checksum: u32,
}

impl Piece {
    fn write(file: &dyn File, octets: &[u8], offset: u64) -> Result<Self> {
        file.write_at(octets, offset)?;
        Ok(Self { offset, length: octets.len(), checksum: crc32fast::hash(octets) })
    }

    fn end(&self) -> u64 {
        self.offset + self.length as u64
    }
}

impl Spooled {
    /// Its file, synced. The first who asks makes it and waits for the disk, and others wait for him.
    pub fn stable(&self) -> Result<&Path> {
        self.sync(&mut *self.written()?, |file| file.sync())?;
        Ok(&self.path)
    }

    /// Gives its file another name, and perhaps a time. Returns whether that name is durable: the first who links it has file and name
    /// saved by one sync.
    pub fn link(&self, to: &Path, modified: Option<SystemTime>) -> Result<bool> {
        let mut held = self.written()?;
        self.fs.link(&self.path, to)?;
        modified.map_or(Ok(()), |modified| self.fs.set_modified(to, modified))?;
        self.sync(&mut held, |file| self.fs.sync_linked(file, to))
    }

    /// False: it was stable before.
    fn sync(&self, held: &mut Held, how: impl FnOnce(&dyn File) -> Result<()>) -> Result<bool> {
        let Held::Written(file, _) = held else { return Ok(false) };
        let synced = how(&**file);
        let now = synced.as_ref().map_or_else(|error| Held::Lost(error.kind), |()| Held::Stable);
        if let (Held::Written(file, _), Some(removal)) = (std::mem::replace(held, now), &self.removal) {
            removal.remove(Leftover::File(file));
        }
        synced.map(|()| true)
    }

    /// Makes it a file, and asks nothing of the disk.
    pub fn leave_memory(&self) -> Result<()> {
        self.written().map(drop)
    }

    /// Hands the octets to the volume, and does not wait until they are stable. Of many messages that are written before the first
    /// of them is asked for, the disk syncs most together.
    pub fn write(&self) -> Result<()> {
        if let Held::Written(file, _) = &*self.written()? {
            file.begin_sync();
        }
        Ok(())
    }

    /// A piece of it: at most `bytes_max` octets from `offset` on, fewer only at its end.
    pub fn read(&self, offset: u64, bytes_max: usize) -> Result<Vec<u8>> {
        let left = usize::try_from(self.size.saturating_sub(offset)).unwrap_or(usize::MAX).min(bytes_max);
        let is_wanted = |piece: &&Piece| piece.end() > offset && piece.offset < offset + left as u64;
        let unsynced: Vec<_> = match &*lock(&self.held) {
            Held::Octets(octets) => {
                let from = usize::try_from(offset).unwrap_or(usize::MAX);
                return Ok(octets.iter().skip(from).take(left).copied().collect());
            }
            Held::Written(_, pieces) => pieces.iter().filter(is_wanted).copied().collect(),
            Held::Stable => Vec::new(),
            Held::Lost(kind) => return Err(self.lost(*kind)),
        };
        let file = self.fs.open(&self.path)?;
        let Some(from) = unsynced.first().map(|first| first.offset) else {
            return read_at(&*file, offset, left);
        };
        let mut octets = read_at(&*file, from, unsynced.iter().map(|piece| piece.length).sum())?;
        let is_as_written = |piece: &Piece| {
            let found = octets.get((piece.offset - from) as usize..(piece.end() - from) as usize);
            found.is_some_and(|found| crc32fast::hash(found) == piece.checksum)
        };
        if !unsynced.iter().all(is_as_written) {
            return Err(self.lost(ErrorKind::Failed));
        }
        octets.drain(..(offset - from) as usize);
        octets.truncate(left);
        Ok(octets)
    }

    /// The octets, as long as they are in memory.
    pub fn octets(&self) -> Option<Arc<Vec<u8>>> {
        match &*lock(&self.held) {
            Held::Octets(octets) => Some(Arc::clone(octets)),
            Held::Written(..) | Held::Stable | Held::Lost(_) => None,
        }
    }

    /// Whether [`stable`](Self::stable) does not wait for the disk. Itself it never waits.
    pub fn is_stable(&self) -> bool {
        self.held.try_lock().is_ok_and(|held| matches!(&*held, Held::Stable))
    }

    fn written(&self) -> Result<MutexGuard<'_, Held>> {
        let mut held = lock(&self.held);
        match &*held {
            Held::Octets(octets) => {
                let written = create(&*self.fs, &self.path).and_then(|file| {
                    Piece::write(&*file, octets, 0).map(|all| Held::Written(file, vec![all]))
                });
                *held = written.inspect_err(|error| *held = Held::Lost(error.kind))?;
            }
            Held::Written(..) | Held::Stable => {}
            Held::Lost(kind) => return Err(self.lost(*kind)),
        }
        Ok(held)
    }

    fn lost(&self, kind: ErrorKind) -> Error {
        let source = std::io::Error::other("the volume has failed to take it before");
        Error { kind, operation: "store", path: self.path.clone(), source }
    }

    /// The name in its node's spool.
    pub fn name(&self) -> &str {
        self.path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
    }
}

fn lock(held: &Mutex<Held>) -> MutexGuard<'_, Held> {
    held.lock().unwrap_or_else(PoisonError::into_inner)
}

impl std::fmt::Debug for Spooled {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Spooled({}, {} octets)", self.path.display(), self.size)
    }
}

impl Drop for Spooled {
    fn drop(&mut self) {
        let Some(removal) = self.removal.take() else { return };
        match std::mem::replace(self.held.get_mut().unwrap_or_else(PoisonError::into_inner), Held::Stable) {
            // It never had a file.
            Held::Octets(_) => return,
            Held::Written(file, _) => removal.remove(Leftover::File(file)),
            Held::Stable | Held::Lost(_) => {}
        }
        removal.remove(Leftover::Name(std::mem::take(&mut self.path)));
    }
}

/// What nobody needs any more.
enum Leftover {
    /// To close it is a request to a file server, and on NFS it is closed before its name goes.
    File(Box<dyn File>),
    Name(PathBuf),
}

/// How leftovers go. A name that stays is swept at the next start.
#[derive(Clone)]
enum Removal {
    /// By whoever drops the last use.
    AtOnce(Arc<dyn Fs>),
    /// By a thread that may wait for the disk.
    Elsewhere(mpsc::Sender<Leftover>),
}

impl Removal {
    fn remove(&self, leftover: Leftover) {
        match self {
            Self::AtOnce(fs) => remove(&**fs, leftover),
            // Without the thread the name stays.
            Self::Elsewhere(remover) => drop(remover.send(leftover)),
        }
    }
}

fn remove(fs: &dyn Fs, leftover: Leftover) {
    match leftover {
        Leftover::File(file) => drop(file),
        Leftover::Name(path) => {
            if let Err(error) = fs.unlink(&path) {
                tracing::debug!(%error, "spool file stays until the next start");
            }
        }
    }
}

/// Removes what nobody needs any more, on a thread of its own: messages are dropped where nobody may wait for a disk.
pub struct Remover {
    fs: Arc<dyn Fs>,
    leftovers: mpsc::Receiver<Leftover>,
    unswept: Option<EarlierRuns>,
}

impl Remover {
    /// Returns when the spool and all its messages are gone.
    pub fn run(mut self) {
        while let Ok(leftover) = self.leftovers.recv() {
            remove(&*self.fs, leftover);
            // There was something to remove, so the volume takes writes, or did a moment ago.
            self.unswept.take_if(|earlier| earlier.sweep(&*self.fs).is_ok());
        }
    }
}

/// What earlier runs left in a spool.
struct EarlierRuns {
    directory: PathBuf,
    /// Names that begin like this are of the present run.
    ours: String,
}

impl EarlierRuns {
    fn sweep(&self, fs: &dyn Fs) -> Result<()> {
        fs.create_dir_all(&self.directory)?;
        for entry in fs.read_dir(&self.directory)? {
            if !entry.name.as_encoded_bytes().starts_with(self.ours.as_bytes()) {
                fs.unlink(&self.directory.join(entry.name))?;
            }
        }
        Ok(())
    }
}

/// The spool of one node. Other nodes on the volume have their own directory.
pub struct Spool {
    fs: Arc<dyn Fs>,
    directory: PathBuf,
    removal: Removal,
    /// Makes names unique within this run; `run` makes them unique among runs.
    next: AtomicU64,
    run: u64,
    /// If they could not be removed yet.
    unswept: Option<EarlierRuns>,
}

impl Spool {
    /// Opens the spool of node `node` below the mail root, and removes what an earlier run left in it. On a volume that takes
    /// no writes now that is the remover's to try again. `run` is a number that no earlier run had, such as its start time.
    pub fn open(fs: Arc<dyn Fs>, root: &Path, node: u8, run: u64) -> Self {
        let directory = crate::paths::spool(root).join(node.to_string());
        let earlier = EarlierRuns { directory: directory.clone(), ours: format!("{run:x}-") };
        let swept = earlier.sweep(&*fs);
        if let Err(error) = &swept {
            tracing::warn!(
                "the spool is swept later, and what an earlier run left takes room until then: {error}"
            );
        }
        let unswept = swept.is_err().then_some(earlier);
        let removal = Removal::AtOnce(Arc::clone(&fs));
        Self { fs, directory, removal, next: AtomicU64::new(0), run, unswept }
    }

    /// From now on names are removed by the remover alone.
    pub fn remover(&mut self) -> Remover {
        let (sender, leftovers) = mpsc::channel();
        self.removal = Removal::Elsewhere(sender);
        Remover { fs: Arc::clone(&self.fs), leftovers, unswept: self.unswept.take() }
    }

    /// A message that another node of the site has in its spool, and keeps until it hears what became of it. Nothing is
    /// looked at: `name` is new to this node, so its host believes nothing of it that could be old (L-FN3).
    pub fn of_other(&self, node: u8, name: &str, size: u64, wire_size: u64, content: ContentId) -> Spooled {
        let mut path = self.directory.clone();
        path.set_file_name(node.to_string());
        path.push(name);
        let (fs, held) = (Arc::clone(&self.fs), Mutex::new(Held::Stable));
        Spooled { fs, removal: None, path, held, size, wire_size, content, received: content, prefix_size: 0 }
    }

    /// Begins a message.
    pub fn begin(&self) -> Incoming {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        Incoming {
            fs: Arc::clone(&self.fs),
            removal: self.removal.clone(),
            path: self.directory.join(format!("{:x}-{number:x}", self.run)),
            file: None,
            written: Vec::new(),
            waiting: Vec::new(),
            measure: Measure::default(),
            after_prefix: None,
        }
    }
}

/// A message of which not all octets have come. Dropping it forgets it.
pub struct Incoming {
    fs: Arc<dyn Fs>,
    removal: Removal,
    path: PathBuf,
    file: Option<Box<dyn File>>,
    written: Vec<Piece>,
    waiting: Vec<u8>,
    measure: Measure,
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

    /// Takes more octets. Touches the disk only every [`MEMORY_MAX`] octets.
    pub fn write(&mut self, octets: &[u8]) -> Result<()> {
        self.measure.feed(octets);
        if let Some(measure) = &mut self.after_prefix {
            measure.feed(octets);
        }
        self.waiting.extend_from_slice(octets);
        if self.waiting.len() >= MEMORY_MAX { self.flush() } else { Ok(()) }
    }

    /// Whether the next `write` of this many octets touches the disk.
    pub fn would_block(&self, octets: usize) -> bool {
        self.waiting.len() + octets >= MEMORY_MAX
    }

    pub fn size(&self) -> u64 {
        self.written.last().map_or(0, Piece::end) + self.waiting.len() as u64
    }

    /// Whether a part of it is on the volume, so that its end has to go there, too.
    pub fn is_on_volume(&self) -> bool {
        self.file.is_some()
    }

    fn flush(&mut self) -> Result<()> {
        if self.waiting.is_empty() {
            return Ok(());
        }
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(create(&*self.fs, &self.path)?),
        };
        let offset = self.written.last().map_or(0, Piece::end);
        self.written.push(Piece::write(&**file, &self.waiting, offset)?);
        self.waiting.clear();
        Ok(())
    }

    /// All octets have come. A message that is in memory stays there until somebody needs its file; that of a longer one stays open
    /// until somebody needs it stable.
    pub fn complete(mut self) -> Result<Spooled> {
        if self.is_on_volume() {
            self.flush()?;
        }
        let held = match self.file.take() {
            Some(file) => Held::Written(file, std::mem::take(&mut self.written)),
            None => Held::Octets(Arc::new(std::mem::take(&mut self.waiting))),
        };
        let (size, wire_size, content) = std::mem::take(&mut self.measure).finish();
        let own = self.after_prefix.take().map(|measure| measure.finish());
        let (prefix_size, received) = own.map_or((0, content), |(own, _, id)| (size - own, id));
        let (fs, path, removal) =
            (Arc::clone(&self.fs), std::mem::take(&mut self.path), self.removal.clone());
        Ok(Spooled {
            fs,
            removal: Some(removal),
            path,
            held: Mutex::new(held),
            size,
            wire_size,
            content,
            received,
            prefix_size,
        })
    }

    /// All octets have come, and are on stable storage when this returns.
    pub fn finish(self) -> Result<Spooled> {
        let spooled = self.complete()?;
        spooled.stable()?;
        Ok(spooled)
    }
}

/// The directory is missing if the volume took no writes when the spool was opened.
fn create(fs: &dyn Fs, path: &Path) -> Result<Box<dyn File>> {
    match (fs.create_own(path), path.parent()) {
        (Err(error), Some(directory)) if error.is_not_found() => {
            fs.create_dir_all(directory)?;
            fs.create_own(path)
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

/// Size, wire size and content id of octets that come in pieces.
#[derive(Default)]
pub struct Measure {
    size: u64,
    wire: wire::Counter,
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
            message.stable().unwrap();
        }
    }

    #[test]
    fn a_long_message_that_nobody_has_synced_is_read_only_as_it_was_written() {
        let (_dir, fs, spool, _) = spools();
        let text: Vec<u8> = (0..3 * MEMORY_MAX + 5).map(|at| (at % 251) as u8).collect();
        let mut incoming = spool.begin();
        text.chunks(50_000).for_each(|piece| incoming.write(piece).unwrap());
        let message = incoming.complete().unwrap();
        for (from, most) in [(0, 1), (149_999, 2), (7, 1 << 20), (text.len() - 1, 9), (text.len(), 9)] {
            assert_eq!(message.read(from as u64, most).unwrap(), text[from..text.len().min(from + most)]);
        }
        assert!(!message.is_stable());
        fs.open_write(&message.path).unwrap().write_at(&[0; 4096], 200_000).unwrap();
        assert!(message.read(0, 1000).is_ok() && message.read(0, 1 << 20).is_err());
    }

    #[test]
    fn a_message_of_another_node_is_found_by_its_name_and_stays_that_nodes() {
        let (_dir, fs, edge, owner) = spools();
        let ours = spooled(&edge);
        let theirs = owner.of_other(1, ours.name(), ours.size, ours.wire_size, ours.content);
        assert_eq!(theirs.stable().unwrap(), ours.stable().unwrap());
        drop(theirs);
        assert!(fs.exists(ours.stable().unwrap()).unwrap());
    }

    #[test]
    fn a_short_message_has_a_file_when_somebody_needs_one_and_not_before() {
        let (_dir, fs, spool, _) = spools();
        let mut incoming = spool.begin();
        incoming.write(b"hi").unwrap();
        let message = incoming.complete().unwrap();
        let path = message.path.clone();
        assert_eq!(*message.octets().unwrap(), b"hi");
        assert!(!fs.exists(&path).unwrap());
        message.write().unwrap();
        assert!(fs.exists(&path).unwrap() && !message.is_stable() && message.octets().is_none());
        assert_eq!(message.stable().unwrap(), path);
        assert!(message.is_stable());
        drop(message);
        assert!(!fs.exists(&path).unwrap());
    }

    #[test]
    fn a_message_that_could_not_be_synced_once_is_not_gone_on_with() {
        let sim = SimFs::new(0);
        let spool = Spool::open(Arc::new(SimClient::new(sim.clone())), Path::new("/mail"), 1, 1);
        let mut incoming = spool.begin();
        incoming.write(b"hi").unwrap();
        let message = incoming.complete().unwrap();
        sim.fail_when(ErrorKind::NoSpace, |call| call.operation == Operation::Sync);
        assert!(message.stable().unwrap_err().is_full());
        sim.clear_faults();
        assert!(message.stable().unwrap_err().is_full());
    }

    #[test]
    fn what_nobody_needs_any_more_is_removed_by_the_remover() {
        let (_dir, fs, mut spool, _) = spools();
        let remover = spool.remover();
        let (message, begun) = (spooled(&spool), spool.begin());
        let path = message.stable().unwrap().to_owned();
        drop((message, begun, spool));
        assert!(fs.exists(&path).unwrap());
        remover.run();
        assert!(!fs.exists(&path).unwrap());
    }

    #[test]
    fn what_an_earlier_run_left_goes_when_the_volume_takes_writes_again() {
        let sim = SimFs::new(0);
        let fs: Arc<dyn Fs> = Arc::new(SimClient::new(sim.clone()));
        let open = |run| Spool::open(Arc::clone(&fs), Path::new("/mail"), 1, run);
        let left = spooled(&open(1));
        let path = left.stable().unwrap().to_owned();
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
        let kept_path = kept.stable().unwrap().to_owned();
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
    fn a_spool_whose_directory_could_not_be_made_makes_it_when_it_can() {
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
