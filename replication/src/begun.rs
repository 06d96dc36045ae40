//! Keeps partially received message bodies, so that an interrupted transfer can resume.
//!
//! Invariants:
//! - No stream owns a partial body while waiting for more of it. The stream may have died unnoticed, and the
//!   next one must be able to resume.
//! - Only the longest part is kept for each message and peer.
//! - An abandoned part is dropped after [`LEFT_MS_MAX`]. The oldest are dropped earlier if the total exceeds
//!   [`LEFT_OCTETS_MAX`], and all are dropped if the volume is full.
//!
//! This module does not verify that data from two streams belongs together. Both name the same entry, and the
//! content ID is checked once the body is complete.

use std::collections::HashMap;

use model::{AccountId, EntryId, SiteId};

/// After a longer outage, a partial body is small compared with the backlog.
const LEFT_MS_MAX: u64 = 60 * 60 * 1000;
const LEFT_OCTETS_MAX: u64 = 1 << 30;

/// Identifies an incoming stream by sending site and account.
pub type Way = (SiteId, AccountId);

pub struct Begun<Part>(HashMap<(Way, EntryId), Held<Part>>);

struct Held<Part> {
    part: Part,
    octets: u64,
    /// When the part's stream ended, or `None` while it is still waiting for data.
    left_ms: Option<u64>,
}

impl<Part> Default for Begun<Part> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<Part> Begun<Part> {
    /// Stores a part while its stream waits for more data, unless the stored part is at least as long.
    pub fn lend(&mut self, way: Way, entry: EntryId, part: Part, octets: u64) {
        let shorter = self.0.get(&(way, entry)).is_none_or(|held| held.octets < octets);
        if shorter {
            self.0.insert((way, entry), Held { part, octets, left_ms: None });
        }
    }

    /// Takes the stored part if a transfer can resume it at offset `after`.
    pub fn take(&mut self, way: Way, entry: EntryId, after: u64) -> Option<Part> {
        let reaches = self.0.get(&(way, entry)).is_some_and(|held| held.octets >= after);
        let held = if reaches { self.0.remove(&(way, entry)) } else { None };
        held.map(|held| held.part)
    }

    /// The number of bytes already received for each of this stream's partial bodies.
    pub fn of(&self, way: Way) -> Vec<(EntryId, u64)> {
        let on_it = self.0.iter().filter(|((of, _), _)| *of == way);
        on_it.map(|((_, entry), held)| (*entry, held.octets)).collect()
    }

    /// Marks a stream's parts as abandoned when it ends.
    pub fn leave(&mut self, way: Way, now_ms: u64) {
        let on_it = self.0.iter_mut().filter(|((of, _), _)| *of == way);
        on_it.for_each(|(_, held)| _ = held.left_ms.get_or_insert(now_ms));
    }

    /// Drops abandoned parts that exceed the age or size limit.
    pub fn tidy(&mut self, now_ms: u64, is_full: bool) {
        let left = self.0.iter().filter_map(|(key, held)| Some((held.left_ms?, *key, held.octets)));
        let mut left: Vec<_> = left.collect();
        left.sort_unstable();
        let mut room = if is_full { 0 } else { LEFT_OCTETS_MAX };
        for (left_ms, key, octets) in left.into_iter().rev() {
            room = room.saturating_sub(octets);
            if room == 0 || now_ms.saturating_sub(left_ms) > LEFT_MS_MAX {
                self.0.remove(&key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: EntryId = EntryId::from_bytes([1; 16]);
    const OTHER: EntryId = EntryId::from_bytes([2; 16]);

    fn way(account: u8) -> Way {
        (SiteId::new(1).unwrap(), AccountId::from_bytes([account; 16]))
    }

    #[test]
    fn a_message_that_broke_off_goes_on_where_it_did_also_while_the_first_line_seems_to_live() {
        let mut begun = Begun::default();
        begun.lend(way(1), ONE, "half", 4);
        assert_eq!(begun.of(way(1)), [(ONE, 4)]);
        assert_eq!(begun.of(way(2)), []);
        assert_eq!(begun.take(way(1), ONE, 5), None, "octets between would be missing");
        assert_eq!(begun.take(way(1), ONE, 4), Some("half"));
        assert_eq!(begun.take(way(1), ONE, 4), None, "one goes on with it");
    }

    #[test]
    fn of_two_lines_that_bring_one_message_the_longer_part_stays() {
        let mut begun = Begun::default();
        begun.lend(way(1), ONE, "longer", 6);
        begun.lend(way(1), ONE, "short", 5);
        assert_eq!(begun.take(way(1), ONE, 5), Some("longer"), "what comes again is skipped");
    }

    #[test]
    fn what_nobody_comes_back_for_goes_and_what_is_waited_for_stays() {
        let mut begun = Begun::default();
        begun.lend(way(1), ONE, "left", 4);
        begun.lend(way(2), ONE, "waited for", 4);
        begun.leave(way(1), 1_000);
        begun.tidy(1_000 + LEFT_MS_MAX, false);
        assert_eq!(begun.of(way(1)).len(), 1);
        begun.tidy(1_001 + LEFT_MS_MAX, false);
        assert_eq!((begun.of(way(1)).len(), begun.of(way(2)).len()), (0, 1));
        begun.leave(way(2), 2_000);
        begun.tidy(2_000, true);
        assert_eq!(begun.of(way(2)), [], "the volume is full");
    }

    #[test]
    fn of_much_that_was_left_the_newest_stays() {
        let mut begun = Begun::default();
        for (at_ms, entry) in [(1_000, ONE), (2_000, OTHER)] {
            begun.lend(way(1), entry, (), LEFT_OCTETS_MAX / 2 + 1);
            begun.leave(way(1), at_ms);
        }
        begun.tidy(3_000, false);
        assert_eq!(begun.of(way(1)).into_iter().map(|(entry, _)| entry).collect::<Vec<_>>(), [OTHER]);
    }
}
