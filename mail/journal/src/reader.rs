//! Reads a journal, either exactly up to a witnessed mark or to the end of the synced data.
//!
//! Invariants:
//! - Bytes beyond a mark or pin are not committed: they are torn or come from a stale owner (J4). Only
//!   [`read_beyond`] returns them.
//! - A read returns the whole chain since the checkpoint, with each segment verified by length and hash.
//!   There is no partial success, and an error says where the fault is.
//! - [`read_exact`] opens files by name only, so a stale directory listing cannot affect it (L-FN2).
//! - [`read_tail`] rewrites and syncs the last segment, unless it ends at the expected mark. An owner killed between write and
//!   sync leaves bytes only in the page cache, and after a failed sync no later sync writes them.

use std::path::Path;

use model::{AccountId, Epoch};
use nfs_compat::Fs;

use crate::name::SegmentName;
use crate::scan::{Entry, LoadedSegment, Scan, SegmentEnd, SegmentFile, load};
use crate::segment::{CheckpointPin, Header, Mark, SegmentPin};

/// A journal up to a mark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replay {
    /// The checkpoint from which replay starts.
    pub checkpoint: Option<CheckpointPin>,
    /// The records after the checkpoint, in order.
    pub entries: Vec<Entry>,
    pub mark: Mark,
}

/// A journal up to its end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tail {
    pub checkpoint: Option<CheckpointPin>,
    /// The records after the checkpoint, in order.
    pub entries: Vec<Entry>,
    /// The mark that the next segment must pin. `None` if the journal is empty.
    pub mark: Option<Mark>,
    /// Bytes after the mark that were never synced.
    pub torn: Option<Torn>,
    /// Segments that are not part of the chain.
    pub orphans: Vec<Orphan>,
    /// The highest name in use, including orphans. New names must be higher (L-FN1).
    pub newest: Option<SegmentName>,
}

