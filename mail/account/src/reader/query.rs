//! Search criteria (RFC 3501 §6.4.4), independent of any protocol's grammar.
//!
//! [`Query::decide`] answers from the snapshot where it can. A reader evaluates the keys that need message
//! content, off the async threads and cheapest first.

use std::ops::RangeInclusive;

use model::{Flag, MessageId, ModSeq, Uid};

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
    /// A range that contains the UID of every possible match.
    pub fn uids(&self) -> RangeInclusive<u32> {
        let all = 1..=u32::MAX;
        if let Self::And(parts) = self {
            let both = |a: RangeInclusive<u32>, b: RangeInclusive<u32>| {
                *a.start().max(b.start())..=*a.end().min(b.end())
            };
            return parts.iter().map(Self::uids).fold(all, both);
        }
        let Self::Uids(ranges) = self else { return all };
        ranges.first().zip(ranges.last()).map_or(all, |(first, last)| first.0.get()..=last.1.get())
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
            Self::SentFrom(_) | Self::SentBefore(_) | Self::Header { .. } | Self::Body(_) | Self::Text(_) => {
                None
            }
        }
    }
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
        assert_eq!(Query::And(vec![set(3, 9), Query::All, Query::And(vec![set(5, 20)])]).uids(), 5..=9);
        for open in [Query::Not(Box::new(set(3, 9))), Query::Or(vec![set(3, 9), Query::All])] {
            assert_eq!(open.uids(), 1..=u32::MAX);
        }
    }
}
