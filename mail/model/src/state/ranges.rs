//! Range-based set reconciliation, which finds where two states differ.
//!
//! The initiator sends id ranges with a fingerprint of its items in each. The responder says which ranges
//! differ. The initiator splits those and repeats.
//!
//! Invariants:
//! - The initiator works from one fixed state and sends parts of that state, so the version that it sends
//!   also covers the equal ranges.
//! - The responder's state may advance before the merge, but must not roll back. [`PartialState`] records the
//!   version that was compared.
//! - A differing range is only queried again in smaller pieces, so the exchange ends whatever the replies
//!   are.
//! - Answering any query takes at most one pass over the items.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::AccountState;
use super::merge::StateMergeError;
use super::partial::{Digest, ItemIdRange, PartialState, StateItem, coalesce};
use crate::VersionVector;

/// The number of subranges into which a differing range is split.
const SPLIT: usize = 32;
/// A range with at most this many items is not split. Sending them costs about as much as another query.
const ITEMS_MIN: usize = 4;
/// Maximum number of ranges in one query. Each takes about 50 octets.
const RANGES_MAX: usize = 16_384;

/// Ranges with the initiator's fingerprint of each.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeQuery(Vec<(ItemIdRange, Digest)>);

/// Which of the queried ranges differ, and the responder's version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeReply {
    differs: Vec<bool>,
    seen: VersionVector,
}

/// The ranges of a peer's state that a site requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantedRanges(Vec<ItemIdRange>);

impl WantedRanges {
    pub fn extract(self, state: AccountState) -> PartialState {
        PartialState::of(state, self.0, VersionVector::default())
    }
}

/// An account's local state, its state at the peer, and the result of merging the two.
pub struct MergePreview {
    pub local: AccountState,
    pub remote: AccountState,
    pub merged: AccountState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid message while comparing the account between two sites")]
pub struct InvalidRangeMessage;

/// The item digests and the version of a state.
pub struct StateSummary {
    /// Sorted by id.
    items: Vec<StateItem>,
    seen: VersionVector,
}

impl StateSummary {
    pub fn of(state: &AccountState) -> Self {
        let mut items = state.items();
        items.sort_unstable();
        Self { items, seen: state.version().clone() }
    }

    pub fn answer(&self, query: &RangeQuery) -> Result<RangeReply, InvalidRangeMessage> {
        let mut after = ItemIdRange::ALL.from;
        for (ItemIdRange { from, to }, _) in &query.0 {
            if *from < after || to.is_some_and(|to| to <= *from) {
                return Err(InvalidRangeMessage);
            }
            after = to.unwrap_or([u8::MAX; 16]);
        }
        let differs = query.0.iter().map(|(range, theirs)| fingerprint(self.within(range)) != *theirs);
        Ok(RangeReply { differs: differs.collect(), seen: self.seen.clone() })
    }

    fn within(&self, range: &ItemIdRange) -> &[StateItem] {
        let before = |id| self.items.partition_point(|item| item.id < id);
        self.items.get(before(range.from)..range.to.map_or(self.items.len(), before)).unwrap_or_default()
    }

    /// Partitions a range into subranges. Returns none if it has at most `ITEMS_MIN` items.
    fn split(&self, range: &ItemIdRange) -> Vec<ItemIdRange> {
        let items = self.within(range);
        if items.len() <= ITEMS_MIN {
            return Vec::new();
        }
        let inner = items.chunks(items.len().div_ceil(SPLIT)).skip(1).filter_map(|chunk| chunk.first());
        let mut ranges = vec![*range];
        for StateItem { id, .. } in inner {
            if let Some(last) = ranges.last_mut() {
                last.to = Some(*id);
            }
            ranges.push(ItemIdRange { from: *id, to: range.to });
        }
        ranges
    }
}

/// Hashes the items of one range.
fn fingerprint(items: &[StateItem]) -> Digest {
    let mut hasher = blake3::Hasher::new();
    for StateItem { id, digest } in items {
        hasher.update(id).update(digest);
    }
    let mut short = Digest::default();
    short.copy_from_slice(&hasher.finalize().as_bytes()[..size_of::<Digest>()]);
    short
}

/// The initiator's side of a reconciliation. It queries the peer and then sends the differing parts.
pub struct RangeComparison {
    state: AccountState,
    ours: StateSummary,
    /// The ranges that still have to be queried, in ascending order.
    open: Vec<ItemIdRange>,
    differing: Vec<ItemIdRange>,
    /// The peer's version, as reported in its replies.
    theirs: VersionVector,
}

impl RangeComparison {
    /// Walks the whole state.
    pub fn new(state: AccountState) -> Self {
        let ours = StateSummary::of(&state);
        let mut comparison =
            Self { state, ours, open: Vec::new(), differing: Vec::new(), theirs: VersionVector::default() };
        comparison.open = comparison.refine(&[ItemIdRange::ALL]);
        comparison
    }

    /// Returns the next query, or `None` when all differing ranges are known.
    pub fn next_query(&self) -> Option<RangeQuery> {
        let asked = self.open.iter().take(RANGES_MAX);
        let asked: Vec<_> = asked.map(|range| (*range, fingerprint(self.ours.within(range)))).collect();
        (!asked.is_empty()).then_some(RangeQuery(asked))
    }

    /// Handles the reply to the last query.
    pub fn handle_reply(&mut self, answer: &RangeReply) -> Result<(), InvalidRangeMessage> {
        let asked = self.open.len().min(RANGES_MAX);
        if answer.differs.len() != asked {
            return Err(InvalidRangeMessage);
        }
        self.theirs.join(&answer.seen);
        let later = self.open.split_off(asked);
        let differing = self.open.iter().zip(&answer.differs).filter(|(_, differs)| **differs);
        let differing: Vec<_> = differing.map(|(range, _)| *range).collect();
        self.open = self.refine(&differing);
        self.open.extend(later);
        Ok(())
    }

    /// Returns the subranges to query for these differing ranges. Ranges too small to split are added to
    /// `differing`.
    fn refine(&mut self, ranges: &[ItemIdRange]) -> Vec<ItemIdRange> {
        let mut open = Vec::new();
        for range in ranges {
            let smaller = self.ours.split(range);
            if smaller.is_empty() {
                self.differing.push(*range);
            }
            open.extend(smaller);
        }
        open
    }

    /// Returns the parts for the peer to merge. Call it when no queries remain.
    pub fn into_parts(self) -> PartialState {
        let ranges = self.wanted().0;
        PartialState::of(self.state, ranges, self.theirs)
    }

    /// Returns the ranges to request from the peer in order to preview a merge.
    pub fn wanted(&self) -> WantedRanges {
        // Ranges that have not been queried yet may differ.
        WantedRanges(coalesce(self.differing.iter().chain(&self.open).copied().collect()))
    }

    /// Computes what a merge would produce, from the parts that the peer sent.
    ///
    /// # Errors
    /// Fails if they are not the parts that were requested.
    pub fn preview(self, shown: &PartialState) -> Result<MergePreview, StateMergeError> {
        if !shown.matches_request(&self.wanted().0, self.state.account()) {
            return Err(StateMergeError::Unwanted);
        }
        let remote = shown.completed(&self.state)?;
        let local = self.state;
        let mut merged = local.clone();
        merged.merge(shown, local.version(), &mut |_, header| Arc::clone(&header.base))?;
        Ok(MergePreview { local, remote, merged })
    }
}
