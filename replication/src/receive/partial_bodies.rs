//! Keeps partially received message bodies, so that an interrupted transfer can resume.
//!
//! Invariants:
//! - No stream owns a partial body while waiting for more of it. The stream may have died unnoticed, and the
//!   next one must be able to resume.
//! - Only the longest part is kept for each message and peer.
//! - An abandoned part is dropped after [`ABANDONED_MS_MAX`]. The oldest are dropped earlier if the total exceeds
//!   [`ABANDONED_BYTES_MAX`], and all are dropped if the volume is full.
//!
//! This module does not verify that data from two streams belongs together. Both name the same entry, and the
//! content ID is checked once the body is complete.

use std::collections::HashMap;

use model::{EntryId, SiteId};

use crate::host::GenerationId;

/// After a longer outage, a partial body is small compared with the backlog.
const ABANDONED_MS_MAX: u64 = 60 * 60 * 1000;
const ABANDONED_BYTES_MAX: u64 = 1 << 30;

/// Identifies an incoming stream by sending site and account.
pub type StreamKey = (SiteId, GenerationId);

pub struct PartialBodies<Part>(HashMap<(StreamKey, EntryId), PartialBody<Part>>);

struct PartialBody<Part> {
    part: Part,
    octets: u64,
    /// When the part's stream ended, or `None` while it is still waiting for data.
    left_ms: Option<u64>,
}

impl<Part> Default for PartialBodies<Part> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<Part> PartialBodies<Part> {
    /// Stores a part while its stream waits for more data, unless the stored part is at least as long.
    pub fn insert(&mut self, way: StreamKey, entry: EntryId, part: Part, octets: u64) {
        let shorter = self.0.get(&(way, entry)).is_none_or(|held| held.octets < octets);
        if shorter {
            self.0.insert((way, entry), PartialBody { part, octets, left_ms: None });
        }
    }

    /// Takes the stored part if a transfer can resume it at offset `after`.
    pub fn take(&mut self, way: StreamKey, entry: EntryId, after: u64) -> Option<Part> {
        let reaches = self.0.get(&(way, entry)).is_some_and(|held| held.octets >= after);
        let held = if reaches { self.0.remove(&(way, entry)) } else { None };
        held.map(|held| held.part)
    }

    /// The number of bytes already received for each of this stream's partial bodies.
    pub fn offsets(&self, way: StreamKey) -> Vec<(EntryId, u64)> {
        let on_it = self.0.iter().filter(|((of, _), _)| *of == way);
        on_it.map(|((_, entry), held)| (*entry, held.octets)).collect()
    }

    /// Marks a stream's parts as abandoned when it ends.
    pub fn abandon(&mut self, way: StreamKey, now_ms: u64) {
        for ((of, _), held) in &mut self.0 {
            if *of == way {
                held.left_ms.get_or_insert(now_ms);
            }
        }
    }

    /// Drops abandoned parts that exceed the age or size limit.
    pub fn prune(&mut self, now_ms: u64, is_full: bool) {
        let left = self.0.iter().filter_map(|(key, held)| Some((held.left_ms?, *key, held.octets)));
        let mut left: Vec<_> = left.collect();
        left.sort_unstable();
        let mut space = if is_full { 0 } else { ABANDONED_BYTES_MAX };
        for (left_ms, key, octets) in left.into_iter().rev() {
            space = space.saturating_sub(octets);
            if space == 0 || now_ms.saturating_sub(left_ms) > ABANDONED_MS_MAX {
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

    fn stream_key(account: u8) -> StreamKey {
        (SiteId::new(1).unwrap(), GenerationId::from_bytes([account; 16]))
    }

    #[test]
    fn a_transfer_can_resume_while_the_first_stream_still_seems_alive() {
        let mut partial = PartialBodies::default();
        partial.insert(stream_key(1), ONE, "half", 4);
        assert_eq!(partial.offsets(stream_key(1)), [(ONE, 4)]);
        assert_eq!(partial.offsets(stream_key(2)), []);
        assert_eq!(partial.take(stream_key(1), ONE, 5), None, "octets between would be missing");
        assert_eq!(partial.take(stream_key(1), ONE, 4), Some("half"));
        assert_eq!(partial.take(stream_key(1), ONE, 4), None, "one goes on with it");
    }

    #[test]
    fn the_longer_of_two_parts_is_kept() {
        let mut partial = PartialBodies::default();
        partial.insert(stream_key(1), ONE, "longer", 6);
        partial.insert(stream_key(1), ONE, "short", 5);
        assert_eq!(partial.take(stream_key(1), ONE, 5), Some("longer"), "what comes again is skipped");
    }

    #[test]
    fn abandoned_parts_expire_and_active_parts_are_kept() {
        let mut partial = PartialBodies::default();
        partial.insert(stream_key(1), ONE, "left", 4);
        partial.insert(stream_key(2), ONE, "waited for", 4);
        partial.abandon(stream_key(1), 1_000);
        partial.prune(1_000 + ABANDONED_MS_MAX, false);
        assert_eq!(partial.offsets(stream_key(1)).len(), 1);
        partial.prune(1_001 + ABANDONED_MS_MAX, false);
        assert_eq!((partial.offsets(stream_key(1)).len(), partial.offsets(stream_key(2)).len()), (0, 1));
        partial.abandon(stream_key(2), 2_000);
        partial.prune(2_000, true);
        assert_eq!(partial.offsets(stream_key(2)), [], "the volume is full");
    }

    #[test]
    fn the_oldest_abandoned_parts_are_dropped_over_the_size_limit() {
        let mut partial = PartialBodies::default();
        for (at_ms, entry) in [(1_000, ONE), (2_000, OTHER)] {
            partial.insert(stream_key(1), entry, (), ABANDONED_BYTES_MAX / 2 + 1);
            partial.abandon(stream_key(1), at_ms);
        }
        partial.prune(3_000, false);
        assert_eq!(
            partial.offsets(stream_key(1)).into_iter().map(|(entry, _)| entry).collect::<Vec<_>>(),
            [OTHER]
        );
    }
}
