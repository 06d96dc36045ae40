//! The operations that change an account, and the journal record that holds one.
//!
//! Invariants:
//! - An operation includes what its issuer *observed*, so a receiver needs only its own state to apply it.
//! - `STORE FLAGS (...)` is never replicated as a replacement. It is converted to flags to set and clear,
//!   relative to the state that the command saw.
//! - New variants go at the end, because a variant's position is its number on disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    ContentId, DeliveryKey, Dot, EntryId, Epoch, Flag, MailboxId, MessageId, ModSeq, SiteId, SpecialUse,
    Stamp, Uid, UidValidity, VersionVector,
};

/// A UID together with its UIDVALIDITY.
pub type QualifiedUid = (UidValidity, Uid);

/// The immutable attributes of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryHeader {
    pub message: MessageId,
    pub content: ContentId,
    /// The stored size in octets.
    pub size: u64,
    /// The size in octets that IMAP and POP3 report, with CRLF line ends.
    pub wire_size: u64,
    /// UNIX seconds.
    pub internal_date: i64,
    /// When the message was first saved to a mailbox, in UNIX seconds.
    pub save_date: i64,
    /// The store's name for the message body. For Maildir it is the base file name, including the sizes. The
    /// name is local to a site: an operation contains the issuer's, and other sites record their own in
    /// [`BodyLocation`].
    pub base: Arc<str>,
    pub delivery: Option<DeliveryKey>,
    /// The POP3 UIDL that the previous server reported for the message.
    pub uidl: Option<Arc<str>>,
}

impl EntryHeader {
    /// Whether two messages whose delivery keys have the same short form are attempts of one delivery.
    pub(crate) fn is_same_delivery(&self, other: &Self) -> bool {
        self.content == other.content
            || (self.delivery == other.delivery && self.delivery.is_some_and(DeliveryKey::is_bound))
    }
}

/// A message put into a mailbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Append {
    pub entry: EntryId,
    pub mailbox: MailboxId,
    pub header: EntryHeader,
    pub flags: Vec<Flag>,
    pub uid: Option<QualifiedUid>,
}

/// The number of operation kinds in this release. A newer release may have more.
pub const KINDS: u32 = 21;

/// A change to an account. The dot that identifies it is in the [`Record`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    Append(Append),
    /// An append that reuses the body of `source`.
    Copy {
        source: EntryId,
        append: Append,
    },
    Move {
        entry: EntryId,
        observed: Vec<Dot>,
        to: MailboxId,
        uid: Option<QualifiedUid>,
    },
    Expunge {
        entries: Vec<(EntryId, Vec<Dot>)>,
    },
    Flags {
        entries: Vec<EntryId>,
        set: Vec<Flag>,
        clear: Vec<Flag>,
    },
    /// Assigns UIDs to tags. A tag is identified by the dot that placed the entry.
    AssignUid {
        uids: Vec<(EntryId, Dot, QualifiedUid)>,
    },
    UidLate {
        mailbox: MailboxId,
        tags: Vec<(EntryId, Dot)>,
        exposed_next: u32,
    },
    Horizon {
        mailbox: MailboxId,
        uid_validity: UidValidity,
        horizon: u32,
        lineage: (u64, SiteId),
    },
    MailboxCreate(MailboxClaim),
    MailboxRename(MailboxClaim),
    MailboxUndelete(MailboxClaim),
    /// `context` is the issuer's version vector: the operations that the deletion observed.
    MailboxDelete {
        mailbox: MailboxId,
        observed: Vec<Dot>,
        context: VersionVector,
        gone: MailboxPath,
    },
    Subscribe {
        name: String,
        on: bool,
    },
    /// A `value` of `None` removes the key. `mailbox` is `None` for account metadata.
    Metadata {
        mailbox: Option<MailboxId>,
        key: String,
        value: Option<Vec<u8>>,
    },
    SpecialUse {
        mailbox: MailboxId,
        purpose: Option<SpecialUse>,
    },
    Acl {
        mailbox: MailboxId,
        identifier: String,
        rights: Option<String>,
        observed: Vec<Dot>,
    },
    ScriptPut {
        name: String,
        text: Vec<u8>,
        observed: Option<Stamp>,
    },
    ScriptDelete {
        name: String,
        observed: Option<Stamp>,
    },
    ScriptActivate {
        name: Option<String>,
    },
    Home {
        site: SiteId,
        home_epoch: u64,
        lineage: (u64, SiteId),
    },
    /// The issuing site has received the pending bodies of these messages, or has lost them. Its local
    /// [`BodyLocation`] says which. Other sites only learn that the issuer may lack some bodies.
    Filled {
        entries: Vec<EntryId>,
    },
}

