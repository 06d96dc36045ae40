//! The Raft log on disk: segments of frames, written by one thread.
//!
//! Invariants:
//! - An acknowledged operation is durable. Operations, including votes, become durable in request order
//!   (L-RS1).
//! - The first failure is final: nothing is written, synced or acknowledged afterwards.
//! - A torn tail was never acknowledged and is erased on open. Any other unreadable data is damage, and
//!   opening fails.
//! - Every new segment starts with the current vote, commit index and purge point, so older segments can be
//!   removed.
//!
//! Fully purged segment files are reused, because freeing blocks and allocating new ones can stall a disk for
//! 100 ms. Old frames in a reused file are invalid, because each frame's checksum covers its segment number.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc;
use std::thread::JoinHandle;

use nfs_compat::{File, Fs};

use super::frame::{self, FrameLookup, HEADER_BYTES, Header, Kind, LogRecord};

#[derive(Clone, Copy, Debug)]
pub struct LogOptions {
    /// A new segment begins after this many bytes.
    pub segment_bytes: u64,
    /// The file is zero-filled ahead in steps of this size, so that most fsyncs need not update the file
    /// size. A purge ends a segment of at least this size.
    pub ahead_bytes: u64,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self { segment_bytes: 16 << 20, ahead_bytes: 1 << 20 }
    }
}

/// Size at which a group commit stops collecting operations. A larger operation is never split.
const GROUP_BYTES: usize = 4 << 20;
/// Number of files kept for reuse. Matches the number of segments that one purge frees under heavy load.
const SPARES_MAX: usize = 2;
/// Largest segment that is read. Segments end soon after `segment_bytes`.
const SEGMENT_BYTES_MAX: u64 = 1 << 31;

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Fs(#[from] nfs_compat::Error),
    /// Acknowledged data is missing. The operator must restore the disk, or remove this voter and add a new
    /// one.
    #[error("the coordination log is damaged: {} at byte {offset}: {what}; refusing to start", path.display())]
    Damaged { path: PathBuf, offset: usize, what: String },
    /// A newer build wrote the log. The operator must run that build again.
    #[error(
        "a newer version of roost wrote the coordination log {}: run that version, or a later one, on this node",
        .0.display()
    )]
    Newer(PathBuf),
}

/// Called once with the result of an operation.
pub type LogCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A write request for the log thread.
pub struct Operation {
    pub kind: Kind,
    /// The index and payload of each record. All have the same kind.
    pub records: Vec<(u64, Vec<u8>)>,
    /// `None` if the operation can wait for the next fsync.
    pub done: Option<LogCallback>,
}

/// A record read from disk when the log is opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplayedRecord {
    pub kind: Kind,
    pub index: u64,
    pub payload: Vec<u8>,
}

struct Segment {
    number: u64,
    path: PathBuf,
    /// Highest entry index in the segment, or 0 if it has no entries.
    last_index: u64,
}

/// The segment files and the current write position. Owned by one thread.
pub struct Log {
    fs: Arc<dyn Fs>,
    directory: PathBuf,
    options: LogOptions,
    store: u64,
    segments: VecDeque<Segment>,
    /// Fully purged segment files that are available for reuse.
    spares: Vec<PathBuf>,
    file: Box<dyn File>,
    offset: u64,
    zeroed: u64,
    next_frame: u64,
    vote: Option<Vec<u8>>,
    committed: Option<Vec<u8>>,
    purged: Option<(u64, Vec<u8>)>,
}

fn segment_path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:016x}.seg"))
}

fn number_in(name: &std::ffi::OsStr, suffix: &str) -> Option<u64> {
    let digits = name.to_str()?.strip_suffix(suffix).filter(|digits| digits.len() == 16)?;
    u64::from_str_radix(digits, 16).ok()
}

/// The parsed contents of one segment.
struct ReadSegment {
    header: Header,
    records: Vec<ReplayedRecord>,
    end: usize,
    next_frame: u64,
    /// True if non-zero bytes follow `end`: an unacknowledged frame, or old data in a reused file.
    torn: bool,
    length: u64,
}

impl Log {
    /// Opens or creates the store in `directory` and returns all durable records in order. `new_store` is the
    /// random id to use if the store is created.
    pub fn open(
        fs: Arc<dyn Fs>,
        directory: &Path,
        options: LogOptions,
        new_store: u64,
    ) -> Result<(Self, Vec<ReplayedRecord>), OpenError> {
        fs.create_dir_all(directory)?;
        let entries = fs.read_dir(directory)?;
        let mut numbers: Vec<u64> =
            entries.iter().filter_map(|entry| number_in(&entry.name, ".seg")).collect();
        numbers.sort_unstable();
        drop_unfinished(&*fs, directory, &mut numbers)?;

        let (mut log, records) = if numbers.is_empty() {
            (Self::create(fs, directory, options, new_store)?, Vec::new())
        } else {
            Self::reopen(fs, directory, options, &numbers)?
        };

        let spares = entries.iter().filter(|entry| number_in(&entry.name, ".spare").is_some());
        log.spares = spares.map(|entry| directory.join(&entry.name)).collect();
        Ok((log, records))
    }

