//! The owner's API. Requests, replies and errors are plain values, so the API could be a process boundary.
//!
//! A session names messages by the UIDs that its client has seen. The owner resolves them in its current
//! state, also if they were renumbered since, and skips any that no longer exist.

pub mod acl;
pub mod admin;
pub mod capture;
pub mod fencing;
pub(crate) mod high_water;
pub mod import;
mod late_uids;
pub mod metadata;
pub mod now;
pub mod open_retry;
pub mod reinstate;
pub mod replication;
pub mod scripts;
pub mod undo;

use std::sync::Arc;

use model::rights::Rights;
use model::{
    DeliveryKey, EntryId, Flag, MailboxId, MailboxName, ModSeq, NameError, SiteId, SpecialUse, Uid,
    UidValidity,
};
use store::format::dbox::Freed;
use store::spool::Spooled;

use crate::api::acl::{Grant, GrantRefused};
use crate::api::admin::{ExplainTarget, Explanation, Restore, Restored};
use crate::api::import::{Import, ImportOutcome};
use crate::api::metadata::{Annotation, AnnotationRefused};
use crate::api::replication::{SyncReply, SyncRequest};
use crate::api::scripts::{EditScript, ScriptRefused};
use crate::snapshot::sieve_history::SieveHistoryEntry;
use crate::snapshot::{MailboxView, Snapshot};

/// Matches a reply to its request within one session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// A request to an account's owner, by subject.
#[derive(Clone, Debug)]
pub enum Request {
    Change(Change),
    Scan(Scan),
    Maintenance(Maintenance),
    Numbering(Numbering),
    /// A step of replication with a peer site.
    Sync(SyncRequest),
    /// A step in migrating mail from another server.
    Import(Import),
    /// Explains why a message is visible or hidden. Read-only.
    Explain(ExplainTarget),
    /// Translates a mod-sequence that a client got from a peer site. `opens` is true if the client is
    /// selecting the mailbox, and so must get a higher one.
    Translate {
        mailbox: MailboxId,
        reported: ModSeq,
        opens: bool,
    },
}

impl Request {
    /// The messages that the request adds, if any.
    pub fn added(&self) -> Option<&Append> {
        let Self::Change(Change::Append(append) | Change::Replace { append, .. }) = self else { return None };
        Some(append)
    }

    /// Whether the request changes a user's data. A standby site accepts such changes only through replication.
    pub fn is_user_change(&self) -> bool {
        matches!(self, Self::Change(_) | Self::Import(_))
            && !matches!(self, Self::Import(Import::Recall { .. }))
    }

    pub fn scan(&self) -> Option<Scan> {
        if let Self::Scan(scan) = self { Some(*scan) } else { None }
    }

    /// Whether the request counts as a use of the account at this site, and so needs the rollback check and the
    /// configured mailboxes first. Replication does not, because it completes that check.
    pub fn uses_account(&self) -> bool {
        !matches!(self, Self::Sync(_) | Self::Maintenance(Maintenance::Flush) | Self::Explain(_))
    }
}

impl From<Change> for Request {
    fn from(change: Change) -> Self {
        Self::Change(change)
    }
}

impl From<Scan> for Request {
    fn from(scan: Scan) -> Self {
        Self::Scan(scan)
    }
}

impl From<Maintenance> for Request {
    fn from(maintenance: Maintenance) -> Self {
        Self::Maintenance(maintenance)
    }
}

impl From<Numbering> for Request {
    fn from(numbering: Numbering) -> Self {
        Self::Numbering(numbering)
    }
}

