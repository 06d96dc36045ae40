//! The encoding of catalog files and messages: a checksum, a version byte, then bincode.

use bincode::Options;
use serde::Serialize;
use serde::de::DeserializeOwned;

const VERSION: u8 = 1;
const CHECKSUM_BYTES: usize = 16;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("the catalog data is damaged")]
    Damaged,
    #[error("the catalog data has format {0}: run the version of roost that wrote it, or a later one")]
    Newer(u8),
}

/// Fails only for a path that is not UTF-8.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> std::io::Result<Vec<u8>> {
    let mut bytes = vec![0; CHECKSUM_BYTES];
    bytes.push(VERSION);
    bincode::options().serialize_into(&mut bytes, value).map_err(std::io::Error::other)?;

    let checksum = blake3::hash(&bytes[CHECKSUM_BYTES..]);
    bytes[..CHECKSUM_BYTES].copy_from_slice(&checksum.as_bytes()[..CHECKSUM_BYTES]);
    Ok(bytes)
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let (checksum, rest) = bytes.split_at_checked(CHECKSUM_BYTES).ok_or(DecodeError::Damaged)?;
    if !blake3::hash(rest).as_bytes().starts_with(checksum) {
        return Err(DecodeError::Damaged);
    }

    match rest.split_first() {
        Some((&VERSION, value)) => bincode::options().deserialize(value).map_err(|_| DecodeError::Damaged),
        Some((&version, _)) => Err(DecodeError::Newer(version)),
        None => Err(DecodeError::Damaged),
    }
}
