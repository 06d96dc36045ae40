//! SORT and THREAD (RFC 5256, RFC 5957).
//!
//! A reader examines each message once and extracts a small [`SortValues`]. [`SortSpec::sort`] then works on
//! those values alone. Both steps run on threads that may block, and neither keeps more than the extracted
//! values.
//!
//! Invariants:
//! - Every input message appears in the result exactly once.
//! - Ties are broken by ascending UID, which is also sequence number order.

pub(crate) mod cache;
mod key;
mod thread;

use std::cmp::Ordering;

use key::SortData;
use model::Uid;

pub use key::SortValues;
pub use thread::{Forest, Node};

/// A sort criterion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortField {
    /// Internal date.
    Arrival,
    /// The mailbox part of the first address.
    Cc,
    /// The `Date:` field in UTC, or the internal date if the field is missing or invalid.
    Date,
    /// The display name of the first address, or else the whole address (RFC 5957).
    DisplayFrom,
    DisplayTo,
    From,
    Size,
    /// The base subject, without reply and forward markers.
    Subject,
    To,
}

/// One key of a sort.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SortKey {
    pub by: SortField,
    /// Sort in descending order.
    pub reverse: bool,
}

/// A sort order or a threading algorithm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SortSpec {
    Sorted(Vec<SortKey>),
    /// `ORDEREDSUBJECT`: the first message with each subject is the parent of all the others.
    BySubject,
    /// `REFERENCES`: threads by replies, then by subject.
    ByReferences,
    /// `REFS`: threads by replies alone. The thread with the latest `Date:` comes last, as in Dovecot.
    ByReplies,
}

/// The result of sorting or threading.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SortOutput {
    Sorted(Vec<Uid>),
    Threads(Forest),
}

impl SortSpec {
    /// Sorts or threads the messages.
    pub fn sort(&self, mut values: Vec<SortValues>) -> SortOutput {
        match self {
            Self::Sorted(keys) => {
                values.sort_by(|one, other| compare(keys, one, other));
                SortOutput::Sorted(values.into_iter().map(|place| place.uid).collect())
            }
            Self::ByReplies => SortOutput::Threads(thread::by_replies(&values)),
            Self::BySubject => SortOutput::Threads(thread::by_subject(&values)),
            Self::ByReferences => SortOutput::Threads(thread::by_references(&values)),
        }
    }
}

fn compare(keys: &[SortKey], one: &SortValues, other: &SortValues) -> Ordering {
    let turned = |key: &SortKey, order: Ordering| if key.reverse { order.reverse() } else { order };
    let order = match (&one.by, &other.by) {
        (SortData::Number(one), SortData::Number(other)) => {
            keys.first().map_or(Ordering::Equal, |key| turned(key, one.cmp(other)))
        }
        (SortData::Values(one), SortData::Values(other)) => {
            let mut by_key = keys.iter().zip(one.iter().zip(other.iter()));
            by_key
                .find_map(|(key, (one, other))| {
                    Some(turned(key, one.cmp(other))).filter(|order| order.is_ne())
                })
                .unwrap_or(Ordering::Equal)
        }
        // All values of one sort have the same variant.
        (SortData::Number(_) | SortData::Values(_) | SortData::Thread(_), _) => Ordering::Equal,
    };
    order.then(one.uid.cmp(&other.uid))
}

#[cfg(test)]
pub(crate) mod tests;
