//! Reads save dates from `dovecot.index.cache`. For Maildir and sdbox, Dovecot prefers the cached `date.save`
//! field to the file's ctime. The cache also supplies the size and date that clients saw for messages whose
//! files are missing.
//!
//! Invariants:
//! - A cache is used only if its index id and sequence number match those in the index.
//! - Invalid data is ignored and not reported as damage, because Dovecot may drop a cache at any time.
//! - Records are scanned once, in chunks, from the end of the file backwards. None are read if the cache
//!   lacks the field.
//!
//! Layout, little-endian: a header, then field lists and records in append order. Each field list points to
//! the next, and the last is current. A record holds the offset of the message's previous record, its own
//! length, and values, each preceded by its field number.

use std::collections::BinaryHeap;
use std::path::Path;

use model::Uid;
use nfs_compat::{Fs, Result, SimFs};

use super::dbox::window::Window;
use super::fields::{padded, u32_at};
use super::index::{Index, KnownExtension, read_size};
use super::legacy::{DamagedMessage, LegacyMessage};

/// The major version and the size of a file offset in bytes.
const VERSION: [u8; 2] = [1, 8];
const HEADER_BYTES: usize = 32;
/// Position of the header field that points to the first field list.
const FIRST_LIST: usize = 28;
/// A field list's header holds the offset of the next list, its own length and its field count.
const LIST_HEADER_BYTES: usize = 12;
/// Enough for tens of thousands of fields. A larger list is corrupt.
const LIST_BYTES_MAX: usize = 1 << 20;
/// Dovecot's `mail_cache_record_max_size`. Only the start of a longer record is read.
const RECORD_BYTES_MAX: usize = 64 << 10;
/// Records that start in the same chunk of this size are fetched with one read.
const PIECE_BYTES: usize = 256 << 10;
/// Name and size of an integer field. Only the low 32 bits are read.
type Field = (&'static [u8], u32);
const SAVED: Field = (b"date.save", 4);
const RECEIVED: Field = (b"date.received", 4);
const WIRE_SIZE: Field = (b"size.virtual", 8);
/// Field size that means variable length: each value is preceded by its own length.
const VARIABLE: u32 = u32::MAX;

/// Sets the messages' save dates from the cache in `directory`. Messages without a cached date are unchanged.
pub(super) fn apply_save_dates(
    fs: &dyn Fs,
    directory: &Path,
    index: &Index,
    messages: &mut [LegacyMessage],
) -> Result<()> {
    let uids = messages.iter().map(|message| message.uid).collect::<Vec<_>>();
    for (number, date) in values(fs, directory, index, SAVED, &uids)? {
        messages[number].save_date = Some(date.into());
    }
    Ok(())
}

/// Sets the internal date and size of missing messages from the cache in `directory`.
pub(super) fn describe_missing(
    fs: &dyn Fs,
    directory: &Path,
    index: &Index,
    all: &mut [DamagedMessage],
) -> Result<()> {
    let mut gone: Vec<_> = all.iter_mut().filter_map(|damaged| damaged.indexed.as_mut()).collect();
    let uids = gone.iter().map(|message| message.uid).collect::<Vec<_>>();
    for (number, date) in values(fs, directory, index, RECEIVED, &uids)? {
        gone[number].internal_date = date.into();
    }
    for (number, size) in values(fs, directory, index, WIRE_SIZE, &uids)? {
        gone[number].size = size.max(1).into();
    }
    Ok(())
}

/// Returns the cached values of `field`, each with the index of its message in `uids`.
fn values(
    fs: &dyn Fs,
    directory: &Path,
    index: &Index,
    field: Field,
    uids: &[Uid],
) -> Result<Vec<(usize, u32)>> {
    let Some(identity) = index.cache_identity() else { return Ok(Vec::new()) };
    if uids.is_empty() {
        return Ok(Vec::new());
    }

    let file = match fs.open(&directory.join("dovecot.index.cache")) {
        Err(error) if error.is_not_found() => return Ok(Vec::new()),
        file => file?,
    };
    let cache = Cache::open(Window::new(&*file)?, field)?;
    let Some(cache) = cache.filter(|cache| cache.identity == identity) else { return Ok(Vec::new()) };

    let newest = |(number, uid): (usize, &Uid)| {
        Some((u32_at(index.message(uid.get())?.field(KnownExtension::Cache), 0)? as usize, number))
    };
    cache.values(uids.iter().enumerate().filter_map(newest).collect())
}

/// Fuzz entry point: reads `data` as a cache with a record at every offset. The index is simulated because no
/// input can be both a valid index and its cache.
pub(crate) fn exercise(data: &[u8]) -> Result<()> {
    let file = SimFs::new(1).create(Path::new("/cache"))?;
    file.write_at(data, 0)?;
    let Some(cache) = Cache::open(Window::new(&*file)?, SAVED)? else { return Ok(()) };
    cache.values((0..data.len()).map(|offset| (offset, offset)).collect()).map(drop)
}

struct Cache<'a> {
    window: Window<'a>,
    /// The index id and the cache's sequence number.
    identity: (u32, u32),
    fields: Fields,
}

impl<'a> Cache<'a> {
    /// Returns `None` if the file is not a cache or lacks `field`.
    fn open(mut window: Window<'a>, field: Field) -> Result<Option<Self>> {
        let header = window.at(0, HEADER_BYTES)?;
        if !header.starts_with(&VERSION) {
            return Ok(None);
        }
        let Some(identity) = u32_at(header, 4).zip(u32_at(header, 8)) else { return Ok(None) };
        let Some(mut at) = list_at(header, FIRST_LIST) else { return Ok(None) };

        while let Some(next) = list_at(window.at(at as u64, LIST_HEADER_BYTES)?, 0).filter(|next| *next > at)
        {
            at = next;
        }

        let length = u32_at(window.at(at as u64, LIST_HEADER_BYTES)?, 4).unwrap_or(0) as usize;
        let fields = window
            .at(at as u64, length.min(LIST_BYTES_MAX))?
            .get(..length)
            .and_then(|list| Fields::parse(list, field));
        Ok(fields.map(|fields| Self { window, identity, fields }))
    }

