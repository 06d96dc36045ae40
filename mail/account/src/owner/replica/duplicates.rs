//! Reconciles duplicate deliveries. A sender that gets no reply can deliver the same message at a second site
//! (V7). Only one entry is visible, and actions on it apply to the message as a whole.
//!
//! Invariants:
//! - Removing or moving the visible entry never reveals its duplicate.
//! - If one entry was flagged, removed or moved before the other arrived, the same applies to the other.
//! - An entry that is gone without a known removal request does not remove its duplicate (I1).
//! - If duplicates were moved to different mailboxes, the one moved last stays. A move creates a later tag
//!   and a removal names only the tags that it saw, so the entry with the latest tag survives any concurrent
//!   decisions.

use model::{EntryId, Flag, Op, Stamp, SystemFlag};

use crate::api::now::Now;
use crate::owner::Owner;

/// An entry that a peer delivered or moved, and that may have a duplicate here.
pub(crate) struct DuplicateCandidate {
    entry: EntryId,
    is_new: bool,
}

impl DuplicateCandidate {
    pub(crate) fn of(op: &Op) -> Option<Self> {
        if let Op::Move { entry, .. } = op {
            return Some(Self { entry: *entry, is_new: false });
        }
        if let Op::Append(append) = op { Some(Self { entry: append.entry, is_new: true }) } else { None }
    }
}

impl Owner {
    /// The duplicates that these visible entries hide.
    pub(crate) fn hidden_duplicates(&self, entries: &[EntryId]) -> Vec<EntryId> {
        let state = &self.image.state;
        let twins = entries.iter().flat_map(|entry| {
            state
                .duplicates_of(*entry)
                .into_iter()
                .filter(|twin| state.shown_duplicate(*twin) == Some(*entry))
        });
        twins.collect()
    }

    /// The candidate for an entry of a merged state. It is considered new if its body is pending.
    pub(crate) fn merged_candidate(&self, entry: EntryId) -> DuplicateCandidate {
        DuplicateCandidate { entry, is_new: self.image.view_builder.pending.without_body.contains(&entry) }
    }

    /// Carries removals, moves and flags between entries from a peer and their local duplicates, in both
    /// directions.
    pub(crate) fn reconcile_duplicates(&mut self, now: Now, received: &[DuplicateCandidate]) {
        for received in received {
            let duplicates = self.image.state.duplicates_of(received.entry);
            if duplicates.is_empty() {
                continue;
            }

            let stamp = self.stamp(now);
            if self.was_duplicate_removed(received.entry, &duplicates) {
                self.issue_expunge_exact(stamp, &[received.entry]);
                continue;
            }

            let elsewhere = self.last_moved_duplicate(received.entry, &duplicates);
            if let Some((shown, others)) = elsewhere {
                self.merge_flags_into(stamp, shown, &others);
                self.issue_expunge_exact(stamp, &others);
            } else if received.is_new {
                self.merge_flags_into(stamp, received.entry, &self.hidden_duplicates(&[received.entry]));
            }
        }
    }

    /// Whether a user removed a duplicate without having seen this entry.
    fn was_duplicate_removed(&self, entry: EntryId, duplicates: &[EntryId]) -> bool {
        let state = &self.image.state;
        state.is_unmoved(entry) && duplicates.iter().any(|twin| state.is_removed_on_request(*twin))
    }

    /// If any duplicate was moved, returns the one moved last and those in other mailboxes.
    fn last_moved_duplicate(
        &self,
        entry: EntryId,
        duplicates: &[EntryId],
    ) -> Option<(EntryId, Vec<EntryId>)> {
        let state = &self.image.state;
        let placed = |entry: EntryId| {
            let placement = state.place_of(entry)?;
            Some(((!state.is_unmoved(entry), placement.stamp, placement.tag), placement.mailbox, entry))
        };
        let all: Vec<_> = duplicates.iter().copied().chain([entry]).filter_map(placed).collect();

        let ((is_moved, ..), at, last) = *all.iter().max()?;
        let others: Vec<_> =
            all.iter().filter(|(_, mailbox, _)| *mailbox != at).map(|(.., entry)| *entry).collect();
        (is_moved && !others.is_empty()).then_some((last, others))
    }

    fn merge_flags_into(&mut self, stamp: Stamp, to: EntryId, from: &[EntryId]) {
        let set: Vec<_> = from.iter().flat_map(|twin| self.extra_flags(*twin, to)).collect();
        if !set.is_empty() {
            self.issue_flags(stamp, &[to], &set, &[]);
        }
    }

    /// The flags that `entry` has and `other` lacks.
    fn extra_flags(&self, entry: EntryId, other: EntryId) -> Vec<Flag> {
        let flags = |entry: EntryId| {
            let state = &self.image.state;
            let system = state.system_flags(entry);
            let system = SystemFlag::ALL.into_iter().filter(move |flag| system.contains(*flag));
            system.map(Flag::System).chain(state.keywords(entry).into_iter().map(Flag::Keyword))
        };
        let has: Vec<_> = flags(other).collect();
        flags(entry).filter(|flag| !has.contains(flag)).collect()
    }
}