    fn create(fs: Arc<dyn Fs>, directory: &Path, options: LogOptions, store: u64) -> Result<Self, OpenError> {
        let header = Header { segment: 1, first_frame: 1, store };
        let (file, zeroed) = create_segment(&*fs, directory, &header, options)?;
        let segment = Segment { number: 1, path: segment_path(directory, 1), last_index: 0 };
        Ok(Self {
            fs,
            directory: directory.to_owned(),
            options,
            store,
            segments: VecDeque::from([segment]),
            spares: Vec::new(),
            file,
            offset: HEADER_BYTES as u64,
            zeroed,
            next_frame: 1,
            vote: None,
            committed: None,
            purged: None,
        })
    }

    fn reopen(
        fs: Arc<dyn Fs>,
        directory: &Path,
        options: LogOptions,
        numbers: &[u64],
    ) -> Result<(Self, Vec<ReplayedRecord>), OpenError> {
        let mut records = Vec::new();
        let mut segments = VecDeque::new();
        let mut before: Option<(u64, ReadSegment)> = None;
        for number in numbers {
            let path = segment_path(directory, *number);
            let mut read = read_segment(&*fs, &path, *number)?;
            if let Some((previous, last)) = &before {
                check_continuity(&path, *previous, last, *number, &read.header)?;
            }

            let entries = read.records.iter().filter(|record| record.kind == Kind::Append);
            let last_index = entries.map(|record| record.index).max().unwrap_or(0);
            records.append(&mut read.records);
            segments.push_back(Segment { number: *number, path, last_index });
            before = Some((*number, read));
        }

        let (number, last) = before.expect("there is a segment");
        let path = segment_path(directory, number);
        let file = fs.open_write(&path)?;
        let offset = last.end as u64;
        if last.torn {
            write_zeros(&*file, offset, last.length)?;
            file.sync()?;
        }

        let mut log = Self {
            fs,
            directory: directory.to_owned(),
            options,
            store: last.header.store,
            segments,
            spares: Vec::new(),
            file,
            offset,
            zeroed: last.length,
            next_frame: last.next_frame,
            vote: None,
            committed: None,
            purged: None,
        };

        for record in &records {
            log.track_record(record.kind, record.index, &record.payload);
        }
        if last.end == HEADER_BYTES && log.segments.len() > 1 {
            log.write_preamble().map_err(|error| nfs_compat::Error::new("write", &path, error))?;
        }
        Ok((log, records))
    }

    /// The random id of this store (L-RS2).
    pub fn store(&self) -> u64 {
        self.store
    }

    fn track_record(&mut self, kind: Kind, index: u64, payload: &[u8]) {
        match kind {
            Kind::Append => {
                if let Some(segment) = self.segments.back_mut() {
                    segment.last_index = segment.last_index.max(index);
                }
            }
            Kind::TruncateFrom => {}
            Kind::PurgeTo => self.purged = Some((index, payload.to_owned())),
            Kind::Vote => self.vote = Some(payload.to_owned()),
            Kind::Committed => self.committed = Some(payload.to_owned()),
        }
    }

    /// Makes the operations durable with one fsync.
    fn write(&mut self, operations: &[Operation]) -> io::Result<()> {
        let mut body = Vec::new();
        for operation in operations {
            for (index, payload) in &operation.records {
                let record = LogRecord { kind: operation.kind, index: *index, payload };
                record.encode(&mut body).ok_or_else(|| io::Error::other("log record too long"))?;
                self.track_record(operation.kind, *index, payload);
            }
        }
        self.write_frame(&body)?;

        let mut full_bytes = self.options.segment_bytes;
        if operations.iter().any(|operation| operation.kind == Kind::PurgeTo) {
            self.remove_purged()?;
            // The next purge then frees this segment, so a quiet site keeps small files.
            full_bytes = full_bytes.min(self.options.ahead_bytes);
        }
        if self.offset >= full_bytes {
            self.begin_segment()?;
        }
        Ok(())
    }

