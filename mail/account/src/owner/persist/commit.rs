//! The commit path: appends records to the journal, syncs them, and has the result witnessed.
//!
//! Invariants:
//! - Each new segment pins the last committed mark (L-FN2). Later bytes in an older segment, whether torn or
//!   never witnessed, are not committed (J4).
//! - A segment whose write or sync failed is never written again (L-FS2).
//! - After a shared volume stalls, nothing is committed until the volume is confirmed to still have the
//!   earlier commits.
//! - [`CommitFailure::NotStored`] is returned only if no reader of the journal can ever find the records.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use journal::{CheckpointName, CheckpointPin, Header, Mark, ReadError, SegmentName, WriteError, Writer};
use model::{AccountId, ModSeq, Record};
use nfs_compat::Fs;
use store::index::checkpoint::{self, CheckpointError, CheckpointRef};

use crate::api::Refused;
use crate::api::fencing::{Fencing, Volume, WitnessError, Witnessed};
use crate::api::high_water::HighWaterMarks;
use crate::owner::persist::reserve::{HomeReserve, is_deletion};

/// A checkpoint is due after this many records, or after `CHECKPOINT_BYTES`.
const CHECKPOINT_RECORDS: u64 = 2000;
const CHECKPOINT_BYTES: u64 = 1 << 20;
/// Bounds the replay when an account is opened. At this point a checkpoint is written whatever it costs.
const REPLAY_RECORDS_MAX: u64 = 20_000;
const REPLAY_SEGMENTS_MAX: usize = 8;
/// A segment longer than this is rotated before the next batch.
const SEGMENT_BYTES_HIGH: u64 = 16 << 20;
/// Maximum names tried for a new segment. A name that is taken comes from an aborted start in this epoch.
const NAMES_MAX: u32 = 1000;
/// Maximum journal size retained for lagging peers. Beyond it they get the full state (R-JR4).
const PEER_RETENTION_BYTES: u64 = 64 << 20;
/// Maximum time for which segments are retained for lagging peers.
const PEER_RETENTION: Duration = Duration::from_secs(14 * 24 * 60 * 60);
/// How long orphaned segments are retained for inspection.
const ORPHAN_RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// Attempts at a witness request that gets no answer (L-CM3). The witness client has its own timeout for
/// each.
const WITNESS_ATTEMPTS: u32 = 3;

/// Why a batch is not committed, or may not be.
#[derive(Debug)]
pub(crate) enum CommitFailure {
    /// No reader can find any part of the batch.
    NotStored { full: bool, what: String },
    /// The batch was written. Only the next owner can tell whether it is committed (L-CM2).
    Unknown(String),
    /// The batch was written, and this owner's epoch has ended. It may have been committed before that
    /// (L-CM2).
    Fenced,
}

impl CommitFailure {
    pub(crate) fn refused(&self) -> Refused {
        match self {
            Self::NotStored { full: true, what } => Refused::NoSpace(what.clone()),
            Self::NotStored { full: false, what } => Refused::NotStored(what.clone()),
            Self::Unknown(_) | Self::Fenced => Refused::Unknown,
        }
    }

    pub(crate) fn not_stored(error: &nfs_compat::Error) -> Self {
        Self::NotStored { full: error.is_full(), what: error.to_string() }
    }
}

impl std::fmt::Display for CommitFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::NotStored { what, .. } => write!(f, "not stored: {what}"),
            Self::Unknown(what) => write!(f, "the outcome of the commit is unknown: {what}"),
            Self::Fenced => f.write_str("another node owns the account"),
        }
    }
}

pub(crate) struct CommitLog {
    fs: Arc<dyn Fs>,
    journal: PathBuf,
    checkpoints: PathBuf,
    account: AccountId,
    node: u8,
    fencing: Fencing,
    writer: Option<Writer>,
    /// Where the previous owner closed the journal, if that had the same epoch.
    resumable: Option<Mark>,
    /// The commit point.
    mark: Option<Mark>,
    /// Covers all submitted records and everything before them.
    high_water: HighWaterMarks,
    checkpoint: Option<CheckpointPin>,
    /// The earlier files of the current checkpoint chain, once this owner has written a checkpoint.
    depends_on: Vec<CheckpointRef>,
    /// The last checkpoint written, whether or not it was committed.
    named: Option<CheckpointName>,
    /// The highest segment name known to be in use.
    newest: Option<SegmentName>,
    /// The headers of the segments that this owner began since it last trimmed the journal.
    headers: Vec<Header>,
    records_since_checkpoint: u64,
    bytes_since_checkpoint: u64,
    segments_since_checkpoint: usize,
    /// The volume's stall count when the journal was last confirmed intact.
    stalls: u64,
    pub(crate) reserve: HomeReserve,
    /// True if a write of the current commit has found no space.
    is_out_of_space: bool,
}

