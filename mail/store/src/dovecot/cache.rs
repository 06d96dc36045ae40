//! Save dates from `dovecot.index.cache`: the field `date.save`, which Dovecot prefers to the ctime of a Maildir's or an sdbox's file. And of
//! messages that are gone, size and date as clients know them.
//!
//! Invariants
//! - A cache counts only if it has the id of the index, and the sequence number that the index's offsets are for.
//! - What makes no sense in it has no value, and is no damage to be told: Dovecot drops a cache at any time.
//! - Records are gone through once, from the file's end down, a piece at a time, and none if no field is called so.
//!
//! Layout, little-endian: a header, then lists of fields and records as they were appended. A list names the next, and the last one counts.
//! A record names the message's record before it, then has its own length, and values, each behind the number of its field.

use std::collections::BinaryHeap;
use std::path::Path;

use model::Uid;
use nfs_compat::{Fs, Result, SimFs};

use super::dbox::window::Window;
use super::fields::{padded, u32_at};
use super::former::{FormerMessage, Spoilt};
use super::index::{Index, Known, read_size};

/// The major version, and the octets of a file offset.
const VERSION: [u8; 2] = [1, 8];
const HEADER_BYTES: usize = 32;
/// Where the header says where the first list is.
const FIRST_LIST: usize = 28;
/// The next list, this one's length, and how many fields it has.
const LIST_HEADER_BYTES: usize = 12;
/// Tens of thousands of fields; more is garbage.
const LIST_BYTES_MAX: usize = 1 << 20;
/// Dovecot's `mail_cache_record_max_size`. Of a longer record the beginning is read.
const RECORD_BYTES_MAX: usize = 64 << 10;
/// Records that begin in one such piece of the file are read together.
const PIECE_BYTES: usize = 256 << 10;
/// Name and size of a number. Of one that is longer than 32 bits the lower are read.
type Field = (&'static [u8], u32);
const SAVED: Field = (b"date.save", 4);
const RECEIVED: Field = (b"date.received", 4);
const WIRE_SIZE: Field = (b"size.virtual", 8);
/// As the size of a field: each value has its own before it.
const VARIABLE: u32 = u32::MAX;

/// Gives messages the save dates that the cache in their mailbox's directory has. The others keep theirs.
pub(super) fn take_save_dates(
    fs: &dyn Fs,
    directory: &Path,
    index: &Index,
    messages: &mut [FormerMessage],
) -> Result<()> {
    let uids = messages.iter().map(|message| message.uid).collect::<Vec<_>>();
    for (number, date) in values(fs, directory, index, SAVED, &uids)? {
        messages[number].save_date = Some(date.into());
    }
    Ok(())
}

/// The same for what else is known of messages that are gone.
pub(super) fn describe_gone(fs: &dyn Fs, directory: &Path, index: &Index, all: &mut [Spoilt]) -> Result<()> {
    let mut gone: Vec<_> = all.iter_mut().filter_map(|spoilt| spoilt.indexed.as_mut()).collect();
    let uids = gone.iter().map(|message| message.uid).collect::<Vec<_>>();
    for (number, date) in values(fs, directory, index, RECEIVED, &uids)? {
        gone[number].internal_date = date.into();
    }
    for (number, size) in values(fs, directory, index, WIRE_SIZE, &uids)? {
        gone[number].size = size.max(1).into();
    }
    Ok(())
}

/// Each with the place of its message among the UIDs.
fn values(
    fs: &dyn Fs,
    directory: &Path,
    index: &Index,
    field: Field,
    uids: &[Uid],
) -> Result<Vec<(usize, u32)>> {
    let Some(identity) = index.cache_identity().filter(|_| !uids.is_empty()) else { return Ok(Vec::new()) };
    let file = match fs.open(&directory.join("dovecot.index.cache")) {
        Err(error) if error.is_not_found() => return Ok(Vec::new()),
        file => file?,
    };
    let cache = Cache::open(Window::new(&*file)?, field)?;
    let Some(cache) = cache.filter(|cache| cache.identity == identity) else { return Ok(Vec::new()) };
    let newest = |(number, uid): (usize, &Uid)| {
        Some((u32_at(index.message(uid.get())?.field(Known::Cache), 0)? as usize, number))
    };
    cache.values(uids.iter().enumerate().filter_map(newest).collect())
}

/// Reads `data` as a cache whose index has a message begin at every offset. No data are an index and its cache at once.
pub(crate) fn exercise(data: &[u8]) -> Result<()> {
    let file = SimFs::new(1).create(Path::new("/cache"))?;
    file.write_at(data, 0)?;
    let Some(cache) = Cache::open(Window::new(&*file)?, SAVED)? else { return Ok(()) };
    cache.values((0..data.len()).map(|offset| (offset, offset)).collect()).map(drop)
}

struct Cache<'a> {
    window: Window<'a>,
    /// The id of its index, and its sequence number.
    identity: (u32, u32),
    fields: Fields,
}

