//! Search keys (RFC 3501 §6.4.4, RFC 5032, RFC 7162 §3.1.5, RFC 8474 §4.3, RFC 8514 §4.3).

use model::Keyword;

use super::date::Date;
use super::set::SequenceSet;

/// Maximum nesting depth of a key, measured after the parser has flattened nested ORs and lists and removed
/// double NOTs.
pub const SEARCH_DEPTH_MAX: usize = 100;

/// A search condition. Strings are undecoded bytes in the charset of the search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SearchKey {
    /// Matches if all of two or more keys match. This is a parenthesised list or the command's top-level
    /// list.
    And(Vec<SearchKey>),
    /// Matches if any of two or more keys matches. `OR a OR b c` is one `Or` with three keys.
    Or(Vec<SearchKey>),
    Not(Box<SearchKey>),
    All,
    Answered,
    Bcc(Vec<u8>),
    Before(Date),
    Body(Vec<u8>),
    Cc(Vec<u8>),
    Deleted,
    Draft,
    EmailId(String),
    Flagged,
    From(Vec<u8>),
    /// An empty value matches any message that has the field.
    Header {
        name: Vec<u8>,
        value: Vec<u8>,
    },
    Keyword(Keyword),
    Larger(u64),
    /// Matches a modseq of at least this value. RFC 7162's optional entry name is parsed and ignored, because
    /// all flags of a message share one modseq.
    ModSeq(u64),
    New,
    Old,
    /// The internal date is older than this many seconds.
    Older(u32),
    On(Date),
    Recent,
    /// Matches every message if the mailbox records save dates (RFC 8514).
    SaveDateSupported,
    /// Compares the date on which the message was saved to the mailbox.
    SavedBefore(Date),
    SavedOn(Date),
    SavedSince(Date),
    Seen,
    SentBefore(Date),
    SentOn(Date),
    SentSince(Date),
    Sequence(SequenceSet),
    Since(Date),
    Smaller(u64),
    Subject(Vec<u8>),
    Text(Vec<u8>),
    ThreadId(String),
    /// Dovecot's `X-MAILBOX`: a pattern for the stored mailbox that has the message.
    Mailbox(Vec<u8>),
    /// Dovecot's `X-REAL-UID`: the UID in that mailbox.
    RealUid(SequenceSet),
    To(Vec<u8>),
    Uid(SequenceSet),
    Unanswered,
    Undeleted,
    Undraft,
    Unflagged,
    Unkeyword(Keyword),
    Unseen,
    /// The internal date is more recent than this many seconds ago.
    Younger(u32),
}

impl SearchKey {
    /// The keys below the operators AND, OR and NOT.
    pub fn leaves(&self) -> Vec<&Self> {
        if let Self::And(keys) | Self::Or(keys) = self {
            return keys.iter().flat_map(Self::leaves).collect();
        }
        if let Self::Not(key) = self { key.leaves() } else { vec![self] }
    }

    pub fn edit_leaves(&mut self, edit: &impl Fn(&mut Self)) {
        if let Self::And(keys) | Self::Or(keys) = self {
            for key in keys {
                key.edit_leaves(edit);
            }
        } else if let Self::Not(key) = self {
            key.edit_leaves(edit);
        } else {
            edit(self);
        }
    }

    /// Whether the result changes as time passes.
    pub fn depends_on_time(&self) -> bool {
        self.leaves().iter().any(|key| matches!(key, Self::Older(_) | Self::Younger(_)))
    }
}