/// The state of the journal when an owner opens it.
#[derive(Debug, Default)]
pub(crate) struct JournalAtOpen {
    pub(crate) mark: Option<Mark>,
    pub(crate) checkpoint: Option<CheckpointPin>,
    pub(crate) newest: Option<SegmentName>,
    pub(crate) records_since_checkpoint: u64,
    /// The number of segments that contain those records.
    pub(crate) segments_since_checkpoint: usize,
    /// True if a clean close has already flushed the write-back for those records ([`crate::owner::persist::clean_close`]).
    pub(crate) is_settled: bool,
    /// The hash of the clean-close file, if that applies.
    pub(crate) clean_close_hash: Option<u64>,
}

impl CommitLog {
    pub(crate) fn new(
        fs: Arc<dyn Fs>,
        home: &store::paths::Home,
        account: AccountId,
        node: u8,
        fencing: Fencing,
        found: JournalAtOpen,
        (high_water, stalls): (HighWaterMarks, u64),
    ) -> Self {
        Self {
            reserve: HomeReserve::new(Arc::clone(&fs), &home.journal(), account),
            is_out_of_space: false,
            fs,
            journal: home.journal(),
            checkpoints: home.checkpoints(),
            account,
            node,
            fencing,
            writer: None,
            resumable: None,
            mark: found.mark,
            high_water,
            checkpoint: found.checkpoint,
            depends_on: Vec::new(),
            named: found.checkpoint.map(|pin| pin.name),
            newest: found.newest,
            headers: Vec::new(),
            records_since_checkpoint: found.records_since_checkpoint,
            bytes_since_checkpoint: 0,
            segments_since_checkpoint: found.segments_since_checkpoint,
            stalls,
        }
    }

    /// The volume's stall count when the journal was last confirmed intact.
    pub(crate) fn stalls(&self) -> u64 {
        self.stalls
    }

    /// After a stall, rereads the journal's end and checks it against the commit point and against `newest`,
    /// which is about to be committed. Lost writes are thus detected now rather than by the next owner.
    pub(crate) fn check_after_stall(&mut self, newest: Option<&Mark>) -> Result<(), CommitFailure> {
        let stalls = self.fencing.watched.stalls();
        if stalls == self.stalls {
            return Ok(());
        }

        // Checking a new segment proves nothing about the end of the previous one.
        let counted = self.mark.filter(|mark| newest.is_none_or(|newest| newest.name() != mark.name()));
        for mark in counted.iter().chain(newest) {
            self.verify_mark(mark).map_err(|error| CommitFailure::NotStored {
                full: false,
                what: format!("committed records are missing from the volume after a stall: {error}"),
            })?;
        }
        self.stalls = stalls;
        Ok(())
    }

    fn verify_mark(&self, mark: &Mark) -> Result<(), ReadError> {
        // Bypass this host's cache, which holds its own writes.
        self.fs.revalidate(&self.journal.join(mark.name().to_string()))?;
        journal::verify_mark(&*self.fs, &self.journal, self.account, mark)
    }

    /// Raises the high-water marks to cover numbers that another site assigned.
    pub(crate) fn raise_high_water(&mut self, high_water: &HighWaterMarks) {
        self.high_water.join(high_water);
    }

    /// The highest committed mod-sequence.
    pub(crate) fn modseq(&self) -> ModSeq {
        ModSeq(self.high_water.modseq)
    }

    /// Closes the open segment's file. The next commit reopens it.
    pub(crate) fn close_segment(&mut self) {
        if let Some(writer) = &mut self.writer {
            writer.close_file();
        }
    }

    /// Lets the first commit continue the last segment, if this epoch has written it. The previous owner must have
    /// closed the account in good order.
    pub(crate) fn allow_resume(&mut self) {
        self.resumable =
            self.mark.filter(|mark| mark.epoch == self.fencing.epoch && Some(mark.name()) == self.newest);
    }

