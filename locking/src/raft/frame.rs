//! The on-disk format of the Raft log: segments, frames and records.
//!
//! Each fsync makes one frame durable, and the next frame is written only afterwards. So a bad frame followed
//! by a valid one was damaged after it became durable. A bad final frame is treated as a torn write that was
//! never acknowledged. This holds even if the disk persists the parts of an unsynced frame in any order.
//!
//! Invariants:
//! - Frame numbers increase by one across all segments. A frame is valid only in the segment it was written
//!   to.
//! - Any change to the frame or record format must increment the digit in the segment magic. Otherwise an
//!   older build would mistake the new frames for a torn tail.
//!
//! A segment is a header, then frames, then zeros. Integers are little-endian.
//!
//! ```text
//! header   magic "ROOSTLG1", segment u64, first frame number u64, store u64, crc32 of these
//! frame    magic "RFR1", body length u32, number u64, crc32 of (segment, length, number, body), body
//! record   kind u8, index u64, payload length u32, payload
//! ```

use std::ops::Range;

pub const HEADER_BYTES: usize = 36;
pub const FRAME_HEADER_BYTES: usize = 20;
const SEGMENT_MAGIC: &[u8; 8] = b"ROOSTLG1";
const FRAME_MAGIC: &[u8; 4] = b"RFR1";
const RECORD_HEADER_BYTES: usize = 13;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub segment: u64,
    pub first_frame: u64,
    /// The random store id, which is the same in all segments of a store (L-RS2).
    pub store: u64,
}

impl Header {
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..8].copy_from_slice(SEGMENT_MAGIC);
        bytes[8..16].copy_from_slice(&self.segment.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.first_frame.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.store.to_le_bytes());
        let crc = crc32fast::hash(&bytes[..32]);
        bytes[32..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Returns `None` if the bytes do not start with a valid header.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let whole =
            bytes.starts_with(SEGMENT_MAGIC) && u32_at(bytes, 32)? == crc32fast::hash(bytes.get(..32)?);
        whole.then_some(())?;
        Some(Self { segment: u64_at(bytes, 8)?, first_frame: u64_at(bytes, 16)?, store: u64_at(bytes, 24)? })
    }
}

/// Whether a newer build wrote this segment.
pub fn is_newer(bytes: &[u8]) -> bool {
    let [name @ .., ours] = SEGMENT_MAGIC;
    let version = bytes.strip_prefix(name).and_then(|rest| rest.first());
    version.is_some_and(|version| version.is_ascii_digit() && version > ours)
}

/// The result of reading a frame at an offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FrameLookup {
    /// The byte range of the body. The next frame starts at its end.
    Frame(Range<usize>),
    NoFrame,
}

pub fn encode_frame(segment: u64, number: u64, body: &[u8]) -> Option<Vec<u8>> {
    let length = u32::try_from(body.len()).ok()?;
    let mut bytes = Vec::with_capacity(FRAME_HEADER_BYTES + body.len());
    bytes.extend_from_slice(FRAME_MAGIC);
    bytes.extend_from_slice(&length.to_le_bytes());
    bytes.extend_from_slice(&number.to_le_bytes());
    bytes.extend_from_slice(&frame_crc(segment, length, number, body).to_le_bytes());
    bytes.extend_from_slice(body);
    Some(bytes)
}

fn frame_crc(segment: u64, length: u32, number: u64, body: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&segment.to_le_bytes());
    crc.update(&length.to_le_bytes());
    crc.update(&number.to_le_bytes());
    crc.update(body);
    crc.finalize()
}

/// Reads the frame at `offset`, which must have the given segment and frame numbers.
pub fn frame_at(bytes: &[u8], offset: usize, segment: u64, number: u64) -> FrameLookup {
    match valid_frame(bytes, offset, segment) {
        Some((found, body)) if found == number => FrameLookup::Frame(body),
        Some(_) | None => FrameLookup::NoFrame,
    }
}

/// Returns the position of the first valid frame at or after `offset`, regardless of its number.
pub fn any_frame_after(bytes: &[u8], offset: usize, segment: u64) -> Option<usize> {
    let mut at = offset;
    loop {
        at += memchr::memmem::find(bytes.get(at..)?, FRAME_MAGIC)?;
        if valid_frame(bytes, at, segment).is_some() {
            return Some(at);
        }
        at += 1;
    }
}

fn valid_frame(bytes: &[u8], offset: usize, segment: u64) -> Option<(u64, Range<usize>)> {
    let bytes_here = bytes.get(offset..)?;
    if !bytes_here.starts_with(FRAME_MAGIC) {
        return None;
    }
    let length = u32_at(bytes_here, 4)?;
    let number = u64_at(bytes_here, 8)?;
    let start = FRAME_HEADER_BYTES;
    let end = start.checked_add(usize::try_from(length).ok()?)?;
    let body = bytes_here.get(start..end)?;
    (u32_at(bytes_here, 16)? == frame_crc(segment, length, number, body)).then_some(())?;
    Some((number, offset + start..offset + end))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Appends the next entry.
    Append,
    /// Discards all entries from this index on.
    TruncateFrom,
    /// All entries up to this index are in a snapshot; the payload is the last one's id.
    PurgeTo,
    Vote,
    Committed,
}

