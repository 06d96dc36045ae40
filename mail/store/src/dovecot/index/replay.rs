//! Replays a transaction log on top of an index state.
//!
//! Invariants:
//! - The next UID and modseqs never decrease.
//! - An invalid record is skipped and counted, and replay continues.
//!
//! The tail is the log position up to which changes have been applied to the mail storage. Requested expunges
//! and flag changes from the tail onwards are returned as pending. A requested expunge does not change the
//! index.

use std::ops::RangeInclusive;

use super::log::{Change, Log, Record, ranges};
use super::state::{Index, KnownExtension, LOG_TAIL, NEXT_UID};
use crate::dovecot::fields::{padded, u16_at, u32_at, u64_at};

/// A log position: the log file's sequence number and an offset.
pub(super) type Position = (u32, usize);

/// A logged change that has not yet been applied to the mail storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PendingChange {
    Expunge(RangeInclusive<u32>),
    Flags { uids: RangeInclusive<u32>, add: u8, remove: u8 },
    Keyword { uids: RangeInclusive<u32>, name: Box<str>, is_added: bool },
    NoKeywords(RangeInclusive<u32>),
}

pub(super) struct Replay {
    pub(super) index: Index,
    modseq: u64,
    /// The number and record size of the extension being updated. `None` if there is none or its reset id is
    /// stale.
    current: Option<(usize, usize)>,
    /// The number of the last introduced extension, regardless of its reset id.
    introduced: Option<usize>,
    requests: Vec<(Position, PendingChange)>,
    tail: Position,
    pub(super) broken: u64,
}

impl Replay {
    /// `tail` is the tail position at the time `index` was written.
    pub(super) fn new(index: Index, tail: Position) -> Self {
        let current = None;
        let introduced = None;
        Self { index, modseq: 1, current, introduced, requests: Vec::new(), tail, broken: 0 }
    }

    /// Applies the records from offset `from`. Earlier records are read only to track the modseq and pending
    /// changes.
    pub(super) fn run(&mut self, log: &Log<'_>, from: usize) {
        self.modseq = self.modseq.max(log.modseq);
        for record in log.records() {
            self.modseq = record.modseq_after(self.modseq);
            let position = (log.sequence, record.at);
            if position >= self.tail && !record.is_external {
                self.record_pending(position, &record);
            }
            if record.at >= from && self.apply(log.sequence, &record).is_none() {
                self.broken += 1;
            }
        }
    }

    /// Returns the final state and the pending changes in log order.
    pub(super) fn finish(mut self) -> (Index, Vec<PendingChange>) {
        self.index.highest_modseq = self.index.highest_modseq.max(self.modseq);
        let tail = self.tail;
        let pending = self.requests.into_iter().filter(|(position, _)| *position >= tail);
        (self.index, pending.map(|(_, request)| request).collect())
    }

    fn record_pending(&mut self, position: Position, record: &Record<'_>) {
        let mut note = |request| self.requests.push((position, request));
        match record.change {
            Some(Change::Expunge | Change::ExpungeWithGuid) => {
                for uids in record.expunged() {
                    note(PendingChange::Expunge(uids));
                }
            }
            Some(Change::Flags) => {
                for update in record.flag_updates().filter(|update| !update.is_internal()) {
                    note(PendingChange::Flags { uids: update.uids, add: update.add, remove: update.remove });
                }
            }
            Some(Change::Keyword) => {
                if let Some((name, is_added, uids)) = record.keyword() {
                    for uids in uids {
                        note(PendingChange::Keyword { uids, name: name.into(), is_added });
                    }
                }
            }
            Some(Change::KeywordReset) => {
                for uids in ranges(record.payload) {
                    note(PendingChange::NoKeywords(uids));
                }
            }
            None
            | Some(
                Change::Append
                | Change::Header
                | Change::ExtensionIntro
                | Change::ExtensionReset
                | Change::ExtensionHeader
                | Change::ExtensionHeader32
                | Change::ExtensionRecords
                | Change::Increase
                | Change::Modseq
                | Change::Deleted
                | Change::Undeleted
                | Change::Boundary
                | Change::Attributes,
            ) => {}
        }
    }

