//! AES-256-GCM (NIST SP 800-38D) as a stream.
//!
//! The AEAD crates need a whole message in memory, so this module combines their counter mode and GHASH.
//! A reader checks the tag in one pass, and can then decrypt any range.

use aes::Aes256;
use aes::cipher::{KeyIvInit, StreamCipher, StreamCipherSeek};
use ghash::GHash;
use ghash::universal_hash::UniversalHash;
use subtle::ConstantTimeEq;

pub const TAG_BYTES: usize = 16;
const BLOCK_BYTES: usize = 16;
/// The key (32 bytes), the nonce (12) and the associated data (16).
pub(crate) const MATERIAL_BYTES: usize = 60;

/// The secret values of one message.
#[derive(Clone)]
pub struct MessageKey(pub(crate) [u8; MATERIAL_BYTES]);

impl MessageKey {
    pub fn random() -> Self {
        Self(rand::random())
    }

    /// Returns an independent key for each salt, so that one wrapped secret can protect many messages.
    pub fn derive(&self, salt: &[u8]) -> Self {
        Self(pbkdf2::pbkdf2_hmac_array::<sha2::Sha256, MATERIAL_BYTES>(&self.0, salt, 1))
    }

    /// Decrypts or encrypts the bytes at `offset` of the message. It does not authenticate them.
    pub fn apply(&self, data: &mut [u8], offset: u64) {
        // Counter 1 masks the tag, and the message starts at counter 2.
        self.keystream(&self.0[32..44], data, offset + 2 * BLOCK_BYTES as u64);
    }

    pub(crate) fn keystream(&self, nonce: &[u8], data: &mut [u8], position: u64) {
        let key: [u8; 32] = std::array::from_fn(|at| self.0[at]);
        let mut counter = [0; BLOCK_BYTES];
        counter[..nonce.len()].copy_from_slice(nonce);
        let mut cipher = ctr::Ctr32BE::<Aes256>::new(&key.into(), &counter.into());
        cipher.seek(position);
        cipher.apply_keystream(data);
    }

    pub fn authenticator(&self) -> Authenticator {
        let mut hash_key = [0; BLOCK_BYTES];
        let mut mask = [0; BLOCK_BYTES];
        self.keystream(&[], &mut hash_key, 0);
        self.keystream(&self.0[32..44], &mut mask, BLOCK_BYTES as u64);
        let mut hash = GHash::new(&hash_key.into());
        hash.update_padded(&self.0[44..]);
        Authenticator { hash, mask, partial: Vec::new(), length: 0 }
    }
}

/// Computes the tag of a ciphertext.
pub struct Authenticator {
    hash: GHash,
    mask: [u8; BLOCK_BYTES],
    /// The bytes after the last complete block.
    partial: Vec<u8>,
    length: u64,
}

impl Authenticator {
    pub fn update(&mut self, ciphertext: &[u8]) {
        self.length += ciphertext.len() as u64;
        self.partial.extend_from_slice(ciphertext);
        let complete = self.partial.len() / BLOCK_BYTES * BLOCK_BYTES;
        self.hash.update_padded(self.partial.drain(..complete).as_slice());
    }

    fn tag(mut self) -> [u8; TAG_BYTES] {
        const ASSOCIATED_BITS: u64 = 128;
        self.hash.update_padded(&self.partial);
        self.hash.update_padded([ASSOCIATED_BITS, self.length * 8].map(u64::to_be_bytes).as_flattened());
        let hash = self.hash.finalize();
        std::array::from_fn(|at| hash[at] ^ self.mask[at])
    }

    pub fn matches(self, tag: &[u8]) -> bool {
        self.tag().as_slice().ct_eq(tag).into()
    }
}

/// Encrypts one message from start to end.
pub struct Encryptor {
    key: MessageKey,
    authenticator: Authenticator,
}

impl Encryptor {
    pub fn new(key: MessageKey) -> Self {
        Self { authenticator: key.authenticator(), key }
    }

    pub fn encrypt(&mut self, data: &mut [u8]) {
        self.key.apply(data, self.authenticator.length);
        self.authenticator.update(data);
    }

    pub fn finish(self) -> [u8; TAG_BYTES] {
        self.authenticator.tag()
    }
}
