//! Removes the encryption from a stored body. No byte is returned before the whole body is authenticated.

use std::io;
use std::sync::Arc;

use crypt::{CryptError, HEADER_BYTES_MAX, Header, KeyId, PrivateKey, TAG_BYTES};
use nfs_compat::{Error, Result};

use super::decode::{SKIP_BYTES, StoredRange};
use crate::read_only::ReadOnlyFile;

pub(super) fn decrypt(stored: &StoredRange, keys: &[PrivateKey]) -> Result<(StoredRange, KeyId)> {
    let failed = |error: CryptError| {
        // A message without its key is unavailable, like one on an unmounted volume. It must not count as damaged.
        let kind = match error {
            CryptError::NoKey(_) => io::ErrorKind::NotConnected,
            CryptError::Unsupported => io::ErrorKind::Unsupported,
            CryptError::Damaged => io::ErrorKind::InvalidData,
        };
        Error::new("read the message in", stored.file.path(), io::Error::new(kind, error))
    };

    let mut buffer = vec![0; stored.length.clamp(HEADER_BYTES_MAX as u64, SKIP_BYTES as u64) as usize];
    let filled = stored.fill(&mut buffer[..HEADER_BYTES_MAX], 0)?;
    let Header { length: start, key, wrapped_for } = Header::read(&buffer[..filled], keys).map_err(failed)?;
    let length =
        stored.length.checked_sub((start + TAG_BYTES) as u64).ok_or_else(|| failed(CryptError::Damaged))?;
    let ciphertext =
        StoredRange { file: Arc::clone(&stored.file), offset: stored.offset + start as u64, length };

    let mut authenticator = key.authenticator();
    let mut offset = 0;
    while offset < length
        && let count @ 1.. = ciphertext.read_at(&mut buffer, offset)?
    {
        authenticator.update(&buffer[..count]);
        offset += count as u64;
    }

    let filled = stored.fill(&mut buffer[..TAG_BYTES], start as u64 + length)?;
    if !authenticator.matches(&buffer[..filled]) {
        return Err(failed(CryptError::Damaged));
    }

    let plain = ReadOnlyFile::new(stored.file.path(), length, move |buffer, offset| {
        let count = ciphertext.read_at(buffer, offset)?;
        key.apply(&mut buffer[..count], offset);
        Ok(count)
    });
    Ok((StoredRange { file: Arc::new(plain), offset: 0, length }, wrapped_for))
}
