//! The history of a run: client operations and their outcomes, in order of completion.
//!
//! Invariants:
//! - Every operation appears once, with the outcome *ok*, *fail* or *info* (unknown).
//! - If one operation completed before another began, its `completed_us` is less than the other's `started_us`.
//! - The history file stays readable if the run is killed. Operations that were in flight read as *info*.
//!
//! [`recorder`] collects the entries, and [`encoding`] defines the file formats.

mod encoding;
pub mod lock;
mod recorder;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use encoding::{from_json, to_edn, to_json};
pub use recorder::{InvokedOp, Recorder};

/// An operation that can be recorded in a history.
pub trait HistoryOp: Clone + Debug + Serialize + DeserializeOwned {
    /// Returns the injected fault, or `None` for a client operation.
    fn fault(&self) -> Option<Fault>;

    /// Returns the tokens of the messages involved, so that the timeline can highlight them.
    fn tokens(&self) -> Vec<&str>;
}

/// A fault injected by a nemesis.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fault {
    /// The kind of fault, such as `kill`, `pause` or `cut`.
    pub kind: String,
    pub nodes: Vec<String>,
    pub phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// The fault lasts until an `Ends` entry with the same kind and nodes.
    Begins,
    Ends,
    /// The fault is instantaneous.
    Once,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// The server acknowledged the operation, so it took effect.
    Ok,
    /// The server refused the operation, so it never takes effect.
    Fail,
    /// The outcome is unknown. The operation takes effect at most once.
    Info,
}

/// The mailbox and UID of a message.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct UidLocation {
    pub mailbox: String,
    pub uidvalidity: u32,
    pub uid: u32,
}

/// A message as a reader saw it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedMessage {
    pub uid: u32,
    pub token: String,
    pub flags: BTreeSet<String>,
    /// True if the bytes match the message that was sent.
    pub intact: bool,
}

/// A mailbox as read while no other client was active.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MailboxView {
    pub mailbox: String,
    pub uidvalidity: u32,
    pub uidnext: u32,
    pub modseq: Option<u64>,
    pub messages: Vec<ObservedMessage>,
}

/// An event in an IDLE session. Events are recorded in the order received.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum IdleSessionEvent {
    /// The session has selected INBOX and starts to idle.
    Begins {
        exists: u32,
        uidnext: u32,
    },
    Exists(u32),
    Expunge(u32),
    /// The flags of the message with this sequence number changed.
    Flags(u32),
    /// The session fetched the UID and token of a newly announced message.
    Named {
        number: u32,
        uid: u32,
        token: String,
    },
    /// The client ended the session.
    Left,
    /// The server or the network ended the session.
    Ended(String),
}

/// A mail operation or a fault. A token identifies one message permanently, across moves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "f", content = "value")]
pub enum Op {
    /// A delivery or an APPEND. A retried delivery is recorded again with the same token.
    Add {
        token: String,
        mailbox: String,
        placed: Option<UidLocation>,
    },
    Move {
        token: String,
        from: String,
        to: String,
        placed: Option<UidLocation>,
    },
    Expunge {
        token: String,
        mailbox: String,
    },
    Flag {
        token: String,
        flag: String,
        set: bool,
    },
    /// A client saw this message under this UID while other clients were active.
    Met {
        token: String,
        place: UidLocation,
    },
    /// An IMAP read of every mailbox of the account while no other client was active.
    Read {
        mailboxes: Vec<MailboxView>,
    },
    /// A POP3 read of INBOX while no other client was active, as pairs of unique id and token.
    Popped {
        messages: Vec<(String, String)>,
    },
    /// A write of a message's counter. Each counter has one writer, whose values only increase.
    Raise {
        token: String,
        counter: u64,
    },
    /// The counters that one session read while other clients were active.
    Counters {
        session: u64,
        /// True if the server announced that its responses may be stale.
        frozen: bool,
        counters: BTreeMap<String, u64>,
    },
    /// A mailbox's status as read while other clients were active.
    Glance {
        frozen: bool,
        mailbox: String,
        uidvalidity: u32,
        uidnext: u32,
        modseq: Option<u64>,
    },
    /// A POP3 session acquired the maildrop lock.
    MaildropOpened {
        session: u64,
    },
    /// A POP3 command was answered, so the session still held the lock.
    MaildropAnswered {
        session: u64,
    },
    /// A POP3 session marked a message as deleted.
    Marked {
        session: u64,
        token: String,
    },
    /// A POP3 session sent QUIT, which deletes the marked messages.
    Quit {
        session: u64,
    },
    /// An event in an IDLE session.
    Idle {
        session: u64,
        event: IdleSessionEvent,
    },
    /// `kill -9` of the whole server. Earlier *info* operations can no longer take effect.
    Kill,
    Nemesis(Fault),
}

impl HistoryOp for Op {
    fn fault(&self) -> Option<Fault> {
        match self {
            Self::Nemesis(fault) => Some(fault.clone()),
            Self::Kill => {
                Some(Fault { kind: "kill".to_owned(), nodes: vec!["all".to_owned()], phase: Phase::Once })
            }
            Self::Add { .. }
            | Self::Move { .. }
            | Self::Expunge { .. }
            | Self::Flag { .. }
            | Self::Met { .. }
            | Self::Read { .. }
            | Self::Popped { .. }
            | Self::Raise { .. }
            | Self::Counters { .. }
            | Self::Glance { .. }
            | Self::MaildropOpened { .. }
            | Self::MaildropAnswered { .. }
            | Self::Marked { .. }
            | Self::Quit { .. }
            | Self::Idle { .. } => None,
        }
    }

    fn tokens(&self) -> Vec<&str> {
        match self {
            Self::Add { token, .. }
            | Self::Move { token, .. }
            | Self::Expunge { token, .. }
            | Self::Flag { token, .. }
            | Self::Met { token, .. }
            | Self::Raise { token, .. }
            | Self::Marked { token, .. } => vec![token],
            Self::Read { .. }
            | Self::Popped { .. }
            | Self::Counters { .. }
            | Self::Glance { .. }
            | Self::MaildropOpened { .. }
            | Self::MaildropAnswered { .. }
            | Self::Quit { .. }
            | Self::Idle { .. }
            | Self::Kill
            | Self::Nemesis(_) => Vec::new(),
        }
    }
}

/// Offset added to client numbers at the second site. A client that switches sites becomes a different
/// client, because one site's responses do not immediately constrain the other.
pub const SECOND_SITE: u32 = 1000;

/// One operation, from invocation to completion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry<O = Op> {
    pub client: u32,
    /// The account or bucket. Entries for different accounts are independent.
    pub account: usize,
    pub started_us: u64,
    /// Completion time, or [`NEVER`] if the run ended first.
    pub completed_us: u64,
    pub outcome: Outcome,
    pub op: O,
}

/// A timestamp later than all others.
pub const NEVER: u64 = u64::MAX;