    fn resume_segment(&mut self) {
        let is_last = |mark: &Mark| Some(*mark) == self.mark && Some(mark.name()) == self.newest;
        let Some(mark) = self.resumable.take().filter(is_last) else { return };

        self.writer = Writer::resume(Arc::clone(&self.fs), &self.journal, mark);
    }

    /// Whether the last segment is missing, or ends before the commit point.
    pub(crate) fn is_cut_short(&self) -> bool {
        let Some(mark) = self.mark else { return false };
        match self.fs.metadata(&self.journal.join(mark.name().to_string())) {
            Ok(segment) => segment.length < u64::from(mark.length),
            Err(error) => error.is_not_found(),
        }
    }

    /// The commit point.
    pub(crate) fn mark(&self) -> Option<Mark> {
        self.mark
    }

    /// The LSN of the last committed record.
    pub(crate) fn lsn(&self) -> u64 {
        self.mark.map_or(0, |mark| mark.lsn)
    }

    pub(crate) fn records_since_checkpoint(&self) -> u64 {
        self.records_since_checkpoint
    }

    /// Whether enough has been journaled since the last checkpoint to need another.
    pub(crate) fn is_checkpoint_due(&self) -> bool {
        self.records_since_checkpoint >= CHECKPOINT_RECORDS || self.bytes_since_checkpoint >= CHECKPOINT_BYTES
    }

    /// Whether a checkpoint was already written for the current epoch and LSN.
    pub(crate) fn is_checkpoint_name_taken(&self) -> bool {
        self.named == Some(CheckpointName { epoch: self.fencing.epoch, lsn: self.lsn() })
    }

    /// Whether the records since the last checkpoint justify one of about `length` bytes, or are too many to
    /// replay at each open.
    pub(crate) fn justifies_checkpoint(&self, length: u64) -> bool {
        /// A checkpoint may be this many times larger than the records that it replaces.
        const SIZE_RATIO_MAX: u64 = 8;
        /// Approximate size of a record.
        const RECORD_BYTES: u64 = 150;
        let since = self.bytes_since_checkpoint.max(self.records_since_checkpoint * RECORD_BYTES);
        self.is_checkpoint_due() && since * SIZE_RATIO_MAX >= length
            || self.records_since_checkpoint >= REPLAY_RECORDS_MAX
            || self.segments_since_checkpoint >= REPLAY_SEGMENTS_MAX
    }

    /// Rereads the committed journal, and returns the error if any of it is unreadable.
    pub(crate) fn reread_error(&self) -> Option<String> {
        let read = journal::read_exact(&*self.fs, &self.journal, self.account, self.mark.as_ref()?);
        read.err().map(|error| error.to_string())
    }

    /// Rereads the committed journal, and returns a damaged segment if there is one. An I/O error is not
    /// damage.
    pub(crate) fn damaged_segment(&self) -> Option<PathBuf> {
        let segment =
            match journal::read_exact(&*self.fs, &self.journal, self.account, self.mark.as_ref()?).err()? {
                ReadError::Stale { segment, .. } | ReadError::Mismatch { segment } => segment,
                ReadError::Corrupt(corruption) => corruption.segment,
                ReadError::Foreign { .. } | ReadError::Fs(_) => return None,
            };
        Some(self.journal.join(segment.to_string()))
    }

    /// Rereads the current checkpoint, and returns a damaged file if there is one.
    pub(crate) fn damaged_checkpoint(&self) -> Option<PathBuf> {
        let CheckpointPin { name, length, hash } = self.checkpoint?;
        let wanted = CheckpointRef { name: name.to_string(), length, hash };
        match checkpoint::read(&*self.fs, &self.checkpoints, &wanted) {
            Ok(chain) => chain.twinned.into_iter().next(),
            Err(CheckpointError::Missing(file) | CheckpointError::Corrupt(file, _)) => Some(file),
            Err(CheckpointError::Newer(..) | CheckpointError::Fs(_)) => None,
        }
    }