/// A change that a client, a delivery or an operator makes on the user's behalf.
#[derive(Clone, Debug)]
pub enum Change {
    /// Adds messages to a mailbox atomically: delivery, APPEND, `roost save`.
    Append(Append),
    /// A delivery that no mailbox gets. Under a legal hold or a retention period, it is retained as if it had been
    /// expunged from INBOX.
    Discard(Append),
    /// Adds a message and removes `uid`, atomically (RFC 8508).
    Replace {
        from: MailboxRef,
        uid: Uid,
        append: Append,
    },
    /// Copies all the messages, or none (RFC 3501 §6.4.7).
    Copy {
        from: MailboxRef,
        uids: Vec<Uid>,
        to: MailboxName,
    },
    /// RFC 6851.
    Move {
        from: MailboxRef,
        uids: Vec<Uid>,
        to: MailboxName,
    },
    EditFlags(EditFlags),
    /// A change by a guest who has a `\Seen` of their own.
    PrivateSeen {
        reader: String,
        change: SeenChange,
    },
    Expunge {
        mailbox: MailboxRef,
        which: Expunge,
    },
    Create {
        name: MailboxName,
        special_use: Option<SpecialUse>,
    },
    Delete {
        name: MailboxName,
    },
    /// RFC 3501 §6.3.5. Renaming INBOX moves its messages (conflict table row 41).
    Rename {
        from: MailboxName,
        to: MailboxName,
    },
    /// Subscribes or unsubscribes. The mailbox need not exist (RFC 3501 §6.3.6).
    Subscribe {
        name: MailboxName,
        on: bool,
    },
    /// Changes the metadata of a mailbox or of the account, atomically.
    Annotate {
        mailbox: Option<MailboxName>,
        changes: Vec<Annotation>,
    },
    /// Changes a mailbox's ACL atomically.
    Grant {
        mailbox: MailboxName,
        grants: Vec<Grant>,
    },
    EditScript(EditScript),
    /// Records Sieve actions for later script runs.
    RecordSieveHistory(Vec<SieveHistoryEntry>),
}

impl Change {
    /// The mailbox that receives messages, if any.
    pub(crate) fn destination(&self) -> Option<&MailboxName> {
        if let Self::Append(append) | Self::Replace { append, .. } = self {
            Some(&append.mailbox)
        } else if let Self::Copy { to, .. } | Self::Move { to, .. } = self {
            Some(to)
        } else {
            None
        }
    }
}

/// A search of the store for the changes of other programs. It may be skipped, because a later one finds them too.
#[derive(Clone, Copy, Debug)]
pub enum Scan {
    /// Finds new mailboxes, without rescanning known ones.
    NewMailboxes,
    /// Finds delivered and renamed files in one mailbox, or in all.
    Messages { mailbox: Option<MailboxId> },
}

impl Scan {
    /// Whether `snapshot` may be the reply if the owner cannot run the scan.
    pub fn can_be_skipped(self, snapshot: &Snapshot) -> bool {
        match self {
            Self::NewMailboxes => true,
            Self::Messages { mailbox: Some(id) } => !snapshot.unadopted.contains_key(&id),
            Self::Messages { mailbox: None } => snapshot.unadopted.is_empty(),
        }
    }
}

/// Work on the account's files.
#[derive(Clone, Debug)]
pub enum Maintenance {
    /// Flushes pending write-back and writes a checkpoint now.
    Flush,
    /// Rebuilds the derived files of the store and the index from the journal and the messages.
    RebuildIndex,
    /// Reclaims the space of removed messages in shared files, a few files at a time.
    Purge,
    /// Like [`Self::Purge`] on a full volume, after a write to the home has found no space.
    MakeRoom,
    /// Commits in this home even without a change, so that no copy of it satisfies the witness any more.
    OutdateCopies,
    /// Runs the next step of a conversion. Repeat it until the reply says that it has finished.
    Convert(admin::Conversion),
    /// An operator's request about lost or deleted mail.
    Restore(Restore),
}

/// A decision about which site assigns UIDs.
#[derive(Clone, Copy, Debug)]
pub enum Numbering {
    /// Assigns UIDs that clients are waiting for, as a fallback if the mailbox's home site does not answer.
    AssignUids,
    /// Makes `to` the home of the mailboxes whose home is this site.
    MoveHomes { to: SiteId },
}