    /// Returns `None` if the record is wholly or partly invalid.
    fn apply(&mut self, sequence: u32, record: &Record<'_>) -> Option<()> {
        match record.change? {
            Change::Expunge | Change::ExpungeWithGuid => {
                if record.is_external {
                    for uids in record.expunged() {
                        for row in self.index.rows_of(&uids) {
                            self.index.expunge(row);
                        }
                    }
                }
                Some(())
            }
            Change::Append => self.append(record.payload),
            Change::Flags => {
                for update in record.flag_updates() {
                    for row in self.index.rows_of(&update.uids) {
                        self.index.change_flags(row, update.add, update.remove);
                        if !update.is_internal() {
                            self.raise_modseq(row, self.modseq);
                        }
                    }
                }
                Some(())
            }
            Change::Header => self.header(sequence, record.payload),
            Change::ExtensionIntro => self.introduce(record.payload),
            Change::ExtensionReset => self.reset(record.payload),
            Change::ExtensionHeader => self.extension_header(record.payload, 2),
            Change::ExtensionHeader32 => self.extension_header(record.payload, 4),
            Change::ExtensionRecords => self.extension_records(record.payload),
            Change::Increase => self.increase(record.payload),
            Change::Keyword => {
                let (name, is_added, uids) = record.keyword()?;
                self.keyword(name, is_added, uids)
            }
            Change::KeywordReset => {
                for uids in ranges(record.payload) {
                    for row in self.index.rows_of(&uids) {
                        if let Some(extension) = self.index.extension_mut(KnownExtension::Keywords) {
                            extension.records.row_mut(row).fill(0);
                        }
                        self.raise_modseq(row, self.modseq);
                    }
                }
                Some(())
            }
            Change::Modseq => {
                for (uid, modseq) in record.modseqs() {
                    if let Some(row) = self.index.row_of(uid) {
                        self.raise_modseq(row, modseq);
                    }
                }
                Some(())
            }
            // Dovecot reopens a mailbox five minutes after an unfinished deletion, so the deletion mark is
            // ignored.
            Change::Deleted | Change::Undeleted | Change::Boundary | Change::Attributes => Some(()),
        }
    }

    fn append(&mut self, payload: &[u8]) -> Option<()> {
        let mut all = Some(());
        for entry in payload.chunks_exact(8) {
            let uid = u32_at(entry, 0)?;
            let flags = entry[4];
            if uid < self.index.uid_next() || !self.index.append(uid, flags) {
                all = None;
            } else if let Some(row) = self.index.row_of(uid) {
                self.raise_modseq(row, self.modseq);
            }
        }
        all
    }

    /// Raises a message's modseq to `modseq`. Does nothing if the mailbox does not track modseqs.
    fn raise_modseq(&mut self, row: usize, modseq: u64) {
        if let Some(extension) = self.index.extension_mut(KnownExtension::Modseq) {
            let own = u64_at(extension.records.row(row), 0).unwrap_or(0);
            extension.records.write(row, &own.max(modseq).to_le_bytes());
        }
    }

    fn header(&mut self, sequence: u32, payload: &[u8]) -> Option<()> {
        for (at, data) in patches(payload, 2) {
            let uid_next = self.index.get(NEXT_UID);
            for (offset, byte) in data.iter().enumerate() {
                let at = at.saturating_add(offset);
                if !(LOG_TAIL..LOG_TAIL + 4).contains(&at)
                    && let Some(there) = self.index.base.get_mut(at)
                {
                    *there = *byte;
                }
            }

            self.index.set(NEXT_UID, self.index.get(NEXT_UID).max(uid_next));
            let tail = LOG_TAIL.checked_sub(at).and_then(|offset| u32_at(data, offset));
            if let Some(tail) = tail {
                self.tail = (sequence, tail as usize);
            }
        }
        Some(())
    }

    fn introduce(&mut self, payload: &[u8]) -> Option<()> {
        const BY_NAME: u32 = u32::MAX;
        const KEEPS_SIZE: u16 = 1;

        self.current = None;
        self.introduced = None;
        let mut rest = payload;
        while !rest.is_empty() {
            let id = u32_at(rest, 0)?;
            let reset_id = u32_at(rest, 4)?;
            let header_size = u32_at(rest, 8)?;
            let record_size = usize::from(u16_at(rest, 12)?);
            let flags = u16_at(rest, 16)?;
            let end = 20 + usize::from(u16_at(rest, 18)?);
            let name = rest.get(20..end)?;
            rest = rest.get(padded(end, 4)..).unwrap_or_default();

            let number = if id == BY_NAME && !name.is_empty() {
                let is_new = self.index.extensions.iter().all(|extension| *extension.name != *name);
                let number = self.index.extension_named(name)?;
                if is_new {
                    self.index.extensions[number].reset_id = reset_id;
                }
                number
            } else {
                id as usize
            };

            let extension = self.index.extensions.get_mut(number)?;
            if record_size > extension.record_size || flags & KEEPS_SIZE == 0 {
                extension.record_size = record_size;
            }
            if flags & KEEPS_SIZE == 0 {
                extension.header.truncate(header_size as usize);
            }

            self.introduced = Some(number);
            self.current = (extension.reset_id == reset_id).then_some((number, record_size));
        }
        Some(())
    }