    /// Commits records. On success they are durable and, on a shared volume, witnessed.
    pub(crate) fn commit(&mut self, records: &[Record]) -> Result<(), CommitFailure> {
        // Without records, only a new segment changes the witness.
        if !records.is_empty() {
            self.resume_segment();
        }
        if self.writer.as_ref().is_some_and(|writer| writer.len() > SEGMENT_BYTES_HIGH || writer.is_dead()) {
            self.writer = None;
        }
        for record in records {
            self.high_water.include(record);
        }

        let is_first = self.mark.is_none();
        let mark = self.append_with_reserve(records)?;
        self.witness(mark)?;
        self.mark = Some(mark);
        self.records_since_checkpoint += records.len() as u64;

        self.reserve.note_commit(records);
        if is_first {
            self.reserve.fill();
        }
        Ok(())
    }

    /// Repeats a deletion that has found no space. Its new segment hides whatever the first attempt wrote.
    fn append_with_reserve(&mut self, records: &[Record]) -> Result<Mark, CommitFailure> {
        let committed = self.lsn();
        self.is_out_of_space = false;
        let failure = match self.append(records) {
            Err(failure) if self.is_out_of_space && self.lsn() == committed && is_deletion(records) => {
                failure
            }
            appended => return appended,
        };

        self.reserve.release();
        self.append(records).map_err(|again| {
            self.reserve.fill();
            if matches!(failure, CommitFailure::NotStored { .. }) { again } else { failure }
        })
    }

    fn append(&mut self, records: &[Record]) -> Result<Mark, CommitFailure> {
        let counted = self.mark;
        let appended = self.append_parts(records);
        // No part of an unwitnessed batch is committed, however many segments it reached. The next segment
        // must not pin it.
        if appended.is_err() && self.fencing.volume == Volume::Shared {
            self.mark = counted;
        }
        appended
    }

    fn append_parts(&mut self, records: &[Record]) -> Result<Mark, CommitFailure> {
        let mut before = self.ensure_writer()?.len();
        // If a full segment forces an early sync, the next owner of a private volume can find that part.
        let mut synced_part = false;
        for record in records {
            match self.ensure_writer()?.append(record) {
                Ok(_) => {}
                Err(WriteError::Full(_)) => {
                    // The next segment continues from here, although the mark is not witnessed yet.
                    self.mark = Some(self.sync(synced_part)?);
                    synced_part = true;
                    self.writer = None;
                    before = 0;
                    self.continue_batch(record)?;
                }
                Err(error) => return Err(self.handle_write_error(error, synced_part)),
            }
        }

        let mark = self.sync(synced_part)?;
        self.bytes_since_checkpoint += u64::from(mark.length).saturating_sub(before);
        Ok(mark)
    }

    /// Starts a new segment in the middle of a batch, and appends its first record.
    fn continue_batch(&mut self, record: &Record) -> Result<(), CommitFailure> {
        let shared = self.fencing.volume == Volume::Shared;
        let begun = match self.ensure_writer() {
            // The next owner of a private volume will find the part that was synced.
            Err(CommitFailure::NotStored { what, .. }) if !shared => Err(CommitFailure::Unknown(what)),
            begun => begun,
        };
        begun?.append(record).map(drop).map_err(|error| CommitFailure::Unknown(error.to_string()))
    }

    fn sync(&mut self, synced_part: bool) -> Result<Mark, CommitFailure> {
        let synced = self.ensure_writer()?.sync();
        match synced {
            Ok(mark) => {
                // On a private volume, synced records are committed (L-CM4).
                if self.fencing.volume == Volume::Private {
                    self.mark = Some(mark);
                }
                Ok(mark)
            }
            Err(error) => Err(self.handle_write_error(error, synced_part)),
        }
    }

    /// Handles a failed write or sync. On a shared volume, unwitnessed records are ignored. On a private
    /// volume the next owner would read whatever reached the disk, unless a new durable segment pins the
    /// previous mark.
    fn handle_write_error(&mut self, error: WriteError, synced_part: bool) -> CommitFailure {
        let unwritten = self.writer.take().is_some_and(|writer| !writer.is_dead());
        let full = match &error {
            WriteError::Fs(error) => error.is_full(),
            WriteError::Record(_) | WriteError::Full(_) | WriteError::Dead(_) => false,
        };
        self.is_out_of_space |= full;
        let what = error.to_string();
        let sealed = match self.fencing.volume {
            Volume::Shared => Ok(()),
            Volume::Private if synced_part => Err("part of the batch was synced".to_owned()),
            Volume::Private if unwritten => Ok(()),
            Volume::Private => self.seal(),
        };
        match sealed {
            Ok(()) => CommitFailure::NotStored { full, what },
            Err(why) => CommitFailure::Unknown(format!("{what}; {why}")),
        }
    }

