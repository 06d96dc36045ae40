//! Parses the transaction log of a Dovecot index: a header, then records that each start with a size and a
//! type.
//!
//! Invariants:
//! - Reading stops at the first incomplete record. Its writer is either still writing or has crashed.
//!
//! Dovecot discards a truncated transaction entirely, whereas Roost keeps its complete records. No client was
//! promised either outcome, and the transaction may be the only record of the messages that it adds.

use std::ops::RangeInclusive;

use crate::dovecot::fields::{padded, u16_at, u32_at, u64_at};

const MAJOR: u8 = 1;
const LITTLE_ENDIAN: u8 = 1;
const HEADER_BYTES_MIN: usize = 24;
const RECORD_HEADER: usize = 8;
/// Expunge records carry these bits, so that corrupt data is not mistaken for an expunge.
const EXPUNGE_GUARD: u32 = 0xcd90;
const EXTERNAL: u32 = 0x1000_0000;
const TYPE: u32 = 0x0fff_ffff;

pub(super) struct Log<'a> {
    pub(super) index_id: u32,
    pub(super) sequence: u32,
    /// 0 if this log has no predecessor.
    pub(super) previous_sequence: u32,
    pub(super) previous_size: u32,
    /// The modseq before the first record.
    pub(super) modseq: u64,
    minor: u8,
    header_size: usize,
    bytes: &'a [u8],
}

impl<'a> Log<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, &'static str> {
        let [major, minor, ..] = *bytes else { return Err("it is empty") };
        if major != MAJOR {
            return Err("unrecognized log format");
        }

        let header_size = u16_at(bytes, 2).map_or(0, usize::from);
        let field = |at: usize| if at + 4 <= header_size { u32_at(bytes, at) } else { Some(0) };
        let (Some(index_id), Some(sequence), Some(previous_sequence), Some(previous_size)) =
            (field(4), field(8), field(12), field(16))
        else {
            return Err("its header is truncated");
        };

        if header_size < HEADER_BYTES_MIN || header_size > bytes.len() {
            return Err("invalid header size");
        }
        if minor >= 2 && bytes.get(32).is_some_and(|flags| flags & LITTLE_ENDIAN == 0) {
            return Err("it was written by a big-endian machine");
        }
        if index_id == 0 {
            return Err("it is marked as damaged");
        }

        let modseq = if header_size >= 32 { u64_at(bytes, 24).unwrap_or(0) } else { 0 };
        let modseq = modseq.max(1);
        Ok(Self { index_id, sequence, previous_sequence, previous_size, modseq, minor, header_size, bytes })
    }

    pub(super) fn size(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn first(&self) -> usize {
        self.header_size
    }

    /// Iterates over the complete records.
    pub(super) fn records(&self) -> impl Iterator<Item = Record<'a>> {
        let bytes = self.bytes;
        let minor = self.minor;
        let mut at = self.header_size;
        std::iter::from_fn(move || {
            let record = Record::at(bytes, at, minor)?;
            at = record.end;
            Some(record)
        })
    }

    /// True if the log ends in the middle of a record.
    pub(super) fn is_truncated(&self) -> bool {
        self.records().last().map_or(self.header_size, |record| record.end) < self.bytes.len()
    }
}

/// The type of a log record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Expunge,
    ExpungeWithGuid,
    Append,
    Flags,
    Header,
    ExtensionIntro,
    ExtensionReset,
    ExtensionHeader,
    ExtensionHeader32,
    ExtensionRecords,
    Increase,
    Keyword,
    KeywordReset,
    Modseq,
    Deleted,
    Undeleted,
    Boundary,
    Attributes,
}

impl Change {
    fn of(kind: u32) -> Option<Self> {
        Some(match kind & TYPE {
            kind if kind == EXPUNGE_GUARD | 0x1 => Self::Expunge,
            kind if kind == EXPUNGE_GUARD | 0x2000 => Self::ExpungeWithGuid,
            0x2 => Self::Append,
            0x4 => Self::Flags,
            0x20 => Self::Header,
            0x40 => Self::ExtensionIntro,
            0x80 => Self::ExtensionReset,
            0x100 => Self::ExtensionHeader,
            0x1_0000 => Self::ExtensionHeader32,
            0x200 => Self::ExtensionRecords,
            0x1000 => Self::Increase,
            0x400 => Self::Keyword,
            0x800 => Self::KeywordReset,
            0x8000 => Self::Modseq,
            0x2_0000 => Self::Deleted,
            0x4_0000 => Self::Undeleted,
            0x8_0000 => Self::Boundary,
            0x10_0000 => Self::Attributes,
            _ => return None,
        })
    }
}

pub(super) struct Record<'a> {
    pub(super) at: usize,
    end: usize,
    /// `None` for an unknown record type.
    pub(super) change: Option<Change>,
    /// True if the change was already applied to the mail storage. Otherwise it has only been requested.
    pub(super) is_external: bool,
    pub(super) payload: &'a [u8],
    minor: u8,
}

