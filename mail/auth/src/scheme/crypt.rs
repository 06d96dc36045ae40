//! The hashes of crypt(3), recognised by their prefix: bcrypt, SHA-crypt, yescrypt, MD5-crypt and DES.

use sha_crypt::{CustomizedPasswordHasher as _, Params, PasswordVerifier as _, ShaCrypt};

use super::{Scheme, SchemeError, equal, salt};

/// The digits of crypt(3)'s base 64.
const DIGITS: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// Debian's `passwd` uses 16 MiB.
const YESCRYPT_BYTES_MAX: u64 = 1 << 30;
const SHA_ROUNDS_DEFAULT: u32 = 5000;
const SHA_SALT_BYTES_MAX: usize = 16;
/// About ten seconds of work; each step doubles it.
const BCRYPT_COST_MAX: u32 = 16;
/// About 70 ms.
const BCRYPT_COST: u32 = 10;
/// A few seconds of work.
const SHA_ROUNDS_MAX: u32 = 2_000_000;
const SHA_ROUNDS: u32 = 100_000;

pub(super) fn is_crypt(scheme: Scheme) -> bool {
    use Scheme::{Bcrypt, Crypt, DesCrypt, Md5Crypt, Sha256Crypt, Sha512Crypt};
    matches!(scheme, Bcrypt | Sha512Crypt | Sha256Crypt | Md5Crypt | DesCrypt | Crypt)
}

/// Detects the scheme of a hash from its prefix or, for DES, its length.
pub(super) fn recognise(text: &str) -> Option<Scheme> {
    if is_digits(text, 13) {
        return Some(Scheme::DesCrypt);
    }
    [
        ("$1$", Scheme::Md5Crypt),
        ("$2a$", Scheme::Bcrypt),
        ("$2b$", Scheme::Bcrypt),
        ("$2y$", Scheme::Bcrypt),
        ("$5$", Scheme::Sha256Crypt),
        ("$6$", Scheme::Sha512Crypt),
        ("$y$", Scheme::Crypt),
        ("$argon2id$", Scheme::Argon2id),
        ("$argon2i$", Scheme::Argon2i),
    ]
    .into_iter()
    .find_map(|(prefix, scheme)| text.starts_with(prefix).then_some(scheme))
}

fn is_digits(text: &str, count: usize) -> bool {
    text.len() == count && text.bytes().all(|byte| DIGITS.contains(&byte))
}

/// Checks the length and the cost parameters of a recognised hash.
pub(super) fn check(scheme: Scheme, text: &str) -> Result<(), SchemeError> {
    let malformed = || SchemeError::Malformed(scheme.name());
    let prefix = text.get(..2);
    let cost = text.split('$').nth(2).unwrap_or_default();
    let (digits, is_cheap) = match prefix {
        Some("$1") => (22, true),
        Some("$2") => (53, cost.parse::<u32>().map_err(|_| malformed())? <= BCRYPT_COST_MAX),
        Some("$5") => (43, sha_rounds(text).ok_or_else(malformed)? <= SHA_ROUNDS_MAX),
        Some("$6") => (86, sha_rounds(text).ok_or_else(malformed)? <= SHA_ROUNDS_MAX),
        Some("$y") => {
            let params: yescrypt::Params = cost.parse().map_err(|_| malformed())?;
            let factors = [params.n(), params.r().into(), params.p().into()];
            // Longer parameters include a time factor, which crypt(3) never generates.
            (43, cost.len() <= 4 && factors.into_iter().fold(128, u64::saturating_mul) <= YESCRYPT_BYTES_MAX)
        }
        Some(_) | None => (13, true),
    };

    if !is_cheap {
        return Err(SchemeError::TooCostly(scheme.name()));
    }
    text.rsplit('$').next().filter(|hash| is_digits(hash, digits)).map(drop).ok_or_else(malformed)
}