    /// Takes pairs of (offset of the newest record, message number). Returns pairs of (message number,
    /// value).
    fn values(mut self, mut records: BinaryHeap<(usize, usize)>) -> Result<Vec<(usize, u32)>> {
        let mut found = Vec::new();
        // Records cannot overlap, so lowering `end` ensures that no byte is scanned twice, even with corrupt
        // offsets.
        let mut end = usize::try_from(self.window.length).unwrap_or(usize::MAX);
        while let Some((offset, number)) = records.pop() {
            if !(HEADER_BYTES..end).contains(&offset) || !offset.is_multiple_of(4) {
                continue;
            }

            let start = offset - offset % PIECE_BYTES;
            let piece = self.window.at(start as u64, (end - start).min(PIECE_BYTES + RECORD_BYTES_MAX))?;
            let record = piece.get(offset - start..).unwrap_or_default();
            let length = u32_at(record, 4).unwrap_or(0) as usize;
            if length > end - offset {
                continue;
            }
            let Some(values) = record.get(8..length.min(RECORD_BYTES_MAX)) else { continue };

            end = offset;
            match self.fields.find_value(values) {
                Some(value) => found.push((number, value)),
                None => records.extend(u32_at(record, 0).map(|before| (before as usize, number))),
            }
        }
        Ok(found)
    }
}

/// Reads a field list offset, which has the same encoding as a record size in the log.
fn list_at(bytes: &[u8], at: usize) -> Option<usize> {
    read_size(bytes.get(at..at + 4)?)
}

struct Fields {
    /// Value sizes, indexed by field number.
    sizes: Vec<u32>,
    wanted: usize,
}

impl Fields {
    /// Parses a field list. It is stored in columns: last use (4 bytes per field), size (4), type (1),
    /// caching decision (1) and name.
    fn parse(list: &[u8], (called, size): Field) -> Option<Self> {
        let count = u32_at(list, 8)? as usize;
        let (columns, names) = list.get(LIST_HEADER_BYTES..)?.split_at_checked(count.checked_mul(10)?)?;
        let wanted = names.split(|octet| *octet == 0).take(count).position(|name| name == called)?;
        let sizes: Vec<u32> = (count..2 * count).filter_map(|cell| u32_at(columns, 4 * cell)).collect();
        (sizes.get(wanted) == Some(&size)).then_some(Self { sizes, wanted })
    }

    fn find_value(&self, mut values: &[u8]) -> Option<u32> {
        loop {
            let field = u32_at(values, 0)? as usize;
            if field == self.wanted {
                return u32_at(values, 4);
            }
            let (before, size) = match *self.sizes.get(field)? {
                VARIABLE => (8, u32_at(values, 4)?),
                size => (4, size),
            };
            values = values.get(padded(size as usize, 4).checked_add(before)?..)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The last list is at 48 and has `hdr.x`, `flags` and `date.save`. Records begin at 112.
    fn cache(records: &[u32]) -> Vec<u8> {
        let numbers = |all: &[u32]| all.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<_>>();
        let header = [0x0001_0801, 7, 1, 0, 0, 0, 0, 0x8880_8080];
        let lists = [0x8c80_8080, 12, 0, 0, 0, 64, 3, 0, 0, 0, VARIABLE, 1, 4];
        let names = b"\0\0\0\0\0\0hdr.x\0flags\0date.save\0";
        [numbers(&header), numbers(&lists), names.to_vec(), numbers(records)].concat()
    }

    fn dates(data: &[u8], newest: &[usize]) -> Vec<(usize, u32)> {
        let file = SimFs::new(1).create(Path::new("/cache")).unwrap();
        file.write_at(data, 0).unwrap();
        let cache = Cache::open(Window::new(&*file).unwrap(), SAVED).unwrap().unwrap();
        let mut dates = cache.values(newest.iter().copied().zip(0..).collect()).unwrap();
        dates.sort_unstable();
        dates
    }

    /// The record at 112 has a date after two other values. The one at 152 points to it. The one at 168
    /// points to itself.
    const RECORDS: [u32; 18] = [0, 40, 0, 5, 2, 2, 1, 2, 2, 77, 112, 16, 1, 0, 168, 16, 1, 0];

    #[test]
    fn finds_a_date_in_an_earlier_record_and_stops_at_a_cycle() {
        assert_eq!(dates(&cache(&RECORDS), &[168, 0, 152, 4000]), [(2, 77)]);
    }

    #[test]
    fn finds_records_across_chunk_boundaries() {
        let records: Vec<u32> = (0..40_000).flat_map(|date| [0, 24, 1, 0, 2, date]).collect();
        let newest: Vec<usize> = (0..40_000).map(|number| 112 + 24 * number).collect();
        assert!(dates(&cache(&records), &newest).into_iter().eq((0..).zip(0..40_000)));
    }

    #[test]
    fn reading_a_truncated_or_corrupt_cache_terminates() {
        let whole = cache(&RECORDS);
        for at in 0..whole.len() {
            exercise(&whole[..at]).unwrap();
            for octet in [0, 4, 0x88, 0xff] {
                let mut corrupt = whole.clone();
                corrupt[at] = octet;
                exercise(&corrupt).unwrap();
            }
        }
    }
}
