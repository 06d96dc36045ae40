//! The server side of SCRAM (RFC 5802, RFC 7677), without channel binding.
//!
//! Invariants:
//! - The server's part of the nonce is new for each exchange.
//! - Until the proof is checked, an unknown user gets the same messages as a real one (RFC 5802 §9).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use codec::sasl::{self, ChannelBinding};
use subtle::ConstantTimeEq as _;

use super::{SaslFailure, SaslStep};
use crate::scheme::{ScramDigest, ScramKeys};

#[derive(Debug)]
pub(super) struct Scram {
    digest: ScramDigest,
    server_nonce: String,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    First,
    /// Waits for the keys of the user that the client named.
    Keys(ClientFirstFields),
    /// Waits for the client's proof.
    Proof {
        first: ClientFirstFields,
        keys: ScramKeys,
        server_first: String,
    },
    /// The client's proof was valid. Waits for the client to acknowledge the server signature.
    Acknowledge {
        user: String,
    },
    Over,
}

/// The fields of the client-first message.
#[derive(Debug)]
struct ClientFirstFields {
    user: String,
    nonce: String,
    bare: String,
    gs2_header: String,
}

impl Scram {
    pub(super) fn new(digest: ScramDigest) -> Self {
        let mut bytes = [0; 18];
        rand::fill(&mut bytes);
        Self { digest, server_nonce: STANDARD.encode(bytes), stage: Stage::First }
    }

    pub(super) fn respond(&mut self, response: &[u8]) -> SaslStep {
        match std::mem::replace(&mut self.stage, Stage::Over) {
            Stage::First => self.first(response),
            Stage::Proof { first, keys, server_first } => self.proof(response, &first, &keys, &server_first),
            Stage::Acknowledge { user } if response.is_empty() => SaslStep::Done { user },
            Stage::Acknowledge { .. } => SaslStep::Failed(SaslFailure::Malformed),
            Stage::Keys(_) | Stage::Over => SaslStep::Failed(SaslFailure::OutOfOrder),
        }
    }

    fn first(&mut self, response: &[u8]) -> SaslStep {
        let Some(message) = sasl::parse_scram_client_first(response) else {
            return SaslStep::Failed(SaslFailure::Malformed);
        };
        match message.channel_binding {
            // "y" means that the client thinks the server offers no channel binding. That is true, so this is
            // not a downgrade (RFC 5802 §6).
            ChannelBinding::None | ChannelBinding::ServerUnsupported => {}
            ChannelBinding::Required => return SaslStep::Failed(SaslFailure::ChannelBinding),
        }
        if message.authzid.as_ref().is_some_and(|authzid| *authzid != message.user) {
            return SaslStep::Failed(SaslFailure::ActingForOther);
        }

        let user = message.user.clone();
        self.stage = Stage::Keys(ClientFirstFields {
            user: message.user,
            nonce: message.nonce.to_owned(),
            bare: message.bare.to_owned(),
            gs2_header: message.gs2_header.to_owned(),
        });
        SaslStep::NeedKeys { user, digest: self.digest }
    }

    pub(super) fn keys(&mut self, keys: ScramKeys) -> SaslStep {
        match std::mem::replace(&mut self.stage, Stage::Over) {
            Stage::Keys(first) => {
                let nonce = format!("{}{}", first.nonce, self.server_nonce);
                let server_first = sasl::scram_server_first(&nonce, &keys.salt, keys.iterations);
                let challenge = server_first.clone().into_bytes();
                self.stage = Stage::Proof { first, keys, server_first };
                SaslStep::Challenge(challenge)
            }
            Stage::First | Stage::Proof { .. } | Stage::Acknowledge { .. } | Stage::Over => {
                SaslStep::Failed(SaslFailure::OutOfOrder)
            }
        }
    }

    fn proof(
        &mut self,
        response: &[u8],
        first: &ClientFirstFields,
        keys: &ScramKeys,
        server_first: &str,
    ) -> SaslStep {
        let Some(message) = sasl::parse_scram_client_final(response) else {
            return SaslStep::Failed(SaslFailure::Malformed);
        };
        if message.channel_binding != first.gs2_header.as_bytes() {
            return SaslStep::Failed(SaslFailure::ChannelBinding);
        }
        if message.nonce != format!("{}{}", first.nonce, self.server_nonce) {
            return SaslStep::Failed(SaslFailure::Malformed);
        }

        let auth_message = format!("{},{server_first},{}", first.bare, message.without_proof);
        let signature = self.digest.hmac(&keys.stored_key, auth_message.as_bytes());
        if message.proof.len() != signature.len() {
            return SaslStep::Failed(SaslFailure::Proof);
        }

        // (RFC 5802 §3) ClientKey := ClientProof XOR ClientSignature; H(ClientKey) must be StoredKey.
        let client_key: Vec<u8> =
            message.proof.iter().zip(&signature).map(|(proof, sign)| proof ^ sign).collect();
        if !bool::from(self.digest.digest(&client_key).ct_eq(&keys.stored_key)) {
            return SaslStep::Failed(SaslFailure::Proof);
        }

        let verifier = self.digest.hmac(&keys.server_key, auth_message.as_bytes());
        self.stage = Stage::Acknowledge { user: first.user.clone() };
        SaslStep::Challenge(sasl::scram_server_final(&verifier).into_bytes())
    }

    /// Replaces the random nonce, so that tests can replay the examples in the RFCs.
    #[cfg(test)]
    pub(super) fn with_nonce(mut self, nonce: &str) -> Self {
        nonce.clone_into(&mut self.server_nonce);
        self
    }
}