    /// Starts and syncs a new segment, so that nothing after the last mark is ever read.
    fn seal(&mut self) -> Result<(), String> {
        let begun = self.ensure_writer().map_err(|error| error.to_string())?.sync();
        let mark = begun.map_err(|error| {
            self.writer = None;
            error.to_string()
        })?;
        self.mark = Some(mark);
        Ok(())
    }

    /// Returns the open segment, starting one if necessary.
    fn ensure_writer(&mut self) -> Result<&mut Writer, CommitFailure> {
        self.writer.take_if(|writer| !writer.reopen());
        if self.writer.is_none() {
            let writer = self.create_segment().map_err(|error| match error {
                WriteError::Fs(error) => {
                    self.is_out_of_space |= error.is_full();
                    CommitFailure::not_stored(&error)
                }
                other @ (WriteError::Record(_) | WriteError::Full(_) | WriteError::Dead(_)) => {
                    CommitFailure::NotStored { full: false, what: other.to_string() }
                }
            })?;
            self.headers.push(writer.header().clone());
            self.writer = Some(writer);
        }
        self.writer.as_mut().ok_or_else(|| unreachable!("the writer was set above"))
    }

    fn create_segment(&mut self) -> Result<Writer, WriteError> {
        let first = SegmentName::first(self.fencing.epoch);
        let mut name = match self.newest.filter(|newest| newest.epoch == self.fencing.epoch) {
            Some(newest) => newest.next().ok_or(WriteError::Full(newest))?,
            None => first,
        };

        for _ in 0..NAMES_MAX {
            let header = match &self.mark {
                Some(mark) => Header::after(self.account, name, self.node, mark, self.checkpoint),
                None => Header { name, ..Header::first(self.account, self.fencing.epoch, self.node) },
            };
            self.newest = Some(name);
            self.segments_since_checkpoint += 1;
            match Writer::create(Arc::clone(&self.fs), &self.journal, header) {
                Err(WriteError::Fs(error)) if error.is_exists() => {
                    name = name.next().ok_or(WriteError::Full(name))?;
                }
                created => return created,
            }
        }
        Err(WriteError::Full(name))
    }

    fn witness(&mut self, mark: Mark) -> Result<(), CommitFailure> {
        // On a private volume the sync has already committed the records, and no file server can fail over.
        if self.fencing.volume == Volume::Shared {
            self.check_after_stall(Some(&mark))?;
        }
        let witnessed = Witnessed::at(mark, self.high_water);
        let fencing = &self.fencing;
        match fencing.volume {
            Volume::Private => {
                fencing.witness.note(self.account, fencing.epoch, witnessed);
                Ok(())
            }
            Volume::Shared => {
                for _ in 0..WITNESS_ATTEMPTS {
                    match fencing.witness.accept(self.account, fencing.epoch, witnessed) {
                        Ok(()) => return Ok(()),
                        Err(WitnessError::StaleEpoch) => return Err(CommitFailure::Fenced),
                        Err(WitnessError::Unknown) => {}
                    }
                }
                Err(CommitFailure::Unknown("the witness request got no answer".to_owned()))
            }
        }
    }

    /// Writes a checkpoint of the state after the last record, and starts a segment that pins it and holds
    /// the records in `next`. The checkpoint and those records commit atomically.
    ///
    /// A failure before the segment starts loses only the checkpoint. Returns `None` without writing if the
    /// journal is empty.
    pub(crate) fn checkpoint(
        &mut self,
        new: checkpoint::NewCheckpoint<'_>,
        next: &[Record],
    ) -> Result<Option<CheckpointRef>, CheckpointFailure> {
        let Some(mark) = self.mark else { return Ok(None) };
        let epoch = self.fencing.epoch;
        // The writer of the first checkpoint makes the directory durable.
        let made = if self.checkpoint.is_none() { self.fs.create_dir_all(&self.checkpoints) } else { Ok(()) };
        let written =
            made.and_then(|()| checkpoint::write(&*self.fs, &self.checkpoints, epoch, mark.lsn, new));
        let written = written.map_err(|error| CheckpointFailure::PreviousKept(error.to_string()))?;

        let name = CheckpointName { epoch, lsn: mark.lsn };
        self.named = Some(name);
        let before =
            self.checkpoint.replace(CheckpointPin { name, length: written.length, hash: written.hash });
        self.writer = None;

        for record in next {
            self.high_water.include(record);
        }
        let begun = self.ensure_writer().map(|writer| {
            for record in next {
                writer.append(record)?;
            }
            writer.sync()
        });
        let mark = match begun {
            Ok(Ok(mark)) => mark,
            Ok(Err(error)) => return Err(self.revert_checkpoint(before, error.to_string())),
            Err(error) => return Err(self.revert_checkpoint(before, error.to_string())),
        };
        self.witness(mark).map_err(CheckpointFailure::Broken)?;

        self.mark = Some(mark);
        self.depends_on = new.depends_on.to_vec();
        self.records_since_checkpoint = next.len() as u64;
        self.bytes_since_checkpoint = 0;
        self.segments_since_checkpoint = 1;
        Ok(Some(written))
    }

