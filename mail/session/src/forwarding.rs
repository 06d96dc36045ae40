//! Lets a trusted proxy or webmail server name its client's address, with XCLIENT or with IMAP's ID.

use std::net::IpAddr;

use codec::imap::command::IdField;

use crate::{AuthRequest, BackendRequest, Connection};

impl Connection {
    /// Returns `None` unless the line is an XCLIENT command that this connection may send. The inner value is
    /// `None` if the command has no valid address.
    pub(crate) fn xclient(&mut self, line: &[u8]) -> Option<Option<BackendRequest>> {
        let (verb, attributes) = line.split_at_checked(8)?;
        if !self.may_forward || !verb.eq_ignore_ascii_case(b"XCLIENT ") {
            return None;
        }

        let attributes = String::from_utf8_lossy(attributes).to_ascii_uppercase();
        let address =
            attributes.split_whitespace().find_map(|pair| pair.trim_matches('"').strip_prefix("ADDR="));
        Some(address.and_then(|address| self.forward(address.trim_start_matches("IPV6:"))))
    }

    pub(crate) fn forward_by_id(&mut self, fields: &[IdField]) -> Option<BackendRequest> {
        if !self.may_forward {
            return None;
        }
        let (_, address) = fields.iter().find(|(name, _)| name.eq_ignore_ascii_case("x-originating-ip"))?;
        self.forward(address.as_ref()?)
    }

    /// Only the first address counts, because a proxy may relay its client's own commands afterwards.
    fn forward(&mut self, address: &str) -> Option<BackendRequest> {
        self.remote = address.parse::<IpAddr>().ok()?.to_canonical();
        self.may_forward = false;
        Some(BackendRequest::Auth(AuthRequest::SetClientAddress(self.remote)))
    }
}
