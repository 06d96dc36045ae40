//! One part of [`Format`](super::Format). Reads and purges the data of the server that used the store before Roost.

use std::sync::Arc;

use model::{Keyword, MailboxName, SystemFlags};
use nfs_compat::{Metadata, Result};

use crate::dovecot::{LegacyAcl, LegacyStore, MaildirQuota};
use crate::heal::LegacyDamage;

pub trait LegacySource {
    /// Reclaims the space of removed messages in the legacy store. The previous server cannot use that store
    /// afterwards.
    fn purge_legacy(&self, _before_unix_s: i64, _all: &dyn Fn() -> Vec<Arc<str>>) -> Result<u64> {
        Ok(0)
    }

    /// Records a removed body for [`purge_legacy`](Self::purge_legacy). An earlier owner retired it, or was
    /// about to, and may not have recorded that.
    fn record_retired(&self, _base: &str, _now_unix_s: i64) {}

    /// Reads the previous server's UID list. Damaged lines are skipped and reported.
    fn legacy_lists(&self, mailbox: &MailboxName) -> Result<LegacyLists>;

    /// Like [`legacy_lists`](Self::legacy_lists), for a caller that needs no messages.
    fn legacy_numbers(&self, mailbox: &MailboxName) -> Result<LegacyLists> {
        self.legacy_lists(mailbox)
    }

    /// Reads the previous server's UID list and its indexes. This is slower than reading only the list, and
    /// is used for adoption.
    fn legacy_metadata(&self, mailbox: &MailboxName) -> Result<LegacyLists> {
        self.legacy_lists(mailbox)
    }

    /// Reads a mailbox's status from the previous server's index, if there is one.
    fn legacy_status(&self, _mailbox: &MailboxName) -> Result<Option<LegacyStatus>> {
        Ok(None)
    }

    /// Reads the quota limits that the previous server stored with the mail.
    fn legacy_quota(&self) -> Result<Option<MaildirQuota>> {
        Ok(None)
    }

    fn legacy_subscriptions(&self) -> Result<Vec<MailboxName>>;

    /// Reads the previous server's ACL for a mailbox.
    fn legacy_acl(&self, _mailbox: &MailboxName) -> Result<LegacyAcl> {
        Ok(LegacyAcl::default())
    }

    /// Reads the legacy store whose messages are served in place, if there is one.
    fn legacy_store(&self) -> Result<Option<LegacyStore>> {
        Ok(None)
    }

    /// Records that the legacy store is adopted, before clients are served. From then on,
    /// [`outlives_journal`](super::JournalLossRecovery::outlives_journal) is true even if no new mail arrives.
    fn mark_adopted(&self) -> Result<()> {
        Ok(())
    }
}

/// The previous server's metadata for one mailbox.
#[derive(Clone, Debug, Default)]
pub struct LegacyLists {
    pub uid_validity: Option<u32>,
    pub uid_next: Option<u32>,
    pub guid: Option<[u8; 16]>,
    /// UID, base, stored POP3 UIDL; ascending by UID.
    pub uids: Vec<(u32, Arc<str>, Option<Arc<str>>)>,
    /// Per-message state by base, if more is known than the file names show.
    pub marks: Vec<(Arc<str>, LegacyMessageState)>,
    /// Lines that could not be read.
    pub damage: Vec<LegacyDamage>,
}

/// The latest mailbox status that the previous server's clients can have seen.
#[derive(Clone, Copy, Debug)]
pub struct LegacyStatus {
    pub highest_modseq: u64,
    /// The message count, or `None` if the index is incomplete.
    pub messages: Option<usize>,
}

/// The previous server's state for a message, apart from its UID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LegacyMessageState {
    pub system: SystemFlags,
    pub keywords: Vec<Keyword>,
    /// The legacy GUID. Copies that the previous server replicated have the same GUID.
    pub guid: Option<Arc<str>>,
    pub save_date: Option<i64>,
    pub pop3_order: Option<u32>,
    /// Set only if the index is complete and matches the files.
    pub modseq: Option<u64>,
    /// True if no client has seen the message, whether its file is in `new` or `cur`.
    pub is_recent: bool,
    /// True if the previous server had logged an expunge but not yet removed the file.
    pub is_expunged: bool,
    /// The attributes that the message's file had when the mailbox was listed.
    pub file: Metadata,
}