impl Kind {
    fn byte(self) -> u8 {
        match self {
            Self::Append => 1,
            Self::TruncateFrom => 2,
            Self::PurgeTo => 3,
            Self::Vote => 4,
            Self::Committed => 5,
        }
    }

    fn from_byte(byte: u8) -> Option<Self> {
        [Self::Append, Self::TruncateFrom, Self::PurgeTo, Self::Vote, Self::Committed]
            .into_iter()
            .find(|kind| kind.byte() == byte)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRecord<'a> {
    pub kind: Kind,
    pub index: u64,
    pub payload: &'a [u8],
}

impl LogRecord<'_> {
    /// Appends the record to a frame's body. Returns `None` when the payload is too long for any frame.
    pub fn encode(&self, body: &mut Vec<u8>) -> Option<()> {
        let length = u32::try_from(self.payload.len()).ok()?;
        body.push(self.kind.byte());
        body.extend_from_slice(&self.index.to_le_bytes());
        body.extend_from_slice(&length.to_le_bytes());
        body.extend_from_slice(self.payload);
        Some(())
    }
}

/// Parses the records in a frame's body. Returns `None` if the body is malformed.
pub fn records(mut body: &[u8]) -> Option<Vec<LogRecord<'_>>> {
    let mut records = Vec::new();
    while let Some(kind) = body.first() {
        let length = usize::try_from(u32_at(body, 9)?).ok()?;
        let end = RECORD_HEADER_BYTES.checked_add(length)?;
        let payload = body.get(RECORD_HEADER_BYTES..end)?;
        records.push(LogRecord { kind: Kind::from_byte(*kind)?, index: u64_at(body, 1)?, payload });
        body = body.get(end..)?;
    }
    Some(records)
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(at..at.checked_add(4)?)?.try_into().ok()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(at..at.checked_add(8)?)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_round_trips_and_a_corrupted_one_is_rejected() {
        let header = Header { segment: 3, first_frame: 99, store: 0xfeed };
        let bytes = header.encode();
        assert_eq!(Header::decode(&bytes), Some(header));
        for at in 0..bytes.len() {
            let mut changed = bytes;
            changed[at] ^= 0x10;
            assert_eq!(Header::decode(&changed), None, "byte {at}");
            assert_eq!(Header::decode(&bytes[..at]), None, "{at} bytes");
        }
    }

    #[test]
    fn a_frame_must_be_intact_and_match_its_segment_and_number() {
        let mut body = Vec::new();
        LogRecord { kind: Kind::Append, index: 5, payload: b"entry" }.encode(&mut body).expect("short");
        let bytes = encode_frame(2, 7, &body).expect("short");
        let FrameLookup::Frame(place) = frame_at(&bytes, 0, 2, 7) else { panic!("no frame") };
        assert_eq!(
            records(&bytes[place]).expect("records"),
            [LogRecord { kind: Kind::Append, index: 5, payload: b"entry" }]
        );
        assert_eq!(frame_at(&bytes, 0, 2, 8), FrameLookup::NoFrame);
        assert_eq!(frame_at(&bytes, 0, 3, 7), FrameLookup::NoFrame);
        assert_eq!(frame_at(&bytes, usize::MAX, 2, 7), FrameLookup::NoFrame);
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert_eq!(frame_at(&changed, 0, 2, 7), FrameLookup::NoFrame, "byte {at}");
            assert_eq!(frame_at(&bytes[..at], 0, 2, 7), FrameLookup::NoFrame, "{at} bytes");
        }
    }

    #[test]
    fn a_frame_is_found_after_garbage_that_contains_the_magic() {
        let mut bytes = b"xxRFR1RFRFR1".to_vec();
        let begin = bytes.len();
        bytes.extend(encode_frame(1, 4, b"").expect("short"));
        assert_eq!(any_frame_after(&bytes, 0, 1), Some(begin));
        assert_eq!(any_frame_after(&bytes, begin + 1, 1), None);
        assert_eq!(any_frame_after(&bytes, 0, 2), None, "of another segment");
    }

    #[test]
    fn malformed_records_are_rejected() {
        assert_eq!(records(b""), Some(vec![]));
        assert_eq!(records(&[9; 13]), None, "unknown kind, long payload");
        assert_eq!(records(&[1, 0, 0]), None, "cut");
        assert_eq!(
            records(&[1, 0, 0, 0, 0, 0, 0, 0, 0, 255, 255, 255, 255]),
            None,
            "payload beyond the body"
        );
    }
}
