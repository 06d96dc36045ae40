//! Types for parsed IMAP commands.
//!
//! Mailbox names stay undecoded (`WireMailbox`), because decoding depends on session state and an invalid
//! name gets NO rather than BAD.

use std::fmt;

use model::{Flag, SpecialUse, UidValidity};

use super::access::SetAcl;
use super::date::DateTime;
use super::fetch::FetchItem;
use super::mailbox::{ListPattern, WireMailbox};
use super::metadata::{GetMetadata, SetMetadata};
use super::notify::{MailboxFilter, NotifySet};
use super::quota::SetQuota;
use super::search::SearchKey;
use super::set::SequenceSet;

/// A command tag (RFC 3501 §9): one or more ASTRING-CHARs other than `+`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Tag(Box<str>);

/// Maximum tag length. Clients use four to ten bytes, and each tagged response repeats the tag.
pub const TAG_BYTES_MAX: usize = 128;

impl Tag {
    /// Returns `None` if `text` violates the grammar or is longer than `TAG_BYTES_MAX`.
    pub fn new(text: &[u8]) -> Option<Self> {
        let good = |byte: &u8| *byte > b' ' && *byte < 0x7f && !b"(){%*\"\\+".contains(byte);
        if text.is_empty() || text.len() > TAG_BYTES_MAX || !text.iter().all(good) {
            return None;
        }
        std::str::from_utf8(text).ok().map(|text| Self(text.into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A tagged command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    pub tag: Tag,
    pub body: Body,
}

/// A command and its arguments, without the tag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    Capability,
    Noop,
    Logout,
    /// RFC 2971. `None` is `ID NIL`.
    Id(Option<Vec<IdField>>),
    StartTls,
    /// The session reads the SASL responses that follow with `Framer::expect_line`.
    Authenticate(Authenticate),
    Login(Login),
    /// RFC 5161. The capability names are in upper case.
    Enable(Vec<String>),
    Select(Select),
    Examine(Select),
    /// `special_use` is RFC 6154's `USE` parameter.
    Create {
        mailbox: WireMailbox,
        special_use: Vec<SpecialUse>,
    },
    Delete(WireMailbox),
    Rename {
        from: WireMailbox,
        to: WireMailbox,
    },
    Subscribe(WireMailbox),
    Unsubscribe(WireMailbox),
    List(ListCommand),
    Lsub {
        reference: WireMailbox,
        pattern: ListPattern,
    },
    Status {
        mailbox: WireMailbox,
        items: Vec<StatusItem>,
    },
    GetMetadata(GetMetadata),
    SetMetadata(SetMetadata),
    GetAcl(WireMailbox),
    SetAcl(SetAcl),
    DeleteAcl {
        mailbox: WireMailbox,
        identifier: String,
    },
    ListRights {
        mailbox: WireMailbox,
        identifier: String,
    },
    MyRights(WireMailbox),
    /// The argument is the name of a quota root.
    GetQuota(Vec<u8>),
    GetQuotaRoot(WireMailbox),
    SetQuota(SetQuota),
    /// Arrives in `Frame::AppendStart`. The message data and any further messages follow in separate frames.
    Append(AppendCommand),
    /// Arrives in `Frame::AppendStart`, like APPEND.
    Replace(ReplaceCommand),
    /// RFC 2177. The session reads DONE with `Framer::expect_line`.
    Idle,
    Namespace,
    /// `COMPRESS DEFLATE` (RFC 4978).
    Compress,
    /// RFC 8437.
    Unauthenticate,
    /// RFC 5465. `None` is `NOTIFY NONE`.
    Notify(Option<NotifySet>),
    /// ESEARCH (RFC 7377). `sources` is never empty, and the search always has `uid` and `returns`.
    MultiSearch {
        sources: Vec<MailboxFilter>,
        search: SearchCommand,
    },
    /// The tags of the searches whose updates end (RFC 5267 §4.3.5).
    CancelUpdate(Vec<Tag>),
    Unselect,
    Close,
    Check,
    Expunge,
    UidExpunge(SequenceSet),
    Search(SearchCommand),
    Sort(SortCommand),
    Thread(ThreadCommand),
    Fetch(FetchCommand),
    Store(StoreCommand),
    Copy {
        uid: bool,
        set: SequenceSet,
        mailbox: WireMailbox,
    },
    Move {
        uid: bool,
        set: SequenceSet,
        mailbox: WireMailbox,
    },
}

impl Body {
    /// The key of a command that searches.
    pub fn search_key(&self) -> Option<&SearchKey> {
        if let Self::Search(SearchCommand { key, .. })
        | Self::MultiSearch { search: SearchCommand { key, .. }, .. }
        | Self::Sort(SortCommand { key, .. })
        | Self::Thread(ThreadCommand { key, .. }) = self
        {
            Some(key)
        } else {
            None
        }
    }

    /// For APPEND and REPLACE, returns the arguments of the message whose data follows.
    pub fn message(&self) -> Option<&AppendMessage> {
        if let Self::Append(append) | Self::Replace(ReplaceCommand { append, .. }) = self {
            Some(&append.message)
        } else {
            None
        }
    }
}

/// The name and value of one ID field (RFC 2971). `None` is NIL.
pub type IdField = (String, Option<String>);

/// AUTHENTICATE with RFC 4959's initial response.
#[derive(Clone, PartialEq, Eq)]
pub struct Authenticate {
    /// The SASL mechanism name, in upper case.
    pub mechanism: String,
    /// The decoded initial response. It is `Some` and empty if the client sent `=`.
    pub initial: Option<Vec<u8>>,
}

/// Never shows the initial response, which may hold a password.
impl fmt::Debug for Authenticate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let initial = self.initial.as_ref().map(|_| "[hidden]");
        f.debug_struct("Authenticate").field("mechanism", &self.mechanism).field("initial", &initial).finish()
    }
}

