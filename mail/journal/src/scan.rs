//! Parses one segment into its header and records, and classifies how it ends.

use std::path::Path;

use model::{AccountId, Record};
use nfs_compat::{ErrorKind, Fs};

use crate::name::SegmentName;
use crate::record::{self, Damage, Framed};
use crate::segment::{Header, HeaderDamage, SEGMENT_BYTES_MAX, content_hash};

/// A record and its location in the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub lsn: u64,
    pub segment: SegmentName,
    /// The record's byte offset in the segment.
    pub offset: u32,
    pub record: Record,
}

/// A segment with a valid header.
pub(crate) struct LoadedSegment {
    pub(crate) header: Header,
    header_length: u32,
    bytes: Vec<u8>,
}

/// The records salvaged from a segment without a valid header.
pub(crate) struct Headless {
    pub(crate) bytes: u32,
    pub(crate) entries: Vec<Entry>,
    /// True if a record shows that an earlier sync, which included the header, had completed.
    pub(crate) was_synced: bool,
}

/// The result of loading a segment by name.
pub(crate) enum SegmentFile {
    Segment(LoadedSegment),
    Missing,
    /// The header is unreadable, or belongs to another segment or account.
    Headless(Headless),
    Foreign {
        version: u8,
    },
}

/// How the records of a segment end.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SegmentEnd {
    Clean,
    /// The rest was never synced, including these intact records.
    Torn(Vec<Entry>),
    /// Synced bytes are unreadable. These records follow the damage.
    Corrupt(Vec<Entry>),
    Foreign {
        version: u8,
    },
}

/// The records in a prefix of a segment.
pub(crate) struct Scan {
    pub(crate) entries: Vec<Entry>,
    /// The offset at which reading ended.
    pub(crate) length: u32,
    /// The LSN of the last record, which precedes this segment if the scan is empty.
    pub(crate) lsn: u64,
    pub(crate) end: SegmentEnd,
    /// The record count, length and LSN at the end of the last complete batch.
    whole: (usize, u32, u64),
    /// The same values for the batch before that.
    before_last: (usize, u32, u64),
}

impl Scan {
    /// The offset at which the last complete batch begins, if there is a batch before it.
    pub(crate) fn last_batch_offset(&self) -> Option<u32> {
        let (entries, length, _) = self.before_last;
        (entries > 0).then_some(length)
    }

    /// Drops an incomplete batch at the end of the journal. It was torn, and so was never acknowledged.
    pub(crate) fn without_unfinished(mut self) -> Self {
        let (entries, length, lsn) = self.whole;
        if entries < self.entries.len() && matches!(self.end, SegmentEnd::Clean | SegmentEnd::Torn(_)) {
            let mut behind = self.entries.split_off(entries);
            if let SegmentEnd::Torn(known) = self.end {
                behind.extend(known);
            }
            self.end = SegmentEnd::Torn(behind);
            self.length = length;
            self.lsn = lsn;
        }
        self
    }

    /// Keeps only the records that are certainly committed when the commit point is unknown. A writer starts
    /// a batch only after the previous one commits, so the last batch is dropped. Records after damage are
    /// dropped too.
    pub(crate) fn without_last(mut self) -> Self {
        if matches!(self.end, SegmentEnd::Clean | SegmentEnd::Torn(_)) {
            let (entries, length, lsn) = self.before_last;
            self.entries.truncate(entries);
            self.length = length;
            self.lsn = lsn;
        }
        if !matches!(self.end, SegmentEnd::Foreign { .. }) {
            self.end = SegmentEnd::Clean;
        }
        self
    }
}

pub(crate) fn load(
    fs: &dyn Fs,
    directory: &Path,
    account: AccountId,
    name: SegmentName,
) -> nfs_compat::Result<SegmentFile> {
    let bytes = match fs.read(&directory.join(name.to_string()), u64::from(SEGMENT_BYTES_MAX)) {
        Ok(bytes) => bytes,
        Err(error) if error.is_not_found() || error.kind == ErrorKind::Stale => {
            return Ok(SegmentFile::Missing);
        }
        Err(error) => return Err(error),
    };
    Ok(match Header::decode(&bytes) {
        Ok((header, header_length)) if header.name == name && header.account == account => {
            SegmentFile::Segment(LoadedSegment { header, header_length, bytes })
        }
        Ok(_) | Err(HeaderDamage::Unreadable) => SegmentFile::Headless(salvage(name, &bytes)),
        Err(HeaderDamage::Foreign { version }) => SegmentFile::Foreign { version },
    })
}

