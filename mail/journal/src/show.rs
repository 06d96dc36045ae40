//! Lists every remaining record of a journal, and any damage between them.
//!
//! Nothing is written or synced, so an owner may be running. A torn end can therefore be a write in progress.

use std::collections::VecDeque;
use std::path::Path;

use model::AccountId;
use nfs_compat::Fs;

use crate::name::SegmentName;
use crate::reader::{Chain, Orphan, ReadError, Torn, segment_names};
use crate::scan::{Entry, SegmentEnd, SegmentFile, load};

/// One item of the listing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "nearly every line is a record")]
pub enum JournalItem {
    Record(Entry),
    /// Trailing bytes that do not form a record.
    Torn(Torn),
    /// Synced bytes that cannot be read. The segment's later records follow.
    Corrupt {
        segment: SegmentName,
        offset: u32,
    },
    /// A segment that is not part of the chain.
    Orphan(Orphan),
}

/// Iterates over the chain that ends in the newest segment, oldest first, holding one segment at a time.
pub struct JournalListing<'a> {
    fs: &'a dyn Fs,
    directory: &'a Path,
    account: AccountId,
    /// The remaining segments, each with the length to read.
    segments: VecDeque<(SegmentName, u32)>,
    lines: VecDeque<JournalItem>,
}

impl<'a> JournalListing<'a> {
    pub fn new(fs: &'a dyn Fs, directory: &'a Path, account: AccountId) -> Result<Self, ReadError> {
        let names = segment_names(fs, directory)?;
        let chain = Chain { fs, directory, account, expected: None };
        let mut orphans = Vec::new();
        let mut segments = VecDeque::new();

        if let Some(last) = chain.newest(&names, &mut orphans)? {
            segments.push_front((last.name(), last.length()));
            let mut header = last.header;
            // The listing starts after the last trimmed or unreadable segment.
            while let Some(pin) = header.previous.filter(|pin| pin.name < header.name)
                && let SegmentFile::Segment(loaded) = load(fs, directory, account, pin.name)?
            {
                segments.push_front((pin.name, pin.length));
                header = loaded.header;
            }
        }

        let lines = orphans.into_iter().map(JournalItem::Orphan).collect();
        Ok(Self { fs, directory, account, segments, lines })
    }

    fn read(&mut self, name: SegmentName, limit: u32) -> Result<(), ReadError> {
        let SegmentFile::Segment(loaded) = load(self.fs, self.directory, self.account, name)? else {
            self.lines.push_back(JournalItem::Corrupt { segment: name, offset: 0 });
            return Ok(());
        };

        let scan = loaded.scan(limit);
        self.lines.extend(scan.entries.into_iter().map(JournalItem::Record));

        let torn = |bytes| JournalItem::Torn(Torn { segment: name, offset: scan.length, bytes });
        match scan.end {
            SegmentEnd::Clean if scan.length < limit => self.lines.push_back(torn(limit - scan.length)),
            SegmentEnd::Clean => {}
            SegmentEnd::Torn(_) => self.lines.push_back(torn(limit.saturating_sub(scan.length))),
            SegmentEnd::Corrupt(behind) => {
                self.lines.push_back(JournalItem::Corrupt { segment: name, offset: scan.length });
                self.lines.extend(behind.into_iter().map(JournalItem::Record));
            }
            SegmentEnd::Foreign { version } => {
                return Err(ReadError::Foreign { segment: name, offset: scan.length, version });
            }
        }
        Ok(())
    }
}

impl Iterator for JournalListing<'_> {
    type Item = Result<JournalItem, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(line) = self.lines.pop_front() {
                return Some(Ok(line));
            }
            let (name, limit) = self.segments.pop_front()?;
            if let Err(error) = self.read(name, limit) {
                return Some(Err(error));
            }
        }
    }
}