    fn write_frame(&mut self, body: &[u8]) -> io::Result<()> {
        let segment = self.segments.back().map_or(0, |segment| segment.number);
        let bytes = frame::encode_frame(segment, self.next_frame, body)
            .ok_or_else(|| io::Error::other("log frame too long"))?;
        self.file.write_at(&bytes, self.offset).map_err(io::Error::other)?;
        self.offset += bytes.len() as u64;
        if self.offset > self.zeroed {
            let until = self.offset + self.options.ahead_bytes;
            write_zeros(&*self.file, self.offset, until).map_err(io::Error::other)?;
            self.zeroed = until;
        }
        self.file.sync().map_err(io::Error::other)?;
        self.next_frame += 1;
        Ok(())
    }

    fn begin_segment(&mut self) -> io::Result<()> {
        let number = self.segments.back().map_or(0, |segment| segment.number) + 1;
        let header = Header { segment: number, first_frame: self.next_frame, store: self.store };
        let made = match self.spares.pop() {
            Some(spare) => reuse_segment(&*self.fs, &self.directory, &header, &spare),
            None => create_segment(&*self.fs, &self.directory, &header, self.options),
        };

        (self.file, self.zeroed) = made.map_err(io::Error::other)?;
        self.offset = HEADER_BYTES as u64;
        self.segments.push_back(Segment {
            number,
            path: segment_path(&self.directory, number),
            last_index: 0,
        });
        self.write_preamble()
    }

    /// Writes the first frame of a segment: the current vote, commit index and purge point.
    fn write_preamble(&mut self) -> io::Result<()> {
        let mut body = Vec::new();
        let purged = self.purged.iter().map(|(index, payload)| (Kind::PurgeTo, *index, payload));
        let vote = self.vote.iter().map(|payload| (Kind::Vote, 0, payload));
        let committed = self.committed.iter().map(|payload| (Kind::Committed, 0, payload));
        for (kind, index, payload) in vote.chain(committed).chain(purged) {
            LogRecord { kind, index, payload }.encode(&mut body);
        }
        self.write_frame(&body)
    }

    /// Removes the oldest segments whose entries are all purged. The newest segment repeats their vote,
    /// commit index and purge point.
    fn remove_purged(&mut self) -> io::Result<()> {
        let purged = self.purged.as_ref().map_or(0, |(index, _)| *index);
        let mut removed = false;
        while self.segments.len() > 1
            && self.segments.front().is_some_and(|oldest| oldest.last_index <= purged)
        {
            if let Some(segment) = self.segments.pop_front() {
                if self.spares.len() < SPARES_MAX {
                    let spare = segment.path.with_extension("spare");
                    self.fs.rename(&segment.path, &spare).map_err(io::Error::other)?;
                    self.spares.push(spare);
                } else {
                    self.fs.unlink_auxiliary(&segment.path).map_err(io::Error::other)?;
                }
                // Sync after each removal, oldest first, so that a crash cannot leave a gap.
                self.fs.sync_dir(&self.directory).map_err(io::Error::other)?;
                removed = true;
            }
        }

        if removed {
            tracing::debug!(purged, segments = self.segments.len(), "removed purged log segments");
        }
        Ok(())
    }

    /// Starts the writer thread. It exits when all senders are dropped.
    pub fn run(self) -> io::Result<(mpsc::Sender<Operation>, JoinHandle<()>)> {
        let (sender, receiver) = mpsc::channel();
        let thread =
            std::thread::Builder::new().name("raft-log".to_owned()).spawn(move || self.serve(&receiver))?;
        Ok((sender, thread))
    }

    fn serve(mut self, receiver: &mpsc::Receiver<Operation>) {
        let mut failure: Option<String> = None;
        let mut lazy: Vec<Operation> = Vec::new();
        while let Ok(first) = receiver.recv() {
            let mut group = std::mem::take(&mut lazy);
            let mut bytes = size(&first);
            group.push(first);
            while bytes < GROUP_BYTES {
                let Ok(next) = receiver.try_recv() else { break };
                bytes += size(&next);
                group.push(next);
            }

            if group.iter().all(|operation| operation.done.is_none()) {
                // The newest deferred operation supersedes the others.
                lazy = group.pop().into_iter().collect();
                continue;
            }

            if failure.is_none() {
                failure = self.write(&group).err().map(|error| error.to_string());
            }
            if let Some(failure) = &failure {
                tracing::error!(%failure, "the coordination log cannot be written; this voter stops");
            }

            for done in group.into_iter().filter_map(|operation| operation.done) {
                done(match &failure {
                    Some(failure) => Err(io::Error::other(failure.clone())),
                    None => Ok(()),
                });
            }
        }
    }
}

fn size(operation: &Operation) -> usize {
    operation.records.iter().map(|(_, payload)| payload.len()).sum()
}