impl Op {
    /// The message that the operation adds to the account, if any.
    pub fn added(&self) -> Option<&Append> {
        if let Self::Append(append) | Self::Copy { append, .. } = self { Some(append) } else { None }
    }

    /// The mailbox name that the operation claims, if any.
    pub fn claim(&self) -> Option<&MailboxClaim> {
        let (Self::MailboxCreate(claim) | Self::MailboxRename(claim) | Self::MailboxUndelete(claim)) = self
        else {
            return None;
        };
        Some(claim)
    }
}

/// One hierarchy level below a parent; `parent` is `None` at the top.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MailboxPath {
    pub parent: Option<MailboxId>,
    /// The level's name as the client spelled it.
    pub level: String,
}

/// A mailbox's claim to a name, made by a create, rename or undelete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MailboxClaim {
    pub mailbox: MailboxId,
    pub path: MailboxPath,
    /// The path that a rename vacated. Its generation counter increases (R-ID1).
    pub left: Option<MailboxPath>,
    /// The live tags of the mailbox that this claim replaces.
    pub observed: Vec<Dot>,
    /// Deletions of the mailbox that the issuer had seen (V2).
    pub seen_deletes: Vec<Dot>,
    pub uid_validity: UidValidity,
    pub special_use: Option<SpecialUse>,
}

/// One operation as stored in the journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub dot: Dot,
    pub stamp: Stamp,
    /// The modseq at which the operation became visible at this site. For a local operation it equals the
    /// stamp.
    pub modseq: ModSeq,
    pub op: Op,
    /// The local body of a message that another site added. This field is not replicated.
    pub kept: Option<BodyLocation>,
}

/// Where this site stores the body of a message that another site added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BodyLocation {
    /// The local store's name for the body. For several messages, one name per line.
    pub base: Arc<str>,
    /// True if the body is present. Until it is, the message is not shown (V3).
    pub whole: bool,
}

impl BodyLocation {
    /// For [`Op::Filled`]: the bodies have been stored under these names, in the order of the entries. A name
    /// never contains a newline.
    pub fn of_filled(bases: &[&str]) -> Self {
        Self { base: bases.join("\n").into(), whole: true }
    }

    /// For [`Op::Filled`]: the bodies with these names are missing.
    pub fn of_missing(bases: &[&str]) -> Self {
        Self { whole: false, ..Self::of_filled(bases) }
    }

    pub(crate) fn bases(&self) -> impl Iterator<Item = &str> {
        self.base.split('\n')
    }
}

/// A record's position in this site's journal. It orders the records of one account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    /// Log sequence number: the count of the account's records up to and including this one.
    pub lsn: u64,
}

/// Computes an operation's digest for the chain hash of its replica (R-JR6). It covers all replicated fields
/// and no local ones.
pub fn digest(dot: Dot, stamp: Stamp, encoded_op: &[u8]) -> u64 {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&dot.pack().to_le_bytes()).update(&stamp.get().to_le_bytes()).update(encoded_op);
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    u64::from_le_bytes(bytes)
}

/// The number of mailboxes removed from each path. It gives a re-created mailbox a new id (R-ID1).
pub type Generations = BTreeMap<MailboxPath, u32>;

/// An epoch and a position, as accepted by `roost journal show --from`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EpochPosition {
    pub epoch: Epoch,
    pub position: Position,
}
