//! SASL PLAIN (RFC 4616). The exchange is a single client message.

use codec::sasl;

use super::{Password, SaslFailure, SaslStep};

pub(super) fn respond(response: &[u8]) -> SaslStep {
    let Some(plain) = sasl::parse_plain(response) else { return SaslStep::Failed(SaslFailure::Malformed) };
    // (RFC 4616 §2) The authorization identity must be absent or equal to the user's own.
    if !plain.authzid.is_empty() && plain.authzid != plain.authcid {
        return SaslStep::Failed(SaslFailure::ActingForOther);
    }
    SaslStep::Verify { user: plain.authcid.to_owned(), password: Password::new(plain.password) }
}
