//! The in-memory state of a Dovecot index: header, extensions and one row per message.
//!
//! Rows are stored in one column per known extension, so a message takes a few tens of bytes even in a very
//! large mailbox. Unknown extensions keep only their position in the list, because logs refer to extensions
//! by number.
//!
//! Invariants:
//! - UIDs ascend, and every column has one row per UID. An expunged row is marked and kept.
//! - An extension is never removed or renumbered.

use std::ops::{Range, RangeInclusive};

use crate::dovecot::fields::{array_at, u32_at, u64_at};

/// Fields of the base header, by offset.
pub(super) const UID_VALIDITY: usize = 24;
pub(super) const NEXT_UID: usize = 28;
const FIRST_RECENT: usize = 48;
pub(super) const LOG_SEQUENCE: usize = 60;
pub(super) const LOG_TAIL: usize = 64;
pub(super) const LOG_HEAD: usize = 68;
pub(super) const INDEX_ID: usize = 16;
pub(super) const BASE_BYTES: usize = 120;

/// More than any real mailbox has. Bounds memory use for a corrupt log.
pub(super) const KEYWORDS_MAX: usize = 4096;
const EXTENSIONS_MAX: usize = 1024;

/// Internal record flag: the message's flags have not been written to the mail storage yet.
pub(crate) const DIRTY: u8 = 0x80;
/// Once meant `\Recent`. It is no longer valid on disk.
const FORMERLY_RECENT: u8 = 0x20;

/// Extensions that we read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KnownExtension {
    Keywords,
    Modseq,
    /// `dbox-hdr` and `mdbox-hdr`: a u32, the mailbox's GUID, flags.
    DboxHeader,
    Pop3Uidl,
    /// The mailbox's name, levels separated by NUL.
    BoxName,
    /// u32 map UID, u32 save date.
    Mdbox,
    Guid,
    VirtualSize,
    /// u32 offset of the newest record in `dovecot.index.cache`.
    Cache,
    /// u32 file, u32 offset, u32 size.
    Map,
    References,
    /// `list`: u32 name, u32 parent, mailbox GUID, u32 UIDVALIDITY. The header has the names.
    Names,
    /// `msgs`: u32 messages, unseen, recent, next UID.
    Counts,
    HighestModseq,
    /// `index sync`: u32 length and mtime of the mailbox's log when the counts were taken.
    Counted,
}

impl KnownExtension {
    /// Looks up an extension by name. Also returns how many record bytes and header bytes to keep.
    fn of(name: &[u8]) -> Option<(Self, usize, usize)> {
        Some(match name {
            b"keywords" => (Self::Keywords, 0, 0),
            b"modseq" => (Self::Modseq, 8, 16),
            b"dbox-hdr" | b"mdbox-hdr" => (Self::DboxHeader, 0, 24),
            b"hdr-pop3-uidl" => (Self::Pop3Uidl, 0, 4),
            b"box-name" => (Self::BoxName, 0, 4096),
            b"mdbox" => (Self::Mdbox, 8, 0),
            b"guid" => (Self::Guid, 16, 0),
            b"vsize" => (Self::VirtualSize, 4, 0),
            b"cache" => (Self::Cache, 4, 0),
            b"map" => (Self::Map, 12, 8),
            b"ref" => (Self::References, 2, 0),
            b"list" => (Self::Names, 28, 16 << 20),
            b"msgs" => (Self::Counts, 16, 0),
            b"index sync" => (Self::Counted, 8, 0),
            b"hmodseq" => (Self::HighestModseq, 8, 0),
            _ => return None,
        })
    }
}

pub(super) struct Extension {
    pub(super) name: Box<[u8]>,
    pub(super) known: Option<KnownExtension>,
    pub(super) reset_id: u32,
    /// Bytes per record on disk.
    pub(super) record_size: usize,
    pub(super) header: Vec<u8>,
    header_max: usize,
    pub(super) records: Column,
}

impl Extension {
    /// Overwrites part of the header, growing it up to `header_max`.
    pub(super) fn write_header(&mut self, at: usize, data: &[u8]) {
        let end = at.saturating_add(data.len()).min(self.header_max);
        let Some(length) = end.checked_sub(at) else { return };
        if self.header.len() < end {
            self.header.resize(end, 0);
        }
        self.header[at..end].copy_from_slice(&data[..length]);
    }
}

/// One extension's bytes for every row.
#[derive(Default)]
pub(super) struct Column {
    width: usize,
    bytes: Vec<u8>,
}

