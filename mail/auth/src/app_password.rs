//! App passwords: generated passwords for single devices, which are stored in the user's account.
//!
//! They have a fixed form, so a login with any other password does not need the account. They have 120
//! random bits, so a fast hash protects them.

use std::pin::Pin;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use crate::{Unavailable, UserName};

/// The services to which an app password can be limited.
pub const SERVICES: [&str; 5] = ["imap", "pop3", "smtp", "sieve", "jmap"];
/// The one service of an expired password. No login has it.
const EXPIRED: &str = "expired";
const PREFIX: &str = "app-";
const LENGTH: usize = 24;
/// Leaves out the characters that are easy to confuse.
const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";

/// The stored form, which is JSON. Times are UNIX seconds.
#[derive(Clone, Serialize, Deserialize)]
pub struct AppPassword {
    pub label: String,
    /// Empty means all services.
    pub services: Vec<String>,
    pub created: i64,
    pub expires: Option<i64>,
    sha256: String,
}

/// Tells an app password from all others, also from a later one with its label. It is of no use for a login.
pub type AppPasswordId = u64;

pub type FetchedPasswords = Pin<Box<dyn Future<Output = Result<Vec<AppPassword>, Unavailable>> + Send>>;
/// Fetches a user's app passwords from the account, on whichever node owns it. Each is [as of now](AppPassword::as_of).
pub type FetchPasswords = Box<dyn Fn(UserName) -> FetchedPasswords + Send + Sync>;

impl AppPassword {
    /// Returns the record and the password itself.
    pub fn generate(
        label: String,
        services: Vec<String>,
        created: i64,
        expires: Option<i64>,
    ) -> (Self, String) {
        let random = rand::random::<[u8; LENGTH]>()
            .map(|byte| char::from(ALPHABET[usize::from(byte) % ALPHABET.len()]));
        let password: String = PREFIX.chars().chain(random).collect();
        (Self { label, services, created, expires, sha256: hex::encode(Sha256::digest(&password)) }, password)
    }

    pub fn id(&self) -> AppPasswordId {
        self.sha256.get(..16).and_then(|start| u64::from_str_radix(start, 16).ok()).unwrap_or_default()
    }

    pub fn is_expired(&self, now_s: i64) -> bool {
        self.expires.is_some_and(|expires| expires <= now_s)
    }

    /// The form for a login at this time. An expired password is still recognized, and opens no service.
    #[must_use]
    pub fn as_of(mut self, now_s: i64) -> Self {
        if self.is_expired(now_s) {
            self.services = vec![EXPIRED.to_owned()];
        }
        self
    }

    pub(crate) fn has_form(password: &str) -> bool {
        password.strip_prefix(PREFIX).is_some_and(|random| random.len() == LENGTH)
    }

    pub(crate) fn is(&self, password: &str) -> bool {
        hex::encode(Sha256::digest(password)).as_bytes().ct_eq(self.sha256.as_bytes()).into()
    }

    /// Why the password does not open the service.
    pub(crate) fn obstacle(&self, service: &str) -> Option<String> {
        if self.services == [EXPIRED] {
            return Some("the app password has expired".to_owned());
        }
        let is_allowed = self.services.is_empty() || self.services.iter().any(|known| known == service);
        (!is_allowed).then(|| format!("the app password is only for {}", self.services.join(", ")))
    }
}
