//! Verifies and creates stored passwords in Dovecot's `{SCHEME}hash` syntax.
//!
//! Invariants:
//! - Secrets are compared in constant time.
//! - Each scheme has a cost limit. A stored hash that exceeds it is rejected before any work begins.
//! - Passwords and hashes never appear in errors.

pub(crate) mod argon;
mod crypt;
mod digest;
mod pbkdf2_hex;
mod scram;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use subtle::ConstantTimeEq as _;

pub use scram::{ScramDigest, ScramKeys};

/// Passwords longer than this never match. It bounds SHA-crypt, whose work grows with the square of the length.
pub const PASSWORD_BYTES_MAX: usize = 1024;
/// Stored hashes longer than this are refused.
pub const HASH_BYTES_MAX: usize = 4096;

/// A way to store a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    Argon2id,
    Argon2i,
    /// Dovecot's `BLF-CRYPT`.
    Bcrypt,
    Sha512Crypt,
    Sha256Crypt,
    Md5Crypt,
    DesCrypt,
    /// Chosen by the hash's own prefix: `$6$`, `$2y$`, `$argon2id$` and so on. Yescrypt (`$y$`) has no other name.
    Crypt,
    Ssha512,
    Ssha256,
    Ssha,
    Sha512,
    Sha256,
    Sha,
    Smd5,
    /// `LDAP-MD5`: base64 of an MD5.
    LdapMd5,
    /// `PLAIN-MD5`: an MD5 in hex.
    PlainMd5,
    PlainMd4,
    /// The two MD5 states of an HMAC whose key is the password.
    CramMd5,
    Pbkdf2,
    ScramSha256,
    ScramSha1,
    Plain,
}

/// The accepted scheme names. The first name of each scheme is the one that Roost writes.
const NAMES: &[(&str, Scheme)] = &[
    ("ARGON2ID", Scheme::Argon2id),
    ("ARGON2I", Scheme::Argon2i),
    ("BLF-CRYPT", Scheme::Bcrypt),
    ("BCRYPT", Scheme::Bcrypt),
    ("SHA512-CRYPT", Scheme::Sha512Crypt),
    ("SHA256-CRYPT", Scheme::Sha256Crypt),
    ("MD5-CRYPT", Scheme::Md5Crypt),
    ("MD5", Scheme::Md5Crypt),
    ("DES-CRYPT", Scheme::DesCrypt),
    ("CRYPT", Scheme::Crypt),
    ("SSHA512", Scheme::Ssha512),
    ("SSHA256", Scheme::Ssha256),
    ("SSHA", Scheme::Ssha),
    ("SHA512", Scheme::Sha512),
    ("SHA256", Scheme::Sha256),
    ("SHA", Scheme::Sha),
    ("SHA1", Scheme::Sha),
    ("SMD5", Scheme::Smd5),
    ("LDAP-MD5", Scheme::LdapMd5),
    ("PLAIN-MD5", Scheme::PlainMd5),
    ("PLAIN-MD4", Scheme::PlainMd4),
    ("CRAM-MD5", Scheme::CramMd5),
    ("HMAC-MD5", Scheme::CramMd5),
    ("PBKDF2", Scheme::Pbkdf2),
    ("SCRAM-SHA-256", Scheme::ScramSha256),
    ("SCRAM-SHA-1", Scheme::ScramSha1),
    ("PLAIN", Scheme::Plain),
    ("CLEARTEXT", Scheme::Plain),
    ("CLEAR", Scheme::Plain),
];