    fn reset(&mut self, payload: &[u8]) -> Option<()> {
        let number = self.introduced?;
        let reset_id = u32_at(payload, 0)?;
        let keeps_data = payload.get(4).is_some_and(|keeps| *keeps != 0);
        let rows = self.index.rows_of(&(0..=u32::MAX));

        let extension = self.index.extensions.get_mut(number)?;
        extension.reset_id = reset_id;
        if !keeps_data {
            extension.header.clear();
            for row in rows {
                extension.records.row_mut(row).fill(0);
            }
        }
        self.current = Some((number, extension.record_size));
        Some(())
    }

    fn extension_header(&mut self, payload: &[u8], field: usize) -> Option<()> {
        let Some((number, _)) = self.current else { return Some(()) };
        let highest = |index: &Index| u64_at(index.header(KnownExtension::Modseq), 0).unwrap_or(0);
        let before = highest(&self.index);

        let extension = self.index.extensions.get_mut(number)?;
        for (at, data) in patches(payload, field) {
            extension.write_header(at, data);
        }

        let is_modseq = extension.known == Some(KnownExtension::Modseq);
        let after = highest(&self.index);
        self.index.highest_modseq = self.index.highest_modseq.max(after);
        if is_modseq && before == 0 && after != 0 {
            // Modseq tracking starts here, so existing messages get the current modseq.
            for row in self.index.rows_of(&(0..=u32::MAX)) {
                let has_none = |extension: &super::state::Extension| {
                    extension.records.row(row).iter().all(|byte| *byte == 0)
                };
                if self.index.extension(KnownExtension::Modseq).is_some_and(has_none) {
                    self.raise_modseq(row, after);
                }
            }
        }
        Some(())
    }

    fn extension_records(&mut self, payload: &[u8]) -> Option<()> {
        let Some((number, size)) = self.current else { return Some(()) };
        if self.index.extensions.get(number)?.known.is_none() {
            return Some(());
        }
        for entry in payload.chunks_exact(padded(4 + size, 4)) {
            if let Some(row) = self.index.row_of(u32_at(entry, 0)?) {
                self.index.extensions[number].records.write(row, &entry[4..4 + size]);
            }
        }
        Some(())
    }

    /// Applies increments to integer fields. Only reference counts are tracked.
    fn increase(&mut self, payload: &[u8]) -> Option<()> {
        let Some((number, _)) = self.current else { return Some(()) };
        if self.index.extensions.get(number)?.known != Some(KnownExtension::References) {
            return Some(());
        }

        let mut all = Some(());
        for entry in payload.chunks_exact(8) {
            let difference = i64::from(u32_at(entry, 4)?.cast_signed());
            let Some(row) = self.index.row_of(u32_at(entry, 0)?) else { continue };
            let records = &mut self.index.extensions[number].records;
            let count = i64::from(u16_at(records.row(row), 0)?).saturating_add(difference);
            match u16::try_from(count) {
                Ok(count) => records.write(row, &count.to_le_bytes()),
                Err(_) => all = None,
            }
        }
        all
    }

    fn keyword(
        &mut self,
        name: &str,
        is_added: bool,
        uids: impl Iterator<Item = RangeInclusive<u32>>,
    ) -> Option<()> {
        // This extension has no intro record. The first keyword creates it, which uses up an extension
        // number.
        self.index.extension_named(b"keywords")?;
        let number = self.index.keyword(name)?;

        for uids in uids {
            for row in self.index.rows_of(&uids) {
                if let Some(extension) = self.index.extension_mut(KnownExtension::Keywords)
                    && let Some(byte) = extension.records.row_mut(row).get_mut(number / 8)
                {
                    let bit = 1 << (number % 8);
                    *byte = if is_added { *byte | bit } else { *byte & !bit };
                }
                self.raise_modseq(row, self.modseq);
            }
        }
        Some(())
    }
}

/// Iterates over byte patches. Each has an offset and a length of `field` bytes (2 or 4), then the data.
fn patches(payload: &[u8], field: usize) -> impl Iterator<Item = (usize, &[u8])> {
    let mut rest = payload;
    std::iter::from_fn(move || {
        let (at, length) = match field {
            2 => (usize::from(u16_at(rest, 0)?), usize::from(u16_at(rest, 2)?)),
            _ => (u32_at(rest, 0)? as usize, u32_at(rest, 4)? as usize),
        };
        let end = length.checked_add(2 * field)?;
        let data = rest.get(2 * field..end)?;
        rest = rest.get(padded(end, 4)..).unwrap_or_default();
        Some((at, data))
    })
}
