//! The trace fields that final delivery puts in front of a message (RFC 5321 §4.4, RFC 9228).
//!
//! Invariants
//! - The fields are the same for all recipients of a transaction, so the recipients share one copy of the message. A recipient is
//!   therefore named only if it is the only one.
//! - No text from the client can end a field or make a line longer than RFC 5322 §2.1.1 allows.

use std::net::IpAddr;

use codec::imap::date::DateTime;

use super::Lmtp;

/// Longer than any valid address, so only a malformed sender is truncated.
const SENDER_BYTES_MAX: usize = 900;

/// Which fields to add.
#[derive(Clone, Copy, Debug, Default)]
pub struct TraceFields {
    pub return_path: bool,
    pub delivered_to: bool,
    pub received: bool,
}

impl Lmtp {
    /// The fields for the current transaction, with their line ends.
    pub(super) fn trace_fields(&self) -> String {
        let mut fields = String::new();
        let Some(transaction) = &self.transaction else { return fields };
        let wanted = self.options.trace;
        let lone = if let [(to, _)] = transaction.recipients.as_slice() { Some(&to.address) } else { None };

        if wanted.return_path {
            let mut sender = transaction.mail.from.to_string();
            sender.truncate(sender.floor_char_boundary(SENDER_BYTES_MAX));
            fields += &format!("Return-Path: <{sender}>\r\n");
        }
        if wanted.delivered_to
            && let Some(address) = lone
        {
            fields += &format!("Delivered-To: {address}\r\n");
        }
        if wanted.received {
            let recipient = lone.map(|address| format!("\r\n\tfor <{address}>")).unwrap_or_default();
            fields += &format!("Received: {}{recipient}; {}\r\n", self.hop(), self.date());
        }
        fields
    }

    /// The `from`, `by` and `with` clauses of `Received:`.
    fn hop(&self) -> String {
        let is_name =
            |name: &&str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._[]:".contains(&byte));
        let client = self.client.as_deref().filter(is_name).unwrap_or("unknown");
        let address = match self.connection.remote {
            IpAddr::V4(address) => address.to_string(),
            IpAddr::V6(address) => format!("IPv6:{address}"),
        };
        // RFC 3848 defines these protocol names.
        let protocol = if self.connection.tls { "LMTPS" } else { "LMTP" };
        format!("from {client} ([{address}])\r\n\tby {} with {protocol}", self.connection.host)
    }

    /// The current time in the format of RFC 5322 §3.3, which is IMAP's format with spaces for hyphens.
    fn date(&self) -> String {
        let passed = self.last_input.saturating_duration_since(self.started.0).as_secs();
        DateTime::utc(self.started.1.saturating_add_unsigned(passed))
            .to_string()
            .trim_start()
            .replace('-', " ")
    }
}