#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    pub user: Vec<u8>,
    pub password: Vec<u8>,
}

/// Never shows the password.
impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = String::from_utf8_lossy(&self.user);
        f.debug_struct("Login").field("user", &user).field("password", &"[hidden]").finish()
    }
}

/// SELECT and EXAMINE.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Select {
    pub mailbox: WireMailbox,
    pub parameters: SelectParameters,
}

/// Optional parameters of SELECT and EXAMINE (RFC 7162 §3.1.8 and §3.2.5).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SelectParameters {
    pub condstore: bool,
    pub qresync: Option<QresyncParameters>,
}

/// The client's last known state of the mailbox (RFC 7162 §3.2.5).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QresyncParameters {
    pub uid_validity: UidValidity,
    pub modseq: u64,
    /// Never contains `*`.
    pub known_uids: Option<SequenceSet>,
    /// Sequence numbers and their UIDs, paired by position (RFC 7162 §3.2.5.2). Neither set contains `*`.
    pub matches: Option<(SequenceSet, SequenceSet)>,
}

/// LIST, with the extensions of RFC 5258.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListCommand {
    pub reference: WireMailbox,
    /// Empty only if the client sent `()`.
    pub patterns: Vec<ListPattern>,
    pub selection: ListSelection,
    pub returns: ListReturn,
    /// True if the client used any extended syntax. An empty pattern then has no special meaning (RFC 5258
    /// §3.1).
    pub extended: bool,
}

/// LIST selection options (RFC 5258 §3.1, RFC 6154 §2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListSelection {
    pub subscribed: bool,
    pub remote: bool,
    pub recursive_match: bool,
    pub special_use: bool,
}

/// LIST return options (RFC 5258 §3.2, RFC 6154 §2, RFC 5819, RFC 8440, RFC 9590).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListReturn {
    pub subscribed: bool,
    pub children: bool,
    pub special_use: bool,
    pub my_rights: bool,
    pub status: Option<Vec<StatusItem>>,
    /// The metadata entries to return. The list is never empty.
    pub metadata: Option<Vec<String>>,
}

/// A STATUS data item (RFC 3501 §6.3.10, RFC 7162, RFC 7889, RFC 8438, RFC 8474, RFC 9051, RFC 9208).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StatusItem {
    Messages,
    Recent,
    UidNext,
    UidValidity,
    Unseen,
    Deleted,
    /// The storage that EXPUNGE would free, in units of 1024 octets.
    DeletedStorage,
    Size,
    HighestModSeq,
    MailboxId,
    /// The maximum message size for APPEND, in octets.
    AppendLimit,
}