fn salvage(name: SegmentName, bytes: &[u8]) -> Headless {
    let mut found = Headless { bytes: narrow(bytes.len()), entries: Vec::new(), was_synced: false };
    let mut from = 0;
    let mut lsn = None;
    while let Some((position, framed)) = record::find(bytes, from, lsn) {
        found.was_synced |= framed.synced > 0;
        from = position + framed.length;
        lsn = Some(framed.lsn);
        found.entries.push(entry(name, position, framed));
    }
    found
}

/// Whether the volume refuses writes. Mail must stay readable on a volume that has turned read-only.
fn is_read_only(error: &nfs_compat::Error) -> bool {
    matches!(error.kind, ErrorKind::ReadOnly | ErrorKind::NotPermitted)
}

impl LoadedSegment {
    pub(crate) fn name(&self) -> SegmentName {
        self.header.name
    }

    /// Rewrites the segment in place and syncs it. After a failed sync the kernel marks unwritten pages as
    /// clean, so another sync alone would do nothing (L-FS2).
    pub(crate) fn make_durable(&self, fs: &dyn Fs, directory: &Path) -> nfs_compat::Result<()> {
        let path = directory.join(self.header.name.to_string());
        let file = match fs.open_write(&path) {
            Err(error) if is_read_only(&error) => return Ok(()),
            file => file?,
        };
        match file.write_at(&self.bytes, 0) {
            Err(error) if is_read_only(&error) => return Ok(()),
            // A copy-on-write file system may be too full for the rewrite. It still has the synced data.
            Err(error) if !error.is_full() => return Err(error),
            Ok(()) | Err(_) => {}
        }
        file.sync()
    }

    pub(crate) fn length(&self) -> u32 {
        narrow(self.bytes.len())
    }

    /// Hash of the first `length` bytes, or `None` if there are fewer.
    pub(crate) fn hash(&self, length: u32) -> Option<u64> {
        self.bytes.get(..length as usize).map(content_hash)
    }

    /// Reads the records of the first `limit` bytes.
    pub(crate) fn scan(&self, limit: u32) -> Scan {
        let bytes = self.bytes.get(..limit as usize).unwrap_or(&self.bytes);
        let begin = (0, self.header_length, self.header.first_lsn.saturating_sub(1));
        let mut scan = Scan {
            entries: Vec::new(),
            length: self.header_length,
            lsn: begin.2,
            end: SegmentEnd::Clean,
            whole: begin,
            before_last: begin,
        };

        loop {
            let position = scan.length as usize;
            match record::decode(bytes, position) {
                Ok(None) => return scan,
                Ok(Some(framed)) if framed.lsn == scan.lsn.saturating_add(1) => {
                    scan.lsn = framed.lsn;
                    scan.length = narrow(position + framed.length);
                    let more = framed.more;
                    scan.entries.push(entry(self.name(), position, framed));
                    if !more {
                        scan.before_last = scan.whole;
                        scan.whole = (scan.entries.len(), scan.length, scan.lsn);
                    }
                }
                // An intact record with the wrong LSN is damage too: it is misplaced, or records are missing.
                Ok(Some(_)) | Err(Damage::Torn(_) | Damage::Corrupt(_)) => {
                    scan.end = self.torn_or_corrupt(bytes, position, scan.lsn);
                    return scan;
                }
                Err(Damage::Foreign { version, .. }) => {
                    scan.end = SegmentEnd::Foreign { version };
                    return scan;
                }
            }
        }
    }

    /// Classifies the unreadable bytes at `damaged`. They are corrupt if a later record says that they were
    /// synced.
    fn torn_or_corrupt(&self, bytes: &[u8], damaged: usize, lsn: u64) -> SegmentEnd {
        let mut behind = Vec::new();
        let mut was_synced = false;
        let mut from = damaged;
        let mut lsn = lsn;
        while let Some((position, framed)) = record::find(bytes, from, Some(lsn)) {
            was_synced |= framed.synced as usize > damaged;
            from = position + framed.length;
            lsn = framed.lsn;
            behind.push(entry(self.name(), position, framed));
        }
        if was_synced { SegmentEnd::Corrupt(behind) } else { SegmentEnd::Torn(behind) }
    }
}

fn entry(segment: SegmentName, position: usize, framed: Framed) -> Entry {
    Entry { lsn: framed.lsn, segment, offset: narrow(position), record: framed.record }
}

/// Segment offsets fit in a `u32`, because reads are limited in size.
fn narrow(offset: usize) -> u32 {
    u32::try_from(offset).unwrap_or(u32::MAX)
}
