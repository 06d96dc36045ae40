//! The inputs to a script run: the message, its envelope, and a trait for querying the account.

use model::{MailboxName, SpecialUse};

use crate::{Key, Script};

/// A message in wire form.
#[derive(Clone, Copy, Debug)]
pub struct Mail<'a> {
    /// Header and body. The header is enough unless [`Script::reads_body`].
    pub octets: &'a [u8],
    /// The size of the whole message, in octets.
    pub size: u64,
}

/// The envelope and server settings for one delivery.
#[derive(Clone, Copy, Debug)]
pub struct Delivery<'a> {
    /// `MAIL FROM`, without brackets. Empty for the null sender of a bounce.
    pub sender: &'a str,
    /// `RCPT TO`, without brackets.
    pub recipient: &'a str,
    /// Separates user and detail in a local part. Empty disables subaddressing.
    pub delimiter: &'a str,
    /// The current time, in seconds since the Unix epoch.
    pub now: i64,
    /// The server's zone for date tests, in minutes east of UTC.
    pub zone_minutes: i32,
    /// The name of this host.
    pub host: &'a str,
    /// Names of header fields that scripts cannot add or delete (RFC 5293 §6).
    pub protected: &'a [String],
}

/// The account data that a script can query.
pub trait Account {
    fn has_mailbox(&self, name: &MailboxName) -> bool;
    /// Converts a mailbox name as users write it to the internal form, which uses [`model::name::SEPARATOR`].
    fn internal_name(&self, typed: &str) -> String {
        typed.to_owned()
    }
    /// The mailbox into which `keep` files the message.
    fn default_mailbox(&self) -> MailboxName {
        MailboxName::inbox()
    }
    /// Returns the mailbox with this special use (RFC 6154).
    fn mailbox_for(&self, purpose: SpecialUse) -> Option<MailboxName>;
    /// Looks up one of the account's scripts for `include`. The error explains why an existing script is
    /// unusable.
    fn script(&self, name: &str) -> Result<Option<Script>, String>;
    /// Looks up one of the operator's scripts for `include :global`.
    fn global_script(&self, name: &str) -> Result<Option<Script>, String>;
    /// Returns whether an earlier [`Outcome`](crate::Outcome) recorded `key` and it has not expired.
    fn remembers(&self, key: Key) -> bool;
}