impl StatusItem {
    pub const ALL: [Self; 11] = [
        Self::Messages,
        Self::Recent,
        Self::UidNext,
        Self::UidValidity,
        Self::Unseen,
        Self::Deleted,
        Self::DeletedStorage,
        Self::Size,
        Self::HighestModSeq,
        Self::MailboxId,
        Self::AppendLimit,
    ];

    /// Returns the IMAP keyword.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Messages => "MESSAGES",
            Self::Recent => "RECENT",
            Self::UidNext => "UIDNEXT",
            Self::UidValidity => "UIDVALIDITY",
            Self::Unseen => "UNSEEN",
            Self::Deleted => "DELETED",
            Self::DeletedStorage => "DELETED-STORAGE",
            Self::Size => "SIZE",
            Self::HighestModSeq => "HIGHESTMODSEQ",
            Self::MailboxId => "MAILBOXID",
            Self::AppendLimit => "APPENDLIMIT",
        }
    }

    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|item| item.as_str().eq_ignore_ascii_case(text))
    }
}

/// APPEND up to the first message's literal (RFC 3501 §6.3.11).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendCommand {
    pub mailbox: WireMailbox,
    pub message: AppendMessage,
}

/// REPLACE and UID REPLACE up to the message's literal (RFC 8508).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplaceCommand {
    pub uid: bool,
    /// The single message to replace.
    pub set: SequenceSet,
    pub append: AppendCommand,
}

/// The arguments of one message in an APPEND, up to the literal's data (RFC 3502).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendMessage {
    pub flags: Vec<Flag>,
    pub date: Option<DateTime>,
    /// For a URL, this is empty and non-synchronising.
    pub literal: AppendLiteral,
    pub part: MessagePart,
}

/// CATENATE (RFC 4469) builds a message from parts, and each arrives as its own [`AppendMessage`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessagePart {
    pub position: PartPosition,
    pub source: PartSource,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PartPosition {
    /// The whole message, without CATENATE.
    #[default]
    Only,
    /// Opens a list of parts. The `UTF8 (...)` form of RFC 6855 is read as such a list.
    First,
    /// Continues the previous message, and has no flags or date.
    Next,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum PartSource {
    #[default]
    Literal,
    /// A `~{n}` literal, which may contain binary MIME parts (RFC 3516).
    Binary,
    Url(Vec<u8>),
}

impl MessagePart {
    pub fn is_url(&self) -> bool {
        matches!(self.source, PartSource::Url(_))
    }
}

/// The `{size}` or `{size+}` prefix that announces a literal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendLiteral {
    pub size: u64,
    /// The client sends without waiting for `+` (RFC 7888).
    pub non_sync: bool,
}

/// SEARCH and UID SEARCH.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SearchCommand {
    pub uid: bool,
    /// The response is ESEARCH (RFC 4731) if this is `Some`, and SEARCH otherwise.
    pub returns: Option<SearchReturn>,
    /// The charset name as the client sent it. The session decides whether it is supported.
    pub charset: Option<String>,
    pub key: SearchKey,
}

/// SEARCH return options (RFC 4731 §3.1). `RETURN ()` means `all`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SearchReturn {
    pub min: bool,
    pub max: bool,
    pub all: bool,
    pub count: bool,
    /// Keeps the result as `$` (RFC 5182).
    pub save: bool,
    /// Reports later changes of the result (RFC 5267 §4.3).
    pub update: bool,
    pub partial: Option<PartialRange>,
}

/// A page of a result, by positions that start at 1 (RFC 9394).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartialRange {
    pub first: u32,
    /// At least `first`.
    pub last: u32,
    /// Whether positions count back from the end of the result.
    pub from_end: bool,
}

impl PartialRange {
    /// The indexes that the page covers in a result of this length.
    pub fn within(self, len: usize) -> std::ops::Range<usize> {
        let start = (self.first as usize).saturating_sub(1).min(len);
        let end = (self.last as usize).min(len);
        if self.from_end { len - end..len - start } else { start..end }
    }
}

