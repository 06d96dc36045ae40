//! A message that was delivered at two sites, because its sender did not hear what became of the first delivery (V7). One of the
//! two is shown, and what happens to that one happens to the message.
//!
//! Invariants
//! - Whoever removes or moves what is shown means both: the other never comes to light by that.
//! - What was done here to one of them before the other was heard of is done to that, too: flags that were set, a removal, a move.
//! - One that is merely gone, and nobody is known to have removed, takes no other with it (I1).
//! - Of two that were moved apart the one that was moved last stays. A move makes a later tag, and removals name the tags that
//!   they saw: whatever sites decide at once, the entry with the latest tag is there in the end.

use model::{EntryId, Flag, Op, Stamp, SystemFlag};

use crate::owner::Owner;
use crate::setup::Now;

/// What another site did to a message that may be known here as another entry.
pub(crate) struct Came {
    entry: EntryId,
    is_new: bool,
}

impl Came {
    pub(crate) fn of(op: &Op) -> Option<Self> {
        if let Op::Move { entry, .. } = op {
            return Some(Self { entry: *entry, is_new: false });
        }
        if let Op::Append(append) = op { Some(Self { entry: append.entry, is_new: true }) } else { None }
    }
}

impl Owner {
    /// Those that are hidden because one of these is shown.
    pub(crate) fn hidden_behind(&self, entries: &[EntryId]) -> Vec<EntryId> {
        let state = &self.image.state;
        let twins = entries.iter().flat_map(|entry| {
            state.twins(*entry).into_iter().filter(|twin| state.twin_shown(*twin) == Some(*entry))
        });
        twins.collect()
    }

    /// The same for an entry of a whole state that was taken in.
    pub(crate) fn came(&self, entry: EntryId) -> Came {
        Came { entry, is_new: self.image.building.awaited.hollow.contains(&entry) }
    }

    /// Another site delivered or moved these. What was done here to the same message, as another entry, is done to them, and the
    /// other way round.
    pub(crate) fn treat_as_one(&mut self, now: Now, came: &[Came]) {
        for came in came {
            let twins = self.image.state.twins(came.entry);
            if twins.is_empty() {
                continue;
            }
            let stamp = self.stamp(now);
            if self.was_removed(came.entry, &twins) {
                self.issue_expunge_alone(stamp, &[came.entry]);
                continue;
            }
            let elsewhere = self.moved_less_lately(came.entry, &twins);
            if let Some((shown, others)) = elsewhere {
                self.give_flags(stamp, shown, &others);
                self.issue_expunge_alone(stamp, &others);
            } else if came.is_new {
                self.give_flags(stamp, came.entry, &self.hidden_behind(&[came.entry]));
            }
        }
    }

    /// Whether somebody who did not know of this one removed the same message.
    fn was_removed(&self, entry: EntryId, twins: &[EntryId]) -> bool {
        let state = &self.image.state;
        state.is_where_it_was_delivered(entry) && twins.iter().any(|twin| state.is_removed_on_request(*twin))
    }

    /// If users moved some of them: the one that was moved last, and those that lie elsewhere.
    fn moved_less_lately(&self, entry: EntryId, twins: &[EntryId]) -> Option<(EntryId, Vec<EntryId>)> {
        let state = &self.image.state;
        let placed = |entry: EntryId| {
            let place = state.place_of(entry)?;
            Some(((!state.is_where_it_was_delivered(entry), place.stamp, place.tag), place.mailbox, entry))
        };
        let all: Vec<_> = twins.iter().copied().chain([entry]).filter_map(placed).collect();
        let ((is_moved, ..), at, last) = *all.iter().max()?;
        let others: Vec<_> =
            all.iter().filter(|(_, mailbox, _)| *mailbox != at).map(|(.., entry)| *entry).collect();
        (is_moved && !others.is_empty()).then_some((last, others))
    }

    fn give_flags(&mut self, stamp: Stamp, to: EntryId, from: &[EntryId]) {
        let set: Vec<_> = from.iter().flat_map(|twin| self.flags_beyond(*twin, to)).collect();
        if !set.is_empty() {
            self.issue_flags(stamp, &[to], &set, &[]);
        }
    }

    /// Flags that one entry has and the other has not.
    fn flags_beyond(&self, entry: EntryId, other: EntryId) -> Vec<Flag> {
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