impl<'a> Record<'a> {
    fn at(bytes: &'a [u8], at: usize, minor: u8) -> Option<Self> {
        let size = read_size(bytes.get(at..at.checked_add(4)?)?)?;
        let kind = u32_at(bytes, at + 4)?;
        let end = at.checked_add(size)?;
        let payload = bytes.get(at + RECORD_HEADER..end)?;
        Some(Self { at, end, change: Change::of(kind), is_external: kind & EXTERNAL != 0, payload, minor })
    }

    /// The modseq after this record.
    pub(super) fn modseq_after(&self, before: u64) -> u64 {
        let Some(change) = self.change else { return before };
        match change {
            Change::Append | Change::Keyword | Change::KeywordReset | Change::Attributes => {
                before.saturating_add(1)
            }
            Change::Expunge | Change::ExpungeWithGuid => before.saturating_add(u64::from(self.is_external)),
            Change::Flags => {
                let is_told = self.minor < 3 || self.flag_updates().any(|update| !update.is_internal());
                before.saturating_add(u64::from(is_told))
            }
            Change::Modseq => self.modseqs().map(|(_, modseq)| modseq).fold(before, u64::max),
            Change::Header
            | Change::ExtensionIntro
            | Change::ExtensionReset
            | Change::ExtensionHeader
            | Change::ExtensionHeader32
            | Change::ExtensionRecords
            | Change::Increase
            | Change::Deleted
            | Change::Undeleted
            | Change::Boundary => before,
        }
    }

    /// Returns the UID ranges that this record expunges.
    pub(super) fn expunged(&self) -> impl Iterator<Item = RangeInclusive<u32>> + use<'a> {
        let with_guid = self.change == Some(Change::ExpungeWithGuid);
        self.payload.chunks_exact(if with_guid { 20 } else { 8 }).filter_map(move |entry| {
            let first = u32_at(entry, 0)?;
            Some(first..=if with_guid { first } else { u32_at(entry, 4)? })
        })
    }

    pub(super) fn flag_updates(&self) -> impl Iterator<Item = FlagUpdate> + use<'a> {
        self.payload.chunks_exact(12).filter_map(|entry| {
            let uids = u32_at(entry, 0)?..=u32_at(entry, 4)?;
            Some(FlagUpdate { uids, add: entry[8], remove: entry[9], raises_modseq: entry[10] != 0 })
        })
    }

    /// Returns (UID, modseq) pairs. UID 0 means the mailbox itself.
    pub(super) fn modseqs(&self) -> impl Iterator<Item = (u32, u64)> + use<'a> {
        self.payload.chunks_exact(12).filter_map(|entry| Some((u32_at(entry, 0)?, u64_at(entry, 4)?)))
    }

    /// Returns the keyword, whether it is added or removed, and the affected UID ranges.
    pub(super) fn keyword(
        &self,
    ) -> Option<(&'a str, bool, impl Iterator<Item = RangeInclusive<u32>> + use<'a>)> {
        let is_added = match self.payload.first()? {
            0 => true,
            1 => false,
            _ => return None,
        };
        let end = 4 + usize::from(u16_at(self.payload, 2)?);
        let name = std::str::from_utf8(self.payload.get(4..end)?).ok().filter(|name| !name.is_empty())?;
        Some((name, is_added, ranges(self.payload.get(padded(end, 4)..).unwrap_or_default())))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FlagUpdate {
    pub(super) uids: RangeInclusive<u32>,
    pub(super) add: u8,
    pub(super) remove: u8,
    raises_modseq: bool,
}

impl FlagUpdate {
    /// True if the update is invisible to clients: it changes no IMAP flag and does not raise the modseq.
    pub(super) fn is_internal(&self) -> bool {
        (self.add | self.remove) & 0x1f == 0 && !self.raises_modseq
    }
}

pub(super) fn ranges(bytes: &[u8]) -> impl Iterator<Item = RangeInclusive<u32>> + use<'_> {
    bytes.chunks_exact(8).filter_map(|entry| Some(u32_at(entry, 0)?..=u32_at(entry, 4)?))
}

/// Decodes a record size: four groups of 7 bits, most significant first, in units of 4 bytes. Bit 7 of each
/// byte marks it as written.
pub(crate) fn read_size(bytes: &[u8]) -> Option<usize> {
    let mut units = 0;
    for byte in bytes {
        units = units << 7 | usize::from(byte.checked_sub(0x80)?);
    }
    Some(units * 4).filter(|size| *size >= RECORD_HEADER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_as_they_are_written() {
        assert_eq!(read_size(&[0x80, 0x80, 0x80, 0x84]), Some(16));
        assert_eq!(read_size(&[0x80, 0x80, 0x80, 0x8a]), Some(40));
        assert_eq!(read_size(&[0x80, 0x80, 0x00, 0x8a]), None, "not written to its end");
        assert_eq!(read_size(&[0x80, 0x80, 0x80, 0x81]), None, "smaller than its own header");
    }

    #[test]
    fn an_expunge_without_guard_bits_is_rejected() {
        assert_eq!(Change::of(0x1000_cd91), Some(Change::Expunge));
        assert_eq!(Change::of(0x1000_ed90), Some(Change::ExpungeWithGuid));
        assert_eq!(Change::of(0x1000_0001), None);
        assert_eq!(Change::of(0x2000), None);
    }
}
