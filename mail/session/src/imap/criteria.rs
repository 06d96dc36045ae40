//! Converts IMAP search keys (RFC 3501 §6.4.4) to an account query, for SEARCH and for operator commands.

use account::MailboxView;
use account::reader::query::Query;
use codec::imap::date::Date;
use codec::imap::{SearchKey, SequenceSet};
use model::{Flag, MessageId, SiteId, SystemFlag, Uid};

use super::modseq::{ClientModSeq, TranslatedModSeq};
use super::selected::existing_ranks;

const DAY_S: i64 = 86_400;

/// Why search keys cannot be converted to a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CriteriaError {
    #[error("the search text is not UTF-8")]
    Charset,
}

/// The context for interpreting search keys: the caller's view of a mailbox, and the current time.
#[derive(Debug)]
pub struct Criteria<'a> {
    /// The view that sequence numbers refer to.
    pub view: &'a MailboxView,
    /// Ascending ranges of UIDs that are `\Recent` for the caller.
    pub recent: Vec<(Uid, Uid)>,
    /// The UID ranges that `$` stands for.
    pub saved: &'a [(Uid, Uid)],
    pub now_unix_s: i64,
    /// This site's ID, if accounts are replicated to other sites.
    pub site: Option<SiteId>,
    /// The local equivalent of a mod-sequence that the caller received from another site.
    pub translated: Option<TranslatedModSeq>,
}

impl Criteria<'_> {
    /// Builds a query that does not depend on sequence numbers or on the caller. The parser bounds the
    /// recursion depth (`SEARCH_DEPTH_MAX`).
    pub fn query(&self, key: &SearchKey) -> Result<Query, CriteriaError> {
        let all = |keys: &[SearchKey]| keys.iter().map(|key| self.query(key)).collect::<Result<Vec<_>, _>>();

        let query = match key {
            SearchKey::And(keys) => Query::And(all(keys)?),
            SearchKey::Or(keys) => Query::Or(all(keys)?),
            SearchKey::Not(key) => not(self.query(key)?),
            SearchKey::All | SearchKey::SaveDateSupported => Query::All,
            SearchKey::Answered => has(SystemFlag::Answered),
            SearchKey::Deleted => has(SystemFlag::Deleted),
            SearchKey::Draft => has(SystemFlag::Draft),
            SearchKey::Flagged => has(SystemFlag::Flagged),
            SearchKey::Seen => has(SystemFlag::Seen),
            SearchKey::Unanswered => not(has(SystemFlag::Answered)),
            SearchKey::Undeleted => not(has(SystemFlag::Deleted)),
            SearchKey::Undraft => not(has(SystemFlag::Draft)),
            SearchKey::Unflagged => not(has(SystemFlag::Flagged)),
            SearchKey::Unseen => not(has(SystemFlag::Seen)),
            SearchKey::Keyword(keyword) => Query::Flag(Flag::Keyword(keyword.clone())),
            SearchKey::Unkeyword(keyword) => not(Query::Flag(Flag::Keyword(keyword.clone()))),
            SearchKey::Recent => self.recent(),
            SearchKey::New => Query::And(vec![self.recent(), not(has(SystemFlag::Seen))]),
            SearchKey::Old => not(self.recent()),
            SearchKey::Bcc(value) => header("Bcc", value)?,
            SearchKey::Cc(value) => header("Cc", value)?,
            SearchKey::From(value) => header("From", value)?,
            SearchKey::Subject(value) => header("Subject", value)?,
            SearchKey::To(value) => header("To", value)?,
            SearchKey::Header { name, value } => header(&text(name)?, value)?,
            SearchKey::Body(value) => Query::Body(text(value)?),
            SearchKey::Text(value) => Query::Text(text(value)?),
            SearchKey::Before(date) => Query::ReceivedBefore(day_start(*date)),
            SearchKey::Since(date) => Query::ReceivedFrom(day_start(*date)),
            SearchKey::On(date) => {
                let from = day_start(*date);
                Query::And(vec![Query::ReceivedFrom(from), Query::ReceivedBefore(from.saturating_add(DAY_S))])
            }
            SearchKey::SavedBefore(date) => Query::SavedBefore(day_start(*date)),
            SearchKey::SavedSince(date) => Query::SavedFrom(day_start(*date)),
            SearchKey::SavedOn(date) => {
                let from = day_start(*date);
                Query::And(vec![Query::SavedFrom(from), Query::SavedBefore(from.saturating_add(DAY_S))])
            }
            SearchKey::SentBefore(date) => Query::SentBefore(date.days()),
            SearchKey::SentSince(date) => Query::SentFrom(date.days()),
            SearchKey::SentOn(date) => {
                Query::And(vec![Query::SentFrom(date.days()), Query::SentBefore(date.days() + 1)])
            }
            // YOUNGER matches messages from the last N seconds, and OLDER those at least that old (RFC 5032
            // §2).
            SearchKey::Younger(seconds) => Query::ReceivedFrom(self.now_unix_s - i64::from(*seconds)),
            SearchKey::Older(seconds) => Query::ReceivedBefore(self.now_unix_s - i64::from(*seconds) + 1),
            SearchKey::Larger(size) => Query::LargerThan(*size),
            SearchKey::Smaller(size) => Query::SmallerThan(*size),
            SearchKey::ModSeq(from) => {
                Query::ModSeqFrom(ClientModSeq::of(self.site, self.translated, *from).modseq())
            }
            SearchKey::EmailId(id) => MessageId::parse_hex(id).map_or(Query::None, Query::Message),
            SearchKey::ThreadId(id) => account::ThreadId::parse(id).map_or(Query::None, Query::Thread),
            // A session has replaced these keys, and no other caller accepts them.
            SearchKey::Mailbox(_) | SearchKey::RealUid(_) => Query::None,
            SearchKey::Sequence(set) | SearchKey::Uid(set) if set.is_saved() => {
                Query::Uids(self.saved.to_vec())
            }
            SearchKey::Sequence(set) => self.sequence(set),
            SearchKey::Uid(set) => self.uids(set),
        };
        Ok(query)
    }

    fn recent(&self) -> Query {
        Query::Uids(self.recent.clone())
    }

    /// An out-of-range sequence number matches nothing. It is an error only in commands that act on messages.
    fn sequence(&self, set: &SequenceSet) -> Query {
        let held = self.view;
        let ranks = existing_ranks(set, false, held);
        let ends = |range: &std::ops::Range<u32>| {
            Some((held.get(range.start)?.uid, held.get(range.end.checked_sub(1)?)?.uid))
        };
        Query::Uids(ranks.iter().filter_map(ends).collect())
    }

    fn uids(&self, set: &SequenceSet) -> Query {
        let greatest = self.view.last_uid().map_or(0, |uid| uid.get());
        let runs = set.resolve(greatest);
        Query::Uids(
            runs.iter().filter_map(|run| Some((Uid::new(*run.start())?, Uid::new(*run.end())?))).collect(),
        )
    }
}

fn has(flag: SystemFlag) -> Query {
    Query::Flag(Flag::System(flag))
}

fn not(query: Query) -> Query {
    Query::Not(Box::new(query))
}

fn header(name: &str, value: &[u8]) -> Result<Query, CriteriaError> {
    Ok(Query::Header { name: name.to_owned(), contains: text(value)? })
}

fn text(bytes: &[u8]) -> Result<String, CriteriaError> {
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|_| CriteriaError::Charset)
}

/// The Unix time at which the day starts in UTC, the zone in which INTERNALDATE is reported.
fn day_start(date: Date) -> i64 {
    date.days().saturating_mul(DAY_S)
}
