//! The inputs to a script run: the message, its envelope, and a trait for querying the account.

use model::{MailboxName, SpecialUse};

use crate::{Key, ProgramResult, ScoreSource, Script};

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
    /// `ORCPT`, which the `envelope` test takes for the recipient.
    pub original_recipient: Option<&'a str>,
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
    pub options: &'a RunOptions,
}

/// The operator's settings for all runs.
#[derive(Debug)]
pub struct RunOptions {
    pub actions_max: usize,
    pub redirects_max: usize,
    /// Whether `fileinto` creates a missing mailbox without `:create`.
    pub creates_mailboxes: bool,
    /// Whether `vacation` replies only to mail that names the user (RFC 5230 §4.5).
    pub vacation_checks_recipient: bool,
    /// The header field whose address stands in for a missing `ORCPT`.
    pub original_recipient_header: Option<String>,
    /// The items `vnd.dovecot.config.NAME`.
    pub environment: std::collections::BTreeMap<String, String>,
    pub spam: Option<ScoreSource>,
    pub virus: Option<ScoreSource>,
}

/// The limits match Pigeonhole's.
impl Default for RunOptions {
    fn default() -> Self {
        Self {
            actions_max: 32,
            redirects_max: 4,
            creates_mailboxes: false,
            vacation_checks_recipient: true,
            original_recipient_header: None,
            environment: Default::default(),
            spam: None,
            virus: None,
        }
    }
}

/// The IMAP command that has started a run (RFC 6785).
#[derive(Clone, Debug)]
pub struct ImapEvent {
    pub cause: &'static str,
    /// The mailbox with the message, as the user writes its name.
    pub mailbox: String,
    pub flags: Vec<String>,
    pub changed_flags: String,
}

/// The account data that a script can query.
pub trait Account {
    fn has_mailbox(&self, name: &MailboxName) -> bool;
    /// Converts a mailbox name as users write it to the internal form, which uses [`model::name::SEPARATOR`].
    fn internal_name(&self, typed: &str) -> String {
        typed.to_owned()
    }
    /// The name of a mailbox in another account, if the script names one. It need not exist.
    fn shared_mailbox(&self, _typed: &str) -> Option<MailboxName> {
        None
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

    /// The user's login name.
    fn user(&self) -> &str {
        ""
    }

    /// A metadata entry (RFC 5464) of a mailbox, or of the server if `mailbox` is `None`.
    fn metadata(&self, _mailbox: Option<&MailboxName>, _entry: &str) -> Option<String> {
        None
    }

    /// `None` during a delivery.
    fn imap_event(&self) -> Option<&ImapEvent> {
        None
    }

    /// The programs that have run for this message.
    fn program_results(&self) -> &[ProgramResult] {
        &[]
    }
}