impl Column {
    fn new(width: usize, rows: usize) -> Self {
        Self { width, bytes: vec![0; width.saturating_mul(rows)] }
    }

    pub(super) fn row(&self, row: usize) -> &[u8] {
        let start = row.saturating_mul(self.width);
        self.bytes.get(start..start.saturating_add(self.width)).unwrap_or_default()
    }

    pub(super) fn row_mut(&mut self, row: usize) -> &mut [u8] {
        let start = row.saturating_mul(self.width);
        self.bytes.get_mut(start..start.saturating_add(self.width)).unwrap_or_default()
    }

    /// Overwrites a row, padding `data` with zeros.
    pub(super) fn write(&mut self, row: usize, data: &[u8]) {
        let bytes = self.row_mut(row);
        let length = bytes.len().min(data.len());
        bytes[..length].copy_from_slice(&data[..length]);
        bytes[length..].fill(0);
    }

    fn push(&mut self) {
        self.bytes.resize(self.bytes.len() + self.width, 0);
    }

    /// Widens every row. The width is rounded up to a power of two to make this rare.
    fn widen(&mut self, width: usize, rows: usize) {
        if width <= self.width {
            return;
        }
        let mut wider = Self::new(width.next_power_of_two(), rows);
        for row in 0..rows {
            wider.write(row, self.row(row));
        }
        *self = wider;
    }
}

pub(crate) struct Index {
    pub(super) base: [u8; BASE_BYTES],
    pub(super) extensions: Vec<Extension>,
    /// Keyword names by number. A number is never reassigned.
    pub(crate) keywords: Vec<Box<str>>,
    uids: Vec<u32>,
    flags: Vec<u8>,
    expunged: Vec<bool>,
    pub(super) highest_modseq: u64,
}

impl Index {
    pub(super) fn empty(id: u32) -> Self {
        let mut index = Self {
            base: [0; BASE_BYTES],
            extensions: Vec::new(),
            keywords: Vec::new(),
            uids: Vec::new(),
            flags: Vec::new(),
            expunged: Vec::new(),
            highest_modseq: 1,
        };
        index.set(INDEX_ID, id);
        index.set(NEXT_UID, 1);
        index.set(FIRST_RECENT, 1);
        index
    }

    pub(super) fn get(&self, field: usize) -> u32 {
        u32_at(&self.base, field).unwrap_or(0)
    }

    pub(super) fn set(&mut self, field: usize, value: u32) {
        self.base[field..field + 4].copy_from_slice(&value.to_le_bytes());
    }

    /// 0 if the mailbox was never synchronised.
    pub(crate) fn uid_validity(&self) -> u32 {
        self.get(UID_VALIDITY)
    }

    pub(crate) fn uid_next(&self) -> u32 {
        self.get(NEXT_UID).max(1)
    }

    /// The first UID that no client has seen.
    pub(crate) fn first_recent(&self) -> u32 {
        self.get(FIRST_RECENT).max(1)
    }

    pub(crate) fn highest_modseq(&self) -> u64 {
        self.highest_modseq.max(1)
    }

    /// Returns the index id and sequence number of the cache file that the cache offsets refer to.
    pub(crate) fn cache_identity(&self) -> Option<(u32, u32)> {
        self.extension(KnownExtension::Cache).map(|extension| (self.get(INDEX_ID), extension.reset_id))
    }

    /// The header of an extension; empty if there is none.
    pub(crate) fn header(&self, known: KnownExtension) -> &[u8] {
        self.extension(known).map_or(&[], |extension| &extension.header)
    }

    pub(super) fn extension(&self, known: KnownExtension) -> Option<&Extension> {
        self.extensions.iter().find(|extension| extension.known == Some(known))
    }

    pub(super) fn extension_mut(&mut self, known: KnownExtension) -> Option<&mut Extension> {
        self.extensions.iter_mut().find(|extension| extension.known == Some(known))
    }

    /// Returns the number of the named extension, adding it if needed. Returns `None` if there are too many.
    pub(super) fn extension_named(&mut self, name: &[u8]) -> Option<usize> {
        if let Some(number) = self.extensions.iter().position(|extension| &*extension.name == name) {
            return Some(number);
        }
        if self.extensions.len() >= EXTENSIONS_MAX {
            return None;
        }

        let known = KnownExtension::of(name);
        let (width, header_max) = known.map_or((0, 0), |(_, width, header_max)| (width, header_max));
        self.extensions.push(Extension {
            name: name.into(),
            known: known.map(|(known, ..)| known),
            reset_id: 0,
            record_size: 0,
            header: Vec::new(),
            header_max,
            records: Column::new(width, self.uids.len()),
        });
        Some(self.extensions.len() - 1)
    }

