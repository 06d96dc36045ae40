//! One part of [`Format`](super::Format). Shares the store with other programs: detects their changes,
//! and writes the metadata that they read.

use std::sync::Arc;

use model::{Keyword, MailboxId, MailboxName, SystemFlags};
use nfs_compat::Result;

use super::{Flags, maildir};
use crate::heal::Healed;

pub trait ExternalChanges {
    /// Writes `flags` into the file name. Returns false and leaves the name alone if `ours` rejects its
    /// current flags. Another program has then changed them, which the next [`observe`](Self::observe)
    /// reports.
    fn write_flags(
        &self,
        mailbox: MailboxId,
        base: &str,
        flags: Flags<'_>,
        ours: OwnFlagsCheck<'_>,
        now_unix_s: i64,
    ) -> Result<bool>;

    /// Marks the end of a series of moves and renames. Omitting the call only makes the next
    /// [`observe`](Self::observe) do more work.
    fn end_changes(&self);

    /// Scans a mailbox for changes by other programs. Returns `None` if nothing can have changed since the
    /// last scan. `thorough` scans even if Roost's own changes explain the directory mtimes.
    fn observe(&self, mailbox: MailboxId, now_unix_us: u64, thorough: bool) -> Result<Option<Observed>>;

    /// Whether a scan can find anything. It cannot in a store that no other program writes to.
    fn can_change(&self) -> bool {
        true
    }

    /// Forces the next scan to report the mailbox, because the last result could not be applied.
    fn observe_again(&self, _mailbox: MailboxId) {}

    /// Returns the bases of all messages on disk, without updating the scan state.
    fn list(&self, mailbox: MailboxId) -> Result<Vec<Arc<str>>>;

    /// Lists the bases on disk, bypassing this host's directory cache.
    fn list_uncached(&self, mailbox: MailboxId) -> Result<Vec<Arc<str>>>;

    /// Supplies all keywords in journal order. Letters are assigned in that order, so even a stale owner
    /// never gives a letter a second meaning.
    fn set_keyword_order(&self, keywords: Vec<Keyword>);

    /// Reads a file that another program added, and returns its size, wire size, content id and date.
    fn examine(&self, mailbox: MailboxId, base: &str) -> Result<Examined>;

    /// Writes the subscription list.
    fn write_subscriptions(&self, names: &[MailboxName]) -> Result<()>;

    /// True if directory listings include this base. Bodies in a legacy store are not listed, and no other
    /// program removes them.
    fn is_listed(&self, _base: &str) -> bool {
        true
    }
}

/// Returns true if Roost may have written these flags into a file name.
pub type OwnFlagsCheck<'a> = &'a dyn Fn(SystemFlags, Vec<Keyword>) -> bool;

/// The result of scanning one mailbox on disk.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    pub files: Vec<ObservedFile>,
    /// Repairs made during the scan, for duplicate or invalid file names.
    pub healed: Vec<Healed>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedFile {
    pub base: Arc<str>,
    pub flags: SystemFlags,
    pub keywords: Vec<Keyword>,
    /// The flags that Roost last wrote or saw, if another program has changed them. `None` if the file is
    /// unchanged or new.
    pub changed_from: Option<(SystemFlags, Vec<Keyword>)>,
    /// True if the file is in `new`.
    pub fresh: bool,
}

/// The measurements of a fully read message file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Examined {
    pub size: u64,
    pub wire_size: u64,
    pub content: model::ContentId,
    pub internal_date: i64,
}

/// The contents to write to `dovecot-uidlist`.
#[derive(Clone, Debug)]
pub struct MailboxLists {
    pub uid_validity: u32,
    pub uid_next: u32,
    /// The mailbox's GUID from the previous server, or else its id.
    pub guid: MailboxId,
    /// Ascending by UID.
    pub lines: Vec<maildir::UidlistLine>,
}
