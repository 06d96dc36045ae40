//! The token that `roost invite` prints: where the site is, how to recognize it, and a secret.
//!
//! The site keeps only a hash of the whole text, so a token that differs in any character is unknown there.

use std::fmt;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use rpc::tls::CaFingerprint;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::InvitedRole;

const PREFIX: &str = "roost1-";

#[derive(Clone, Serialize, Deserialize)]
pub struct Token {
    pub site: String,
    /// The `listen.peer` of the site's full nodes.
    pub addresses: Vec<String>,
    pub(super) ca: String,
    pub role: InvitedRole,
    pub(super) secret: String,
}

impl Token {
    pub fn new(site: String, addresses: Vec<String>, ca: CaFingerprint, role: InvitedRole) -> Self {
        let ca = BASE64_URL_SAFE_NO_PAD.encode(ca);
        let secret = BASE64_URL_SAFE_NO_PAD.encode(rand::random::<[u8; 24]>());
        Self { site, addresses, ca, role, secret }
    }

    /// Accepts only the text that [`fmt::Display`] writes.
    pub fn parse(text: &str) -> Option<Self> {
        let json = BASE64_URL_SAFE_NO_PAD.decode(text.strip_prefix(PREFIX)?).ok()?;
        let token: Self = serde_json::from_slice(&json).ok()?;
        (token.ca().is_some() && token.to_string() == text).then_some(token)
    }

    pub fn ca(&self) -> Option<CaFingerprint> {
        BASE64_URL_SAFE_NO_PAD.decode(&self.ca).ok()?.try_into().ok()
    }
}

impl fmt::Display for Token {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let json = serde_json::to_vec(self).map_err(|_| fmt::Error)?;
        write!(formatter, "{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(json))
    }
}

pub(super) fn digest(token: &str) -> String {
    hex::encode(Sha256::digest(token))
}
