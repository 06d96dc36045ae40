//! What callers see of an owner: plain values, so that the door could be a process boundary.
//!
//! A session names messages by the UIDs it has shown. The owner looks them up in its own state: a UID that is gone by
//! then is skipped, as if the request had not named it.

use std::sync::Arc;

use model::rights::Rights;
use model::{
    DeliveryKey, EntryId, Flag, MailboxId, MailboxName, ModSeq, NameError, SiteId, SpecialUse, Uid,
    UidValidity,
};
use store::format::dbox::Freed;
use store::spool::Spooled;

use crate::access::{Grant, GrantRefused};
use crate::exchange::{Ask, Told};
use crate::explain::{Explanation, Wanted};
use crate::import::{Import, Outcome};
use crate::metadata::{Annotation, AnnotationRefused};
use crate::remembered::Memory;
use crate::restore::{Restore, Restored};
use crate::scripts::{EditScript, ScriptRefused};
use crate::snapshot::{MailboxView, Snapshot};

/// Joins an answer to its question, within one session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// A change that somebody wants, or a look at what other programs did.
#[derive(Debug)]
pub enum Request {
    /// Adds messages to a mailbox: delivery, APPEND, `roost save`. All of them, or none.
    Append(Append),
    /// Adds a message, and removes this one: both, or neither (RFC 8508).
    Replace {
        from: Numbered,
        uid: Uid,
        append: Append,
    },
    /// RFC 3501 §6.4.7. Nothing is copied if one cannot be.
    Copy {
        from: Numbered,
        uids: Vec<Uid>,
        to: MailboxName,
    },
    /// RFC 6851.
    Move {
        from: Numbered,
        uids: Vec<Uid>,
        to: MailboxName,
    },
    EditFlags(EditFlags),
    Expunge {
        mailbox: Numbered,
        which: Expunge,
    },
    Create {
        name: MailboxName,
        special_use: Option<SpecialUse>,
    },
    Delete {
        name: MailboxName,
    },
    /// RFC 3501 §6.3.5; renaming INBOX moves its messages (row 41).
    Rename {
        from: MailboxName,
        to: MailboxName,
    },
    /// Subscriptions are names, of mailboxes that need not exist (RFC 3501 §6.3.6).
    Subscribe {
        name: MailboxName,
        on: bool,
    },
    /// Metadata of a mailbox, or of the account. All of it, or nothing.
    Annotate {
        mailbox: Option<MailboxName>,
        changes: Vec<Annotation>,
    },
    /// Who may do what in a mailbox. All of it, or nothing.
    Grant {
        mailbox: MailboxName,
        grants: Vec<Grant>,
    },
    Script(EditScript),
    /// What a script did, for those that run after it.
    Remember(Vec<Memory>),
    /// Looks for mailboxes that other programs made, and at no messages.
    Discover,
    /// Looks for what other programs delivered or renamed, in one mailbox or in all.
    Observe {
        mailbox: Option<MailboxId>,
    },
    /// Writes a checkpoint, and what neighbours read of the store, now.
    Settle,
    /// For another site.
    Exchange(Ask),
    /// Mail that moves here from another server.
    Import(Import),
    /// Why a message is shown, or is not. Changes nothing.
    Explain(Wanted),
    /// A client was told this mod-sequence at another site. `opens`: it selects the mailbox with it, and is told a greater one.
    Translate {
        mailbox: MailboxId,
        told: ModSeq,
        opens: bool,
    },
    /// Clients wait for messages to be numbered, whoever's that is.
    Number,
    /// Another site is to number what comes into the mailboxes of which this one is the home.
    MoveHomes {
        to: SiteId,
    },
    /// Forgets derived files of the store and the index, and makes them again from the journal and the messages.
    RebuildIndex,
    /// Gives back room that removed messages take in files, a few at a time.
    Purge,
    /// For an operator, about mail that was lost here.
    Restore(Restore),
}

impl Request {
    /// The messages that it brings.
    pub fn added(&self) -> Option<&Append> {
        if let Self::Append(append) | Self::Replace { append, .. } = self { Some(append) } else { None }
    }
}

#[derive(Clone, Debug)]
pub struct Append {
    pub mailbox: MailboxName,
    /// Create the mailbox if there is none, instead of refusing.
    pub create: bool,
    pub messages: Vec<NewMessage>,
    /// The same delivery tried again is acknowledged, and stored once (L-CM2).
    pub delivery: Option<DeliveryKey>,
}

#[derive(Clone, Debug)]
pub struct NewMessage {
    pub body: Arc<Spooled>,
    pub flags: Vec<Flag>,
    /// UNIX seconds; now, if absent.
    pub internal_date: Option<i64>,
}

/// A mailbox as it was numbered when its UIDs were read. Numbered anew (two sites that both had it have met), they stand for
/// other messages: then nothing is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Numbered {
    pub mailbox: MailboxId,
    /// `None`: as it is now.
    pub uid_validity: Option<UidValidity>,
}

