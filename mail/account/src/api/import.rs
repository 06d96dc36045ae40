//! Requests and replies with which dsync imports mail from another server.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::{EntryId, Flag, MailboxId, MailboxName, ModSeq, SpecialUse, Uid, UidValidity};
use store::spool::Spooled;

/// A request to the destination account of a migration.
#[derive(Clone, Debug)]
pub enum Import {
    /// Returns the notes whose keys start with `prefix`. Read-only.
    Recall { prefix: String },
    /// Creates a mailbox if necessary, and gives it the source's numbering if possible.
    Mailbox { name: MailboxName, special_use: Option<SpecialUse>, numbers: Option<SourceUids> },
    /// Adds messages atomically. They must be in UID order.
    Messages { mailbox: MailboxId, messages: Vec<ImportedMessage>, notes: Vec<ImportNote> },
    /// Applies changes atomically.
    Changes(ImportChanges),
}

/// The UIDVALIDITY and UIDNEXT of a mailbox on the source server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceUids {
    pub uid_validity: UidValidity,
    pub uid_next: u32,
}

/// An account metadata key and its new value. `None` removes the key.
pub type ImportNote = (String, Option<Vec<u8>>);

#[derive(Clone, Debug)]
pub struct ImportedMessage {
    /// Identical for every import of the same message, at any site.
    pub entry: EntryId,
    pub body: Arc<Spooled>,
    pub flags: Vec<Flag>,
    /// UNIX seconds.
    pub internal_date: i64,
    /// When the message was saved to its mailbox. Defaults to the current time.
    pub save_date: Option<i64>,
    /// The UID on the source server. The message gets a new one if this one could be ambiguous.
    pub number: Option<(UidValidity, Uid)>,
    /// The POP3 UIDL on the source server.
    pub uidl: Option<Arc<str>>,
    /// Import the message even if it was removed here.
    pub even_if_removed: bool,
}

#[derive(Clone, Debug, Default)]
pub struct ImportChanges {
    pub flags: Vec<FlagChange>,
    /// The messages to remove.
    pub removals: Vec<MessageVersion>,
    /// Raises the mailbox's UIDNEXT to at least this value, whichever messages were imported.
    pub uid_next: Option<(MailboxId, SourceUids)>,
    pub notes: Vec<ImportNote>,
}

/// The version of a message on which the caller based a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageVersion {
    pub entry: EntryId,
    pub modseq: ModSeq,
}

#[derive(Clone, Debug)]
pub struct FlagChange {
    pub message: MessageVersion,
    pub set: Vec<Flag>,
    pub clear: Vec<Flag>,
}

/// The result of an import request.
#[derive(Debug, PartialEq, Eq)]
pub enum ImportOutcome {
    Recalled(BTreeMap<String, Vec<u8>>),
    Mailbox {
        mailbox: MailboxId,
        /// True if the mailbox has the source's numbering.
        has_source_uids: bool,
    },
    /// How many messages were new, and how many of those could not keep their UID.
    Imported {
        new: u32,
        renumbered: u32,
    },
    Changed,
    /// Nothing was done, because it is not yet known whether a peer site has the account. Retry shortly.
    Unheard,
    /// Nothing was done, because these messages changed or were removed after the caller saw them.
    Outdated(Vec<EntryId>),
}
