//! The encryption of blocks.
//!
//! A writer wraps one secret for the site's public key, and derives each block's key from it with a random salt.
//! Every block repeats the wrapped secret, so damage to one block costs no other.

use std::collections::HashMap;

use crypt::{CryptError, Encryptor, Header, KeyId, MessageKey, TAG_BYTES};
use parking_lot::Mutex;
use store::transform::Encoding;

use crate::{Error, Result};

const SALT_BYTES: usize = 16;
const UNWRAPPED_MAX: usize = 4096;

pub(crate) struct Cipher {
    encoding: Encoding,
    secret: MessageKey,
    /// `secret` as the header of an encrypted message, if the site has a public key.
    wrapped: Option<Vec<u8>>,
    /// Unwrapping takes milliseconds, and all files of a run have the same secret.
    unwrapped: Mutex<HashMap<Vec<u8>, (MessageKey, KeyId)>>,
}

impl Cipher {
    pub(crate) fn new(encoding: Encoding) -> Result<Self> {
        let secret = MessageKey::random();
        let wrapped = encoding.public_key.as_ref().map(|key| Header::write(&secret, key));
        let wrapped = wrapped.transpose().map_err(Error::encoding)?;
        Ok(Self { encoding, secret, wrapped, unwrapped: Mutex::default() })
    }

    /// The key for new files.
    pub(crate) fn key(&self) -> Option<KeyId> {
        self.encoding.form().key
    }

    pub(crate) fn require_private_key(&self) -> Result<()> {
        match self.key() {
            Some(key) if !self.encoding.can_read_back() => Err(Error::NoKey(key)),
            Some(_) | None => Ok(()),
        }
    }

    /// Encrypts `data`, if the site has a public key.
    pub(crate) fn seal(&self, mut data: Vec<u8>) -> Vec<u8> {
        let Some(wrapped) = &self.wrapped else { return Self::clear(&data) };
        let salt: [u8; SALT_BYTES] = rand::random();
        let mut encryptor = Encryptor::new(self.secret.derive(&salt));
        encryptor.encrypt(&mut data);
        [&(wrapped.len() as u16).to_le_bytes()[..], wrapped, &salt, &data, &encryptor.finish()].concat()
    }

    pub(crate) fn clear(data: &[u8]) -> Vec<u8> {
        [&[0, 0], data].concat()
    }

    /// Returns the data, and the key that it was encrypted for.
    pub(crate) fn open(&self, sealed: &[u8]) -> Result<(Vec<u8>, Option<KeyId>), CryptError> {
        let (length, rest) = sealed.split_first_chunk().ok_or(CryptError::Damaged)?;
        let (wrapped, rest) =
            rest.split_at_checked(u16::from_le_bytes(*length).into()).ok_or(CryptError::Damaged)?;
        if wrapped.is_empty() {
            return Ok((rest.to_vec(), None));
        }

        let (salt, rest) = rest.split_first_chunk::<SALT_BYTES>().ok_or(CryptError::Damaged)?;
        let (ciphertext, tag) = rest.split_last_chunk::<TAG_BYTES>().ok_or(CryptError::Damaged)?;
        let (secret, wrapped_for) = self.unwrap_secret(wrapped)?;
        let key = secret.derive(salt);

        let mut authenticator = key.authenticator();
        authenticator.update(ciphertext);
        if !authenticator.matches(tag) {
            return Err(CryptError::Damaged);
        }

        let mut data = ciphertext.to_vec();
        key.apply(&mut data, 0);
        Ok((data, Some(wrapped_for)))
    }

    fn unwrap_secret(&self, wrapped: &[u8]) -> Result<(MessageKey, KeyId), CryptError> {
        if let Some(known) = self.unwrapped.lock().get(wrapped) {
            return Ok(known.clone());
        }
        let Header { key, wrapped_for, .. } = Header::read(wrapped, &self.encoding.private_keys)?;

        let mut unwrapped = self.unwrapped.lock();
        if unwrapped.len() >= UNWRAPPED_MAX {
            unwrapped.clear();
        }
        unwrapped.insert(wrapped.to_vec(), (key.clone(), wrapped_for));
        Ok((key, wrapped_for))
    }
}