impl Scheme {
    pub fn from_name(name: &str) -> Option<Self> {
        NAMES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, scheme)| *scheme)
    }

    pub fn name(self) -> &'static str {
        NAMES.iter().find(|(_, scheme)| *scheme == self).map_or("CRYPT", |(name, _)| name)
    }

    /// Whether a stolen hash of this scheme is cheap to crack, or is the password itself.
    pub fn is_weak(self) -> bool {
        matches!(self, Self::Md5Crypt | Self::DesCrypt) || self.is_instant()
    }

    /// Whether checking a password costs less than passing the check to another thread.
    pub(crate) fn is_instant(self) -> bool {
        self == Self::Plain || digest::is_digest(self)
    }

    /// Returns each scheme once.
    pub fn all() -> impl Iterator<Item = Self> {
        NAMES.iter().filter(|(name, scheme)| scheme.name() == *name).map(|(_, scheme)| *scheme)
    }
}

/// Why a stored password cannot be used. The operator must correct its line.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SchemeError {
    #[error("unknown password scheme {{{0}}}")]
    Unknown(String),
    #[error("the hash is not a valid {0} hash")]
    Malformed(&'static str),
    #[error("the cost of the {0} hash exceeds this server's limit for a login")]
    TooCostly(&'static str),
    #[error("passwords are 1 to {PASSWORD_BYTES_MAX} bytes, without NUL")]
    Password,
}

/// The encoding of the hash, selected by the suffix in `{SCHEME.x}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    Default,
    Base64,
    Hex,
}

/// A stored password, split into scheme and hash. The hash is not yet validated.
#[derive(Clone, PartialEq, Eq)]
pub struct StoredPassword {
    scheme: Scheme,
    encoding: Encoding,
    text: String,
}

impl std::fmt::Debug for StoredPassword {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{{{}}}...", self.scheme.name())
    }
}

impl StoredPassword {
    pub(crate) fn digest(&self) -> [u8; 32] {
        <sha2::Sha256 as sha2::Digest>::digest(&self.text).into()
    }

    /// Parses `{SCHEME}hash`. Without a prefix, the scheme is `default`.
    pub fn parse(text: &str, default: Scheme) -> Result<Self, SchemeError> {
        if text.len() > HASH_BYTES_MAX {
            return Err(SchemeError::Malformed(default.name()));
        }
        let Some((prefix, hash)) = text.strip_prefix('{').and_then(|rest| rest.split_once('}')) else {
            return Self::of(default, Encoding::Default, text);
        };

        let (scheme, encoding) = parse_name(prefix)?;
        Self::of(scheme, encoding, hash)
    }

    fn of(scheme: Scheme, encoding: Encoding, hash: &str) -> Result<Self, SchemeError> {
        let stored = Self { scheme, encoding, text: hash.to_owned() };
        if !crypt::is_crypt(scheme) {
            return Ok(stored);
        }
        // Dovecot's MD5 is also a bare digest, in hex or in base64.
        if scheme == Scheme::Md5Crypt && !hash.starts_with('$') {
            let scheme = if hash.len() == 32 { Scheme::PlainMd5 } else { Scheme::LdapMd5 };
            return Ok(Self { scheme, ..stored });
        }
        // Dovecot passes these hashes to crypt(3), which goes by their prefix and not by their label.
        let text = stored.as_text()?;
        let scheme = crypt::recognise(&text).ok_or(SchemeError::Malformed(scheme.name()))?;
        Ok(Self { scheme, encoding: Encoding::Default, text })
    }

    /// Detects a truncated or garbled hash without computing a slow one. Argon2 and PBKDF2 are fully checked
    /// only at login.
    pub fn check(&self) -> Result<(), SchemeError> {
        if crypt::is_crypt(self.scheme) {
            return crypt::check(self.scheme, &self.text);
        }
        if matches!(self.scheme, Scheme::ScramSha256 | Scheme::ScramSha1) {
            return self.scram_keys_stored().map(drop);
        }
        if digest::is_digest(self.scheme) { self.verify("-").map(drop) } else { self.as_text().map(drop) }
    }

