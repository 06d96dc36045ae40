//! Plain and salted digests, as LDAP directories store them: the digest, then the salt.

use md4::Md4;
use md5::Md5;
use sha1::Sha1;
use sha2::{Digest, Sha256, Sha512};

use super::{Scheme, SchemeError, equal, salt};

pub(super) fn is_digest(scheme: Scheme) -> bool {
    shape(scheme).is_some()
}

/// The digest length in bytes, or `None` unless the scheme is an unsalted digest.
pub(super) fn length(scheme: Scheme) -> Option<usize> {
    let (length, salted) = shape(scheme)?;
    (!salted).then_some(length)
}

pub(super) fn verify(scheme: Scheme, password: &[u8], stored: &[u8]) -> Result<bool, SchemeError> {
    let malformed = SchemeError::Malformed(scheme.name());
    let Some((length, salted)) = shape(scheme) else { return Err(malformed) };
    let Some((digest, salt)) = stored.split_at_checked(length) else { return Err(malformed) };
    if salted == salt.is_empty() {
        return Err(malformed);
    }
    Ok(equal(&compute(scheme, password, salt), digest))
}

pub(super) fn make(scheme: Scheme, password: &[u8]) -> Vec<u8> {
    let salt: [u8; 8] = salt();
    let salt = if shape(scheme).is_some_and(|(_, salted)| salted) { &salt[..] } else { &[] };
    let mut bytes = compute(scheme, password, salt);
    bytes.extend_from_slice(salt);
    bytes
}

/// Length of the digest, and whether salt follows it.
fn shape(scheme: Scheme) -> Option<(usize, bool)> {
    match scheme {
        Scheme::Ssha512 => Some((64, true)),
        Scheme::Ssha256 => Some((32, true)),
        Scheme::Ssha => Some((20, true)),
        Scheme::Smd5 => Some((16, true)),
        Scheme::Sha512 => Some((64, false)),
        Scheme::Sha256 | Scheme::CramMd5 => Some((32, false)),
        Scheme::Sha => Some((20, false)),
        Scheme::LdapMd5 | Scheme::PlainMd5 | Scheme::PlainMd4 => Some((16, false)),
        Scheme::Argon2id
        | Scheme::Argon2i
        | Scheme::Bcrypt
        | Scheme::Sha512Crypt
        | Scheme::Sha256Crypt
        | Scheme::Md5Crypt
        | Scheme::DesCrypt
        | Scheme::Crypt
        | Scheme::Pbkdf2
        | Scheme::ScramSha256
        | Scheme::ScramSha1
        | Scheme::Plain => None,
    }
}

fn compute(scheme: Scheme, password: &[u8], salt: &[u8]) -> Vec<u8> {
    match shape(scheme).map_or(0, |(length, _)| length) {
        _ if scheme == Scheme::CramMd5 => hmac_states(password),
        _ if scheme == Scheme::PlainMd4 => of::<Md4>(password, salt),
        64 => of::<Sha512>(password, salt),
        32 => of::<Sha256>(password, salt),
        20 => of::<Sha1>(password, salt),
        _ => of::<Md5>(password, salt),
    }
}

/// The MD5 states after the outer and the inner key block of HMAC (RFC 2104 §4), as little-endian words.
fn hmac_states(password: &[u8]) -> Vec<u8> {
    const INITIAL: [u32; 4] = [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476];
    let key = if password.len() > 64 { of::<Md5>(password, &[]) } else { password.to_vec() };
    let state = |pad: u8| {
        let mut state = INITIAL;
        let block = std::array::from_fn(|at| key.get(at).copied().unwrap_or(0) ^ pad);
        md5::block_api::compress(&mut state, &[block]);
        state
    };
    [state(0x5c), state(0x36)].into_iter().flatten().flat_map(u32::to_le_bytes).collect()
}

fn of<D: Digest>(password: &[u8], salt: &[u8]) -> Vec<u8> {
    D::new().chain_update(password).chain_update(salt).finalize().to_vec()
}