impl From<MailboxId> for Numbered {
    fn from(mailbox: MailboxId) -> Self {
        Self { mailbox, uid_validity: None }
    }
}

impl From<&MailboxView> for Numbered {
    fn from(view: &MailboxView) -> Self {
        Self { mailbox: view.id, uid_validity: Some(view.uid_validity) }
    }
}

#[derive(Clone, Debug)]
pub struct EditFlags {
    pub mailbox: Numbered,
    pub uids: Vec<Uid>,
    pub edit: FlagEdit,
    pub flags: Vec<Flag>,
    /// RFC 7162 §3.1.3: messages changed since are left alone and named in the reply.
    pub unchanged_since: Option<ModSeq>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagEdit {
    Replace,
    Add,
    Remove,
    /// Replaces those that these rights allow to change, and leaves the others as they are.
    ReplaceWithin(Rights),
}

#[derive(Clone, Debug)]
pub enum Expunge {
    /// All that carry `\Deleted`.
    Deleted,
    /// Those of these that carry `\Deleted` (UID EXPUNGE, RFC 4315).
    DeletedAmong(Vec<Uid>),
    /// These, whatever their flags.
    Exactly(Vec<Uid>),
    /// These, whatever numbers they have by now: a POP3 session tells at its end what it has marked long before.
    These(Vec<EntryId>),
}

/// What was done. It is durable, witnessed and in the snapshot that comes with it.
#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    Appended {
        mailbox: MailboxId,
        uid_validity: UidValidity,
        /// None, if another site has yet to give them.
        uids: Vec<Uid>,
        /// Without those that were removed meanwhile, if it was done before.
        entries: Vec<EntryId>,
    },
    /// COPYUID and MOVE: old and new UID of each message that has one, in the order asked.
    Copied {
        uid_validity: UidValidity,
        uids: Vec<(Uid, Uid)>,
        /// The copies.
        entries: Vec<EntryId>,
    },
    /// `unchanged_since` kept these from being changed (MODIFIED).
    FlagsEdited {
        modified: Vec<Uid>,
    },
    Expunged {
        uids: Vec<Uid>,
    },
    Created {
        mailbox: MailboxId,
    },
    Exchanged(Told),
    Imported(Outcome),
    Explained(Vec<Explanation>),
    /// Mailboxes that another site numbers from now on, and those that stay until all sites know that this one does.
    HomesMoved {
        moved: usize,
        staying: usize,
    },
    Restored(Restored),
    Purged(Freed),
    /// The client knows all that became visible here up to this; `None`: everything may be new to it.
    Translated {
        known_to: Option<ModSeq>,
    },
    Done,
}

/// A reply together with a snapshot that shows it.
#[derive(Debug)]
pub struct Done {
    pub reply: Reply,
    pub snapshot: Arc<Snapshot>,
}

/// Why a request was not done. Each protocol has its own words for each (`session::refused`).
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// The client may create the mailbox and try again.
    #[error("no mailbox {0}")]
    NoMailbox(MailboxName),
    /// The mailbox of this id was deleted meanwhile.
    #[error("the mailbox was deleted")]
    MailboxGone,
    #[error("mailbox {0} exists already")]
    MailboxExists(MailboxName),
    /// INBOX, a mailbox that holds another up, a rename below itself.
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
    /// A named limit of the account.
    #[error("limit reached: {what} (at most {limit})")]
    Limit { what: &'static str, limit: u64 },
    /// The user deletes mail, or the operator raises the limit.
    #[error("over quota: {used} of {limit} {what} used, and {more} to be added")]
    OverQuota { what: &'static str, used: u64, limit: u64, more: u64 },
    /// The volume is full. Nothing was done.
    #[error("no space left for mail: {0}")]
    NoSpace(String),
    /// Our tenure ended before we began. Nothing was done.
    #[error("this node no longer owns the account")]
    Deposed,
    /// The site has no majority, so that nothing can count (`locking.md` §8). Nothing was done.
    #[error("the site has no majority")]
    NoMajority,
    /// The disk failed before anything could be asked to be witnessed. Nothing was done.
    #[error("not stored: {0}")]
    NotStored(String),
    /// Written, but whether it counts is not known: hang up, never say NO (L-CM2).
    #[error("whether the change was made is not known")]
    Unknown,
    /// The node is stopping, or the account is closed for repair. Nothing was done.
    #[error("account is not available: {0}")]
    Unavailable(String),
}

impl Refused {
    /// Whether the same can be asked again soon, without anybody having done anything about it.
    pub fn passes(&self) -> bool {
        match self {
            Self::Deposed | Self::NoMajority | Self::Unknown => true,
            Self::NoMailbox(_) | Self::MailboxGone | Self::MailboxExists(_) | Self::CannotDo { .. } => false,
            Self::Script(_) | Self::Annotation(_) | Self::Access(_) => false,
            Self::BadName(_) | Self::Limit { .. } | Self::OverQuota { .. } | Self::NoSpace(_) => false,
            Self::NotStored(_) | Self::Unavailable(_) => false,
        }
    }
}