    pub fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// Whether `password` matches. Most schemes are slow by design, so do not call this on an async thread.
    pub fn verify(&self, password: &str) -> Result<bool, SchemeError> {
        if !is_password(password) {
            return Ok(false);
        }

        let bytes = password.as_bytes();
        match self.scheme {
            Scheme::Argon2id | Scheme::Argon2i => argon::verify(bytes, &self.as_text()?),
            Scheme::Bcrypt
            | Scheme::Sha512Crypt
            | Scheme::Sha256Crypt
            | Scheme::Md5Crypt
            | Scheme::DesCrypt
            | Scheme::Crypt => crypt::verify(self.scheme, bytes, &self.text),
            Scheme::Pbkdf2 => pbkdf2_hex::verify(bytes, &self.as_text()?),
            Scheme::ScramSha256 | Scheme::ScramSha1 => {
                Ok(self.scram_keys_stored()?.ok_or(SchemeError::Malformed("SCRAM"))?.verify(bytes))
            }
            Scheme::Plain => Ok(equal(bytes, self.as_text()?.as_bytes())),
            Scheme::Ssha512
            | Scheme::Ssha256
            | Scheme::Ssha
            | Scheme::Sha512
            | Scheme::Sha256
            | Scheme::Sha
            | Scheme::Smd5
            | Scheme::LdapMd5
            | Scheme::PlainMd4
            | Scheme::CramMd5
            | Scheme::PlainMd5 => digest::verify(self.scheme, bytes, &self.as_bytes()?),
        }
    }

    /// Whether this password can be used for SCRAM over `digest`.
    pub fn supports_scram(&self, digest: ScramDigest) -> bool {
        matches!(
            (self.scheme, digest),
            (Scheme::Plain, _)
                | (Scheme::ScramSha256, ScramDigest::Sha256)
                | (Scheme::ScramSha1, ScramDigest::Sha1)
        )
    }

    /// Returns the stored SCRAM keys, or derives them from a plaintext password and `salt`. Returns `None`
    /// for other schemes.
    pub fn scram_keys(&self, digest: ScramDigest, salt: &[u8]) -> Result<Option<ScramKeys>, SchemeError> {
        if !self.supports_scram(digest) {
            return Ok(None);
        }
        if self.scheme == Scheme::Plain {
            let text = self.as_text()?;
            return Ok(Some(ScramKeys::derive(digest, text.as_bytes(), salt, scram::ITERATIONS)));
        }
        self.scram_keys_stored()
    }

    fn scram_keys_stored(&self) -> Result<Option<ScramKeys>, SchemeError> {
        let digest = if self.scheme == Scheme::ScramSha1 { ScramDigest::Sha1 } else { ScramDigest::Sha256 };
        ScramKeys::parse(digest, &self.as_text()?).map(Some)
    }

    /// Decodes the hash of a scheme that stores text.
    fn as_text(&self) -> Result<String, SchemeError> {
        match self.encoding {
            Encoding::Default => Ok(self.text.clone()),
            Encoding::Base64 | Encoding::Hex => {
                String::from_utf8(self.as_bytes()?).map_err(|_| SchemeError::Malformed(self.scheme.name()))
            }
        }
    }

    /// Decodes the hash of a scheme that stores bytes. Without a suffix it is base64, unless it has the
    /// length of a hex digest.
    fn as_bytes(&self) -> Result<Vec<u8>, SchemeError> {
        let malformed = || SchemeError::Malformed(self.scheme.name());
        let hex_length = digest::length(self.scheme).and_then(|length| length.checked_mul(2));
        let hex = match self.encoding {
            Encoding::Hex => true,
            Encoding::Base64 => false,
            Encoding::Default => hex_length == Some(self.text.len()),
        };
        if hex {
            return hex::decode(self.text.as_bytes()).map_err(|_| malformed());
        }
        STANDARD_NO_PAD.decode(self.text.trim_end_matches('=')).map_err(|_| malformed())
    }
}

/// Whether `password` matches the stored `text` (`{SCHEME}hash`).
pub fn verify(password: &str, text: &str, default: Scheme) -> Result<bool, SchemeError> {
    StoredPassword::parse(text, default)?.verify(password)
}

