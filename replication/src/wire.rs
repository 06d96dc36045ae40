//! Wire encoding of operations, version vectors and state comparison messages.
//!
//! Invariants:
//! - Site-local data, such as mod-sequences and file names, is not sent.
//! - Decoding does not panic on any input, and allocates only in proportion to the input.

use bincode::Options;
use model::op::KINDS;
use model::state::ranges::{RangeQuery, RangeReply, WantedRanges};
use model::{Dot, ModSeq, Op, Record, Stamp, VersionVector};

/// Format version of an encoded operation. The protocol version is negotiated separately, before any
/// operation is sent.
const VERSION: u8 = 1;
/// Maximum size of an encoded operation. Journals hold none that is larger.
const RECORD_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, thiserror::Error)]
pub enum WireError {
    #[error("unsupported operation format version {0}: upgrade this site")]
    Newer(u8),
    #[error("unknown operation kind from a later release: upgrade this site")]
    Unknown,
    #[error("cannot decode data from a peer site: {0}")]
    Corrupt(#[from] bincode::Error),
}

fn options() -> impl Options {
    bincode::DefaultOptions::new().with_limit(RECORD_BYTES_MAX)
}

pub fn encode_record(record: &Record) -> Result<Vec<u8>, WireError> {
    let Record { dot, stamp, op, modseq: _, kept: _ } = record;
    let mut bytes = vec![VERSION];
    options().serialize_into(&mut bytes, &(dot, stamp, op))?;
    Ok(bytes)
}

pub fn decode_record(bytes: &[u8]) -> Result<Record, WireError> {
    let (version, rest) = bytes
        .split_first()
        .ok_or_else(|| bincode::ErrorKind::SizeLimit.into())
        .map_err(WireError::Corrupt)?;
    if *version != VERSION {
        return Err(WireError::Newer(*version));
    }
    let read = options().deserialize::<(Dot, Stamp, Op)>(rest);
    let (dot, stamp, op) = read.map_err(|error| {
        let begins = options().allow_trailing_bytes().deserialize::<(Dot, Stamp, u32)>(rest);
        if begins.is_ok_and(|(.., kind)| kind >= KINDS) { WireError::Unknown } else { error.into() }
    })?;
    Ok(Record { dot, stamp, modseq: ModSeq::default(), op, kept: None })
}

pub fn encode_version(version: &VersionVector) -> Result<Vec<u8>, WireError> {
    Ok(options().serialize(version)?)
}

pub fn decode_version(bytes: &[u8]) -> Result<VersionVector, WireError> {
    Ok(options().deserialize(bytes)?)
}

pub fn encode_query(query: &RangeQuery) -> Result<Vec<u8>, WireError> {
    Ok(options().serialize(query)?)
}

pub fn decode_query(bytes: &[u8]) -> Result<RangeQuery, WireError> {
    Ok(options().deserialize(bytes)?)
}

pub fn encode_answer(answer: &RangeReply) -> Result<Vec<u8>, WireError> {
    Ok(options().serialize(answer)?)
}

pub fn decode_answer(bytes: &[u8]) -> Result<RangeReply, WireError> {
    Ok(options().deserialize(bytes)?)
}

pub fn encode_wanted(wanted: &WantedRanges) -> Result<Vec<u8>, WireError> {
    Ok(options().serialize(wanted)?)
}

pub fn decode_wanted(bytes: &[u8]) -> Result<WantedRanges, WireError> {
    Ok(options().deserialize(bytes)?)
}

#[cfg(test)]
mod tests {
    use model::{ReplicaId, SiteId};

    use super::*;

    fn record() -> Record {
        let dot = Dot::new(ReplicaId::new(SiteId::new(3).unwrap(), 1), 7).unwrap();
        let op = Op::Subscribe { name: "a".to_owned(), on: true };
        Record { dot, stamp: Stamp::from_u64(99), modseq: ModSeq(5), op, kept: None }
    }

    #[test]
    fn site_local_fields_are_not_sent() {
        let arrived = decode_record(&encode_record(&record()).unwrap()).unwrap();
        assert_eq!(arrived, Record { modseq: ModSeq(0), ..record() });
    }

    #[test]
    fn garbage_is_rejected_and_newer_formats_are_reported() {
        let mut bytes = encode_record(&record()).unwrap();
        for length in 0..bytes.len() {
            assert!(decode_record(&bytes[..length]).is_err());
        }
        let mut later = bytes[..bytes.len() - 3].to_vec();
        let kind = options().serialize(&(record().dot, record().stamp)).unwrap().len() + 1;
        later[kind] = u8::try_from(KINDS).unwrap();
        assert!(matches!(decode_record(&later), Err(WireError::Unknown)));
        let last = Record { op: Op::Filled { entries: Vec::new() }, ..record() };
        assert_eq!(u32::from(encode_record(&last).unwrap()[kind]) + 1, KINDS, "it counts them all");
        bytes[0] = 9;
        assert!(matches!(decode_record(&bytes), Err(WireError::Newer(9))));
        assert!(decode_version(&[255; 40]).is_err());
    }
}
