//! Mailbox and message listings of a source, independent of how the source is accessed.

use model::{MailboxName, SpecialUse};

use crate::Flags;

/// A mailbox at the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceMailbox {
    /// The name to use in commands to the source.
    pub wire: Vec<u8>,
    /// The decoded hierarchy levels, joined by `/`. The path does not depend on how the source is accessed.
    pub path: String,
    /// The name to use locally.
    pub name: MailboxName,
    pub special_use: Option<SpecialUse>,
    pub status: SourceStatus,
}

/// UIDVALIDITY values from this one upward are synthetic and mark a mailbox without stored UIDs. Such a value
/// is stable while the mailbox has the same messages, and is too large for an import to keep.
pub const SYNTHETIC_UID_VALIDITY: u32 = 0xf000_0000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SourceStatus {
    pub uid_validity: u32,
    /// UIDNEXT, or 0 if the source does not report it.
    pub uid_next: u32,
    pub messages: u32,
    /// HIGHESTMODSEQ (RFC 7162), if the source supports it.
    pub modseq: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceMessage {
    pub uid: u32,
    pub flags: Flags,
    /// Fetched only for new messages.
    pub facts: Option<DateAndSize>,
}

/// The immutable attributes of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct DateAndSize {
    /// UNIX seconds.
    pub internal_date: i64,
    /// Size in bytes with CRLF line ends.
    pub size: u64,
}

/// A full or incremental list of a source mailbox's messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceListing {
    /// In UID order.
    pub messages: Vec<SourceMessage>,
    pub missing: UnlistedMessages,
}

/// The status of the messages that a listing omits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum UnlistedMessages {
    /// All unlisted messages have been removed.
    #[default]
    AreGone,
    /// These UIDs have been removed. Other unlisted messages are unchanged.
    AreGoneIf(Vec<u32>),
    /// Unlisted messages with these UIDs are unchanged. The others have been removed.
    AreGoneBut(Vec<u32>),
}
