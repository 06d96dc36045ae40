//! The header of an encrypted message. Numbers are big-endian, and a field starts with its length (4 bytes).
//!
//! ```text
//! magic, version (1), flags (4), header length (4), cipher and digest as DER object ids, rounds (4),
//! a field with: the number of keys (1),
//!               for each key its type (1), id (32), ephemeral point (field) and wrapped secret (field),
//!               the secret's checksum (field)
//! ```

use sha2::{Digest, Sha256};

use crate::{CryptError, KeyError, KeyId, MessageKey, PrivateKey, PublicKey};

pub const MAGIC: &[u8] = b"CRYPTED\x03\x07";
/// Enough for the header of a 16,384-bit RSA key.
pub const HEADER_BYTES_MAX: usize = 4096;
/// Version 2, with the flag for authenticated encryption.
const VERSION: &[u8] = &[2, 0, 0, 0, 2];
/// AES-256-GCM and SHA-256.
const ALGORITHMS: &[u8] =
    b"\x06\x09\x60\x86\x48\x01\x65\x03\x04\x01\x2e\x06\x09\x60\x86\x48\x01\x65\x03\x04\x02\x01";
/// Dovecot writes 2048 rounds of PBKDF2 and reads any number. Rounds slow down the guessing of a password. These secrets are
/// random, so more rounds would only cost time.
const ROUNDS: u32 = 1;
/// Dovecot uses this number for the checksum, whatever the header says.
const CHECKSUM_ROUNDS: u32 = 2048;
const ROUNDS_MAX: u32 = 1 << 16;

/// A header that one of the private keys has opened.
pub struct Header {
    pub length: usize,
    pub key: MessageKey,
    pub wrapped_for: KeyId,
}

impl Header {
    pub fn write(key: &MessageKey, recipient: &PublicKey) -> Result<Vec<u8>, KeyError> {
        let field = |bytes: &[u8]| [&(bytes.len() as u32).to_be_bytes(), bytes].concat();
        let (point, wrapped) = recipient.wrap(&key.0, ROUNDS)?;
        let checksum = (1..=CHECKSUM_ROUNDS).fold(Sha256::digest(key.0), |hash, round| {
            Sha256::new().chain_update(hash).chain_update(round.to_be_bytes()).finalize()
        });

        let key_type: u8 = if point.is_empty() { 1 } else { 2 };
        let keys = [&[1, key_type][..], &recipient.id(), &field(&point), &field(&wrapped), &field(&checksum)]
            .concat();

        let rest = [ALGORITHMS, &ROUNDS.to_be_bytes(), &field(&keys)].concat();
        let length = (MAGIC.len() + VERSION.len() + 4 + rest.len()) as u32;
        Ok([MAGIC, VERSION, &length.to_be_bytes(), &rest].concat())
    }

    /// Reads the header at the start of `bytes`. The checksum is skipped, because the message's tag proves the key.
    pub fn read(bytes: &[u8], keys: &[PrivateKey]) -> Result<Self, CryptError> {
        let mut input = HeaderInput(bytes);
        input.expect(MAGIC)?;
        input.expect(VERSION)?;
        let length = input.number()? as usize;
        input.expect(ALGORITHMS)?;
        let rounds =
            Some(input.number()?).filter(|rounds| *rounds <= ROUNDS_MAX).ok_or(CryptError::Damaged)?;

        let mut input = HeaderInput(input.field()?);
        let mut error = CryptError::Damaged;
        for _ in 0..input.take(1)?[0] {
            let id = KeyId::try_from(&input.take(33)?[1..]).map_err(|_| CryptError::Damaged)?;
            let point = input.field()?;
            let wrapped = input.field()?;

            if let Some(private) = keys.iter().find(|key| key.public().has_id(id)) {
                let material =
                    private.unwrap_secret(point, wrapped, rounds).and_then(|secret| secret.try_into().ok());
                return Ok(Self {
                    length,
                    key: MessageKey(material.ok_or(CryptError::Damaged)?),
                    wrapped_for: private.public().id(),
                });
            }
            error = CryptError::NoKey(id);
        }

        Err(error)
    }
}

struct HeaderInput<'a>(&'a [u8]);

impl<'a> HeaderInput<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], CryptError> {
        self.0.split_off(..count).ok_or(CryptError::Damaged)
    }

    fn expect(&mut self, bytes: &[u8]) -> Result<(), CryptError> {
        if self.take(bytes.len())? == bytes { Ok(()) } else { Err(CryptError::Unsupported) }
    }

    fn number(&mut self) -> Result<u32, CryptError> {
        Ok(self.take(4)?.iter().fold(0, |sum, byte| sum << 8 | u32::from(*byte)))
    }

    fn field(&mut self) -> Result<&'a [u8], CryptError> {
        let length = self.number()?;
        self.take(length as usize)
    }
}