#[derive(Clone, Debug)]
pub struct Append {
    pub mailbox: MailboxName,
    /// Create the mailbox if there is none, instead of refusing.
    pub create: bool,
    pub messages: Vec<NewMessage>,
    /// A retry with the same key is acknowledged but not stored again (L-CM2).
    pub delivery: Option<DeliveryKey>,
    /// Stores the messages even in a full account, as a quota warning needs.
    pub ignores_quota: bool,
}

#[derive(Clone, Debug)]
pub struct NewMessage {
    pub body: Arc<Spooled>,
    pub flags: Vec<Flag>,
    /// UNIX seconds. Defaults to the current time.
    pub internal_date: Option<i64>,
}

/// A mailbox and the UIDVALIDITY under which the caller read its UIDs. Merging two sites' mailboxes can
/// change the UIDVALIDITY. The UIDs then name other messages, so the request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MailboxRef {
    pub mailbox: MailboxId,
    /// `None` accepts the current UIDVALIDITY.
    pub uid_validity: Option<UidValidity>,
}

impl From<MailboxId> for MailboxRef {
    fn from(mailbox: MailboxId) -> Self {
        Self { mailbox, uid_validity: None }
    }
}

impl From<&MailboxView> for MailboxRef {
    fn from(view: &MailboxView) -> Self {
        Self { mailbox: view.id, uid_validity: Some(view.uid_validity) }
    }
}

#[derive(Clone, Debug)]
pub struct EditFlags {
    pub mailbox: MailboxRef,
    pub uids: Vec<Uid>,
    pub edit: FlagEdit,
    pub flags: Vec<Flag>,
    /// RFC 7162 §3.1.3: messages changed since are left alone and named in the reply.
    pub unchanged_since: Option<ModSeq>,
}

#[derive(Clone, Debug)]
pub enum SeenChange {
    /// `\Seen` changes for the reader, and the other flags for all users.
    Edit(EditFlags),
    /// Takes over the UIDs that the reader has seen at another server. Later changes in Roost take precedence.
    Adopt { mailbox: MailboxId, uid_validity: UidValidity, uids: Vec<Uid> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagEdit {
    Replace,
    Add,
    Remove,
    /// Replaces only the flags that these rights allow the user to change.
    ReplaceWithin(Rights),
}

#[derive(Clone, Debug)]
pub enum Expunge {
    /// All messages flagged `\Deleted`.
    Deleted,
    /// The listed messages that are flagged `\Deleted` (UID EXPUNGE, RFC 4315).
    DeletedAmong(Vec<Uid>),
    /// The listed messages, regardless of flags.
    Exactly(Vec<Uid>),
    /// Likewise, by `roost expunge`. An undo leaves them out unless it is asked for them.
    ByOperator(Vec<Uid>),
    /// The listed entries, regardless of their current UIDs. POP3 removes messages long after the client
    /// marked them.
    These(Vec<EntryId>),
}

/// The result of a request. The change is durable, witnessed and visible in the accompanying snapshot.
#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    Appended {
        mailbox: MailboxId,
        uid_validity: UidValidity,
        /// Empty if the UIDs have yet to be assigned.
        uids: Vec<Uid>,
        /// For a repeated delivery, this omits messages that have since been removed.
        entries: Vec<EntryId>,
    },
    /// The result of COPY or MOVE: the old and new UID of each message that has a new one, in request order.
    Copied {
        mailbox: MailboxId,
        uid_validity: UidValidity,
        uids: Vec<(Uid, Uid)>,
        /// The old UID and the destination entry of each message whose new UID has yet to be assigned.
        awaited: Vec<(Uid, EntryId)>,
        /// The entries of the copies.
        entries: Vec<EntryId>,
    },
    /// `modified` lists the messages that failed the `unchanged_since` test (MODIFIED).
    FlagsEdited {
        modified: Vec<Uid>,
    },
    Expunged {
        uids: Vec<Uid>,
    },
    Created {
        mailbox: MailboxId,
    },
    Synced(SyncReply),
    Imported(ImportOutcome),
    Explained(Vec<Explanation>),
    HomesMoved(HomesMoved),
    Restored(Restored),
    Purged(Freed),
    Converted(admin::ConversionProgress),
    /// The client has seen every local change up to `known_to`. `None` means that it needs a full
    /// resynchronization.
    Translated {
        known_to: Option<ModSeq>,
    },
    Done,
}

