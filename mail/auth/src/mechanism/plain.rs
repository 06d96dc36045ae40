//! SASL PLAIN (RFC 4616). The exchange is a single client message.

use codec::sasl;

use super::{Password, SaslFailure, SaslStep};

pub(super) fn respond(response: &[u8]) -> SaslStep {
    let Some(plain) = sasl::parse_plain(response) else { return SaslStep::Failed(SaslFailure::Malformed) };
    // (RFC 4616 §2) Only a master user may give a different authorization identity.
    if !plain.authzid.is_empty() && plain.authzid != plain.authcid {
        return SaslStep::VerifyMaster {
            master: plain.authcid.to_owned(),
            user: plain.authzid.to_owned(),
            password: Password::new(plain.password),
        };
    }
    SaslStep::Verify { user: plain.authcid.to_owned(), password: Password::new(plain.password) }
}