impl Tail {
    /// The name for this epoch's next segment, above all existing names. Returns `None` if the epoch has no
    /// names left, or if a later epoch has written and the caller is therefore stale.
    pub fn next_name(&self, epoch: Epoch) -> Option<SegmentName> {
        match self.newest {
            Some(newest) if newest.epoch == epoch => newest.next(),
            newest => {
                Some(SegmentName::first(epoch)).filter(|name| newest.is_none_or(|newest| *name > newest))
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Torn {
    pub segment: SegmentName,
    pub offset: u32,
    pub bytes: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Orphan {
    pub name: SegmentName,
    /// The number of intact records. If the header is unreadable, the file cannot show whether it was damaged
    /// after its only sync or was never synced.
    pub records: usize,
}

/// Corruption in data that had been synced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalCorruption {
    pub segment: SegmentName,
    pub offset: u32,
    pub checkpoint: Option<CheckpointPin>,
    /// The readable records before the damage, back to the checkpoint or to a break in the chain.
    pub before: Vec<Entry>,
    /// The readable records from the damage to the end of the journal.
    pub after: Vec<Entry>,
}

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file is missing or too short. On NFS this host's view may be stale; otherwise acknowledged data is
    /// lost.
    #[error("segment {segment} has {have} bytes, but {want} are expected")]
    Stale { segment: SegmentName, have: u32, want: u32 },
    /// The file is long enough but does not match its pin or witness.
    #[error("segment {segment} is not the one that was pinned")]
    Mismatch { segment: SegmentName },
    /// The files themselves show that synced data is unreadable. The caller decides how to recover.
    #[error("segment {} is corrupt at {}", .0.segment, .0.offset)]
    Corrupt(Box<JournalCorruption>),
    /// A newer version wrote the data. The account is unavailable until this node is upgraded (R-OP3).
    #[error("segment {segment} at {offset} is of version {version}, which this program cannot read")]
    Foreign { segment: SegmentName, offset: u32, version: u8 },
    #[error(transparent)]
    Fs(#[from] nfs_compat::Error),
}

/// Reads the chain from its checkpoint up to exactly `mark`.
pub fn read_exact(
    fs: &dyn Fs,
    directory: &Path,
    account: AccountId,
    mark: &Mark,
) -> Result<Replay, ReadError> {
    let chain = Chain { fs, directory, account, expected: None };
    let last = chain.pinned(&mark.pin())?;
    let scan = scan_pinned(&last, &mark.pin())?;
    if scan.lsn != mark.lsn {
        return Err(ReadError::Mismatch { segment: mark.name() });
    }

    let checkpoint = last.header.checkpoint;
    let followed = chain.follow(&last, scan.entries, mark.length).map_err(|broken| broken.error)?;
    Ok(Replay { checkpoint, entries: followed.entries, mark: *mark })
}

/// Returns the uncommitted records after `mark` (J4). This host's view may be stale, so an empty result does
/// not prove that there are none.
pub fn read_beyond(
    fs: &dyn Fs,
    directory: &Path,
    account: AccountId,
    mark: &Mark,
) -> nfs_compat::Result<Vec<Entry>> {
    let mut beyond = Vec::new();
    for name in segment_names(fs, directory)?.into_iter().filter(|name| *name >= mark.name()) {
        if name == mark.name() && fs.metadata(&directory.join(name.to_string()))?.length <= mark.length.into()
        {
            continue;
        }
        if let SegmentFile::Segment(loaded) = load(fs, directory, account, name)? {
            beyond.extend(
                loaded.scan(loaded.length()).entries.into_iter().filter(|entry| entry.lsn > mark.lsn),
            );
        }
    }
    Ok(beyond)
}

/// Checks that the segment of `mark` is intact up to the mark. Earlier segments are not checked.
pub fn verify_mark(fs: &dyn Fs, directory: &Path, account: AccountId, mark: &Mark) -> Result<(), ReadError> {
    Chain { fs, directory, account, expected: None }.pinned(&mark.pin()).map(drop)
}

/// Whether the segment of `mark` is gone or has no readable header, and nothing on the volume suggests a record after `mark`.
pub fn lacks_last_segment(
    fs: &dyn Fs,
    directory: &Path,
    account: AccountId,
    mark: &Mark,
) -> nfs_compat::Result<bool> {
    let later = segment_names(fs, directory)?.into_iter().filter(|name| *name > mark.name());
    for name in std::iter::once(mark.name()).chain(later) {
        let is_blank = match load(fs, directory, account, name)? {
            SegmentFile::Missing => true,
            SegmentFile::Headless(found) => {
                found.entries.is_empty() && (name > mark.name() || found.bytes <= mark.length)
            }
            SegmentFile::Segment(loaded) => {
                name > mark.name() && loaded.scan(loaded.length()).entries.is_empty()
            }
            SegmentFile::Foreign { .. } => false,
        };
        if !is_blank {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Reads all synced records on a private volume, where a sync commits a change (L-CM4). The caller must hold
/// its epoch, so that there is no other writer.
///
/// `expected` is a mark that is known to have been reached. The chain must contain it.
pub fn read_tail(
    fs: &dyn Fs,
    directory: &Path,
    account: AccountId,
    expected: Option<&Mark>,
) -> Result<Tail, ReadError> {
    let chain = Chain { fs, directory, account, expected };
    let names = segment_names(fs, directory)?;
    let mut tail = Tail { newest: names.last().copied(), ..Tail::default() };
    let Some(last) = chain.newest(&names, &mut tail.orphans)? else {
        chain.refuse_lost_headers(&tail.orphans, None, &[])?;
        chain.refuse_lost_header_of(expected, &tail)?;
        return match expected {
            Some(mark) => Err(ReadError::Stale { segment: mark.name(), have: 0, want: mark.length }),
            None => Ok(tail),
        };
    };

    // A mark exists only for synced bytes. Its hash is checked below.
    if expected.is_none_or(|mark| (mark.name(), mark.length) != (last.name(), last.length())) {
        last.make_durable(fs, directory)?;
        fs.sync_dir(directory)?;
    }
    let scan = last.scan(last.length()).without_unfinished();

    // The expected mark may be in a segment that lost only its header. Its records are then reported as
    // following the damage.
    let headless = expected.filter(|mark| tail.orphans.iter().any(|orphan| orphan.name == mark.name()));
    let chain = if headless.is_some() { Chain { expected: None, ..chain } } else { chain };

    chain.refuse_corrupt_end(&last, &scan)?;
    let in_chain = chain.fill_tail(&last, scan, &mut tail)?;
    chain.refuse_lost_headers(&tail.orphans, tail.checkpoint, &tail.entries)?;
    chain.refuse_lost_header_of(headless, &tail)?;
    if let Some(mark) = headless {
        return Err(ReadError::Stale { segment: mark.name(), have: 0, want: mark.length });
    }

    tail.orphans.extend(chain.forks(&in_chain, &names)?);
    tail.orphans.sort_unstable_by_key(|orphan| orphan.name);
    Ok(tail)
}

/// Reads the provably committed part of a journal that is behind its witness. Writes nothing; a caller that
/// continues from the result must write a checkpoint.
///
/// If the last segment is not the witnessed one, its last batch is omitted. That batch may never have been
/// committed, and a later owner may have reused its numbers (J3, J4).
pub fn read_remaining(
    fs: &dyn Fs,
    directory: &Path,
    account: AccountId,
    witness: &Mark,
) -> Result<Tail, ReadError> {
    let chain = Chain { fs, directory, account, expected: None };
    let mut names = segment_names(fs, directory)?;
    let mut tail = Tail { newest: names.last().copied(), ..Tail::default() };

    // Segments after the witnessed one were never committed.
    names.retain(|name| *name <= witness.name());
    let Some(last) = chain.newest(&names, &mut tail.orphans)? else { return Ok(tail) };
    let scan = if last.name() == witness.name() {
        last.scan(witness.length).without_unfinished()
    } else {
        last.scan(last.length()).without_unfinished().without_last()
    };

    chain.fill_tail(&last, scan, &mut tail)?;
    Ok(tail)
}

/// Names of the segments in `j/`, in order. A directory that is missing has none.
pub(crate) fn segment_names(fs: &dyn Fs, directory: &Path) -> nfs_compat::Result<Vec<SegmentName>> {
    let entries = match fs.read_dir(directory) {
        Err(error) if error.is_not_found() => Vec::new(),
        entries => entries?,
    };
    let mut names: Vec<_> =
        entries.iter().filter_map(|entry| SegmentName::parse(entry.name.to_str()?)).collect();
    names.sort_unstable();
    Ok(names)
}

/// Follows the chain of one account's segments.
pub(crate) struct Chain<'a> {
    pub(crate) fs: &'a dyn Fs,
    pub(crate) directory: &'a Path,
    pub(crate) account: AccountId,
    pub(crate) expected: Option<&'a Mark>,
}

/// A segment's predecessor in the chain.
struct Previous {
    loaded: LoadedSegment,
    pin: SegmentPin,
    /// Its records up to the pin.
    entries: Vec<Entry>,
}

/// A chain that was verified back to its checkpoint.
struct VerifiedChain {
    /// The records after the checkpoint, in order.
    entries: Vec<Entry>,
    /// The segments, newest first.
    names: Vec<SegmentName>,
}

/// A chain that failed verification.
struct BrokenChain {
    error: ReadError,
    /// The pin that was not satisfied, if that is the reason.
    pin: Option<SegmentPin>,
    /// The records after the break, in order.
    later: Vec<Entry>,
}

impl Chain<'_> {
    fn load(&self, name: SegmentName) -> Result<SegmentFile, ReadError> {
        Ok(load(self.fs, self.directory, self.account, name)?)
    }

    /// Returns the newest segment with a header, and adds newer ones without a header to `orphans`. A
    /// segment's first sync covers its header, so one whose header was never written has no committed
    /// records.
    pub(crate) fn newest(
        &self,
        names: &[SegmentName],
        orphans: &mut Vec<Orphan>,
    ) -> Result<Option<LoadedSegment>, ReadError> {
        for name in names.iter().rev() {
            match self.load(*name)? {
                SegmentFile::Segment(loaded) => return Ok(Some(loaded)),
                SegmentFile::Headless(found) => {
                    orphans.push(Orphan { name: *name, records: found.entries.len() });
                }
                SegmentFile::Missing => {}
                SegmentFile::Foreign { version } => {
                    return Err(ReadError::Foreign { segment: *name, offset: 0, version });
                }
            }
        }
        Ok(None)
    }

    /// Loads a segment and checks it against the pin's length and hash.
    pub(crate) fn pinned(&self, pin: &SegmentPin) -> Result<LoadedSegment, ReadError> {
        let stale = |have| ReadError::Stale { segment: pin.name, have, want: pin.length };
        let mismatch = ReadError::Mismatch { segment: pin.name };
        match self.load(pin.name)? {
            SegmentFile::Missing => Err(stale(0)),
            SegmentFile::Headless(found) if found.bytes < pin.length => Err(stale(found.bytes)),
            SegmentFile::Headless(_) => Err(mismatch),
            SegmentFile::Foreign { version } => {
                Err(ReadError::Foreign { segment: pin.name, offset: 0, version })
            }
            SegmentFile::Segment(loaded) => match loaded.hash(pin.length) {
                None => Err(stale(loaded.length())),
                Some(hash) if hash == pin.hash => Ok(loaded),
                Some(_) => Err(mismatch),
            },
        }
    }

    /// Fills `tail` with the chain that ends at this scan of the last segment. Returns the chain's segment
    /// names, newest first.
    fn fill_tail(
        &self,
        last: &LoadedSegment,
        scan: Scan,
        tail: &mut Tail,
    ) -> Result<Vec<SegmentName>, ReadError> {
        let checkpoint = last.header.checkpoint;
        let length = scan.length;
        let lsn = scan.lsn;
        match scan.end {
            SegmentEnd::Clean => {}
            SegmentEnd::Torn(_) => {
                let bytes = last.length().saturating_sub(length);
                tail.torn = Some(Torn { segment: last.name(), offset: length, bytes });
            }
            SegmentEnd::Corrupt(after) => {
                return Err(self.corruption_error(last, scan.entries, length, checkpoint, after));
            }
            SegmentEnd::Foreign { version } => {
                return Err(ReadError::Foreign { segment: last.name(), offset: length, version });
            }
        }

        let followed = self.follow(last, scan.entries, length);
        let followed = followed.map_err(|broken| self.diagnose(broken, checkpoint))?;

        tail.entries = followed.entries;
        tail.checkpoint = checkpoint;
        tail.mark = Some(Mark {
            epoch: last.name().epoch,
            segment: last.name().segment,
            length,
            hash: last.hash(length).unwrap_or_else(|| unreachable!("the scan read this many bytes")),
            lsn,
        });
        Ok(followed.names)
    }

    /// Walks back from the last segment to the checkpoint, and returns all records after the checkpoint.
    /// `entries` are the last segment's records up to `length`.
    fn follow(
        &self,
        last: &LoadedSegment,
        entries: Vec<Entry>,
        length: u32,
    ) -> Result<VerifiedChain, BrokenChain> {
        let covered = last.header.checkpoint.map_or(0, |checkpoint| checkpoint.name.lsn);
        let mut parts = vec![entries];
        let mut names = vec![last.name()];
        let mut met = self.check_expected(last, length);
        let mut header = last.header.clone();

        while header.first_lsn > covered.saturating_add(1) {
            let Previous { loaded, pin, entries } = match self.previous(&header) {
                Ok(previous) => previous,
                Err((error, pin)) => return Err(BrokenChain { error, pin, later: in_order(parts, covered) }),
            };
            parts.push(entries);
            names.push(pin.name);
            met = met.or(self.check_expected(&loaded, pin.length));
            header = loaded.header;
        }

        let entries = in_order(parts, covered);
        match (self.expected, met) {
            (_, Some(Err(error))) => Err(BrokenChain { error, pin: None, later: entries }),
            (Some(mark), None) if mark.lsn > covered => {
                let error = ReadError::Stale { segment: mark.name(), have: 0, want: mark.length };
                Err(BrokenChain { error, pin: None, later: entries })
            }
            (Some(_) | None, None | Some(Ok(()))) => Ok(VerifiedChain { entries, names }),
        }
    }

    /// Loads the previous segment and its records up to the pin.
    fn previous(&self, header: &Header) -> Result<Previous, (ReadError, Option<SegmentPin>)> {
        let mismatch = || ReadError::Mismatch { segment: header.name };
        // Names must decrease, so the walk terminates.
        let pin = header.previous.filter(|pin| pin.name < header.name).ok_or_else(|| (mismatch(), None))?;
        let loaded = self.pinned(&pin).map_err(|error| (error, Some(pin)))?;
        let scan = scan_pinned(&loaded, &pin).map_err(|error| (error, Some(pin)))?;
        if scan.lsn.saturating_add(1) != header.first_lsn {
            return Err((mismatch(), None));
        }
        Ok(Previous { loaded, pin, entries: scan.entries })
    }

    /// Checks the expected mark, or returns `None` if it is not in this segment.
    fn check_expected(&self, loaded: &LoadedSegment, length: u32) -> Option<Result<(), ReadError>> {
        let mark = self.expected.filter(|mark| mark.name() == loaded.name())?;
        let segment = mark.name();
        Some(if length < mark.length {
            Err(ReadError::Stale { segment, have: length, want: mark.length })
        } else if loaded.hash(mark.length) != Some(mark.hash) {
            Err(ReadError::Mismatch { segment })
        } else {
            Ok(())
        })
    }

    /// Reports an unsatisfied pin as corruption. Pins cover only synced data, so on a private volume that
    /// data is lost.
    fn diagnose(&self, broken: BrokenChain, checkpoint: Option<CheckpointPin>) -> ReadError {
        let pin = match (&broken.error, broken.pin) {
            (ReadError::Stale { .. } | ReadError::Mismatch { .. }, Some(pin)) => pin,
            (
                ReadError::Stale { .. }
                | ReadError::Mismatch { .. }
                | ReadError::Corrupt(_)
                | ReadError::Foreign { .. }
                | ReadError::Fs(_),
                _,
            ) => return broken.error,
        };

        match self.load(pin.name) {
            Ok(SegmentFile::Segment(loaded)) => {
                let scan = loaded.scan(pin.length);
                let mut after = match scan.end {
                    SegmentEnd::Torn(behind) | SegmentEnd::Corrupt(behind) => behind,
                    SegmentEnd::Clean | SegmentEnd::Foreign { .. } => Vec::new(),
                };
                after.extend(broken.later);
                self.corruption_error(&loaded, scan.entries, scan.length, checkpoint, after)
            }
            Ok(found @ (SegmentFile::Missing | SegmentFile::Headless(_) | SegmentFile::Foreign { .. })) => {
                let segment = pin.name;
                let mut after =
                    if let SegmentFile::Headless(found) = found { found.entries } else { Vec::new() };
                after.extend(broken.later);
                ReadError::Corrupt(Box::new(JournalCorruption {
                    segment,
                    offset: 0,
                    checkpoint,
                    before: Vec::new(),
                    after,
                }))
            }
            Err(error) => error,
        }
    }

    /// Builds the corruption error. `entries` are the damaged segment's readable records before `offset`.
    fn corruption_error(
        &self,
        damaged: &LoadedSegment,
        entries: Vec<Entry>,
        offset: u32,
        checkpoint: Option<CheckpointPin>,
        after: Vec<Entry>,
    ) -> ReadError {
        let covered = checkpoint.map_or(0, |checkpoint| checkpoint.name.lsn);
        let before = match self.follow(damaged, entries, offset) {
            Ok(followed) => followed.entries,
            Err(broken) => broken.later,
        };
        let before = before.into_iter().filter(|entry| entry.lsn > covered).collect();
        ReadError::Corrupt(Box::new(JournalCorruption {
            segment: damaged.name(),
            offset,
            checkpoint,
            before,
            after,
        }))
    }

    /// Fails if the last segment is long enough for the expected mark but unreadable before it. Without the
    /// mark, this corruption would look like a torn write.
    fn refuse_corrupt_end(&self, last: &LoadedSegment, scan: &Scan) -> Result<(), ReadError> {
        let is_there = |mark: &&Mark| mark.name() == last.name() && last.length() >= mark.length;
        if self.expected.filter(is_there).is_none_or(|mark| scan.length >= mark.length) {
            return Ok(());
        }
        let after = match &scan.end {
            SegmentEnd::Torn(behind) | SegmentEnd::Corrupt(behind) => behind.clone(),
            SegmentEnd::Clean | SegmentEnd::Foreign { .. } => return Ok(()),
        };
        let chain = Chain { expected: None, ..*self };
        Err(chain.corruption_error(last, scan.entries.clone(), scan.length, last.header.checkpoint, after))
    }

    /// Fails if a newer segment was synced and then lost its header, because it holds acknowledged records.
    fn refuse_lost_headers(
        &self,
        orphans: &[Orphan],
        checkpoint: Option<CheckpointPin>,
        before: &[Entry],
    ) -> Result<(), ReadError> {
        for orphan in orphans.iter().filter(|orphan| orphan.records > 0) {
            if let SegmentFile::Headless(found) = self.load(orphan.name)?
                && found.was_synced
            {
                return Err(ReadError::Corrupt(Box::new(JournalCorruption {
                    segment: orphan.name,
                    offset: 0,
                    checkpoint,
                    before: before.to_vec(),
                    after: found.entries,
                })));
            }
        }
        Ok(())
    }

    /// Fails if the expected mark's segment is long enough but has no header. The witness proves the sync,
    /// even if no record does.
    fn refuse_lost_header_of(&self, expected: Option<&Mark>, tail: &Tail) -> Result<(), ReadError> {
        let Some(mark) = expected else { return Ok(()) };
        match self.load(mark.name())? {
            SegmentFile::Headless(found) if found.bytes >= mark.length => {
                Err(ReadError::Corrupt(Box::new(JournalCorruption {
                    segment: mark.name(),
                    offset: 0,
                    checkpoint: tail.checkpoint,
                    before: tail.entries.clone(),
                    after: found.entries,
                })))
            }
            SegmentFile::Headless(_)
            | SegmentFile::Missing
            | SegmentFile::Segment(_)
            | SegmentFile::Foreign { .. } => Ok(()),
        }
    }

    /// Segments between the oldest and the newest of the chain that are not in it.
    fn forks(&self, in_chain: &[SegmentName], names: &[SegmentName]) -> Result<Vec<Orphan>, ReadError> {
        let (Some(newest), Some(oldest)) = (in_chain.first(), in_chain.last()) else {
            return Ok(Vec::new());
        };

        let mut forks = Vec::new();
        for name in names.iter().filter(|name| (oldest..newest).contains(name) && !in_chain.contains(name)) {
            let records = match self.load(*name)? {
                SegmentFile::Segment(loaded) => loaded.scan(loaded.length()).entries.len(),
                SegmentFile::Headless(found) => found.entries.len(),
                SegmentFile::Missing | SegmentFile::Foreign { .. } => 0,
            };
            forks.push(Orphan { name: *name, records });
        }
        Ok(forks)
    }
}

/// Scans a segment that matches its pin. The records must end exactly at the pinned length.
fn scan_pinned(loaded: &LoadedSegment, pin: &SegmentPin) -> Result<Scan, ReadError> {
    let scan = loaded.scan(pin.length);
    match scan.end {
        SegmentEnd::Foreign { version } => {
            Err(ReadError::Foreign { segment: pin.name, offset: scan.length, version })
        }
        SegmentEnd::Clean if scan.length == pin.length => Ok(scan),
        SegmentEnd::Clean | SegmentEnd::Torn(_) | SegmentEnd::Corrupt(_) => {
            Err(ReadError::Mismatch { segment: pin.name })
        }
    }
}

/// Concatenates `parts`, which are newest first, and keeps the records after `covered`.
fn in_order(parts: Vec<Vec<Entry>>, covered: u64) -> Vec<Entry> {
    parts.into_iter().rev().flatten().filter(|entry| entry.lsn > covered).collect()
}