impl fmt::Display for PartialRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.from_end { "-" } else { "" };
        write!(f, "{sign}{}:{sign}{}", self.first, self.last)
    }
}

/// SORT and UID SORT (RFC 5256 §3, RFC 5957).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SortCommand {
    pub uid: bool,
    /// The response is ESEARCH (RFC 5267 §3) if this is `Some`.
    pub returns: Option<SearchReturn>,
    /// Never empty.
    pub criteria: Vec<SortCriterion>,
    /// The charset name as the client sent it.
    pub charset: Option<String>,
    pub key: SearchKey,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SortCriterion {
    pub reverse: bool,
    pub by: SortBy,
}

/// A sort key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortBy {
    Arrival,
    Cc,
    Date,
    DisplayFrom,
    DisplayTo,
    From,
    Size,
    Subject,
    To,
}

impl SortBy {
    pub const ALL: [Self; 9] = [
        Self::Arrival,
        Self::Cc,
        Self::Date,
        Self::DisplayFrom,
        Self::DisplayTo,
        Self::From,
        Self::Size,
        Self::Subject,
        Self::To,
    ];

    /// Returns the IMAP keyword.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Arrival => "ARRIVAL",
            Self::Cc => "CC",
            Self::Date => "DATE",
            Self::DisplayFrom => "DISPLAYFROM",
            Self::DisplayTo => "DISPLAYTO",
            Self::From => "FROM",
            Self::Size => "SIZE",
            Self::Subject => "SUBJECT",
            Self::To => "TO",
        }
    }

    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|by| by.as_str().eq_ignore_ascii_case(text))
    }
}

/// THREAD and UID THREAD (RFC 5256 §3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ThreadCommand {
    pub uid: bool,
    pub algorithm: ThreadAlgorithm,
    /// The charset name as the client sent it.
    pub charset: Option<String>,
    pub key: SearchKey,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ThreadAlgorithm {
    OrderedSubject,
    References,
    Refs,
}

impl ThreadAlgorithm {
    pub const ALL: [Self; 3] = [Self::OrderedSubject, Self::References, Self::Refs];

    /// Returns the IMAP keyword.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::OrderedSubject => "ORDEREDSUBJECT",
            Self::References => "REFERENCES",
            Self::Refs => "REFS",
        }
    }

    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|algorithm| algorithm.as_str().eq_ignore_ascii_case(text))
    }
}

/// FETCH and UID FETCH. Macros are expanded. Items keep the client's order, with duplicates removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchCommand {
    pub uid: bool,
    pub set: SequenceSet,
    pub items: Vec<FetchItem>,
    /// RFC 7162 §3.1.4.1.
    pub changed_since: Option<u64>,
    /// RFC 7162 §3.2.6. Parsed only on UID FETCH together with `changed_since`.
    pub vanished: bool,
    /// RFC 9394 §3.3. Parsed only on UID FETCH.
    pub partial: Option<PartialRange>,
}

/// STORE and UID STORE.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreCommand {
    pub uid: bool,
    pub set: SequenceSet,
    /// RFC 7162 §3.1.3.
    pub unchanged_since: Option<u64>,
    pub action: StoreAction,
    pub silent: bool,
    pub flags: Vec<Flag>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreAction {
    Replace,
    Add,
    Remove,
}

/// A command rejected by the framer or the parser, with the response to send.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct BadCommand {
    /// `None` if the tag could not be parsed. The response is then untagged.
    pub tag: Option<Tag>,
    pub kind: BadKind,
    pub message: String,
}

/// The status and response code for a rejected command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BadKind {
    /// `BAD`
    Syntax,
    /// `BAD [TOOBIG]`: a line, command or inline literal exceeds its limit (RFC 7888 §4).
    TooBig,
    /// `NO [TOOBIG]`: the message is too large for APPEND (RFC 4469 §4.2).
    MessageTooBig,
    /// `NO [USEATTR]`: CREATE with an unknown special-use attribute (RFC 6154 §3).
    UseAttr,
}