/// Removes the newest segment if a crash interrupted its creation. The header is synced before any frame is
/// written, so a segment with a bad header and no frames never held data.
fn drop_unfinished(fs: &dyn Fs, directory: &Path, numbers: &mut Vec<u64>) -> Result<(), OpenError> {
    let Some(&newest) = numbers.last() else { return Ok(()) };
    let path = segment_path(directory, newest);
    let bytes = fs.read(&path, SEGMENT_BYTES_MAX)?;
    if frame::is_newer(&bytes) {
        return Err(OpenError::Newer(path));
    }
    if Header::decode(&bytes).is_none() && frame::any_frame_after(&bytes, 0, newest).is_none() {
        tracing::warn!(path = %path.display(), "removing a log segment whose creation was interrupted");
        fs.unlink_auxiliary(&path)?;
        fs.sync_dir(directory)?;
        numbers.pop();
    }
    Ok(())
}

/// Creates a segment. Returns the file and its preallocated length.
fn create_segment(
    fs: &dyn Fs,
    directory: &Path,
    header: &Header,
    options: LogOptions,
) -> nfs_compat::Result<(Box<dyn File>, u64)> {
    let file = fs.create(&segment_path(directory, header.segment))?;
    file.write_at(&header.encode(), 0)?;
    write_zeros(&*file, HEADER_BYTES as u64, options.ahead_bytes)?;
    file.sync()?;
    fs.sync_dir(directory)?;
    Ok((file, options.ahead_bytes.max(HEADER_BYTES as u64)))
}

/// Turns a spare file into a segment. The file is renamed only after its new header is durable.
fn reuse_segment(
    fs: &dyn Fs,
    directory: &Path,
    header: &Header,
    spare: &Path,
) -> nfs_compat::Result<(Box<dyn File>, u64)> {
    let file = fs.open_write(spare)?;
    file.write_at(&header.encode(), 0)?;
    file.sync()?;

    let path = segment_path(directory, header.segment);
    fs.rename(spare, &path)?;
    fs.sync_dir(directory)?;

    // Reopen the file so that errors show its new name.
    let file = fs.open_write(&path)?;
    let length = file.metadata()?.length;
    Ok((file, length))
}

fn write_zeros(file: &dyn File, from: u64, until: u64) -> nfs_compat::Result<()> {
    const STEP: u64 = 64 << 10;
    let zeros = [0; STEP as usize];
    let mut at = from;
    while at < until {
        let count = (until - at).min(STEP);
        file.write_at(&zeros[..count as usize], at)?;
        at += count;
    }
    Ok(())
}

fn read_segment(fs: &dyn Fs, path: &Path, number: u64) -> Result<ReadSegment, OpenError> {
    let damaged =
        |offset, what: &str| OpenError::Damaged { path: path.to_owned(), offset, what: what.to_owned() };
    let bytes = fs.read(path, SEGMENT_BYTES_MAX)?;
    let header = Header::decode(&bytes).ok_or_else(|| damaged(0, "the segment header is invalid"))?;
    if header.segment != number {
        return Err(damaged(0, "the segment number does not match the file name"));
    }

    let mut records = Vec::new();
    let mut end = HEADER_BYTES;
    let mut next_frame = header.first_frame;
    while let FrameLookup::Frame(body) = frame::frame_at(&bytes, end, number, next_frame) {
        let next = body.end;
        let read =
            frame::records(&bytes[body]).ok_or_else(|| damaged(end, "a frame holds unknown records"))?;
        records.extend(read.into_iter().map(|record| ReplayedRecord {
            kind: record.kind,
            index: record.index,
            payload: record.payload.to_owned(),
        }));
        end = next;
        next_frame += 1;
    }

    if let Some(behind) = frame::any_frame_after(&bytes, end, number) {
        return Err(damaged(end, &format!("unreadable, but valid data follows at byte {behind}")));
    }
    let torn = bytes[end..].iter().any(|byte| *byte != 0);
    Ok(ReadSegment { header, records, end, next_frame, torn, length: bytes.len() as u64 })
}

fn check_continuity(
    path: &Path,
    previous: u64,
    last: &ReadSegment,
    number: u64,
    header: &Header,
) -> Result<(), OpenError> {
    let damaged = |what: String| OpenError::Damaged { path: path.to_owned(), offset: 0, what };
    if number != previous + 1 {
        return Err(damaged(format!("the preceding segment {} is missing", number - 1)));
    }
    if header.first_frame != last.next_frame {
        let lost = header.first_frame.wrapping_sub(last.next_frame);
        return Err(damaged(format!("the preceding segment has lost its last {lost} frames")));
    }
    if header.store != last.header.store {
        return Err(damaged("it belongs to another store".to_owned()));
    }
    Ok(())
}