    /// The current committed checkpoint.
    pub(crate) fn pinned(&self) -> Option<CheckpointPin> {
        self.checkpoint
    }

    fn revert_checkpoint(&mut self, before: Option<CheckpointPin>, what: String) -> CheckpointFailure {
        self.checkpoint = before;
        self.writer = None;
        CheckpointFailure::PreviousKept(what)
    }

    /// Removes obsolete segments and checkpoints. Call it after writing a checkpoint.
    ///
    /// The two newest checkpoints are kept, with their chains and every record since the older one, so a
    /// corrupt newest checkpoint loses nothing. `keep_for_sites` is true if a peer still lacks some records
    /// (R-JR4).
    pub(crate) fn trim(&mut self, now: SystemTime, keep_for_sites: bool) {
        if let Err(error) = self.try_trim(now, keep_for_sites) {
            tracing::debug!(account = %self.account, %error, "cannot trim the journal; old segments are kept");
        }
        self.headers.drain(..self.headers.len().saturating_sub(1));
    }

    fn journal_bytes(&self) -> nfs_compat::Result<u64> {
        let entries = self.fs.read_dir(&self.journal)?;
        let length =
            |entry: &nfs_compat::DirEntry| Ok(self.fs.metadata(&self.journal.join(&entry.name))?.length);
        entries.iter().map(length).sum()
    }

    fn try_trim(&self, now: SystemTime, keep_for_sites: bool) -> nfs_compat::Result<()> {
        let is_committed = |header: &&Header| self.mark.is_some_and(|mark| mark.name() == header.name);
        let Some(last) = self.headers.last().filter(is_committed) else { return Ok(()) };
        let Some(newest) = last.checkpoint else { return Ok(()) };

        let fs = &*self.fs;
        let names = journal::trim::checkpoint_names(fs, &self.checkpoints)?;
        let spare = names.iter().map(|name| name.lsn).filter(|lsn| *lsn < newest.name.lsn).max();
        let keeps = keep_for_sites && self.journal_bytes()? < PEER_RETENTION_BYTES;
        let spare = spare.unwrap_or(0);
        let passed_lsn = if keeps { 0 } else { spare };

        let before = |age| now.checked_sub(age).unwrap_or(SystemTime::UNIX_EPOCH);
        let orphans_before = before(ORPHAN_RETENTION);
        let kept_since = before(PEER_RETENTION);
        let retention = journal::trim::Retention { passed_lsn, spare_lsn: spare, kept_since, orphans_before };

        let segments = journal::trim::obsolete_segments(fs, &self.journal, last, &self.headers, &retention)?;
        let (mut checkpoints, staying): (Vec<_>, Vec<_>) =
            names.into_iter().partition(|name| name.lsn < spare);
        self.keep_chain_bases(staying.iter(), &mut checkpoints)?;

        let plan = journal::trim::Plan { segments, checkpoints };
        journal::trim::remove(fs, &self.journal, &self.checkpoints, &plan)
    }

    /// Drops from `going` the checkpoints that remaining increments depend on, and removes the `.twin` copies
    /// of the rest.
    fn keep_chain_bases<'a>(
        &self,
        staying: impl Iterator<Item = &'a CheckpointName>,
        going: &mut Vec<CheckpointName>,
    ) -> nfs_compat::Result<()> {
        if going.is_empty() {
            return Ok(());
        }

        let mut bearing = self.depends_on.clone();
        for name in staying.filter(|name| self.checkpoint.is_none_or(|newest| newest.name != **name)) {
            bearing.extend(checkpoint::dependencies(&*self.fs, &self.checkpoints, &name.to_string())?);
        }
        going.retain(|name| bearing.iter().all(|file| file.name != name.to_string()));

        for name in going {
            checkpoint::remove_mirror(&*self.fs, &self.checkpoints, &name.to_string())?;
        }
        Ok(())
    }
}

