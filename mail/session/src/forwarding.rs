//! Lets a trusted proxy or webmail server name its client's address, with XCLIENT or with IMAP's ID.
//!
//! Invariant: no login follows an address that cannot be read, because it would count as the proxy's own.

use codec::client_address;
use codec::imap::command::IdField;

use crate::{AuthRequest, BackendRequest, CloseReason, Connection};

/// The proxy has named its client, but not by an address.
pub(crate) struct UnreadableAddress;

impl From<UnreadableAddress> for CloseReason {
    fn from(_: UnreadableAddress) -> Self {
        Self::Misbehaved("the forwarded address cannot be read".to_owned())
    }
}

type Forwarded = Result<BackendRequest, UnreadableAddress>;

impl Connection {
    /// Returns `None` unless the line is an XCLIENT command that this connection may send.
    pub(crate) fn xclient(&mut self, line: &[u8]) -> Option<Forwarded> {
        let (verb, attributes) = line.split_at_checked(8)?;
        if !self.may_forward || !verb.eq_ignore_ascii_case(b"XCLIENT ") {
            return None;
        }

        let attributes = String::from_utf8_lossy(attributes).to_ascii_uppercase();
        let address =
            attributes.split_whitespace().find_map(|pair| pair.trim_matches('"').strip_prefix("ADDR="));
        Some(self.forward(address.unwrap_or_default()))
    }

    /// Returns `None` unless the fields name a client, and this connection may do so.
    pub(crate) fn forward_by_id(&mut self, fields: &[IdField]) -> Option<Forwarded> {
        if !self.may_forward {
            return None;
        }
        let (_, address) = fields.iter().find(|(name, _)| name.eq_ignore_ascii_case("x-originating-ip"))?;
        Some(self.forward(address.as_deref().unwrap_or_default()))
    }

    /// Only the first address counts, because a proxy may relay its client's own commands afterwards.
    fn forward(&mut self, address: &str) -> Forwarded {
        self.remote = client_address::parse(address).ok_or(UnreadableAddress)?;
        self.may_forward = false;
        Ok(BackendRequest::Auth(AuthRequest::SetClientAddress(self.remote)))
    }
}
