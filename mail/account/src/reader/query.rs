//! Search criteria (RFC 3501 §6.4.4), independent of any protocol's grammar.
//!
//! [`Query::decide`] answers from the snapshot where it can. A reader evaluates the keys that need message
//! content, off the async threads and cheapest first.

use model::{Flag, MessageId, ModSeq, Uid};

use crate::reader::thread_id::ThreadId;
use crate::snapshot::MessageView;

/// A condition on one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    All,
    None,
    And(Vec<Query>),
    Or(Vec<Query>),
    Not(Box<Query>),
    /// UID ranges, ascending and disjoint. The caller converts sequence numbers to UIDs.
    Uids(Vec<(Uid, Uid)>),
    Flag(Flag),
    LargerThan(u64),
    SmallerThan(u64),
    /// The internal date is at or after this time, in UNIX seconds.
    ReceivedFrom(i64),
    ReceivedBefore(i64),
    SavedFrom(i64),
    SavedBefore(i64),
    /// The modseq is at least this value (RFC 7162 §3.1.5).
    ModSeqFrom(ModSeq),
    Message(MessageId),
    Thread(ThreadId),
    /// The day written in `Date:` is on or after this one, in days since 1970-01-01 (RFC 3501 §6.4.4 SENTON).
    SentFrom(i64),
    SentBefore(i64),
    /// The decoded header field contains the text. An empty text matches if the field exists.
    Header {
        name: String,
        contains: String,
    },
    /// The decoded body contains the text.
    Body(String),
    /// The decoded header or body contains the text.
    Text(String),
}

impl Query {
    /// Ascending, disjoint UID ranges that contain every possible match. `None` if any message can match.
    pub fn candidates(&self) -> Option<Vec<(Uid, Uid)>> {
        if let Self::And(parts) = self {
            let width = |ranges: &Vec<(Uid, Uid)>| {
                ranges.iter().map(|(first, last)| u64::from(last.get() - first.get()) + 1).sum::<u64>()
            };
            return parts.iter().filter_map(Self::candidates).min_by_key(width);
        }
        if let Self::Or(parts) = self {
            return Some(merged(parts.iter().map(Self::candidates).collect::<Option<Vec<_>>>()?.concat()));
        }
        if let Self::Uids(ranges) = self { Some(ranges.clone()) } else { None }
    }

    /// Whether a key below the operators satisfies the predicate.
    pub fn has_key(&self, is_wanted: fn(&Self) -> bool) -> bool {
        if let Self::And(parts) | Self::Or(parts) = self {
            return parts.iter().any(|part| part.has_key(is_wanted));
        }
        if let Self::Not(part) = self { part.has_key(is_wanted) } else { is_wanted(self) }
    }

    /// Whether the query consists only of ALL keys.
    pub(crate) fn is_all(&self) -> bool {
        if let Self::And(parts) = self { parts.iter().all(Self::is_all) } else { *self == Self::All }
    }

    /// By how many seconds the limits on the internal date can advance before this one passes any of them.
    pub(crate) fn seconds_to_next_limit(&self, internal_date: i64) -> i64 {
        if let Self::And(parts) | Self::Or(parts) = self {
            let each = parts.iter().map(|part| part.seconds_to_next_limit(internal_date));
            return each.min().unwrap_or(i64::MAX);
        }
        if let Self::Not(part) = self {
            return part.seconds_to_next_limit(internal_date);
        }
        if let Self::ReceivedFrom(limit) | Self::ReceivedBefore(limit) = self
            && internal_date >= *limit
        {
            return internal_date.saturating_sub(*limit);
        }
        i64::MAX
    }

    /// Whether this key looks for a text, so that a text index can help.
    pub fn is_text_key(&self) -> bool {
        matches!(self, Self::Body(_) | Self::Text(_) | Self::Header { .. })
    }

    /// Whether the message matches, or `None` if that depends on its content.
    pub fn decide(&self, message: &MessageView) -> Option<bool> {
        match self {
            Self::All => Some(true),
            Self::None => Some(false),
            Self::And(all) => fold(all, message, false),
            Self::Or(any) => fold(any, message, true),
            Self::Not(query) => query.decide(message).map(|holds| !holds),
            Self::Uids(ranges) => {
                let at = ranges.partition_point(|(_, last)| *last < message.uid);
                Some(ranges.get(at).is_some_and(|(first, _)| *first <= message.uid))
            }
            Self::Flag(Flag::System(flag)) => Some(message.flags.contains(*flag)),
            Self::Flag(Flag::Keyword(keyword)) => {
                Some(message.keywords.as_ref().is_some_and(|keywords| keywords.contains(keyword)))
            }
            Self::LargerThan(size) => Some(message.wire_size > *size),
            Self::SmallerThan(size) => Some(message.wire_size < *size),
            Self::ReceivedFrom(from) => Some(message.internal_date >= *from),
            Self::ReceivedBefore(before) => Some(message.internal_date < *before),
            Self::SavedFrom(from) => Some(message.save_date >= *from),
            Self::SavedBefore(before) => Some(message.save_date < *before),
            Self::ModSeqFrom(from) => Some(message.modseq >= *from),
            Self::Message(id) => Some(message.message == *id),
            Self::Thread(_)
            | Self::SentFrom(_)
            | Self::SentBefore(_)
            | Self::Header { .. }
            | Self::Body(_)
            | Self::Text(_) => None,
        }
    }
}

/// Converts UIDs in any order to ascending, disjoint ranges.
pub fn uid_ranges(uids: impl IntoIterator<Item = Uid>) -> Vec<(Uid, Uid)> {
    merged(uids.into_iter().map(|uid| (uid, uid)).collect())
}

fn merged(mut ranges: Vec<(Uid, Uid)>) -> Vec<(Uid, Uid)> {
    ranges.sort_unstable();
    ranges.dedup_by(|next, before| {
        let touches = next.0.get() - 1 <= before.1.get();
        if touches {
            before.1 = before.1.max(next.1);
        }
        touches
    });
    ranges
}

/// Combines the parts' results. `decisive` is the short-circuit value: `false` for And, `true` for Or.
fn fold(parts: &[Query], message: &MessageView, decisive: bool) -> Option<bool> {
    let mut open = false;
    for part in parts {
        match part.decide(message) {
            Some(answer) if answer == decisive => return Some(decisive),
            Some(_) => {}
            None => open = true,
        }
    }
    (!open).then_some(!decisive)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_required_uid_sets_bound_a_search() {
        let set = |first, last| Query::Uids(vec![(Uid::new(first).unwrap(), Uid::new(last).unwrap())]);
        assert_eq!(
            Query::And(vec![set(3, 9), Query::All, Query::And(vec![set(5, 20)])]).candidates(),
            set(3, 9).candidates()
        );
        assert_eq!(
            Query::Or(vec![set(3, 9), set(10, 20), set(4, 5)]).candidates().map(Query::Uids),
            Some(set(3, 20))
        );
        for open in [Query::Not(Box::new(set(3, 9))), Query::Or(vec![set(3, 9), Query::All])] {
            assert_eq!(open.candidates(), None);
        }
    }
}
