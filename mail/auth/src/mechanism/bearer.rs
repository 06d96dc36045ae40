//! OAUTHBEARER (RFC 7628) and its predecessor XOAUTH2. The client sends a user name and an OAuth 2 token.

use super::{Mechanism, Password, SaslFailure, SaslStep};

pub(super) fn respond(mechanism: Mechanism, response: &[u8]) -> SaslStep {
    parse(mechanism, response).unwrap_or(SaslStep::Failed(SaslFailure::Malformed))
}

fn parse(mechanism: Mechanism, response: &[u8]) -> Option<SaslStep> {
    let text = std::str::from_utf8(response).ok()?;
    let value = |key: &str| text.split('\x01').find_map(|pair| pair.strip_prefix(key));
    let user = if mechanism == Mechanism::OauthBearer {
        // The GS2 header of RFC 5801 §4. Channel binding is not supported.
        let name = text.strip_prefix(['n', 'y'])?.strip_prefix(",a=")?.split([',', '\x01']).next()?;
        name.replace("=2C", ",").replace("=3D", "=")
    } else {
        value("user=")?.to_owned()
    };
    let (scheme, token) = value("auth=")?.split_once(' ')?;
    scheme
        .eq_ignore_ascii_case("Bearer")
        .then(|| SaslStep::Verify { user, password: Password::new(token.trim()) })
}
