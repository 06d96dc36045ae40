//! In-memory cache of recently parsed records that the field cache did not store, or that are costly to
//! decode.
//!
//! A client that downloads a message in pieces needs its MIME tree for every piece. Without this cache, each
//! piece would parse the whole message again.
//!
//! Invariants:
//! - Small records share a budget for each account, and large ones share one for the whole process.
//! - The oldest records are evicted first. The newest is kept whatever its size.

use std::collections::{HashMap, VecDeque};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use model::EntryId;
use parking_lot::Mutex;

use crate::reader::cache::record::CachedFields;

/// Memory budget for one account's small records.
const ACCOUNT_BYTES_MAX: usize = 256 << 10;
/// Maximum memory use of a small record.
const SMALL_BYTES_MAX: usize = ACCOUNT_BYTES_MAX / 4;
/// Memory budget for all large records.
const LARGE_BYTES_MAX: usize = 32 << 20;

static LARGE: LazyLock<Mutex<Queue>> = LazyLock::new(Mutex::default);

/// The recent records of one account.
pub(super) struct RecentFields {
    /// Distinguishes this account's messages in [`LARGE`].
    account: u64,
    small: Mutex<Queue>,
}

impl Default for RecentFields {
    fn default() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self { account: NEXT.fetch_add(1, Ordering::Relaxed), small: Mutex::default() }
    }
}

impl RecentFields {
    pub(super) fn get(&self, entry: EntryId) -> Option<CachedFields> {
        [&*LARGE, &self.small]
            .iter()
            .find_map(|queue| queue.lock().known.get(&(self.account, entry)).cloned())
    }

    /// Inserts a record, replacing any earlier one for the same message.
    pub(super) fn insert(&self, entry: EntryId, described: &CachedFields) {
        let key = (self.account, entry);
        LARGE.lock().remove(key);
        self.small.lock().remove(key);
        match described.memory_bytes() <= SMALL_BYTES_MAX {
            true => self.small.lock().push(key, described, ACCOUNT_BYTES_MAX),
            false => LARGE.lock().push(key, described, LARGE_BYTES_MAX),
        }
    }
}

type Key = (u64, EntryId);

#[derive(Default)]
struct Queue {
    known: HashMap<Key, CachedFields>,
    /// The keys of `known`, oldest first.
    order: VecDeque<Key>,
    bytes: usize,
}

impl Queue {
    fn push(&mut self, key: Key, described: &CachedFields, bytes_max: usize) {
        self.remove(key);
        let bytes = described.memory_bytes();
        while self.bytes + bytes > bytes_max
            && let Some(oldest) = self.order.pop_front()
        {
            self.bytes -= self.known.remove(&oldest).as_ref().map_or(0, CachedFields::memory_bytes);
        }
        self.known.insert(key, described.clone());
        self.order.push_back(key);
        self.bytes += bytes;
    }

    fn remove(&mut self, key: Key) {
        if let Some(old) = self.known.remove(&key) {
            self.order.retain(|other| *other != key);
            self.bytes -= old.memory_bytes();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reader::cache::fields::Fields;

    fn entry(number: u8) -> EntryId {
        EntryId::from_bytes([number; 16])
    }

    fn cached_fields(subject_len: usize) -> CachedFields {
        let wire = format!("Subject: {}\r\n\r\n", "x".repeat(subject_len));
        CachedFields::new(wire.as_bytes(), wire.len() as u64, Fields::ENVELOPE, 0)
    }

    #[test]
    fn the_oldest_records_are_evicted_and_the_newest_is_always_kept() {
        let (mut queue, small) = (Queue::default(), cached_fields(1));
        let bytes_max = 3 * small.memory_bytes();
        for number in [0, 1, 2, 1, 3] {
            queue.push((0, entry(number)), &small, bytes_max);
        }
        assert_eq!(queue.order, [2, 1, 3].map(|number| (0, entry(number))));
        assert_eq!((queue.known.len(), queue.bytes), (3, bytes_max));
        queue.push((0, entry(4)), &cached_fields(1000), bytes_max);
        assert_eq!(queue.order, [(0, entry(4))]);
    }

    #[test]
    fn a_large_record_is_found_only_by_its_own_account() {
        let (one, other) = (RecentFields::default(), RecentFields::default());
        one.insert(entry(1), &cached_fields(1));
        one.insert(entry(1), &cached_fields(SMALL_BYTES_MAX));
        assert!(one.get(entry(1)).unwrap().envelope().len() > SMALL_BYTES_MAX);
        assert!(other.get(entry(1)).is_none());
    }
}
