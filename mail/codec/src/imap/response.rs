//! Types for IMAP responses. `encode.rs` serializes them.

use model::{MailboxId, MailboxName, ModSeq, SpecialUse, Uid, UidValidity};

use super::command::StatusItem;

/// The keyword of a status response (RFC 3501 §7.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Ok,
    No,
    Bad,
    /// Always untagged.
    PreAuth,
    /// Always untagged.
    Bye,
}

impl Status {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "OK",
            Self::No => "NO",
            Self::Bad => "BAD",
            Self::PreAuth => "PREAUTH",
            Self::Bye => "BYE",
        }
    }
}

/// A machine-readable response code, sent in square brackets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Code {
    // RFC 3501 §7.1.
    Alert,
    /// The charsets that searches can use.
    BadCharset(Vec<String>),
    Capability(Vec<String>),
    Parse,
    /// `star` adds `\*`, which means that the client may create keywords.
    PermanentFlags {
        flags: Vec<model::Flag>,
        star: bool,
    },
    ReadOnly,
    ReadWrite,
    TryCreate,
    UidNext(Uid),
    UidValidity(UidValidity),
    /// Sequence number of the first unseen message.
    Unseen(u32),
    /// RFC 9585: the command with this tag has processed `done` of `goal` items.
    InProgress {
        tag: super::Tag,
        done: u32,
        goal: u32,
    },
    // RFC 4315.
    /// One UID for each message, in the order of appending (RFC 4315 §3).
    AppendUid {
        uid_validity: UidValidity,
        uids: Vec<Uid>,
    },
    /// The UIDs in `source` and `copies` correspond by position.
    CopyUid {
        uid_validity: UidValidity,
        source: Vec<Uid>,
        copies: Vec<Uid>,
    },
    UidNotSticky,
    // RFC 7162.
    HighestModSeq(ModSeq),
    NoModSeq,
    /// Sequence numbers or UIDs, whichever the command used.
    Modified(Vec<u32>),
    Closed,
    // RFC 5530.
    Unavailable,
    AuthenticationFailed,
    AuthorizationFailed,
    Expired,
    PrivacyRequired,
    ContactAdmin,
    NoPerm,
    InUse,
    ExpungeIssued,
    Corruption,
    ServerBug,
    ClientBug,
    Cannot,
    Limit,
    OverQuota,
    AlreadyExists,
    Nonexistent,
    // RFC 4469, RFC 6154, RFC 8474.
    TooBig,
    UseAttr,
    MailboxId(MailboxId),
    // RFC 5464 §4.2.1, §4.3.
    /// The size of the longest omitted value, in octets.
    MetadataLongEntries(u64),
    /// The maximum size of a value, in octets.
    MetadataMaxSize(u64),
    MetadataTooMany,
    /// CATENATE cannot use this URL (RFC 4469).
    BadUrl(Vec<u8>),
    /// BINARY cannot decode a part (RFC 3516).
    UnknownCte,
    /// The search with this tag gets no updates (RFC 5267).
    NoUpdate(super::Tag),
    /// Lists the events that NOTIFY supports (RFC 5465).
    BadEvent,
    CompressionActive,
    UidRequired,
}

/// A mailbox attribute of LIST (RFC 3501 §7.2.2, RFC 5258 §4, RFC 6154 §2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ListAttribute {
    NoInferiors,
    NoSelect,
    NonExistent,
    Marked,
    Unmarked,
    HasChildren,
    HasNoChildren,
    Subscribed,
    Remote,
    SpecialUse(SpecialUse),
}

impl ListAttribute {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NoInferiors => "\\NoInferiors",
            Self::NoSelect => "\\Noselect",
            Self::NonExistent => "\\NonExistent",
            Self::Marked => "\\Marked",
            Self::Unmarked => "\\Unmarked",
            Self::HasChildren => "\\HasChildren",
            Self::HasNoChildren => "\\HasNoChildren",
            Self::Subscribed => "\\Subscribed",
            Self::Remote => "\\Remote",
            Self::SpecialUse(purpose) => purpose.as_str(),
        }
    }
}

/// One LIST line (RFC 5258 §4).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListEntry {
    pub attributes: Vec<ListAttribute>,
    pub name: MailboxName,
    /// `CHILDINFO ("SUBSCRIBED")`: the client requested RECURSIVEMATCH, and a descendant is subscribed.
    pub child_subscribed: bool,
    /// `OLDNAME`: the name that the client used, if it was changed (RFC 5465, RFC 9051 §6.3.9.7).
    pub old_name: Option<MailboxName>,
}

/// One value of a STATUS response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatusValue {
    /// Any item but `MailboxId`.
    Number(StatusItem, u64),
    MailboxId(MailboxId),
}

/// The data of an ESEARCH response (RFC 4731 §3.1, RFC 7162 §3.1.10). Only requested fields are `Some`.
/// `min`, `max` and `all` are omitted if nothing matched.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SearchResult {
    pub min: Option<u32>,
    pub max: Option<u32>,
    /// All matches, in the order of the result.
    pub all: Option<Vec<u32>>,
    pub count: Option<u32>,
    pub modseq: Option<ModSeq>,
    pub partial: Option<(super::command::PartialRange, Vec<u32>)>,
    /// The mailbox of a result of the ESEARCH command (RFC 7377).
    pub mailbox: Option<(MailboxName, UidValidity)>,
    /// REMOVEFROM and ADDTO: positions in the result, each with the messages from there on (RFC 5267 §4.3).
    pub removed: Vec<(usize, Vec<u32>)>,
    pub added: Vec<(usize, Vec<u32>)>,
}

/// One namespace (RFC 2342). The encoder supplies the hierarchy separator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespace {
    /// Empty, or ends in the separator.
    pub prefix: String,
}
