//! The on-disk format of one record.
//!
//! ```text
//! length  u32   bytes after the checksum
//! crc     u32   CRC-32 of the length and of everything after the checksum
//! version u8    format version (R-OP3); the top bit is set if the same sync has more records
//! lsn     u64   log sequence number
//! synced  u32   bytes of this segment that were synced when this record was written
//! payload       `model::Record`, bincode
//! ```
//!
//! `synced` distinguishes corruption from a torn write. Any parts of an unsynced batch may reach the disk, in
//! any order. But if a later record says that unreadable bytes had been synced, acknowledged data is lost.
//!
//! Invariants:
//! - Decoding never panics, and its allocations are bounded by the input.
//! - A record that has a valid checksum but cannot be decoded is never treated as torn. A newer version wrote
//!   it, and dropping it would lose data.

use bincode::Options;
use model::Record;

/// Maximum payload size. The issuer must split a larger operation.
pub const RECORD_BYTES_MAX: u32 = 16 << 20;

/// Format version of the payload and the fields before it.
pub const VERSION: u8 = 2;

/// Set in the version byte unless the record is the last of its sync. The records of a sync commit
/// atomically, because one request can span several and a crash must not leave half of it.
const MORE: u8 = 0x80;

/// Length and checksum.
const FRAME_BYTES: usize = 8;
/// Version, LSN and synced length.
const FIELDS_BYTES: usize = 13;

/// A decoded record with its frame fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Framed {
    pub lsn: u64,
    pub synced: u32,
    /// True if the same sync has more records.
    pub more: bool,
    pub record: Record,
    /// The encoded size, including the frame.
    pub length: usize,
}

/// Why no record can be decoded at an offset. Offsets are relative to the start of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// The bytes end before the record does.
    #[error("torn record at {0}")]
    Torn(usize),
    /// The length is implausible or the checksum is wrong.
    #[error("corrupt record at {0}")]
    Corrupt(usize),
    /// The checksum is valid, but this version cannot decode the content.
    #[error("record at {position} of version {version}, which this program cannot read")]
    Foreign { position: usize, version: u8 },
}

/// Why a record cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum EncodeError {
    #[error("record of more than {RECORD_BYTES_MAX} bytes")]
    TooLong,
    #[error("record cannot be encoded: {0}")]
    Encoding(#[source] bincode::Error),
}

pub(crate) fn options() -> impl Options {
    bincode::DefaultOptions::new().with_limit(u64::from(RECORD_BYTES_MAX))
}

/// Appends an encoded record. On error, nothing is appended.
pub fn encode(into: &mut Vec<u8>, lsn: u64, synced: u32, record: &Record) -> Result<(), EncodeError> {
    let payload = options().serialize(record).map_err(|error| {
        if matches!(*error, bincode::ErrorKind::SizeLimit) {
            EncodeError::TooLong
        } else {
            EncodeError::Encoding(error)
        }
    })?;
    let length = u32::try_from(FIELDS_BYTES + payload.len()).map_err(|_| EncodeError::TooLong)?;

    let start = into.len();
    into.extend_from_slice(&length.to_le_bytes());
    into.extend_from_slice(&[0; 4]);
    into.push(VERSION);
    into.extend_from_slice(&lsn.to_le_bytes());
    into.extend_from_slice(&synced.to_le_bytes());
    into.extend_from_slice(&payload);

    let crc = checksum(length, &into[start + FRAME_BYTES..]);
    into[start + 4..start + FRAME_BYTES].copy_from_slice(&crc.to_le_bytes());
    Ok(())
}

/// Marks the record at `start` as followed by another in the same sync, and updates its checksum.
pub fn set_more_flag(bytes: &mut [u8], start: usize) {
    let Some(rest) = bytes.get_mut(start..) else { return };
    let Some((length, _)) = frame(rest) else { return };
    let end = FRAME_BYTES.saturating_add(usize::try_from(length).unwrap_or(usize::MAX));
    if let Some(body) = rest.get_mut(FRAME_BYTES..end) {
        body[0] |= MORE;
        let crc = checksum(length, body);
        rest[4..FRAME_BYTES].copy_from_slice(&crc.to_le_bytes());
    }
}

/// Reads the record at `position`; `None` at the end of the bytes.
pub fn decode(bytes: &[u8], position: usize) -> Result<Option<Framed>, Damage> {
    let rest = bytes.get(position..).unwrap_or_default();
    if rest.is_empty() {
        return Ok(None);
    }

    let (length, crc) = frame(rest).ok_or(Damage::Torn(position))?;
    let body_length = usize::try_from(length).unwrap_or(usize::MAX);
    if !plausible(body_length) {
        return Err(Damage::Corrupt(position));
    }

    let body = rest.get(FRAME_BYTES..FRAME_BYTES + body_length).ok_or(Damage::Torn(position))?;
    if checksum(length, body) != crc {
        return Err(Damage::Corrupt(position));
    }

    let (version, lsn, synced, payload) = fields(body).ok_or(Damage::Corrupt(position))?;
    let more = version & MORE != 0;
    let version = version & !MORE;
    let foreign = Damage::Foreign { position, version };
    if version != VERSION {
        return Err(foreign);
    }

    let record = options().deserialize(payload).map_err(|_| foreign)?;
    Ok(Some(Framed { lsn, synced, more, record, length: FRAME_BYTES + body_length }))
}