impl<'a> Cache<'a> {
    /// `None`: it is no cache, or one without this field.
    fn open(mut window: Window<'a>, field: Field) -> Result<Option<Self>> {
        let header = window.at(0, HEADER_BYTES)?;
        let identity = u32_at(header, 4).zip(u32_at(header, 8)).filter(|_| header.starts_with(&VERSION));
        let (Some(identity), Some(mut at)) = (identity, list_at(header, FIRST_LIST)) else { return Ok(None) };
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

    /// Takes the offset of each message's newest record, with a number for the message. Returns numbers with values.
    fn values(mut self, mut records: BinaryHeap<(usize, usize)>) -> Result<Vec<(usize, u32)>> {
        let mut found = Vec::new();
        // Records do not overlap: so nothing is gone through twice, wherever they point.
        let mut end = usize::try_from(self.window.length).unwrap_or(usize::MAX);
        while let Some((offset, number)) = records.pop() {
            if !(HEADER_BYTES..end).contains(&offset) || !offset.is_multiple_of(4) {
                continue;
            }
            let start = offset - offset % PIECE_BYTES;
            let piece = self.window.at(start as u64, (end - start).min(PIECE_BYTES + RECORD_BYTES_MAX))?;
            let record = piece.get(offset - start..).unwrap_or_default();
            let length = u32_at(record, 4).unwrap_or(0) as usize;
            let Some(values) = record.get(8..length.min(RECORD_BYTES_MAX)).filter(|_| length <= end - offset)
            else {
                continue;
            };
            end = offset;
            match self.fields.wanted_among(values) {
                Some(value) => found.push((number, value)),
                None => records.extend(u32_at(record, 0).map(|before| (before as usize, number))),
            }
        }
        Ok(found)
    }
}

/// Offsets of lists are written as the log's sizes are.
fn list_at(bytes: &[u8], at: usize) -> Option<usize> {
    read_size(bytes.get(at..at + 4)?)
}

struct Fields {
    /// Of their values, by their numbers.
    sizes: Vec<u32>,
    wanted: usize,
}

impl Fields {
    /// A list has columns: when each field was used last (4 octets), its size (4), its type (1), whether it is kept (1), its name.
    fn parse(list: &[u8], (called, size): Field) -> Option<Self> {
        let count = u32_at(list, 8)? as usize;
        let (columns, names) = list.get(LIST_HEADER_BYTES..)?.split_at_checked(count.checked_mul(10)?)?;
        let wanted = names.split(|octet| *octet == 0).take(count).position(|name| name == called)?;
        let sizes: Vec<u32> = (count..2 * count).filter_map(|cell| u32_at(columns, 4 * cell)).collect();
        (sizes.get(wanted) == Some(&size)).then_some(Self { sizes, wanted })
    }

    fn wanted_among(&self, mut values: &[u8]) -> Option<u32> {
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

    /// At 112 a date behind two other values; at 152 a record that leads there; at 168 one that leads to itself.
    const RECORDS: [u32; 18] = [0, 40, 0, 5, 2, 2, 1, 2, 2, 77, 112, 16, 1, 0, 168, 16, 1, 0];

    #[test]
    fn a_date_is_found_behind_other_values_in_an_earlier_record_and_a_circle_has_none() {
        assert_eq!(dates(&cache(&RECORDS), &[168, 0, 152, 4000]), [(2, 77)]);
    }

    #[test]
    fn records_are_found_in_all_pieces_of_a_large_cache_and_across_their_borders() {
        let records: Vec<u32> = (0..40_000).flat_map(|date| [0, 24, 1, 0, 2, date]).collect();
        let newest: Vec<usize> = (0..40_000).map(|number| 112 + 24 * number).collect();
        assert!(dates(&cache(&records), &newest).into_iter().eq((0..).zip(0..40_000)));
    }

    #[test]
    fn a_cache_that_is_cut_or_has_a_wrong_octet_is_read_to_its_end() {
        let whole = cache(&RECORDS);
        for at in 0..whole.len() {
            exercise(&whole[..at]).unwrap();
            for octet in [0, 4, 0x88, 0xff] {
                let mut garbled = whole.clone();
                garbled[at] = octet;
                exercise(&garbled).unwrap();
            }
        }
    }
}
