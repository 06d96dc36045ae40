//! Marks: numbered random values that let a site detect a restored or cloned store (L-RS2).
//!
//! A voter generates a mark at startup and once a minute. It makes the mark durable locally and only then
//! records it in the replicated state. A voter started from an older copy lacks the recorded mark. Two voters
//! running from copies of one store generate different marks, so one of them finds a mark that is not its
//! own.
//!
//! If all voters go back together, none remembers a newer mark. So each also leaves a [`MarkRecord`] on the mail volume.
//!
//! Invariants:
//! - A store that was not restored or cloned has generated every mark that other nodes know for it,
//!   regardless of crashes.
//! - The recorded mark of a store only increases.

use serde::{Deserialize, Serialize};

/// Identifies one point in the history of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mark {
    /// The number of the previous mark plus one.
    pub number: u64,
    /// Chosen at random.
    pub nonce: u64,
}

/// How far a store has come, for safekeeping outside the state directories. The field names are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkRecord {
    pub node: u8,
    pub store: u64,
    /// A mark that is durable in the store.
    pub generated: Mark,
    /// The number of a mark of the store that a majority has committed, or 0.
    pub committed: u64,
}

/// The most recent marks of a store, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marks(Vec<Mark>);

impl Marks {
    /// Number of marks kept. A longer history would only help to distinguish two copies that both generated
    /// more than this many marks while the site had no majority.
    pub const MAX: usize = 64;

    /// Returns this history with a new mark appended.
    #[must_use]
    pub fn with(&self, nonce: u64) -> Self {
        let mut marks = self.0.clone();
        let number = marks.last().map_or(1, |last| last.number.saturating_add(1));
        marks.push(Mark { number, nonce });
        marks.drain(..marks.len().saturating_sub(Self::MAX));
        Self(marks)
    }

    pub fn last(&self) -> Option<Mark> {
        self.0.last().copied()
    }

    /// Whether `seen` is in this history, or is older than all the marks that are kept.
    pub fn may_have_generated(&self, seen: Mark) -> bool {
        match self.0.iter().find(|mark| mark.number == seen.number) {
            Some(mark) => *mark == seen,
            None => self.0.first().is_some_and(|first| seen.number < first.number),
        }
    }

    /// Whether this history is a valid continuation of `last`, the mark that the site has recorded.
    pub fn continues(&self, last: Option<Mark>) -> bool {
        self.0.len() <= Self::MAX
            && self.last().is_some()
            && last.is_none_or(|last| {
                self.last().is_some_and(|ours| ours >= last) && self.may_have_generated(last)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marks_from(nonces: impl IntoIterator<Item = u64>) -> Marks {
        nonces.into_iter().fold(Marks::default(), |marks, nonce| marks.with(nonce))
    }

    #[test]
    fn a_history_continues_each_of_its_own_marks() {
        let marks = marks_from([5, 6, 7]);
        let heard = [None, Some((1, 5)), Some((2, 6)), Some((3, 7))];
        for heard in heard.map(|heard| heard.map(|(number, nonce)| Mark { number, nonce })) {
            assert!(marks.continues(heard), "{heard:?}: the crash came between drawing and telling");
        }
    }

    #[test]
    fn a_restored_or_cloned_history_is_rejected() {
        let whole = marks_from([5, 6, 7]);
        let older = marks_from([5, 6]);
        assert!(!older.continues(whole.last()), "put back");
        assert!(!older.with(8).continues(whole.last()), "put back, and started");
        assert!(!older.with(8).with(9).continues(whole.last()), "put back, and started twice");
        assert!(!Marks::default().continues(whole.last()), "the marks are lost");
        assert!(older.may_have_generated(Mark { number: 2, nonce: 6 }));
        assert!(!older.may_have_generated(Mark { number: 2, nonce: 66 }));
    }

    #[test]
    fn a_store_that_starts_often_without_a_majority_is_still_known() {
        let marks = marks_from(0..1000);
        assert_eq!(marks.0.len(), Marks::MAX);
        assert!(marks.continues(Some(Mark { number: 3, nonce: 2 })));
        assert!(marks.continues(Some(Mark { number: 999, nonce: 998 })));
        assert!(!marks.continues(Some(Mark { number: 999, nonce: 1 })));
    }
}