/// Hashes a password with a random salt and returns `{SCHEME}hash`.
pub fn hash(scheme: Scheme, password: &str) -> Result<String, SchemeError> {
    if !is_password(password) {
        return Err(SchemeError::Password);
    }
    let bytes = password.as_bytes();
    let text = match scheme {
        Scheme::Argon2id | Scheme::Argon2i => argon::make(scheme, bytes)?,
        Scheme::Bcrypt => crypt::make_bcrypt(bytes)?,
        Scheme::Sha512Crypt | Scheme::Crypt => crypt::make_sha(sha_crypt::ShaCrypt::SHA512, bytes)?,
        Scheme::Sha256Crypt => crypt::make_sha(sha_crypt::ShaCrypt::SHA256, bytes)?,
        Scheme::Md5Crypt | Scheme::DesCrypt => crypt::make_weak(scheme, bytes)?,
        Scheme::Pbkdf2 => pbkdf2_hex::make(bytes),
        Scheme::ScramSha256 => ScramKeys::fresh(ScramDigest::Sha256, bytes).to_string(),
        Scheme::ScramSha1 => ScramKeys::fresh(ScramDigest::Sha1, bytes).to_string(),
        Scheme::Plain => password.to_owned(),
        Scheme::PlainMd5 | Scheme::PlainMd4 | Scheme::CramMd5 => hex::encode(digest::make(scheme, bytes)),
        Scheme::Ssha512
        | Scheme::Ssha256
        | Scheme::Ssha
        | Scheme::Sha512
        | Scheme::Sha256
        | Scheme::Sha
        | Scheme::Smd5
        | Scheme::LdapMd5 => STANDARD.encode(digest::make(scheme, bytes)),
    };
    Ok(format!("{{{}}}{text}", scheme.name()))
}

/// Like [`hash`], for a name that may be an alias or end with an encoding, as in `SHA512.HEX`. The result has that name.
pub fn hash_as(name: &str, password: &str) -> Result<String, SchemeError> {
    let (scheme, encoding) = parse_name(name)?;
    let made = hash(scheme, password)?;
    let text = made.split_once('}').map_or("", |(_, text)| text);

    let raw =
        || if digest::is_digest(scheme) { digest::make(scheme, password.as_bytes()) } else { text.into() };
    let text = match encoding {
        Encoding::Default => text.to_owned(),
        Encoding::Base64 => STANDARD.encode(raw()),
        Encoding::Hex => hex::encode(raw()),
    };
    Ok(format!("{{{}}}{text}", name.to_ascii_uppercase()))
}

/// Fails unless [`hash_as`] knows the name.
pub fn check_name(name: &str) -> Result<(), SchemeError> {
    parse_name(name).map(drop)
}

fn parse_name(prefix: &str) -> Result<(Scheme, Encoding), SchemeError> {
    let (name, encoding) = match prefix.rsplit_once('.') {
        Some((name, suffix)) if suffix.eq_ignore_ascii_case("hex") => (name, Encoding::Hex),
        Some((name, suffix))
            if suffix.eq_ignore_ascii_case("b64") || suffix.eq_ignore_ascii_case("base64") =>
        {
            (name, Encoding::Base64)
        }
        Some(_) | None => (prefix, Encoding::Default),
    };
    let scheme =
        Scheme::from_name(name).ok_or_else(|| SchemeError::Unknown(name.chars().take(40).collect()))?;
    Ok((scheme, encoding))
}

/// Whether the text is acceptable as a password. NUL ends a password in some schemes but not in others, so it
/// is always rejected.
pub fn is_password(password: &str) -> bool {
    !password.is_empty() && password.len() <= PASSWORD_BYTES_MAX && !password.contains('\0')
}

fn equal(left: &[u8], right: &[u8]) -> bool {
    left.ct_eq(right).into()
}

fn salt<const N: usize>() -> [u8; N] {
    let mut salt = [0; N];
    rand::fill(&mut salt);
    salt
}

#[cfg(test)]
mod tests;