/// Finds the first intact record at or after `from`. If `after` is given, the record's LSN must plausibly
/// follow it.
///
/// Cheap tests come first, so few offsets are ever checksummed.
pub fn find(bytes: &[u8], from: usize, after: Option<u64>) -> Option<(usize, Framed)> {
    let likely = |position: &usize| {
        let rest = bytes.get(*position..).unwrap_or_default();
        let length = frame(rest).and_then(|(length, _)| usize::try_from(length).ok());
        let fits = length.is_some_and(|length| plausible(length) && length <= rest.len() - FRAME_BYTES);
        let fields = rest.get(FRAME_BYTES..).and_then(fields);
        // Every record takes more than one byte, so the input length bounds the LSN gap.
        let most = bytes.len() as u64;
        let near = |lsn: u64| after.is_none_or(|after| lsn > after && lsn - after <= most);
        fits && fields.is_some_and(|(version, lsn, _, _)| version & !MORE == VERSION && near(lsn))
    };
    (from..bytes.len())
        .filter(likely)
        .find_map(|position| decode(bytes, position).ok().flatten().map(|framed| (position, framed)))
}

fn plausible(body_length: usize) -> bool {
    (FIELDS_BYTES + 1..=FIELDS_BYTES + RECORD_BYTES_MAX as usize).contains(&body_length)
}

fn frame(rest: &[u8]) -> Option<(u32, u32)> {
    let (length, rest) = rest.split_first_chunk::<4>()?;
    let (crc, _) = rest.split_first_chunk::<4>()?;
    Some((u32::from_le_bytes(*length), u32::from_le_bytes(*crc)))
}

fn fields(body: &[u8]) -> Option<(u8, u64, u32, &[u8])> {
    let (version, rest) = body.split_first()?;
    let (lsn, rest) = rest.split_first_chunk::<8>()?;
    let (synced, payload) = rest.split_first_chunk::<4>()?;
    Some((*version, u64::from_le_bytes(*lsn), u32::from_le_bytes(*synced), payload))
}

fn checksum(length: u32, body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&length.to_le_bytes());
    hasher.update(body);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use model::{Clock, Dot, Op, ReplicaId, SiteId};
    use proptest::prelude::*;

    use super::*;

    fn record(name: String) -> Record {
        let site = SiteId::new(3).unwrap();
        let stamp = Clock::new(site).issue(model::clock::STAMP_EPOCH_UNIX_MS + 5);
        let dot = Dot::new(ReplicaId::new(site, 1), 9).unwrap();
        Record { dot, stamp, modseq: stamp.into(), op: Op::Subscribe { name, on: true }, kept: None }
    }

    fn encoded(lsn: u64, synced: u32, name: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode(&mut bytes, lsn, synced, &record(name.to_owned())).unwrap();
        bytes
    }

    #[test]
    fn a_record_too_long_is_refused_before_anything_is_written() {
        let mut bytes = vec![7];
        let long = record("x".repeat(RECORD_BYTES_MAX as usize));
        assert!(matches!(encode(&mut bytes, 1, 0, &long), Err(EncodeError::TooLong)));
        assert_eq!(bytes, [7]);
    }

    #[test]
    fn a_record_of_a_newer_version_is_not_taken_for_a_torn_one() {
        let mut bytes = encoded(1, 0, "x");
        bytes[FRAME_BYTES] = VERSION + 1;
        let length = u32::try_from(bytes.len() - FRAME_BYTES).unwrap();
        let crc = checksum(length, &bytes[FRAME_BYTES..]);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(decode(&bytes, 0), Err(Damage::Foreign { position: 0, version: VERSION + 1 }));
    }

    #[test]
    fn a_record_says_whether_more_of_its_sync_follows() {
        let mut bytes = encoded(1, 0, "x");
        set_more_flag(&mut bytes, 0);
        assert!(decode(&bytes, 0).unwrap().unwrap().more);
        assert_eq!(find(&bytes, 0, None).map(|(position, framed)| (position, framed.lsn)), Some((0, 1)));
    }

    proptest! {
        #[test]
        fn a_record_round_trips(lsn: u64, synced: u32, name in ".{0,40}") {
            let bytes = encoded(lsn, synced, &name);
            let framed = decode(&bytes, 0).unwrap().unwrap();
            prop_assert_eq!(framed, Framed { lsn, synced, more: false, record: record(name), length: bytes.len() });
            prop_assert_eq!(decode(&bytes, bytes.len()), Ok(None));
        }

        #[test]
        fn a_changed_byte_or_a_missing_one_is_noticed(at: prop::sample::Index, flip in 1_u8.., cut: prop::sample::Index) {
            let whole = encoded(5, 77, "Entwürfe");
            let mut changed = whole.clone();
            changed[at.index(whole.len())] ^= flip;
            prop_assert!(decode(&changed, 0).is_err());
            let cut = cut.index(whole.len());
            prop_assert_eq!(decode(&whole[..cut], 0), if cut == 0 { Ok(None) } else { Err(Damage::Torn(0)) });
        }

        #[test]
        fn any_bytes_can_be_decoded_and_searched(bytes in prop::collection::vec(any::<u8>(), 0..300), at in 0_usize..400) {
            drop(decode(&bytes, at));
            prop_assert_eq!(find(&bytes, at, None), None);
        }

        #[test]
        fn the_next_intact_record_is_found_after_garbage(garbage in prop::collection::vec(any::<u8>(), 0..100)) {
            let mut bytes = garbage.clone();
            bytes.extend(encoded(8, 0, "x"));
            let (position, framed) = find(&bytes, 0, Some(7)).unwrap();
            prop_assert_eq!((position, framed.lsn), (garbage.len(), 8));
            prop_assert_eq!(find(&bytes, 0, Some(8)), None);
        }
    }
}