/// The UIDs of appended messages.
#[derive(Debug)]
pub struct AppendedUids {
    pub uid_validity: UidValidity,
    /// Empty if the UIDs have yet to be assigned.
    pub uids: Vec<Uid>,
}

/// The result of [`Numbering::MoveHomes`].
#[derive(Debug, PartialEq, Eq)]
pub struct HomesMoved {
    /// Mailboxes that have a new home.
    pub moved: usize,
    /// Mailboxes that must wait until all sites agree on their current home.
    pub staying: usize,
}

/// A reply and a snapshot that includes its change.
#[derive(Debug)]
pub struct AccountResponse<T = Reply> {
    pub reply: T,
    pub snapshot: Arc<Snapshot>,
}

/// Why a request failed. `session::refused` maps each variant to a reply in each protocol.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// The client may create the mailbox and try again.
    #[error("no mailbox {0}")]
    NoMailbox(MailboxName),
    /// The mailbox was deleted, or its UIDVALIDITY changed.
    #[error("the mailbox was deleted")]
    MailboxGone,
    #[error("mailbox {0} exists already")]
    MailboxExists(MailboxName),
    /// The operation is invalid for this mailbox, such as deleting INBOX or a mere parent, or renaming a
    /// mailbox below itself.
    #[error("mailbox {name}: {why}")]
    CannotDo { name: MailboxName, why: &'static str },
    #[error(transparent)]
    BadName(#[from] NameError),
    #[error(transparent)]
    Script(ScriptRefused),
    #[error(transparent)]
    Annotation(AnnotationRefused),
    #[error(transparent)]
    Access(GrantRefused),
    /// The request would exceed a limit of the account.
    #[error("limit reached: {what} (at most {limit})")]
    Limit { what: &'static str, limit: u64 },
    /// The user must delete mail, or the operator must raise the quota.
    #[error("over quota: {used} of {limit} {what} used, and {more} to be added")]
    OverQuota { what: &'static str, used: u64, limit: u64, more: u64 },
    /// The volume is full. Nothing was done.
    #[error("no space left for mail: {0}")]
    NoSpace(String),
    /// This node lost ownership before the request started. Nothing was done.
    #[error("this node no longer owns the account")]
    NotOwner,
    /// The site has no Raft quorum, so it cannot commit. Nothing was done.
    #[error("the site has no majority")]
    NoMajority,
    /// Storage failed before the witness was requested. Nothing was done.
    #[error("not stored: {0}")]
    NotStored(String),
    /// The change was written and may or may not be committed. Close the connection; never answer NO (L-CM2).
    #[error("the outcome of the change is unknown")]
    Unknown,
    /// The node is stopping, or the account is closed for repair. Nothing was done.
    #[error("account is not available: {0}")]
    Unavailable(String),
}

impl Refused {
    /// Whether a retry may soon succeed without action by the user or operator.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::NotOwner | Self::NoMajority | Self::Unknown => true,
            Self::NoMailbox(_) | Self::MailboxGone | Self::MailboxExists(_) | Self::CannotDo { .. } => false,
            Self::Script(_) | Self::Annotation(_) | Self::Access(_) => false,
            Self::BadName(_) | Self::Limit { .. } | Self::OverQuota { .. } | Self::NoSpace(_) => false,
            Self::NotStored(_) | Self::Unavailable(_) => false,
        }
    }
}