    /// Adds a message. Its UID must be above all others.
    pub(super) fn append(&mut self, uid: u32, flags: u8) -> bool {
        if uid == 0 || self.uids.last().is_some_and(|last| *last >= uid) {
            return false;
        }
        self.uids.push(uid);
        self.flags.push(flags & !FORMERLY_RECENT);
        self.expunged.push(false);
        for extension in &mut self.extensions {
            extension.records.push();
        }
        self.set(NEXT_UID, self.get(NEXT_UID).max(uid.saturating_add(1)));
        true
    }

    pub(super) fn row_of(&self, uid: u32) -> Option<usize> {
        self.uids.binary_search(&uid).ok().filter(|row| !self.expunged[*row])
    }

    /// Returns the rows for a UID range, including expunged rows.
    pub(super) fn rows_of(&self, uids: &RangeInclusive<u32>) -> Range<usize> {
        let start = self.uids.partition_point(|uid| uid < uids.start());
        let end = self.uids.partition_point(|uid| uid <= uids.end());
        start..end.max(start)
    }

    pub(super) fn expunge(&mut self, row: usize) {
        self.expunged[row] = true;
    }

    pub(super) fn change_flags(&mut self, row: usize, add: u8, remove: u8) {
        self.flags[row] = (self.flags[row] & !remove | add) & !FORMERLY_RECENT;
    }

    /// Returns a keyword's number, assigning one if needed. Returns `None` if there are too many.
    pub(super) fn keyword(&mut self, name: &str) -> Option<usize> {
        let known = self.keywords.iter().position(|known| known.eq_ignore_ascii_case(name));
        if known.is_none() && self.keywords.len() < KEYWORDS_MAX {
            self.keywords.push(name.into());
            self.widen_keywords(self.keywords.len().div_ceil(8));
            return Some(self.keywords.len() - 1);
        }
        known
    }

    pub(super) fn widen_keywords(&mut self, width: usize) {
        let rows = self.uids.len();
        if let Some(extension) = self.extension_mut(KnownExtension::Keywords) {
            extension.records.widen(width.min(KEYWORDS_MAX / 8), rows);
        }
    }

    /// Iterates over unexpunged messages in UID order.
    pub(crate) fn messages(&self) -> impl Iterator<Item = IndexRow<'_>> {
        (0..self.uids.len()).filter(|row| !self.expunged[*row]).map(|row| IndexRow { index: self, row })
    }

    pub(crate) fn message(&self, uid: u32) -> Option<IndexRow<'_>> {
        self.row_of(uid).map(|row| IndexRow { index: self, row })
    }
}

/// A message's row in an index.
#[derive(Clone, Copy)]
pub(crate) struct IndexRow<'a> {
    index: &'a Index,
    row: usize,
}

impl<'a> IndexRow<'a> {
    pub(crate) fn uid(self) -> u32 {
        self.index.uids[self.row]
    }

    pub(crate) fn flags(self) -> u8 {
        self.index.flags[self.row]
    }

    /// Numbers of its keywords in [`Index::keywords`].
    pub(crate) fn keywords(self) -> impl Iterator<Item = usize> + use<'a> {
        let bitmap = self.field(KnownExtension::Keywords);
        let is_set = |number: &usize| bitmap[number / 8] >> (number % 8) & 1 == 1;
        (0..bitmap.len() * 8).filter(is_set)
    }

    /// Returns `None` if the message has no modseq of its own and uses the mailbox's.
    pub(crate) fn own_modseq(self) -> Option<u64> {
        u64_at(self.field(KnownExtension::Modseq), 0).filter(|own| *own != 0)
    }

    pub(crate) fn modseq(self) -> u64 {
        self.own_modseq().unwrap_or_else(|| self.index.highest_modseq())
    }

    /// Returns the message's data for an extension, or an empty slice if the extension is absent.
    pub(crate) fn field(self, known: KnownExtension) -> &'a [u8] {
        self.index.extension(known).map_or(&[], |extension| extension.records.row(self.row))
    }

    /// The index stores the size plus one, so that 0 means unknown.
    pub(crate) fn wire_size(self) -> Option<u64> {
        u32_at(self.field(KnownExtension::VirtualSize), 0)?.checked_sub(1).map(u64::from)
    }

    /// Returns the 16-byte form of the message's GUID.
    pub(crate) fn guid(self) -> Option<[u8; 16]> {
        array_at(self.field(KnownExtension::Guid), 0).filter(|guid| *guid != [0; 16])
    }
}
