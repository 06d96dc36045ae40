//! Encryption at rest: messages in the format of Dovecot's mail_crypt plugin, and a node's caches.
//!
//! Each message has a random AES-256-GCM key. Its header holds that key, wrapped for the site's public key.

mod cache_fs;
mod gcm;
mod header;
mod keys;
#[cfg(test)]
mod tests;

pub use cache_fs::EncryptedFs;
pub use gcm::{Authenticator, Encryptor, MessageKey, TAG_BYTES};
pub use header::{HEADER_BYTES_MAX, Header, MAGIC};
pub use keys::{KeyError, KeyId, PrivateKey, PublicKey};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CryptError {
    #[error("it is encrypted for the key {}: add that key to mail.encryption.private_keys", hex::encode(.0))]
    NoKey(KeyId),
    #[error("it is encrypted, but not with version 2 of mail_crypt and aes-256-gcm-sha256")]
    Unsupported,
    #[error("the encrypted data is damaged")]
    Damaged,
}