/// Why writing a checkpoint failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckpointFailure {
    /// The previous checkpoint is still valid.
    #[error("{0}")]
    PreviousKept(String),
    /// The owner cannot continue.
    #[error("{0}")]
    Broken(CommitFailure),
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use journal::Entry;
    use model::{Dot, Epoch, Op, ReplicaId, SiteId, Stamp};
    use nfs_compat::ErrorKind;
    use nfs_compat::sim::{Operation, SimFs};

    use super::*;

    struct AcceptingWitness;

    impl crate::api::fencing::Witness for AcceptingWitness {
        fn read(&self, _: AccountId) -> Result<Option<Witnessed>, WitnessError> {
            Ok(None)
        }

        fn accept(&self, _: AccountId, _: Epoch, _: Witnessed) -> Result<(), WitnessError> {
            Ok(())
        }

        fn note(&self, _: AccountId, _: Epoch, _: Witnessed) {}
    }

    impl crate::api::fencing::WatchedVolume for AcceptingWitness {
        fn stalls(&self) -> u64 {
            0
        }

        fn space(&self) -> Option<nfs_compat::Space> {
            None
        }
    }

    /// A record of about `octets` bytes.
    fn record(number: u64, octets: usize) -> Record {
        let stamp = Stamp::ZERO;
        let op = Op::Subscribe { name: format!("{number}{}", "x".repeat(octets)), on: true };
        let replica = ReplicaId::new(SiteId::new(0).unwrap(), 1);
        Record { dot: Dot::new(replica, number).unwrap(), stamp, modseq: stamp.into(), op, kept: None }
    }

    fn log(sim: &SimFs, volume: Volume) -> (CommitLog, AccountId) {
        let home = store::paths::Home::recognise(sim, Path::new("/mail/ada")).unwrap();
        let account = AccountId::from_bytes([3; AccountId::BYTES]);
        let fencing = Fencing {
            epoch: Epoch::new(1, 1),
            volume,
            watched: Arc::new(AcceptingWitness),
            witness: Arc::new(AcceptingWitness),
        };
        let start = (HighWaterMarks::default(), 0);
        (
            CommitLog::new(
                Arc::new(sim.clone()),
                &home,
                account,
                1,
                fencing,
                JournalAtOpen::default(),
                start,
            ),
            account,
        )
    }

    /// The sequence numbers of the records that a reader finds.
    fn committed_seqs(sim: &SimFs, log: &CommitLog, account: AccountId) -> Vec<u64> {
        let replay = journal::read_exact(sim, &log.journal, account, &log.mark.unwrap()).unwrap();
        replay.entries.iter().map(|entry: &Entry| entry.record.dot.seq()).collect()
    }

    /// A batch that does not fit in one segment.
    fn huge() -> Vec<Record> {
        (2..7).map(|number| record(number, 15 << 20)).collect()
    }

    #[test]
    fn a_batch_that_spans_two_segments_commits_completely() {
        for volume in [Volume::Private, Volume::Shared] {
            let sim = SimFs::new(1);
            let (mut log, account) = log(&sim, volume);
            log.commit(&[record(1, 1)]).unwrap();
            log.commit(&huge()).unwrap();
            log.commit(&[record(7, 1)]).unwrap();
            assert_eq!(committed_seqs(&sim, &log, account), [1, 2, 3, 4, 5, 6, 7], "{volume:?}");
        }
    }

    #[test]
    fn a_batch_whose_second_segment_fails_leaves_no_records() {
        let sim = SimFs::new(1);
        let (mut log, account) = log(&sim, Volume::Shared);
        log.commit(&[record(1, 1)]).unwrap();
        sim.fail(Operation::Create, 1, ErrorKind::NoSpace);
        assert!(matches!(log.commit(&huge()), Err(CommitFailure::NotStored { full: true, .. })));
        sim.clear_faults();
        log.commit(&[record(7, 1)]).unwrap();
        assert_eq!(committed_seqs(&sim, &log, account), [1, 7]);
    }
}