pub(super) fn verify(scheme: Scheme, password: &[u8], text: &str) -> Result<bool, SchemeError> {
    check(scheme, text)?;
    let verified = match text.get(..2) {
        Some("$1") => Some(pwhash::md5_crypt::verify(password, text)),
        Some("$2") => bcrypt::verify(password, text).ok(),
        Some("$5" | "$6") => verify_sha(password, text),
        Some("$y") => match yescrypt::Yescrypt::default().verify_password(password, text) {
            Ok(()) => Some(true),
            Err(sha_crypt::password_hash::Error::PasswordInvalid) => Some(false),
            Err(_) => None,
        },
        Some(_) | None => Some(pwhash::unix_crypt::verify(password, text)),
    };
    verified.ok_or(SchemeError::Malformed(scheme.name()))
}

/// Creates an MD5-crypt or DES hash, for programs that share the file and support nothing stronger.
#[expect(deprecated, reason = "weak hashes are created only on explicit request")]
pub(super) fn make_weak(scheme: Scheme, password: &[u8]) -> Result<String, SchemeError> {
    let is_des = scheme == Scheme::DesCrypt;
    let hash = if is_des { pwhash::unix_crypt::hash(password) } else { pwhash::md5_crypt::hash(password) };
    hash.map_err(|_| SchemeError::Password)
}

pub(super) fn make_bcrypt(password: &[u8]) -> Result<String, SchemeError> {
    let parts = bcrypt::hash_with_salt(password, BCRYPT_COST, salt()).map_err(|_| SchemeError::Password)?;
    Ok(parts.format_for_version(bcrypt::Version::TwoY))
}

fn sha_rounds(text: &str) -> Option<u32> {
    let rounds = text.split('$').nth(2)?.strip_prefix("rounds=");
    rounds.map_or(Some(SHA_ROUNDS_DEFAULT), |rounds| rounds.parse().ok())
}

/// The library's own parser refuses salts with characters such as `+` and `_`, which control panels generate.
fn verify_sha(password: &[u8], text: &str) -> Option<bool> {
    let (setting, expected) = text.rsplit_once('$')?;
    let salt = setting.rsplit('$').next()?.as_bytes();
    let salt = salt.get(..SHA_SALT_BYTES_MAX).unwrap_or(salt);
    let params = Params::new(sha_rounds(text)?.max(Params::ROUNDS_MIN)).ok()?;
    let computed = if text.starts_with("$6") {
        encode_sha(&sha_crypt::sha512_crypt(password, salt, params), <[u8]>::rotate_left)
    } else {
        encode_sha(&sha_crypt::sha256_crypt(password, salt, params), <[u8]>::rotate_right)
    };
    Some(equal(&computed, expected.as_bytes()))
}

/// SHA-crypt takes one byte from each third of the digest, in a rotating order, and writes the lowest six bits first.
fn encode_sha(digest: &[u8], rotate: fn(&mut [u8], usize)) -> Vec<u8> {
    let third = digest.len() / 3;
    let mut text = Vec::new();
    let mut write = |bytes: &[u8]| {
        let bits = bytes.iter().fold(0, |bits, byte| bits << 8 | usize::from(*byte));
        text.extend((0..=bytes.len()).map(|digit| DIGITS[bits >> (6 * digit) & 63]));
    };

    for at in 0..third {
        let mut group = [digest[at], digest[at + third], digest[at + 2 * third]];
        rotate(&mut group, at % 3);
        write(&group);
    }
    write(&digest[3 * third..].iter().rev().copied().collect::<Vec<u8>>());
    text
}

pub(super) fn make_sha(kind: ShaCrypt, password: &[u8]) -> Result<String, SchemeError> {
    let params = Params::new(SHA_ROUNDS).map_err(|_| SchemeError::Malformed("SHA-CRYPT"))?;
    let algorithm = if kind == ShaCrypt::SHA256 { "5" } else { "6" };
    // Twelve bytes encode to the sixteen characters of salt that the algorithm uses.
    let hash = kind
        .hash_password_customized(password, &salt::<12>(), Some(algorithm), None, params)
        .map_err(|_| SchemeError::Password)?;
    Ok(hash.to_string())
}
