//! Types and response encoding for QUOTA (RFC 9208, which replaces RFC 2087).

use model::MailboxName;

use super::encode::{Encoder, crlf, list, put, quoted};

/// SETQUOTA (RFC 9208 §4.1.3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetQuota {
    pub root: Vec<u8>,
    /// Resource names, in upper case, and their new limits.
    pub limits: Vec<(String, u64)>,
}

/// The usage and limit of one resource in a quota root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuotaResource {
    /// `STORAGE`, in units of 1024 octets, or `MESSAGE` (RFC 9208 §5.1 and §5.2).
    pub name: &'static str,
    pub used: u64,
    pub limit: u64,
}

impl Encoder<'_> {
    /// Writes `* QUOTAROOT mailbox root ...` (RFC 9208 §4.2.2).
    pub fn quota_root(&mut self, mailbox: &MailboxName, roots: &[&str]) {
        put(self.buffer(), "* QUOTAROOT ");
        self.mailbox(mailbox);
        let out = self.buffer();
        for root in roots {
            put(out, " ");
            quoted(out, root.as_bytes());
        }
        crlf(out);
    }

    /// Writes `* QUOTA root (resource used limit ...)` (RFC 9208 §4.2.1).
    pub fn quota(&mut self, root: &str, resources: &[QuotaResource]) {
        let out = self.buffer();
        put(out, "* QUOTA ");
        quoted(out, root.as_bytes());
        put(out, " ");
        list(out, resources, |out, QuotaResource { name, used, limit }| {
            put(out, format_args!("{name} {used} {limit}"));
        });
        crlf(out);
    }
}
